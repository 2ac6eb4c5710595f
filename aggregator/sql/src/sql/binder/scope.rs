//! Finds the table of a column.
//!
//! SQL looks up a name in the tables of its own SELECT, and then in those of the enclosing SELECTs.
//! A schemaless topic may have any field, so it ends the search, unless a sample of its records is
//! available.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use streamgauge_logical_plan::syntax::{Binding, ColumnId, Expr, Kind};

use super::Binder;

const SYSTEM_COLUMNS: [&str; 7] = [
    "_key",
    "_timestamp",
    "_partition",
    "_offset",
    "_topic",
    "_time",
    "$rowtime",
];

/// The tables of one SELECT.
#[derive(Default)]
pub(super) struct Scope {
    pub inputs: Vec<Input>,
    /// The columns of USING.
    pub merged: Vec<String>,
    pub has_joins: bool,
    /// The outer values that the current subquery references in this scope, each with its number.
    pub captured: Vec<(usize, Expr)>,
}

/// A table in FROM, or the result of a query. By default, any name may be one of its columns.
#[derive(Clone, Default)]
pub(super) struct Input {
    pub alias: String,
    /// The name that the alias hides.
    pub name: String,
    pub columns: Rc<BTreeSet<String>>,
    /// The columns declared with a scalar type.
    pub scalars: Rc<BTreeSet<String>>,
    /// The schemaless topics whose fields are also columns. `None` if any name may be a column.
    pub topics: Option<Vec<String>>,
    /// The result of [`Binder::difference_in`] for each column, by name.
    pub differences: BTreeMap<String, Range<usize>>,
    /// Maps a selected field to its simplified column name, such as `"$os"` to `os`.
    pub simplified: BTreeMap<String, String>,
}

/// How certain it is that a table has a column, from most to least certain.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Presence {
    Declared,
    Sampled,
    Possible,
    Absent,
}

/// The result of looking up a column: the level of its scope, and its table there.
#[derive(Clone, Copy)]
pub(super) struct Found {
    level: usize,
    /// The table's index in that scope; `None` unless exactly one table can have the column.
    input: Option<usize>,
    pub is_qualified: bool,
    pub presence: Presence,
}

impl Input {
    pub fn closed(columns: impl IntoIterator<Item = String>) -> Input {
        Input {
            columns: Rc::new(columns.into_iter().collect()),
            topics: Some(Vec::new()),
            ..Input::default()
        }
    }

    /// A table with exactly these columns, or `self` if `columns` is empty.
    pub fn renamed(self, columns: &[String]) -> Input {
        if columns.is_empty() {
            self
        } else {
            Input::closed(columns.to_vec())
        }
    }

    pub fn is_open(&self) -> bool {
        self.topics.as_ref().is_none_or(|topics| !topics.is_empty())
    }
}

