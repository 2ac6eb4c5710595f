//! Plans OVER on a stream. Rows that come in the order of their times get results that are final.
//! In any other order, or with retractions, the operator keeps them all and revises their results.

use super::{
    Firing, NamedScalar, Operator, Over, OverCall, PlanError, RankFunction, Relation, Role, SortKey,
};
use crate::query::declaration::Text;

const CUMULATIVE: &str =
    "LAG, ranks and frames from UNBOUNDED PRECEDING to CURRENT ROW take any rows";

impl Relation {
    /// Adds window functions that are ordered by one ascending key. `firing` says when their
    /// results are revised, if the key is no time or the rows can be retracted.
    pub fn with_over(
        mut self,
        mut over: Over,
        key: SortKey,
        firing: Firing,
        place: &Text,
    ) -> Result<Relation, PlanError> {
        self.settle()?;
        let time = key.expression.clone();
        let has_values =
            self.inputs_of(&time).is_ok() && self.role_of(&time) != Some(Role::ProcessingTime);
        over.order_if_revised = (has_values && over.is_cumulative()).then(|| vec![key]);
        let input = match self.clone().in_order_of(&time, "OVER") {
            Ok(sorted) => sorted,
            Err(_) if over.revise(firing) => self,
            Err(mut error) => {
                if let Some(remedy) = error.suggestion.as_mut().filter(|_| has_values) {
                    *remedy = format!("{remedy}; {CUMULATIVE}");
                }
                return Err(error);
            }
        };
        Ok(input.then(Operator::Over(over), place))
    }

    /// Like [`Relation::with_over`], for a key that is known to be no time.
    pub fn with_over_by_number(
        self,
        mut over: Over,
        key: SortKey,
        place: &Text,
    ) -> Result<Relation, PlanError> {
        if !over.is_cumulative() {
            let reason = format!(
                "'{}' is not a time column: it has a sign",
                key.expression.text
            );
            return Err(PlanError::new(&key.expression, reason, CUMULATIVE));
        }
        over.order_if_revised = Some(vec![key]);
        over.revise(self.firing_per(&over.partition_by));
        Ok(self.then(Operator::Over(over), place))
    }

    /// On a stream, adds a column that numbers the rows which are equal in these columns.
    pub fn with_copies_numbered(
        mut self,
        columns: Vec<NamedScalar>,
        column: &str,
        place: &Text,
    ) -> Result<Relation, PlanError> {
        self.settle()?;
        let number = OverCall::Number(RankFunction::RowNumber);
        let mut over = Over::new(columns, None, vec![(column.to_owned(), number)]);
        over.order_if_revised = Some(Vec::new());
        if self.updates() {
            over.revise(Firing::Continuous);
        }
        Ok(self.then(Operator::Over(over), place))
    }

    /// When an operator with these partitions emits its rows.
    pub fn firing_per(&self, partition_by: &[NamedScalar]) -> Firing {
        match self.is_per_window(partition_by.iter().map(|column| &column.expression)) {
            true => Firing::PerWindow,
            false => Firing::Continuous,
        }
    }

    /// Adapts an OVER that was planned before its topic was known to be a table.
    pub(super) fn take_retractions(&mut self) -> Result<(), PlanError> {
        let (Operator::Over(over), [input]) = (&mut self.operator, &mut self.inputs[..]) else {
            return Ok(());
        };
        match input.require_append(&self.place, "OVER") {
            Err(_) if over.revise(Firing::Continuous) => {}
            other => return other,
        }
        if let Operator::Sort(_) = input.operator {
            *input = input.inputs.remove(0);
            input.visit_scans(&mut |scan, _| {
                scan.has_optional_time |= std::mem::take(&mut scan.is_ordered_by_field);
            });
        }
        Ok(())
    }
}

impl Over {
    /// True for the operator of [`Relation::with_copies_numbered`].
    pub fn numbers_copies(&self) -> bool {
        self.order_if_revised.as_ref().is_some_and(Vec::is_empty)
    }

    /// Lets the operator take rows in any order. Returns false, and changes nothing, if it cannot.
    pub(super) fn revise(&mut self, firing: Firing) -> bool {
        if let Some(keys) = &self.order_if_revised {
            (self.order_by, self.firing) = (Some(keys.clone()), Some(firing));
        }
        self.firing.is_some()
    }

    /// True for the calls that Flink can order by any column: LAG, ranks, and aggregates over the
    /// current row and all before it.
    fn is_cumulative(&self) -> bool {
        self.calls.iter().all(|(_, call)| match call {
            OverCall::Aggregate { frame, .. } => frame.is_cumulative(),
            OverCall::Lag { offset, .. } => *offset >= 0,
            OverCall::Number(_) => true,
            OverCall::Distribution(_) | OverCall::Nth(..) | OverCall::Interpolate(_) => false,
        })
    }
}
