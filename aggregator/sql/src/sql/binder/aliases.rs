//! Decides whether a name is a column of the input or an alias of SELECT.
//!
//! | Place | The alias is meant |
//! |---|---|
//! | ORDER BY and QUALIFY | always, but within a call only if SELECT reads no such column |
//! | HAVING, and SELECT after GROUP BY | unless GROUP BY reads a column of that name |
//! | A key of GROUP BY | unless SELECT reads such a column, or does without that key |
//! | WHERE, SELECT, and within an aggregate | if no table has such a column |
//!
//! A name that is qualified by its table is never an alias.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use streamgauge_logical_plan::logical::WINDOW_COLUMNS;
use streamgauge_logical_plan::syntax::{Binding, Expr, Item, Kind, Select};

use super::Binder;
use super::scope::{Input, Presence};

/// The columns of a SELECT, for resolving aliases in its clauses.
#[derive(Default)]
pub(super) struct Aliases {
    items: Vec<Item>,
    /// The keys of GROUP BY as they are written.
    keys: Vec<Expr>,
    /// The positions of the SELECT items that GROUP BY refers to by alias or position.
    grouped_items: BTreeSet<usize>,
    /// The columns that SELECT reads.
    read: BTreeSet<String>,
    /// The columns that GROUP BY reads. `None` without an aggregation.
    grouped: Option<BTreeSet<String>>,
    /// The result of [`Binder::difference_in`] for each item bound so far, by position.
    pub differences: BTreeMap<usize, Range<usize>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Clause {
    /// Any expression over the rows before an aggregation.
    Rows,
    Select,
    /// A name that is the entire argument of an aggregate with OVER, and so is not part of a key.
    OverArgument,
    Having,
    /// QUALIFY and ORDER BY.
    Output,
}

#[derive(Clone, Copy)]
pub(super) struct Position {
    pub clause: Clause,
    pub is_in_call: bool,
}

impl Aliases {
    pub fn clause_of_item(&self, position: usize) -> Clause {
        if self.grouped_items.contains(&position) {
            Clause::Rows
        } else {
            Clause::Select
        }
    }
}

impl Binder<'_> {
    /// Collects the aliases of a SELECT, and binds the GROUP BY keys that refer to them.
    pub(super) fn aliases_of(&mut self, select: &mut Select) -> Aliases {
        let items = Vec::from_iter(select.items().cloned());
        let (read, keys) = (
            self.columns_in(items.iter().map(|it| &it.expr)),
            select.keys().to_vec(),
        );
        let mut aliases = Aliases {
            items,
            keys,
            read,
            ..Aliases::default()
        };
        let is_all = select.means_all(select.keys());
        let is_key = |item: &&Item| {
            let is_position = |key: &Expr| {
                key.number()
                    .is_some_and(|it| it.parse() == Ok(item.position + 1))
            };
            !item.expr.has_aggregate()
                && !item.expr.has_over()
                && (is_all || aliases.keys.iter().flat_map(keys_in).any(is_position))
        };
        aliases.grouped_items = aliases
            .items
            .iter()
            .filter(is_key)
            .map(|it| it.position)
            .collect();
        let mut grouped = self.columns_in(
            aliases
                .items
                .iter()
                .filter(is_key)
                .map(|it| &it.expr)
                .chain(&aliases.keys),
        );
        for element in select.grouping.iter_mut().flat_map(|it| &mut it.by) {
            let spans = Vec::from_iter(keys_in(element).into_iter().map(Expr::span));
            *element = element.replaced(|key| {
                let name = key.name().filter(|_| spans.contains(&key.span()))?;
                let item = self.item_of_key(key, &aliases, &grouped)?.clone();
                grouped.remove(name);
                grouped.extend(self.columns_in([&item.expr]));
                aliases.grouped_items.insert(item.position);
                match item.expr.number() {
                    Some(_) => self.findings.edits.expand(key, &item.expr),
                    None => self.findings.edits.replace(key.span(), &[&item.expr]),
                }
                let mut key = key.clone();
                key.bind(Binding::Alias(item.position));
                Some(key)
            });
        }
        aliases.grouped = select.is_aggregated().then_some(grouped);
        aliases
    }