impl Binder<'_> {
    /// Binds a name that is not an alias, to an input column or an outer value.
    pub(super) fn column(&mut self, expr: &mut Expr) {
        *expr = self.disambiguated(expr);
        let found = self.find(expr);
        if found.level + 1 < self.scopes.len() {
            return self.capture(expr, found.level);
        }
        let (scope, names) = (&self.scopes[found.level], expr.names());
        let (input, field) = (
            found.input.map(|at| &scope.inputs[at]),
            names[usize::from(found.is_qualified)],
        );
        // Mark a field that is named like its table, except for the legacy planner: it reads the
        // name as the table, and stored state depends on that.
        let is_field = !self.meaning.state_format.is_legacy()
            && !scope.has_joins
            && input.is_some_and(|it| it.alias == field || it.name == field);
        if let Some(input) = input.filter(|it| {
            found.is_qualified
                && it.alias != names[0]
                && self.presence(it, names[0]) == Presence::Possible
        }) {
            let (alias, name) = (&input.alias, names[0]);
            self.warnings.push(expr.refuse(format!(
                "'{name}' is read as the table, although its alias hides that name; help: write \
                 {alias}.{field}, or {alias}.{name}.{field} for a field called '{name}'"
            )));
        }
        let path = expr.steps().split_off(usize::from(found.is_qualified));
        let column = ColumnId {
            table: input.map(|it| it.alias.clone()),
            path,
        };
        *expr.kind_mut() = Kind::Column { is_field };
        expr.bind(Binding::Input {
            column,
            is_qualified: found.is_qualified,
        });
    }

    /// Binds an expression as an outer value that the subquery takes from the SELECT at `level`.
    pub(super) fn capture(&mut self, expr: &mut Expr, level: usize) {
        let captured = &mut self.scopes[level].captured;
        let number = match captured
            .iter_mut()
            .find(|(_, known)| known.is_spelled_as(expr))
        {
            Some((number, known)) => {
                *known = std::cmp::min_by_key(known.clone(), expr.clone(), |it| it.span().start);
                *number
            }
            None => {
                self.outer_values += 1;
                captured.push((self.outer_values, expr.clone()));
                self.outer_values
            }
        };
        expr.bind(Binding::Outer(number));
    }

    /// If `expr` is an aggregate of outer columns only, returns the level of the query it belongs
    /// to.
    pub(super) fn level_of_outer_aggregate(&self, expr: &Expr) -> Option<usize> {
        let is_possible = self.scopes.len() > 1 && !self.meaning.state_format.is_legacy();
        (is_possible && expr.is_aggregate() && !expr.has_subquery()).then_some(())?;
        let level = expr.columns().map(|it| self.find(it).level).max()?;
        (level + 1 < self.scopes.len()).then_some(level)
    }

    pub(super) fn is_outer(&self, column: &Expr) -> bool {
        let found = self.find(column);
        found.level + 1 < self.scopes.len()
            && (found.is_qualified || found.presence != Presence::Possible)
    }

    pub(super) fn find(&self, column: &Expr) -> Found {
        let (names, level) = (column.names(), self.scopes.len() - 1);
        if let [table, field, ..] = names[..]
            && let Some((level, input)) = self.table_named(table, column)
        {
            let presence = self.presence(&self.scopes[level].inputs[input], field);
            return Found {
                level,
                input: Some(input),
                is_qualified: true,
                presence,
            };
        }
        let (name, own) = (names[0], &self.scopes[level]);
        let input = (own.inputs.len() == 1).then_some(0);
        let unknown = Found {
            level,
            input,
            is_qualified: false,
            presence: Presence::Absent,
        };
        if SYSTEM_COLUMNS.contains(&name) || own.merged.iter().any(|it| names == [it]) {
            return Found {
                presence: Presence::Declared,
                ..unknown
            };
        }
        // The legacy planner resolves outer columns only if they are qualified by their table.
        let outermost = if self.meaning.state_format.is_legacy() {
            level
        } else {
            0
        };
        let found = (outermost..=level).rev().find_map(|level| {
            let all = Vec::from_iter(
                self.scopes[level]
                    .inputs
                    .iter()
                    .map(|it| self.presence(it, name)),
            );
            let presence = *all.iter().min().filter(|it| **it != Presence::Absent)?;
            let mut owners = (0..all.len()).filter(|at| all[*at] == presence);
            let input = owners.next().filter(|_| owners.next().is_none());
            Some(Found {
                level,
                input,
                is_qualified: false,
                presence,
            })
        });
        found.unwrap_or(unknown)
    }

    /// Resolves the name before a dot to a table, and returns its scope level and its index there.
    fn table_named(&self, name: &str, column: &Expr) -> Option<(usize, usize)> {
        for (level, scope) in self.scopes.iter().enumerate().rev() {
            if let Some(input) = scope.inputs.iter().position(|it| it.alias == name) {
                return Some((level, input));
            }
            let has_members = |it: &Input| {
                it.columns.contains(name)
                    && !(it.scalars.contains(name) && self.meaning.corrects(column))
            };
            if scope.inputs.iter().any(has_members) && !self.meaning.state_format.is_legacy() {
                break;
            }
        }
        // Stored queries may refer to their only table by name even if it has an alias. Accept
        // that, unless a known field has the same name.
        let only = self
            .scopes
            .last()
            .filter(|it| !it.has_joins)?
            .inputs
            .first()?;
        let is_hidden = || {
            self.presence(only, name) <= Presence::Sampled
                && !only.scalars.contains(name)
                && column.names()[1] != name
                && self.meaning.corrects(column)
        };
        (only.name == name && !is_hidden()).then_some((self.scopes.len() - 1, 0))
    }

    pub(super) fn presence(&self, input: &Input, name: &str) -> Presence {
        match self.sampled(input) {
            _ if input.columns.contains(name) => Presence::Declared,
            None => Presence::Possible,
            Some(fields) if fields.iter().any(|it| *it == name) => Presence::Sampled,
            Some(_) => Presence::Absent,
        }
    }

    /// The sampled fields of a table's topics. `None` unless every topic has a sample.
    pub(super) fn sampled(&self, input: &Input) -> Option<Vec<&String>> {
        let samples = input
            .topics
            .as_ref()?
            .iter()
            .map(|it| self.samples?.names(it));
        Some(
            samples
                .collect::<Option<Vec<_>>>()?
                .into_iter()
                .flatten()
                .collect(),
        )
    }

    /// Rewrites a column so that it resolves in the same way without samples, and has the letter
    /// case used in its table.
    pub(super) fn disambiguated(&mut self, written: &Expr) -> Expr {
        if self.find(written).presence == Presence::Possible {
            let inputs = self.scopes.iter().flat_map(|it| &it.inputs);
            self.findings
                .topics
                .extend(inputs.flat_map(|it| it.topics.iter().flatten()).cloned());
        }
        let mut column = self
            .simplified(written)
            .or_else(|| self.in_other_case(written))
            .unwrap_or_else(|| written.clone());
        let found = self.find(&column);
        if let Some(at) = found.input.filter(|_| self.samples.is_some()) {
            let (own, nearer) = (
                &self.scopes[found.level].inputs,
                &self.scopes[found.level + 1..],
            );
            let (alias, name) = (&own[at].alias, column.names()[0].to_owned());
            let mut passed = Vec::from_iter(nearer.iter().flat_map(|it| &it.inputs));
            let can_qualify = !alias.is_empty() && passed.iter().all(|it| it.alias != *alias);
            passed.extend(
                own.iter()
                    .filter(|it| it.alias != *alias && found.presence != Presence::Declared),
            );
            if found.is_qualified && name != *alias {
                column = column.with_name(0, alias);
            } else if !found.is_qualified && can_qualify && passed.iter().any(|it| it.is_open()) {
                let topics = passed.iter().flat_map(|it| it.topics.iter().flatten());
                self.findings
                    .absent
                    .extend(topics.map(|it| (it.clone(), name.clone())));
                column = column.qualified_by(alias);
            }
        }
        if column.names() != written.names() {
            self.findings.edits.respell(&column);
        }
        column
    }

    /// Rewrites the original name of a field that a subquery selects to its column name; see
    /// [`Input::simplified`].
    fn simplified(&self, column: &Expr) -> Option<Expr> {
        let found = self.find(column);
        (found.presence == Presence::Absent && self.meaning.state_format.binds_names())
            .then_some(())?;
        let (at, inputs) = (
            usize::from(found.is_qualified),
            &self.scopes[found.level].inputs,
        );
        let field = *column.names().get(at)?;
        let meant = inputs
            .iter()
            .enumerate()
            .filter(|it| found.input.is_none_or(|own| own == it.0));
        let mut owners = meant.filter_map(|(_, it)| Some((it, it.simplified.get(field)?)));
        let (input, name) = owners.next().filter(|_| owners.next().is_none())?;
        let respelled = column.with_name(at, name);
        let needs_table = !found.is_qualified && inputs.len() > 1 && !input.alias.is_empty();
        Some(if needs_table {
            respelled.qualified_by(&input.alias)
        } else {
            respelled
        })
    }

    /// Rewrites an unknown, unquoted name to the only known name that differs from it just in case.
    fn in_other_case(&mut self, column: &Expr) -> Option<Expr> {
        let found = self.find(column);
        let is_free = found.presence == Presence::Absent && self.meaning.state_format.binds_names();
        let (names, at) = (
            is_free.then(|| column.names())?,
            usize::from(found.is_qualified),
        );
        let name = Some(names[at]).filter(|it| column.has_keyword(&[it]))?;
        let is_similar = |it: &&String| it.eq_ignore_ascii_case(name);
        let similar = |input: &Input| {
            let alias = (names.len() > 1 && at == 0).then_some(&input.alias);
            let all = input
                .columns
                .iter()
                .chain(self.sampled(input).unwrap_or_default())
                .chain(alias);
            Vec::from_iter(all.filter(is_similar).cloned())
        };
        let scopes = self.scopes[..=found.level].iter().rev();
        let mut all = scopes.map(|it| BTreeSet::from_iter(it.inputs.iter().flat_map(similar)));
        let other = all
            .find(|it| !it.is_empty())
            .filter(|it| it.len() == 1)?
            .pop_first()
            .filter(|it| it != name)?;
        self.note_substitute(name);
        let respelled = column.with_name(at, &other);
        let is_table = at == 0 && self.find(&respelled).is_qualified;
        Some(
            is_table
                .then(|| self.in_other_case(&respelled))
                .flatten()
                .unwrap_or(respelled),
        )
    }

    /// Records that a name was resolved to something else, because no topic's sample has it.
    pub(super) fn note_substitute(&mut self, name: &str) {
        for topic in self
            .scopes
            .last()
            .iter()
            .flat_map(|it| &it.inputs)
            .flat_map(|it| it.topics.iter().flatten())
        {
            self.findings
                .absent
                .insert((topic.clone(), name.to_owned()));
            self.findings
                .substituted
                .insert((topic.clone(), name.to_owned()));
        }
    }
}
