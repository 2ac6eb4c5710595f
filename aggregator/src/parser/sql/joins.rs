//! Turns Flink's interval joins, window joins and temporal joins into those of a declaration.
//!
//! In Flink, a joined row has the time columns of both sides, and later steps choose one. Here it
//! has one time, the later of the two. So a later step may name a column only if the bounds of the
//! joins make that column the latest. `_time` always names the time of the joined record.

use sqlparser::tokenizer::Token;

use super::condition::{conjunction, conjuncts, cut, time_range};
use super::flat::time_column;
use super::from::{FromClause, JoinClause, Table};
use super::select::is_path;
use super::term::{Term, are_equal, normalised, paths, qualified, text_of};
use super::window::{TableFunction, WINDOW_COLUMNS};
use super::{Joined, Refusal, Statement, text_of_topic};
use crate::query::declaration::{JoinKind, Within};

/// The topics of a statement, and what its joins have shown about them so far.
pub(super) struct Inputs<'t>(Vec<Input<'t>>);

struct Input<'t> {
    table: &'t Table<'t>,
    /// The column with the event time, without the table's name.
    time: Option<Vec<Term>>,
    /// True if every joined record has the time of this input's record.
    is_latest: bool,
    /// True if an outer join can put NULL in the record's place.
    is_optional: bool,
}

