//! The metric `ALERTS`: 1 while an alert is pending or firing.
//!
//! Prometheus writes a sample whenever it evaluates a rule. Here, only state changes are recorded,
//! so a range has a sample where a state begins, and at each full minute while it lasts.

use std::collections::BTreeMap;

use streamgauge_physical_plan::plan::timestamp_text;

use super::PromqlError;
use super::budget::Budget;
use super::plan::{Read, Shape};
use super::select::{Selected, Validity};
use super::selector::Selector;
use super::tree::Query;
use super::value::{Labels, LazySeries, METRIC_NAME, RangeSeries};

/// The metric's name. It cannot clash with a column's metric, whose name has an underscore.
pub const ALERTS: &str = "ALERTS";
const STATE: &str = "alertstate";
const SAMPLE_INTERVAL_MS: i64 = 60_000;

/// A period during which an alert was in one state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlertSpan {
    /// The labels of the alert's `ALERTS` series.
    pub labels: Labels,
    pub from_ms: i64,
    /// Exclusive. `None` while the state lasts.
    pub to_ms: Option<i64>,
}

impl AlertSpan {
    /// `labels` include `alertname`, and `state` is `pending` or `firing`.
    pub fn new<'l>(
        labels: impl IntoIterator<Item = (&'l str, &'l str)>,
        state: &'l str,
        from_ms: i64,
        to_ms: Option<i64>,
    ) -> AlertSpan {
        let labels = labels.into_iter().filter(|(_, value)| !value.is_empty());
        let labels = labels.chain([(METRIC_NAME, ALERTS), (STATE, state)]);
        let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned()));
        AlertSpan {
            labels: labels.collect(),
            from_ms,
            to_ms,
        }
    }
}

impl Query {
    /// True if the query selects `ALERTS`, so that evaluating it needs the alerts.
    pub fn names_alerts(&self) -> bool {
        let mut selections = self.tree.selections.iter();
        selections.any(|selection| selection.selector.names_alerts())
    }
}

impl Selector {
    /// True if the selector has the metric name `ALERTS`. No other selector matches alerts, so
    /// `{shop="amber"}` selects only job results, and any broker can evaluate it.
    pub fn names_alerts(&self) -> bool {
        let mut matchers = self.matchers.iter();
        matchers.any(|matcher| matcher.label == METRIC_NAME && matcher.equals() == Some(ALERTS))
    }
}

pub(super) fn select(
    alerts: &[AlertSpan],
    selector: &Selector,
    read: &Read,
    now_ms: i64,
    budget: &Budget,
) -> Result<Selected, PromqlError> {
    let mut by_labels: BTreeMap<&Labels, Vec<(i64, i64)>> = BTreeMap::new();
    for alert in alerts {
        budget.check_cancelled()?;
        if selector.takes(&alert.labels) {
            let span = (alert.from_ms, alert.to_ms.unwrap_or(i64::MAX));
            by_labels.entry(&alert.labels).or_default().push(span);
        }
    }
    let mut selected = Selected::default();
    for (labels, spans) in by_labels {
        budget.check_cancelled()?;
        let spans = union(spans).into_iter();
        let Shape::RangeMs(range_ms) = read.shape else {
            let changes = spans.flat_map(|(from_ms, to_ms)| [(from_ms, Some(1.0)), (to_ms, None)]);
            let validity = Validity::UNTIL_CHANGED;
            selected.add(labels.clone(), changes, validity, read, budget)?;
            continue;
        };
        let after_ms = read.times.start_ms.saturating_sub(range_ms);
        let until_ms = read.times.last_ms().min(now_ms);
        let mut samples = Vec::new();
        for time_ms in spans.flat_map(|span| sample_times(span, after_ms, until_ms)) {
            budget.select(1)?;
            samples.push((time_ms, 1.0));
        }
        if !samples.is_empty() {
            budget.hold(labels)?;
            let series = RangeSeries::new(labels.clone(), samples.into_iter());
            selected.range.push(LazySeries::Decoded(series));
        }
    }
    Ok(selected)
}

/// The [`missing_alerts_warning`] for a read.
pub(super) fn incomplete(read: &Read, from_ms: Option<i64>, now_ms: i64) -> Option<String> {
    let start_ms = match read.shape {
        Shape::RangeMs(range_ms) => read.times.start_ms.saturating_sub(range_ms),
        Shape::Values | Shape::Timestamps => read.times.start_ms,
    };
    missing_alerts_warning(start_ms, from_ms, now_ms)
}

/// Returns a warning if `start_ms` is before `from_ms`, the time from which the alert history is
/// complete. The current alerts are always complete.
pub fn missing_alerts_warning(start_ms: i64, from_ms: Option<i64>, now_ms: i64) -> Option<String> {
    let from_ms = from_ms.filter(|from_ms| start_ms < now_ms.min(*from_ms))?;
    Some(format!(
        "{ALERTS} may lack alerts before {}, because the alert history has only the latest state \
         changes; choose a later time, or read the alert topics",
        timestamp_text(from_ms)
    ))
}

/// Merges overlapping spans, which equal alerts in two topics can produce.
fn union(mut spans: Vec<(i64, i64)>) -> Vec<(i64, i64)> {
    spans.sort_unstable();
    spans.dedup_by(|(from_ms, to_ms), (_, earlier_to_ms)| {
        let overlaps = *from_ms <= *earlier_to_ms;
        if overlaps {
            *earlier_to_ms = (*earlier_to_ms).max(*to_ms);
        }
        overlaps
    });
    spans
}

fn sample_times(
    (from_ms, to_ms): (i64, i64),
    after_ms: i64,
    until_ms: i64,
) -> impl Iterator<Item = i64> {
    let minute = |time_ms: i64| time_ms.div_euclid(SAMPLE_INTERVAL_MS);
    let minutes = minute(from_ms.max(after_ms)) + 1..=minute(to_ms.saturating_sub(1).min(until_ms));
    let first = (after_ms < from_ms && from_ms <= until_ms).then_some(from_ms);
    (first.into_iter()).chain(minutes.map(|minute| minute * SAMPLE_INTERVAL_MS))
}
