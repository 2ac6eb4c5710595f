//! Lowers ORDER BY, LIMIT and OFFSET. An ad hoc query applies its outermost ones to its results
//! instead.

use streamgauge_common::expr::BinaryOperator;
use streamgauge_formats::decode::{Projection, Row};
use streamgauge_logical_plan::logical::{
    Firing, Operator, Project, RANK_MAX, Rank, RankFunction, Relation, Role, Scalar, SortKey,
};
use streamgauge_logical_plan::syntax::{Expr, Refusal, Tail};

use super::Lowering;

pub(crate) const NO_POSITIONS: &str =
    "the columns of * have no positions in a topic without a schema";

impl Lowering<'_> {
    /// Applies ORDER BY, LIMIT and OFFSET. Positions in ORDER BY refer to the columns of `project`.
    pub fn ordered(
        &self,
        relation: Relation,
        tail: &Tail,
        project: &Project,
    ) -> Result<Relation, Refusal> {
        let mut keys = self.sort_keys(&tail.order_by);
        for key in &mut keys {
            self.resolve_position(key, project)?;
        }
        let Some(word) = tail.count().map(Expr::word) else {
            return self.sorted(relation, keys);
        };
        let (place, skipped) = (word.place(), whole_number(tail.offset.as_ref(), "OFFSET")?);
        if skipped.is_some() {
            self.refuse_if_legacy(&place, "OFFSET")?;
        }
        let rows = whole_number(tail.limit.as_ref(), "LIMIT")?;
        let last = rows.map(|rows| rows.saturating_add(skipped.unwrap_or(0)));
        if keys.is_empty() {
            self.refuse_if_legacy(&place, "LIMIT without ORDER BY")?;
        }
        if last.is_none() {
            self.require_bounded(&place, "OFFSET without LIMIT", "add LIMIT")?;
        }
        let position = Scalar::column(&place, &[&self.position_column()]);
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
                column: self.position_column(),
                firing: Firing::Continuous,
            };
            relation.ranked(rank, &place)
        } else {
            bounds.extend(last.map(|rows| bound(BinaryOperator::LtEq, rows)));
            relation.numbered(
                Vec::new(),
                keys,
                RankFunction::RowNumber,
                &self.position_column(),
                &place,
            )
        };
        Ok(relation.filtered(Scalar::all(&bounds)))
    }

    fn position_column(&self) -> String {
        self.internal.free("$limit")
    }

    pub(super) fn sort_keys(&self, keys: &[Expr]) -> Vec<SortKey> {
        Vec::from_iter(keys.iter().map(|key| {
            let (is_descending, nulls_first) = key.direction();
            SortKey {
                expression: self.scalar(key.operand()),
                is_descending,
                nulls_first,
            }
        }))
    }

    fn resolve_position(&self, key: &mut SortKey, project: &Project) -> Result<(), Refusal> {
        let Ok(position) = key.expression.text.parse::<usize>() else {
            return Ok(());
        };
        let column = position
            .checked_sub(1)
            .and_then(|at| project.columns.get(at));
        match column {
            _ if !project.rest.is_empty() && !self.is_legacy() => {
                let refusal = Refusal::at(&key.expression, NO_POSITIONS);
                return Err(refusal.suggest("name the column"));
            }
            Some(column) => key.expression = column.expression.clone(),
            None if self.is_legacy() => {}
            None => {
                let reason = format!("SELECT has no column {position}");
                return Err(Refusal::at(&key.expression, reason));
            }
        }
        Ok(())
    }

    /// Lowers ORDER BY without LIMIT or OFFSET.
    fn sorted(&self, mut relation: Relation, mut keys: Vec<SortKey>) -> Result<Relation, Refusal> {
        let Some(first) = keys.first() else {
            return Ok(relation);
        };
        if self.is_bounded {
            // If the first key is a time, make it the event time, so that aggregates such as
            // LAST_VALUE use that order, as in a job.
            if !first.is_descending
                && relation.role_of(&first.expression) != Some(Role::ProcessingTime)
            {
                relation.go_by_if_time(&first.expression);
            }
            let place = first.expression.to_text();
            let function = RankFunction::RowNumber;
            return Ok(relation.numbered(
                Vec::new(),
                keys,
                function,
                &self.position_column(),
                &place,
            ));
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

/// Evaluates the count after LIMIT or OFFSET.
pub(crate) fn whole_number(count: Option<&Expr>, clause: &str) -> Result<Option<usize>, Refusal> {
    let evaluate = |count: &Expr| {
        let compiled = count
            .to_scalar(None)
            .compile(&mut Projection::default())
            .ok()?;
        compiled.evaluate(&Row::new()).ok()?.to_json().parse().ok()
    };
    let number = |count: &Expr| {
        let number = count
            .number()
            .map_or_else(|| evaluate(count), |it| it.parse().ok());
        number.ok_or_else(|| count.refuse(format!("{clause} takes a whole number")))
    };
    count.map(number).transpose()
}