impl<'t> Inputs<'t> {
    pub(super) fn new(from: &'t FromClause<'t>) -> Inputs<'t> {
        let input = |(number, table): (usize, &'t Table<'t>)| Input {
            table,
            time: table
                .function
                .as_ref()
                .map(|function| normalised(&function.window.time, &table.names())),
            is_latest: number == 0,
            is_optional: false,
        };
        Inputs(from.tables().enumerate().map(input).collect())
    }

    /// The terms as an expression of the job has them.
    pub(super) fn normal(&self, terms: &[Term]) -> Vec<Term> {
        match self.0.as_slice() {
            [only] => normalised(terms, &only.table.names()),
            _ => qualified(terms),
        }
    }

    /// Adds the joins to the statement. Returns the part of WHERE that belongs to none of them.
    pub(super) fn join(
        &mut self,
        joins: &[JoinClause<'_>],
        predicate: &[Term],
        statement: &mut Statement,
    ) -> Result<Vec<Term>, Refusal> {
        let predicate = self.normal(predicate);
        if joins.is_empty() {
            return Ok(predicate);
        }
        let mut filters = conjuncts(&predicate);
        for (number, join) in (1..).zip(joins) {
            let on = self.normal(join.on);
            let mut parts = conjuncts(&on);
            let mut later = joins.iter().skip(number);
            if join.kind == JoinKind::Inner && later.all(|later| !later.kind.keeps_right()) {
                parts.extend(filters.iter().filter(|part| self.connects(part, number)));
                filters.retain(|part| !self.connects(part, number));
            }
            let functions = (&self.0[0].table.function, &join.table.function);
            let (within, mut on) = match (join.table.as_of, functions) {
                (Some(time), (_, None)) => {
                    self.go_by(&self.normal(time), join.word)?;
                    (Within::Table, conjunction(&parts))
                }
                (None, (None, None)) => self.interval(number, join, &parts)?,
                (None, (Some(first), Some(own))) if are_alike(first, own) => {
                    self.window(number, join, parts)?
                }
                _ => {
                    let refusal = join
                        .word
                        .refuse("both sides of a window join need the same windows");
                    return Err(
                        refusal.suggest("use one table function with the same intervals for both")
                    );
                }
            };
            if on.is_empty() {
                on.push(join.word.replaced("true"));
            }
            statement.joins.push(Joined {
                topic: text_of_topic(&join.table.topic),
                alias: join.table.alias.clone(),
                time: self.0[number]
                    .time
                    .as_deref()
                    .map(time_column)
                    .transpose()?,
                on: text_of(&self.with_window(&on, Missing::IsNull)?),
                kind: join.kind,
                within,
            });
            self.note(number, join.kind, within);
        }
        Ok(conjunction(&filters))
    }

    /// The time column of the first topic, if the statement names it.
    pub(super) fn first_time(&self) -> Option<&[Term]> {
        self.0.first()?.time.as_deref()
    }

    /// Notes what a join means for the steps after it.
    fn note(&mut self, number: usize, kind: JoinKind, within: Within) {
        let (is_left_latest, is_right_latest) = match within {
            Within::Table => (true, false),
            Within::SameWindow => (false, false),
            Within::Interval {
                before_ms,
                after_ms,
            } => (after_ms <= 0, before_ms <= 0),
        };
        for left in &mut self.0[..number] {
            left.is_optional |= kind.keeps_right();
            left.is_latest &= is_left_latest && !left.is_optional;
        }
        self.0[number].is_optional = kind.keeps_left();
        self.0[number].is_latest = is_right_latest && !kind.keeps_left();
    }

    /// The number of the input that a column begins with, and the rest of the column.
    fn owner<'c>(&self, column: &'c [Term]) -> Option<(usize, &'c [Term])> {
        let [name, dot, rest @ ..] = column else {
            return None;
        };
        let number = self
            .0
            .iter()
            .position(|input| name.name() == Some(&input.table.alias))?;
        (dot.token == Token::Period).then_some((number, rest))
    }

    /// True if a condition is about this input and earlier ones.
    fn connects(&self, condition: &[Term], number: usize) -> bool {
        let named = || {
            paths(condition).filter_map(|path| match path {
                [name] if name.is("_time") || name.is_any(&WINDOW_COLUMNS) => Some(0),
                _ => self.owner(path).map(|(input, _)| input),
            })
        };
        named().max() == Some(number) && named().min() != Some(number)
    }

    /// Notes that a join or a window goes by this column of the records before it.
    pub(super) fn go_by(&mut self, column: &[Term], clause: &Term) -> Result<(), Refusal> {
        if let [only] = self.0.as_mut_slice() {
            only.time = Some(column.to_vec());
            return Ok(());
        }
        if matches!(column, [name] if name.is("_time")) {
            return Ok(());
        }
        let (place, text) = (column.first().unwrap_or(clause), text_of(column).text);
        let Some((number, field)) = self.owner(column).filter(|_| is_path(column)) else {
            let refusal = place.refuse(format!("'{text}' is no time column of a topic"));
            return Err(refusal
                .suggest("begin it with the name of its topic, as in o.order_time")
                .needs_tree());
        };
        let input = &mut self.0[number];
        if !input.is_latest {
            let refusal = place.refuse(format!(
                "a joined record has the later of its times, which is not always '{text}'"
            ));
            return Err(refusal.suggest(format!(
                "write _time for the later time; to go by {text}, take this step before the join \
                 or in a second job"
            )).needs_tree());
        }
        let known = input.time.get_or_insert_with(|| field.to_vec());
        if !are_equal(known, field) {
            let known = text_of(known).text;
            return Err(place.refuse(format!(
                "a topic has one event time, and a join goes by '{known}' already"
            )));
        }
        Ok(())
    }

    /// Returns the interval of a join, and the rest of its condition.
    fn interval(
        &mut self,
        number: usize,
        join: &JoinClause<'_>,
        parts: &[&[Term]],
    ) -> Result<(Within, Vec<Term>), Refusal> {
        let is_own = |column: &[Term]| self.owner(column).is_some_and(|(input, _)| input == number);
        let Some(range) = time_range(parts, is_own)? else {
            return Err(join
                .word
                .refuse("the join has no bound on time")
                .needs_tree());
        };
        let within = Within::Interval {
            before_ms: range.before_ms,
            after_ms: range.after_ms,
        };
        self.go_by(range.left, join.word)?;
        self.0[number].time = self.owner(range.right).map(|(_, field)| field.to_vec());
        Ok((within, range.rest))
    }

    /// Checks that a window join equates the windows, and returns the rest of its condition.
    fn window(
        &self,
        number: usize,
        join: &JoinClause<'_>,
        mut parts: Vec<&[Term]>,
    ) -> Result<(Within, Vec<Term>), Refusal> {
        for name in ["window_start", "window_end"] {
            // The inner `None` stands for the window of the joined record.
            let side = |column: &[Term]| match (column, self.owner(column)) {
                ([bare], _) if bare.is(name) => Some(None),
                (_, Some((input, [field]))) if field.name() == Some(name) => Some(Some(input)),
                _ => None,
            };
            let found = parts.iter().enumerate().find_map(|(at, part)| {
                let (one, _, other) = cut(part, &["="])?;
                let (one, other) = (side(one)?, side(other)?);
                (one != other && one.max(other) == Some(number)).then_some((at, one.min(other)))
            });
            let Some((at, left)) = found else {
                let (left, right) = (&self.0[0].table.alias, &join.table.alias);
                return Err(join.word.refuse(format!(
                    "a window join needs {left}.{name} = {right}.{name} in ON"
                )));
            };
            // The window of a missing record is NULL, so the equality still decides something.
            if left.is_none_or(|left| !self.0[left].is_optional) {
                parts.remove(at);
            }
        }
        Ok((Within::SameWindow, conjunction(&parts)))
    }

    /// Puts the window of the joined record in the place of `l.window_start` and the like.
    pub(super) fn with_window(
        &self,
        terms: &[Term],
        missing: Missing,
    ) -> Result<Vec<Term>, Refusal> {
        let mut written = Vec::new();
        for path in paths(terms) {
            let (input, name) = match self.owner(path) {
                Some((number, [field])) => (self.0.get(number), field.text()),
                _ => (None, ""),
            };
            let input = input
                .filter(|input| input.table.function.is_some() && WINDOW_COLUMNS.contains(&name));
            let (Some(input), [table, ..]) = (input, path) else {
                written.extend_from_slice(path);
                continue;
            };
            let alias = table.text();
            written.push(match (missing, input.is_optional) {
                (Missing::IsNull, _) if name == "window_time" => {
                    return Err(table
                        .refuse("window_time needs GROUP BY")
                        .suggest("use window_end")
                        .needs_tree());
                }
                (_, false) => table.replaced(name),
                (Missing::IsNull, true) => table.replaced(&format!(
                    "CASE WHEN {alias}._time IS NOT NULL THEN {name} END"
                )),
                (Missing::IsRefused, true) => {
                    let refusal = table.refuse(format!(
                        "{alias}.{name} is NULL where the outer join finds no partner"
                    ));
                    return Err(refusal.suggest(format!("write {name} alone")).needs_tree());
                }
            });
        }
        Ok(written)
    }
}

/// Says what becomes of the window of a record that an outer join may leave out.
#[derive(Clone, Copy)]
pub(super) enum Missing {
    IsNull,
    /// Every result of an aggregation has a window.
    IsRefused,
}

fn are_alike(one: &TableFunction, other: &TableFunction) -> bool {
    one.window.kind == other.window.kind
        && one.window.durations == other.window.durations
        && one.offset_ms == other.offset_ms
}
