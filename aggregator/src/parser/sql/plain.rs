//! Plain statements: one SELECT over undeclared topics, without subqueries or window functions.
//!
//! Such a statement is the SQL spelling of the YAML fields, if it is a
//! [flat query](crate::query::logical::flat). The fields have no scopes: each name in a join begins
//! with its topic, and a joined record has one time and one window. [`Topics`] spells expressions
//! accordingly. Whatever it refuses is lowered as a nested query.

use sqlparser::tokenizer::Token;

use super::Refusal;
use super::clauses::Clauses;
use super::condition::cut;
use super::from::{FromClause, Table};
use super::select::{self, Item, is_path};
use super::sources::Spelling;
use super::term::{Term, are_equal, paths, scalar_of, split};
use super::window::WINDOW_COLUMNS;
use crate::query::logical::Relation;

/// The properties of a plain statement that are known before it is planned.
pub(super) struct Plain {
    /// True if a column is named by its position, or after a path such as `labels['app-tier']`.
    pub(super) has_generated_names: bool,
}

impl Plain {
    /// `None` unless the statement is plain.
    pub(super) fn of(clauses: &Clauses<'_>) -> Option<Plain> {
        let from = &clauses.from;
        if clauses.has_steps_after_grouping() || clauses.has_subquery() || !has_only_topics(from) {
            return None;
        }
        if clauses.selected.iter().any(|it| !it.excluded().is_empty()) {
            return None;
        }
        let spelling = Spelling::of(from, true);
        let selected = spelling.normal(clauses.selected);
        let items = match select::is_star(clauses.selected, spelling.names_of_only_table()) {
            true => Vec::new(),
            false => select::items(&selected).ok()?,
        };
        let names = items.iter().map(|item| item.name().ok());
        let names = names.collect::<Option<Vec<_>>>()?;
        if clauses.grouping.is_none() && select::has_duplicate(names.iter()) {
            return None;
        }
        let by = spelling.normal(clauses.grouping.as_ref().map_or(&[], |it| it.by));
        let is_selected = |group| items.iter().any(|item| are_equal(item.terms, group));
        let mut unselected = split(&by).into_iter().filter(|group| !is_selected(group));
        Some(Plain {
            has_generated_names: items.iter().any(Item::has_generated_name)
                || unselected.any(select::is_named_by_key),
        })
    }
}

fn has_only_topics(from: &FromClause<'_>) -> bool {
    let is_topic = |table: &Table<'_>| {
        is_path(&table.topic)
            && table.columns.is_empty()
            && table.hint.is_none()
            && !table.is_lateral
            && (table.filter.is_none() || from.recognize.is_some())
    };
    from.tables().all(is_topic)
        && (from.joins.iter()).all(|join| !join.merges_columns() && join.match_condition.is_none())
        && (from.recognize.is_none() || from.joins.is_empty())
}

/// The topics of a statement that is planned for a flat query. The first has the number 0.
#[derive(Clone, Copy)]
pub(super) struct Topics<'t>(pub(super) &'t FromClause<'t>);

/// The treatment of window columns on the nullable side of an outer join.
#[derive(Clone, Copy)]
pub(super) enum Missing {
    IsNull,
    /// Every result of an aggregation has a window.
    IsRefused,
}

