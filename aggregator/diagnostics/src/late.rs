//! The hint on late records: the out-of-orderness bound that would have admitted them, in the
//! declaration's syntax, and the command that recomputes the results with them.

use streamgauge_aggregates::disorder::{Disorder, RecordAhead};
use streamgauge_logical_plan::declaration::window::duration_text;
use streamgauge_logical_plan::expression::is_bare_name;
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::{EventTime, Form, Plan, timestamp_text};

use crate::count_text;

/// The length of each unit in milliseconds, with its names in YAML and SQL.
const UNITS: [(i64, &str, &str); 4] = [
    (86_400_000, "d", "DAY"),
    (3_600_000, "h", "HOUR"),
    (60_000, "m", "MINUTE"),
    (1_000, "s", "SECOND"),
];
/// A record gets a hint only if its event time is at least this far ahead of the clock.
const AHEAD_MS_MIN: i64 = 300_000;
/// The text of `on_bound` if the job has not measured how late the records were.
const UNMEASURED: &str = "The job has not measured how late they were. If it has no bound, a \
                          recomputation takes all stored records in any order. Otherwise that \
                          finds the bound that they need";

/// The text of `on_bound` if the job has a floor.
const BELOW_FLOOR: &str = "Their windows were final: closed over a week ago, dropped for lack of \
                           space, or from before a change. Only a recomputation brings them back";

/// The hint, in whole sentences, for a job that has lost `late` records.
pub fn on_late_records(plan: &Plan, late: u64, disorder: &Disorder) -> Option<String> {
    // A job with rules gets no hint, since it can neither have a bound nor be reset.
    if plan.rules.is_some() || late == 0 {
        return None;
    }
    let advice = match plan.declares_lateness && plan.needs_floor() {
        true => "To count such records, remove allowed_lateness and apply the change.".to_owned(),
        // Changing the bound does not recompute anything, so suggest a reset.
        false => format!(
            "{}: streamgauge job reset {} --from earliest",
            on_bound(plan, disorder),
            plan.topic
        ),
    };
    let records = count_text(late, "record");
    Some(format!("{records} came too late to be counted. {advice}"))
}

/// The hint on the record that is furthest ahead of the clock, while its time is still to come.
pub fn on_future_record(plan: &Plan, disorder: &Disorder, now_ms: i64) -> Option<String> {
    let waits = |it: &RecordAhead| it.event_time_ms.saturating_sub(now_ms) >= AHEAD_MS_MIN;
    let record = disorder
        .ahead
        .filter(|it| waits(it) && plan.can_be_late() && plan.rules.is_none())?;
    let (input, partition) = split_source(record.source);
    let topic = plan.source_topics().get(input).copied().unwrap_or_default();
    Some(format!(
        "The record at offset {} of partition {partition} in topic '{topic}' waits for its time, {}, \
         which was {} ahead of the broker's clock. Check the clock of its sender, or if the time \
         has no zone, set time.time_zone.",
        record.offset,
        timestamp_text(record.event_time_ms),
        duration_text(record.by_ms / 1_000 * 1_000),
    ))
}

/// The part of the hint that is about the out-of-orderness bound. The reset command follows it.
fn on_bound(plan: &Plan, disorder: &Disorder) -> String {
    if plan.keeps_closed_windows() {
        return BELOW_FLOOR.to_owned();
    }
    let bound_ms = plan.max_out_of_orderness_ms;
    // Offset counts stored by earlier releases have no disorder measurement, so it reads as 0.
    let needed_ms = match (disorder.behind_ms, disorder.late_by_ms) {
        (0, 0) => return UNMEASURED.to_owned(),
        (0, late_by_ms) => bound_ms.saturating_add(late_by_ms),
        (behind_ms, _) => behind_ms,
    };
    let (set, only) = (set_bound(plan, needed_ms), "Only a recomputation");
    if plan.holds_history() {
        let live = set_bound(plan, disorder.late_by_ms.clamp(1, needed_ms.max(1)));
        // A declared bound also applies to stored records, so a smaller one must be set later.
        let when = match live == set {
            true => "",
            false => " once the recomputation has caught up",
        };
        return format!(
            "To wait for such records, {live}{when}. {only} brings them back, and without a bound \
             it takes all stored records in any order"
        );
    }
    if needed_ms <= bound_ms {
        return format!("The bound now suffices for them. {only} brings them back");
    }
    let history = match (plan.wording.form, watermark_column(plan)) {
        _ if plan.has_legacy_planner() || plan.latest.is_some() => "",
        (_, Some(_)) => " For history, remove the WATERMARK clause instead",
        _ if !plan.wording.has_bound_field => "",
        (Form::Statement, None) => " For history, leave out that option instead",
        (_, None) => " For history, remove that field instead",
    };
    let why = match history {
        "" => "",
        _ => ": a job without a bound takes all stored records in any order.",
    };
    format!(
        "To wait for such records, {set}, which delays results by as much.{history}{why} {only} \
         brings them back, so apply the change and run"
    )
}

/// Returns a hint on how to declare an out-of-orderness bound of at least `bound_ms`.
fn set_bound(plan: &Plan, bound_ms: i64) -> String {
    let fits = |unit_ms: i64| bound_ms % unit_ms == 0 || bound_ms / unit_ms >= 3;
    let mut units = UNITS.into_iter();
    let (unit_ms, short, long) = units.find(|unit| fits(unit.0)).unwrap_or(UNITS[3]);
    let count = bound_ms.unsigned_abs().div_ceil(unit_ms.unsigned_abs());
    let clause = |column| format!("WATERMARK FOR {column} AS {column} - INTERVAL '{count}' {long}");
    match (watermark_column(plan), plan.wording.form, time_column(plan)) {
        (Some(column), ..) => format!("write {}", clause(column)),
        (_, Form::Statement, _) => format!("apply with --max-out-of-orderness {count}{short}"),
        (_, Form::Script, Some(column)) => {
            let topic = &plan.source.topic;
            let table = match is_bare_name(topic) {
                true => topic.clone(),
                false => format!("`{topic}`"),
            };
            format!("declare CREATE TABLE {table} ({})", clause(column))
        }
        _ => set_time_field(plan, "max_out_of_orderness", &format!("{count}{short}")),
    }
}

fn set_time_field(plan: &Plan, field: &str, value: &str) -> String {
    match plan.wording.form.has_fields() {
        true => format!("set time.{field}: {value}"),
        false => {
            format!("put the SQL under `sql:` in a YAML file with `time: {{ {field}: {value} }}`")
        }
    }
}

/// The column of the WATERMARK clause that gives the job its bound.
fn watermark_column(plan: &Plan) -> Option<&str> {
    let columns = &plan.wording.watermark_columns;
    let own = columns.iter().find(|it| Some(&***it) == time_column(plan));
    let column = own.or(columns.first()).map(String::as_str);
    column.filter(|_| !plan.holds_history())
}

fn time_column(plan: &Plan) -> Option<&str> {
    match &plan.event_time {
        EventTime::Field { expression, .. } => {
            Some(expression.text()).filter(|it| is_bare_name(it))
        }
        _ => None,
    }
}
