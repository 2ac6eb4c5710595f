//! Plans OVER on a stream. If rows arrive in time order, their results are final. With any other
//! order, or with retractions, the operator keeps all rows and revises their results.

use super::{
    Firing, NamedScalar, Operator, Over, OverCall, PlanError, RankFunction, Relation, Role,
    SortKey, WINDOW_COLUMNS,
};
use crate::declaration::Text;

const CUMULATIVE: &str =
    "LAG, ranks and frames from UNBOUNDED PRECEDING to CURRENT ROW take any rows";

impl Relation {
    /// Adds window functions that are ordered by one ascending key. If the key is not a time column
    /// or the rows can be retracted, `firing` determines when their results are revised.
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
        over.order_if_revised = (has_values && over.looks_back()).then(|| vec![key]);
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

    /// Like [`Relation::with_over`], for a sort key that is known not to be a time.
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

    /// Adds a ROW_NUMBER column that numbers the rows of a stream with equal values in `columns`.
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

    /// Returns `PerWindow` if `partition_by` includes the window, and `Continuous` otherwise.
    pub fn firing_per(&self, partition_by: &[NamedScalar]) -> Firing {
        match self.is_per_window(partition_by.iter().map(|column| &column.expression)) {
            true => Firing::PerWindow,
            false => Firing::Continuous,
        }
    }

    /// Makes each OVER on window results, of this job or another, revise its rows, provided that
    /// its functions allow it and only projections and filters follow it. Returns true if any does.
    pub fn revise_over_windows(&mut self) -> bool {
        let [input] = &mut self.inputs[..] else {
            return false;
        };
        let over = match &mut self.operator {
            Operator::Project(_) | Operator::Filter(_) => return input.revise_over_windows(),
            Operator::Over(over) if over.firing.is_none() => over,
            _ => return false,
        };
        let Some(key) = over.order_if_revised.iter().flatten().next() else {
            return false;
        };
        let is_by_window =
            (key.expression.column_name()).is_some_and(|it| WINDOW_COLUMNS.contains(&it));
        let mut windows = input.clone();
        if !matches!(windows.operator, Operator::Sort(_)) || !windows.reopen_windows(is_by_window) {
            return false;
        }
        (over.order_by, over.firing) = (over.order_if_revised.clone(), Some(Firing::Continuous));
        over.is_over_windows = true;
        *input = windows.inputs.remove(0);
        input.revise_over_windows();
        true
    }

    /// Undoes [`Relation::in_order_of`] for the windows that produce these rows. Returns false if
    /// there are none. A scan counts as windowed if `is_by_window`: it is sorted by a window
    /// column.
    fn reopen_windows(&mut self, is_by_window: bool) -> bool {
        match (&mut self.operator, &mut self.inputs[..]) {
            (Operator::Aggregate(it), _) if it.firing == Firing::Final => {
                it.firing = Firing::PerWindow;
                true
            }
            (Operator::Scan(scan), _) if is_by_window => {
                scan.has_optional_time |= std::mem::take(&mut scan.is_ordered_by_field);
                true
            }
            (
                Operator::Project(_) | Operator::Filter(_) | Operator::Sort(_) | Operator::Over(_),
                [input],
            ) => input.reopen_windows(is_by_window),
            _ => false,
        }
    }

    /// Makes an OVER accept retractions, if it was planned before its topic was known to be a
    /// table.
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
    /// True if this operator was added by [`Relation::with_copies_numbered`].
    pub fn numbers_copies(&self) -> bool {
        self.order_if_revised.as_ref().is_some_and(Vec::is_empty)
    }

    /// Makes a cumulative operator accept rows in any order. For any other operator, returns false
    /// and changes nothing, since the state of a sliding frame would become unbounded.
    pub fn revise(&mut self, firing: Firing) -> bool {
        if let Some(keys) = self
            .order_if_revised
            .as_ref()
            .filter(|_| self.is_cumulative())
        {
            (self.order_by, self.firing) = (Some(keys.clone()), Some(firing));
        }
        self.firing.is_some()
    }

    /// True if Flink can order all calls by any column. That holds for LAG, ranks, and aggregates
    /// over the current row and all preceding rows.
    fn is_cumulative(&self) -> bool {
        let mut frames = self.calls.iter().filter_map(|(_, call)| call.frame());
        self.looks_back() && frames.all(|it| it.is_cumulative())
    }

    /// True if no result depends on a later row.
    fn looks_back(&self) -> bool {
        self.calls.iter().all(|(_, call)| match call {
            OverCall::Aggregate { frame, .. } => frame.trailing().is_some(),
            OverCall::Lag { offset, .. } => *offset >= 0,
            OverCall::Number(_) => true,
            OverCall::Distribution(_) | OverCall::Nth(..) | OverCall::Interpolate(_) => false,
        })
    }
}
