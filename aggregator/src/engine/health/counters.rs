//! The warnings about `increase` and `rate`.

use super::{Warning, WarningKind, count_text};
use crate::compiled::plan::Plan;
use crate::engine::merge::Failures;

/// The warning for counters whose results lack the steps between them.
pub(super) fn missing_steps(plan: &Plan) -> Option<Warning> {
    let advice = if plan.has_legacy_counter_windows() {
        format!(
            "the job has the planner of an earlier release. At metadata.version 32, this counts \
             them: streamgauge job reset {} --from earliest",
            plan.topic
        )
    } else if plan.divides_counters() {
        "they count these only if the aggregation has a window of its own, such as GROUP BY \
         TUMBLE(…), without gaps between its windows"
            .to_owned()
    } else {
        return None;
    };
    let summary = "increase and rate miss the steps between windows".to_owned();
    Some(Warning::new(WarningKind::Declaration, summary, &advice))
}

/// The warning for counters that are reset too often to be one series each.
pub fn of_mixed_series(failures: &Failures) -> Option<Warning> {
    (failures.mixed_series() > 0).then(|| {
        let results = count_text(failures.mixed_series(), "result");
        Warning::new(
            WarningKind::BadValues,
            format!("increase or rate saw frequent resets in {results}"),
            "if a group has several counters, the figure is wrong: name the series, as in \
             increase(x, host), or increase(value, _key, start => start_time) for OpenTelemetry",
        )
    })
}
