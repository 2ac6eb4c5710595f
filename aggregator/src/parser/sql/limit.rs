//! Lowers ORDER BY, LIMIT and OFFSET. Those that end an ad hoc query are applied to its results.

use sqlparser::ast::BinaryOperator;

use super::Refusal;
use super::clauses::Cursor;
use super::query::Lowering;
use super::term::Term;
use crate::query::logical::{
    Firing, Operator, Project, RANK_MAX, Rank, RankFunction, Relation, Role, Scalar, SortKey,
};

/// The column with the position of a row.
const POSITION: &str = "$limit";
pub(super) const NO_POSITIONS: &str =
    "the columns of * have no positions in a topic without a schema";

/// The numbers after LIMIT or FETCH FIRST, and after OFFSET.
#[derive(Clone, Copy, Default)]
pub(super) struct Limit<'t> {
    pub(super) rows: Option<&'t Term>,
    pub(super) offset: Option<&'t Term>,
}

impl<'t> Limit<'t> {
    /// Reads the two clauses, in either order.
    pub(super) fn read(cursor: &mut Cursor<'t>) -> Result<Limit<'t>, Refusal> {
        let (mut rows, mut offset) = (cursor.limit()?, None);
        if cursor.take("OFFSET") {
            offset = Some(cursor.next("a number")?);
            _ = cursor.take("ROWS") || cursor.take("ROW");
        }
        if rows.is_none() {
            rows = cursor.limit()?;
        }
        Ok(Limit { rows, offset })
    }
}

impl Lowering {
    /// `project` has the columns that a position in ORDER BY can mean.
    pub(super) fn ordered(
        &self,
        relation: Relation,
        mut keys: Vec<SortKey>,
        limit: Limit<'_>,
        project: &Project,
    ) -> Result<Relation, Refusal> {
        for key in &mut keys {
            self.resolve_position(key, project)?;
        }
        let Some(word) = limit.rows.or(limit.offset) else {
            return self.sorted(relation, keys);
        };
        let (place, skipped) = (word.place(), count(limit.offset, "OFFSET")?);
        if skipped.is_some() {
            self.require_level_32(&place, "OFFSET")?;
        }
        let rows = count(limit.rows, "LIMIT")?;
        let last = rows.map(|rows| rows.saturating_add(skipped.unwrap_or(0)));
        if keys.is_empty() {
            self.require_level_32(&place, "LIMIT without ORDER BY")?;
        }
        if last.is_none() {
            self.require_bounded(&place, "OFFSET without LIMIT", "add LIMIT")?;
        }
        let position = Scalar::column(&place, &[POSITION]);
        let bound =
            |operator, rows: usize| position.binary(operator, &Scalar::number(&place, rows as u64));
        let mut bounds = Vec::from_iter(skipped.map(|rows| bound(BinaryOperator::Gt, rows)));
        let is_top = !keys.is_empty() && last.is_some_and(|last| last <= RANK_MAX);
        let relation = if is_top || !self.is_bounded {
            let rank = Rank {
                partition_by: Vec::new(),
                order_by: keys,
                function: RankFunction::RowNumber,
                limit: last,
                column: POSITION.to_owned(),
                firing: Firing::Continuous,
            };
            relation.ranked(rank, &place)
        } else {
            bounds.extend(last.map(|rows| bound(BinaryOperator::LtEq, rows)));
            relation.numbered(Vec::new(), keys, RankFunction::RowNumber, POSITION, &place)
        };
        Ok(relation.filtered(Scalar::all(&bounds)))
    }

    fn resolve_position(&self, key: &mut SortKey, project: &Project) -> Result<(), Refusal> {
        let Ok(position) = key.expression.text.parse::<usize>() else {
            return Ok(());
        };
        let column = position
            .checked_sub(1)
            .and_then(|at| project.columns.get(at));
        match column {
            _ if !project.rest.is_empty() && !self.has_legacy_planner => {
                let refusal = Refusal::at(&key.expression, NO_POSITIONS);
                return Err(refusal.suggest("name the column"));
            }
            Some(column) => key.expression = column.expression.clone(),
            None if self.has_legacy_planner => {}
            None => {
                let reason = format!("SELECT has no column {position}");
                return Err(Refusal::at(&key.expression, reason));
            }
        }
        Ok(())
    }

    /// ORDER BY without a limit.
    fn sorted(&self, mut relation: Relation, mut keys: Vec<SortKey>) -> Result<Relation, Refusal> {
        let Some(first) = keys.first() else {
            return Ok(relation);
        };
        if self.is_bounded {
            // As in a job, aggregates such as LAST_VALUE then take the rows in that order.
            if !first.is_descending
                && relation.role_of(&first.expression) != Some(Role::ProcessingTime)
            {
                relation.go_by_if_time(&first.expression);
            }
            let place = first.expression.to_text();
            let function = RankFunction::RowNumber;
            return Ok(relation.numbered(Vec::new(), keys, function, POSITION, &place));
        }
        if first.is_descending
            || relation.updates() && relation.role_of(&first.expression).is_none()
        {
            let reason = "a stream can be sorted only by its time, ascending";
            let refusal = Refusal::at(&first.expression, reason);
            return Err(refusal.suggest("add LIMIT 10 for the first ten rows at any time"));
        }
        let mut sorted = relation.in_order_of(&keys.remove(0).expression, "ORDER BY")?;
        if let Operator::Sort(then) = &mut sorted.operator {
            *then = keys;
        }
        Ok(sorted)
    }
}

fn count(number: Option<&Term>, clause: &str) -> Result<Option<usize>, Refusal> {
    let parse = |number: &Term| {
        let wrong = |_| number.refuse(format!("{clause} takes a whole number"));
        number.text().parse().map_err(wrong)
    };
    number.map(parse).transpose()
}
