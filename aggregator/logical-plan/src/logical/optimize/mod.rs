//! Rewrites a plan so that a subquery, a view or WITH costs no more than the equivalent flat query:
//! `projections.rs` removes their projections, and `filters.rs` pushes conditions towards the
//! scans.
//!
//! No rewrite changes the rows, the retractions or the watermarks of a query. A record that a
//! pushed-down condition excludes counts as filtered, as in the flat query, and not as late or
//! unreadable in the operators above that condition.
//!
//! The plan must be free of errors. The rewrites depend only on the plan, and are fixed for each
//! planner version, since different rewrites would change the state of a running job.

mod filters;
mod projections;

use streamgauge_formats::decode::naming::Origin;

use super::columns::Source;
use super::{ColumnRef, LogicalPlan, Operator, Relation, Scalar};
use crate::declaration::StateFormat;

impl LogicalPlan {
    /// Returns the optimised plan, or `None` if no rewrite applies. `time_field` is the job's time
    /// field.
    pub fn optimized(
        &self,
        time_field: Option<&Scalar>,
        state_format: StateFormat,
    ) -> Option<LogicalPlan> {
        let mut plan = self.clone();
        plan.root.optimize(time_field, state_format);
        (plan.root.lines() != self.root.lines()).then_some(plan)
    }
}

impl Relation {
    fn optimize(&mut self, time_field: Option<&Scalar>, state_format: StateFormat) {
        for input in &mut self.inputs {
            input.optimize(time_field, state_format);
        }
        match self.operator {
            Operator::Filter(_) => self.push_filter(state_format),
            Operator::Project(_) | Operator::Aggregate(_) => while self.merge_projection() {},
            // The inputs of a union must remain projections.
            Operator::Union => {}
            _ => {
                for input in &mut self.inputs {
                    input.drop_identity(time_field);
                }
            }
        }
    }

    /// Rewrites an expression over this relation as one over the input that supplies all its
    /// columns. Returns that input's index and the new expression.
    pub fn below(&self, expression: &Scalar) -> Option<(usize, Scalar)> {
        if expression.has_unnamed_columns() {
            return None;
        }
        let (mut side, mut is_same) = (None, true);
        let rewritten = expression.with_columns(&mut |name| {
            let column = self.column(name);
            // Do not move `_time`: a scan's record has none, and a joined row has the later of two.
            if !matches!(&column, ColumnRef::Of(_, origin) if *origin != Origin::EventTime) {
                return None;
            }
            let Source::Input(number, source) = self.source_of(&column) else {
                return None;
            };
            let input = self.inputs.get(number)?;
            if *side.get_or_insert(number) != number {
                return None;
            }
            let same_name = name.bound(&input.naming());
            let new = match (source, ColumnRef::of(&same_name)) {
                (ColumnRef::Of(at, origin), ColumnRef::Of(same_at, same))
                    if (at, &origin) == (same_at, &same) =>
                {
                    return Some(same_name);
                }
                (ColumnRef::Of(at, origin), _) if origin != Origin::EventTime => {
                    input.name_of(at, &origin, name)?
                }
                // Inline a computed column only if it is always evaluated. An error in it must make
                // the row unreadable even where CASE or OR would skip it.
                (ColumnRef::Expression(computed), _) if expression.reads_all_columns() => {
                    let columns = input.columns_of(&computed).ok()?;
                    let has_time = columns.iter().any(|it| it.1 == Origin::EventTime);
                    (!has_time).then_some(computed)?
                }
                _ => return None,
            };
            is_same = false;
            Some(new)
        })?;
        let rewritten = if is_same {
            rewritten.spelled_as(expression)
        } else {
            rewritten
        };
        // An expression without columns goes to the first input. A scan has no input, and gives
        // `None`.
        let side = side.or(self.inputs.first().map(|_| 0))?;
        Some((side, rewritten))
    }
}
