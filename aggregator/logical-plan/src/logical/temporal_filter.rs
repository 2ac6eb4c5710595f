//! Temporal filters: `WHERE t > now() - INTERVAL '10' MINUTE` in a job. A row passes immediately,
//! and is retracted when the job's time has advanced by that interval.

use streamgauge_common::expr::BinaryOperator;

use super::{JoinBound, Operator, PlanError, Relation, Scalar, TimeUse};
use crate::syntax::REACH_MS_MAX;

#[derive(Clone, Debug)]
pub struct TemporalFilter {
    /// The column that becomes the event time.
    pub time: Scalar,
    /// A row passes the filter until `now()` is this many milliseconds past the row's time.
    pub length_ms: i64,
}

impl TemporalFilter {
    /// Recognises a condition of the form `t > now() - interval`. Returns `None` for any other.
    pub fn of(condition: &Scalar) -> Option<TemporalFilter> {
        use BinaryOperator::{Gt, GtEq, Lt, LtEq};
        let (operator, [left, right]) = condition.compared()?;
        let (time, start) = match operator {
            Gt | GtEq => (left, right),
            Lt | LtEq => (right, left),
            _ => return None,
        };
        // Check that the interval is constant by sampling values of `now()`. The samples span two
        // centuries, differ in each field, and follow months and years of all lengths.
        let mut lengths = (0..40)
            .map(|step| 1_000_000_000_000 + step * step * 3_987_654_321)
            .map(|now_ms| Some(now_ms - start.at_time(now_ms)?.constant_time(None)?));
        let length_ms = (lengths.next()?).filter(|ms| (1..=REACH_MS_MAX).contains(ms))?;
        if lengths.any(|other| other != Some(length_ms)) {
            return None;
        }
        Some(TemporalFilter {
            time,
            length_ms: length_ms + i64::from(matches!(operator, GtEq | LtEq)),
        })
    }
}

impl Relation {
    /// Adds a filter for `condition`. Its temporal filters are applied after its other conjuncts.
    pub fn filtered(self, condition: Option<Scalar>) -> Relation {
        let Some(condition) = condition else {
            return self;
        };
        let (mut others, mut temporal) = (Vec::new(), Vec::new());
        for part in condition.conjuncts() {
            match TemporalFilter::of(&part) {
                Some(filter) => temporal.push((filter, part)),
                None => others.push(part),
            }
        }
        if temporal.is_empty() {
            return self.then(Operator::Filter(condition.clone()), &condition);
        }
        let below = self.filtered(Scalar::all(&others));
        temporal.into_iter().fold(below, |below, (filter, part)| {
            below.then(Operator::TemporalFilter(filter), &part)
        })
    }

    /// The step of [`Relation::settle`] for temporal filters. Rejects time-based operators above
    /// one, because rows expire long after those operators have finished with them.
    pub(super) fn settle_temporal_filter(&mut self) -> Result<(), PlanError> {
        let goes_by_time = match &self.operator {
            Operator::TemporalFilter(it) => {
                return self.inputs[0].go_by(&it.time, TimeUse::Exact).map(drop);
            }
            Operator::Aggregate(it) => it.window.is_some(),
            Operator::Join(it) => it.bound != JoinBound::None,
            other => matches!(other, Operator::Windows(_) | Operator::Sort(_)),
        };
        let is_filter = |it: &&Relation| matches!(it.operator, Operator::TemporalFilter(_));
        match goes_by_time.then(|| self.all().into_iter().find(is_filter)) {
            Some(Some(filter)) => Err(PlanError::new(
                &filter.place,
                "rows that expire by now() cannot go into a window, or a join by time",
                "leave out this condition, and give a time range when you read the results",
            )),
            _ => Ok(()),
        }
    }
}