impl Topics<'_> {
    /// The number of the topic that a column begins with, and the rest of the column.
    fn owner(self, column: &[Term]) -> Option<(usize, &[Term])> {
        let [name, dot, rest @ ..] = column else {
            return None;
        };
        let is_named = |table: &Table<'_>| name.name() == Some(&table.alias);
        let number = self.0.tables().position(is_named)?;
        (dot.token == Token::Period).then_some((number, rest))
    }

    /// The topics that a condition reads, in order.
    pub(super) fn read_by(self, condition: &[Term]) -> Vec<usize> {
        let named = paths(condition).filter_map(|path| match path {
            [name] if name.is("_time") || name.is_any(&WINDOW_COLUMNS) => Some(0),
            _ => self.owner(path).map(|(number, _)| number),
        });
        Vec::from_iter(std::collections::BTreeSet::from_iter(named))
    }

    /// See [`Spelling::go_by`].
    pub(super) fn go_by(self, relation: &mut Relation, column: &[Term]) -> Result<i64, Refusal> {
        if self.0.joins.is_empty() {
            return go_by_field(relation, 0, column);
        }
        if matches!(column, [name] if name.is("_time")) {
            return Ok(0);
        }
        let owner = self.owner(column).filter(|_| is_path(column));
        let (number, field) = owner.ok_or_else(Refusal::default)?;
        let table = self.0.tables().nth(number).ok_or_else(Refusal::default)?;
        let mut scope = relation.scope().into_iter();
        let input = scope.position(|input| input.name == table.alias);
        go_by_field(relation, input.ok_or_else(Refusal::default)?, field)
    }

    /// True if one of the first `joins` joins can put NULL in the place of this topic's record.
    fn is_optional(self, number: usize, joins: usize) -> bool {
        let mut joins = (1..).zip(self.0.joins.iter().take(joins));
        joins.any(|(right, join)| {
            right == number && join.kind.keeps_left() || right > number && join.kind.keeps_right()
        })
    }

    /// If the join of this topic equates the windows, returns the rest of its condition.
    pub(super) fn same_window<'c>(
        self,
        number: usize,
        parts: &[&'c [Term]],
    ) -> Option<Vec<&'c [Term]>> {
        self.0.tables().nth(number)?.function.as_ref()?;
        let mut parts = parts.to_vec();
        for name in ["window_start", "window_end"] {
            // The inner `None` stands for the window of the joined record.
            let side = |column: &[Term]| match (column, self.owner(column)) {
                ([bare], _) if bare.is(name) => Some(None),
                (_, Some((input, [field]))) if field.name() == Some(name) => Some(Some(input)),
                _ => None,
            };
            let (at, left) = parts.iter().enumerate().find_map(|(at, part)| {
                let (one, _, other) = cut(part, &["="])?;
                let (one, other) = (side(one)?, side(other)?);
                (one != other && one.max(other) == Some(number)).then_some((at, one.min(other)))
            })?;
            // The window of a missing record is NULL, so the equality still decides something.
            if left.is_none_or(|left| !self.is_optional(left, number - 1)) {
                parts.remove(at);
            }
        }
        Some(parts)
    }

    /// Puts the window of the joined record in the place of `l.window_start` and the like, in an
    /// expression that is evaluated after the first `joins` joins.
    pub(super) fn with_window(
        self,
        terms: &[Term],
        joins: usize,
        missing: Missing,
    ) -> Result<Vec<Term>, Refusal> {
        let has_windows = |number| {
            self.0
                .tables()
                .nth(number)
                .is_some_and(|it| it.function.is_some())
        };
        let mut written = Vec::new();
        for path in paths(terms) {
            let (table, number, name) = match (path, self.owner(path)) {
                ([table, ..], Some((number, [field])))
                    if has_windows(number) && WINDOW_COLUMNS.contains(&field.text()) =>
                {
                    (table, number, field.text())
                }
                _ => {
                    written.extend_from_slice(path);
                    continue;
                }
            };
            written.extend(match (missing, self.is_optional(number, joins)) {
                (Missing::IsNull, _) if name == "window_time" => return Err(Refusal::default()),
                (_, false) => vec![table.replaced(name)],
                (Missing::IsNull, true) => if_present(table, name),
                (Missing::IsRefused, true) => return Err(Refusal::default()),
            });
        }
        Ok(written)
    }
}

/// `CASE WHEN table._time IS NOT NULL THEN column END`
fn if_present(table: &Term, column: &str) -> Vec<Term> {
    let words = |words: &[&str]| Vec::from_iter(words.iter().map(|word| table.replaced(word)));
    let time = [table.sign(Token::Period), table.replaced("_time")].map(Term::attached);
    [
        words(&["CASE", "WHEN"]),
        vec![table.spaced()],
        time.into(),
        words(&["IS", "NOT", "NULL", "THEN", column, "END"]),
    ]
    .concat()
}

/// Makes an expression over one topic the event time of its records.
pub(super) fn go_by_field(
    relation: &mut Relation,
    input: usize,
    field: &[Term],
) -> Result<i64, Refusal> {
    match field.first().is_some_and(|name| name.is("PROCTIME")) {
        true => Err(Refusal::default()),
        false => Ok(relation.go_by_field(input, &scalar_of(field))?),
    }
}
