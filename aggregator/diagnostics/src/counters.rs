//! The warnings about `increase`, `rate` and `histogram_increase`.

use streamgauge_common::timestamp::Epoch;
use streamgauge_formats::decode::children;
use streamgauge_logical_plan::expression::value_of;
use streamgauge_physical_plan::observed::{Observed, Sample};
use streamgauge_physical_plan::plan::{Form, Plan};
use streamgauge_stream::merge::Failures;

use crate::{Warning, WarningKind, count_text};

fn functions(plan: &Plan) -> &'static str {
    match plan.has_histogram_counters() {
        true => "increase, rate and histogram_increase",
        false if plan.holds_readings() => "time_weighted_avg and locf",
        false => "increase and rate",
    }
}

/// The warning for counter functions that miss the increase between consecutive windows.
pub(crate) fn missing_steps(plan: &Plan) -> Option<Warning> {
    let advice = if plan.has_legacy_counter_windows() {
        format!(
            "the job has the planner of an earlier release. This counts \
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
    let summary = format!("{} miss the steps between windows", functions(plan));
    Some(Warning::new(WarningKind::Declaration, summary, &advice))
}

/// The warning for `first_value` and `last_value` that order by record timestamps, although the
/// query groups by periods of another time.
pub(crate) fn ends_without_time(plan: &Plan) -> Option<Warning> {
    plan.has_untimed_ends().then(|| {
        let summary = "first_value and last_value went by the timestamps of the Kafka records";
        let advice = "to go by a field t, write last_value(x ORDER BY t), or group by TUMBLE(t, …)";
        Warning::new(WarningKind::Declaration, summary.to_owned(), advice)
    })
}

/// The error for an ad hoc query whose counter readings could be ordered by either a time field or
/// the record's timestamp.
pub fn ambiguous_time(plan: &Plan, observed: &Observed) -> Option<String> {
    if plan.wording.form != Form::Query || !plan.has_untimed_counters() {
        return None;
    }
    let mut samples = observed.samples.iter().filter(|it| it.input() == 0);
    let has_times = samples.any(|it| has_time(plan, it) == Some(true));
    has_times.then(|| {
        let (functions, topic) = (functions(plan), &plan.source.topic);
        format!(
            "{functions} could go by a field of the records, or by their Kafka timestamps; help: \
             begin the query with CREATE TABLE `{topic}` (WATERMARK FOR t AS t); for a field t, or \
             with CREATE TABLE `{topic}`; for the timestamps"
        )
    })
}

/// True if a top-level field of the sample holds a time. `None` if the record is not an object.
fn has_time(plan: &Plan, sample: &Sample) -> Option<bool> {
    let json = plan.decoder.to_json(sample.value.as_deref()?).ok()?;
    let is_there = children(&json)?.into_iter().any(|(_, text)| {
        let value = value_of(text);
        value.instant().is_some() || Epoch::of(&value).is_some()
    });
    Some(is_there)
}

/// The warning for counters that fall too often, or by too little, for restarts to explain it.
pub fn of_mixed_series(failures: &Failures) -> Option<Warning> {
    (failures.mixed_series() > 0).then(|| {
        let results = count_text(failures.mixed_series(), "result");
        Warning::new(
            WarningKind::DoubtfulResets,
            format!("increase, rate or histogram_increase saw doubtful resets in {results}"),
            "if a group has several counters, the figure is wrong: name the series, as in \
             increase(x, host) and histogram_increase(h, host), or \
             increase(value, _key, start => start_time) for OpenTelemetry. A reading just \
             below the one before adds its whole value: for a meter, use max(x) - min(x)",
        )
    })
}