    /// The SELECT item that a GROUP BY key refers to by alias, if any.
    fn item_of_key<'a>(
        &self,
        key: &Expr,
        aliases: &'a Aliases,
        grouped: &BTreeSet<String>,
    ) -> Option<&'a Item> {
        let item = self
            .item_named(key, aliases)
            .filter(|it| !it.expr.has_aggregate())?;
        let (name, inputs) = (key.name()?, &self.scopes.last()?.inputs);
        let is_declared = inputs.iter().any(|it| it.columns.contains(name));
        if !is_declared && !inputs.iter().any(Input::is_open) {
            return (!self.meaning.state_format.is_legacy()).then_some(item);
        }
        // A schemaless topic may have a field of this name. As in Flink, a job prefers the field.
        let is_needed = !self.columns_in([&item.expr]).is_subset(grouped)
            || self.samples.is_some() && self.find(key).presence > Presence::Sampled;
        (is_needed && !aliases.read.contains(name) && self.meaning.corrects(key)).then_some(item)
    }

    /// The position of the SELECT item that an ORDER BY key names, if not by an explicit alias.
    pub(super) fn output_named(&self, key: &Expr, aliases: &Aliases) -> Option<usize> {
        let name = key
            .unnested()
            .name()
            .filter(|_| self.item_named(key.unnested(), aliases).is_none())?;
        let named = aliases
            .items
            .iter()
            .filter(|it| it.name() == name || it.expr.name() == Some(name));
        let item = named.min_by_key(|it| it.expr.name().is_none())?;
        (item.expr.name().is_none() && self.meaning.corrects(key)).then_some(item.position)
    }

    pub(super) fn position_within(&self, expr: &Expr, position: Position) -> Position {
        let is_call = matches!(
            expr.kind(),
            Kind::Call | Kind::Over { .. } | Kind::Row | Kind::Subquery(_)
        );
        let is_aggregate = match self.meaning.state_format.binds_names() {
            true => expr.is_aggregate(),
            false => is_call && !position.is_in_call && expr.has_aggregate(),
        };
        Position {
            clause: if is_aggregate {
                Clause::Rows
            } else {
                position.clause
            },
            is_in_call: is_call || position.is_in_call,
        }
    }

    /// Resolves a name to an alias of SELECT. `None` if it is not an alias at this position.
    pub(super) fn alias(
        &mut self,
        column: &Expr,
        aliases: &Aliases,
        position: Position,
    ) -> Option<Binding> {
        let item = self.item_named(column, aliases)?;
        let (name, found) = (column.names().pop()?, self.find(column));
        let is_column = match &aliases.grouped {
            Some(grouped) if position.clause == Clause::OverArgument => {
                let items = aliases
                    .items
                    .iter()
                    .filter(|it| aliases.grouped_items.contains(&it.position));
                let keys = aliases
                    .keys
                    .iter()
                    .flat_map(keys_in)
                    .chain(items.map(|it| it.expr.unnested()));
                grouped.contains(name)
                    && self
                        .columns_in(keys.filter(|it| it.is_column()))
                        .contains(name)
            }
            Some(grouped) => grouped.contains(name),
            None => aliases.read.contains(name),
        };
        let is_own = item.expr.span().contains(&column.span().start);
        let is_absent = found.presence == Presence::Absent && !is_own;
        let is_over_rows = matches!(
            (position.clause, &aliases.grouped),
            (Clause::Rows, _) | (Clause::Select | Clause::OverArgument, None)
        );
        let is_meant = !found.is_qualified
            && match position.clause {
                _ if is_over_rows => {
                    is_absent
                        && !item.expr.has_aggregate()
                        && !self.columns_in([&item.expr]).contains(name)
                }
                Clause::Output if !position.is_in_call => true,
                Clause::Select | Clause::OverArgument => {
                    !is_own
                        && !is_column
                        && !self.is_outer(column)
                        && !WINDOW_COLUMNS.contains(&name)
                }
                _ => !is_column,
            };
        let was_meant = self.was_alias(column, aliases, position);
        let is_meant = if is_meant != was_meant && self.meaning.corrects(column) {
            is_meant
        } else {
            was_meant
        };
        if is_meant && is_over_rows {
            self.note_substitute(name);
            self.findings.edits.expand(column, &item.expr);
        }
        is_meant.then_some(match is_over_rows || position.clause == Clause::Output {
            true => Binding::Alias(item.position),
            false => Binding::Result(item.position),
        })
    }

    /// True if earlier planners read the name as an alias. They matched on words, and ignored a
    /// qualifier that named the only table.
    fn was_alias(&self, column: &Expr, aliases: &Aliases, position: Position) -> bool {
        let names = column.names();
        let mentions = |expr: &Expr| names.last().is_some_and(|name| expr.mentions(name));
        let is_alone = names.len() == 1
            || self.scopes.last().is_some_and(|it| !it.has_joins) && !self.is_outer(column);
        let is_free = !position.is_in_call || !aliases.items.iter().any(|it| mentions(&it.expr));
        let items = aliases
            .items
            .iter()
            .filter(|it| aliases.grouped_items.contains(&it.position));
        let is_item = |key: &&Expr| {
            items
                .clone()
                .any(|it| it.alias.is_some() && it.alias() == key.name())
        };
        let mut keys = aliases
            .keys
            .iter()
            .filter(|it| !is_item(it))
            .chain(items.clone().map(|it| &it.expr));
        is_alone
            && is_free
            && match position.clause {
                Clause::Output => true,
                Clause::Having => !keys.any(mentions),
                Clause::Rows | Clause::Select | Clause::OverArgument => false,
            }
    }

    /// The SELECT item whose alias matches a column's name, ignoring any table qualifier.
    fn item_named<'a>(&self, column: &Expr, aliases: &'a Aliases) -> Option<&'a Item> {
        let names = column.names();
        let name = *names.last()?;
        let named = |is_same: fn(&str, &str) -> bool| {
            aliases
                .items
                .iter()
                .find(|it| it.alias().is_some_and(|it| is_same(it, name)))
        };
        let (similar, found) = (named(str::eq_ignore_ascii_case)?, self.find(column));
        let is_free = found.presence == Presence::Absent && self.meaning.state_format.binds_names();
        let item = named(str::eq).or(is_free.then_some(similar));
        item.filter(|_| names.len() == 1 + usize::from(found.is_qualified))
    }

    /// The names of the columns that expressions read, without table qualifiers or member paths.
    fn columns_in<'e>(&self, all: impl IntoIterator<Item = &'e Expr>) -> BTreeSet<String> {
        let columns = all.into_iter().flat_map(Expr::columns);
        columns
            .map(|it| it.names()[usize::from(self.find(it).is_qualified)].to_owned())
            .collect()
    }
}

/// The keys in an element of GROUP BY, with ROLLUP, CUBE and grouping sets flattened.
fn keys_in(element: &Expr) -> Vec<&Expr> {
    match element.calls(&["ROLLUP", "CUBE", "GROUPING"])
        || matches!(element.kind(), Kind::Row | Kind::Nested)
    {
        true => element.operands().into_iter().flat_map(keys_in).collect(),
        false => vec![element],
    }
}
