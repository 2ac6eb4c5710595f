//! Lowers ASOF JOIN, which matches each left row with the nearest right row of the same key that
//! satisfies one inequality.
//!
//! A bounded query sorts the right rows and searches them. A job can only look back in time, which
//! it does by a temporal join with the latest row of each key.

use streamgauge_common::expr::BinaryOperator;
use streamgauge_logical_plan::logical::{
    Firing, JoinBound, NamedScalar, Operator, PlanError, Rank, RankFunction, Relation, Scalar,
    SortKey, TimeUse,
};
use streamgauge_logical_plan::syntax::{Expr, JoinClause, Refusal};

use super::Lowering;
use super::condition::COMPARISONS;

/// One comparison of the join condition, with the left input's expression first.
struct Comparison {
    left: Scalar,
    operator: BinaryOperator,
    right: Scalar,
}

impl Lowering<'_> {
    /// Lowers an ASOF JOIN. `parts` holds the conjuncts of MATCH_CONDITION and ON, followed by the
    /// equalities of USING.
    pub fn asof_join(
        &self,
        left: Relation,
        right: Relation,
        clause: &JoinClause,
        parts: &[Expr],
    ) -> Result<Relation, Refusal> {
        let (word, place) = (&clause.word, clause.word.place());
        self.refuse_if_legacy(&place, "ASOF JOIN")?;
        if clause.kind.keeps_right() || clause.table.as_of.is_some() || clause.table.is_lateral {
            return Err(
                word.refuse("an ASOF JOIN is inner or left, with a plain table or subquery")
            );
        }
        let mut both = self.pair([left, right], clause, JoinBound::Nearest, None);
        let all = parts.iter().map(|part| comparison(part, &both, self));
        let mut all = all.collect::<Result<Vec<_>, _>>()?;
        // Without MATCH_CONDITION, the last column of USING is the inequality, with `>=`.
        let is_implied = !clause.using.is_empty() && clause.match_condition.is_none();
        if let Some(last) = all.last_mut().filter(|_| is_implied) {
            last.operator = BinaryOperator::GtEq;
        }
        let is_equality = |it: &Comparison| it.operator == BinaryOperator::Eq;
        let (keys, others): (Vec<_>, Vec<_>) = all.into_iter().partition(is_equality);
        let [nearest] = &others[..] else {
            let refusal = word.refuse("an ASOF JOIN needs exactly one inequality");
            return Err(refusal.suggest("write ON a.host = b.host AND a.time >= b.time"));
        };
        if nearest.operator != BinaryOperator::GtEq || keys.is_empty() {
            let construct = "an ASOF JOIN without both an equality and left time >= right time";
            let remedy = "join by an interval, and keep the nearest row with ROW_NUMBER()";
            self.require_bounded(&place, construct, remedy)?;
        }
        let parts = keys.iter().chain(self.is_bounded.then_some(nearest));
        let parts = Vec::from_iter(parts.map(|it| it.left.binary(it.operator, &it.right)));
        if let (Operator::Join(join), Some(on)) = (&mut both.operator, Scalar::all(&parts)) {
            join.on = on;
            if !self.is_bounded {
                join.bound = JoinBound::AsOfEventTime;
            }
        }
        match self.is_bounded {
            true => Ok(both),
            false => Ok(versioned(
                both,
                &keys,
                nearest,
                self.internal.free("$version"),
            )?),
        }
    }
}

fn comparison(
    part: &Expr,
    join: &Relation,
    lowering: &Lowering<'_>,
) -> Result<Comparison, Refusal> {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq};
    let refuse = || {
        let reason = "the condition of an ASOF JOIN can only compare its two sides";
        let refusal = part.refuse(reason);
        refusal.suggest("filter a side in a subquery, or the joined rows in WHERE")
    };
    let [one, other] = part.sides(&COMPARISONS).ok_or_else(refuse)?;
    let (written, mirrored) = match part.operator() {
        "<" => (Lt, Gt),
        "<=" => (LtEq, GtEq),
        ">" => (Gt, Lt),
        ">=" => (GtEq, LtEq),
        _ => (Eq, Eq),
    };
    let width = join.inputs[0].scope().len();
    let is_right = |side: &Scalar| {
        let inputs = join.inputs_of(side).map_err(|it| PlanError::of(side, it))?;
        match (inputs.first(), inputs.last()) {
            (Some(first), Some(last)) if (*first >= width) == (*last >= width) => {
                Ok(*last >= width)
            }
            _ => Err(refuse()),
        }
    };
    let (one, other) = (lowering.scalar(one), lowering.scalar(other));
    let (left, operator, right) = match (is_right(&one)?, is_right(&other)?) {
        (false, true) => (one, written, other),
        (true, false) => (other, mirrored, one),
        _ => return Err(refuse()),
    };
    Ok(Comparison {
        left,
        operator,
        right,
    })
}

/// Prepares a temporal join: sets each side's event time from `nearest`, and makes each right row a
/// version of its key.
fn versioned(
    mut join: Relation,
    keys: &[Comparison],
    nearest: &Comparison,
    column: String,
) -> Result<Relation, PlanError> {
    let mut right = join.inputs.remove(1);
    right.settle()?;
    right.require_append(&join.place, "ASOF JOIN")?;
    right.go_by(&nearest.right, TimeUse::Exact)?;
    join.inputs[0].go_by(&nearest.left, TimeUse::Exact)?;
    let key = |it: &Comparison| NamedScalar::new(&it.right.text, it.right.clone());
    let latest = Rank {
        partition_by: keys.iter().map(key).collect(),
        order_by: vec![SortKey::new(nearest.right.clone(), true)],
        function: RankFunction::RowNumber,
        limit: Some(1),
        column,
        firing: Firing::Continuous,
    };
    let versions = right.then(Operator::Rank(latest), &join.place);
    join.inputs.push(versions);
    Ok(join)
}
