//! Derives advice for the operator from a job's status.

use streamgauge_config::AGGREGATION_MEMORY_BYTES_MAX;
use streamgauge_diagnostics::count_text;
use streamgauge_physical_plan::plan::{EventTime, Plan};
use streamgauge_stream::combine::broadcast::Fallback;

use super::limits::on_limits;
use super::{JobState, JobStatus, SourceStatus};

/// Above this table size, the advice is to shuffle the stream, so that the tasks partition the
/// table.
const REPLICATED_BYTES_MAX: usize = if cfg!(test) { 256 << 10 } else { 128 << 20 };

/// The maximum watermark skew between partitions that is considered healthy.
const SPREAD_MS_MAX: u64 = 5_000;

/// Advice in whole sentences, the most urgent first.
pub fn advice(job: &JobStatus) -> Vec<String> {
    let mut advice = Vec::new();
    if job.state == JobState::Running {
        advice.extend(on_sources(job));
        advice.extend(on_limits(job));
    }
    advice
}

/// Advice on late, unreadable and future records, worded for the job's declaration.
pub fn on_lost_records(job: &JobStatus, plan: &Plan) -> Vec<String> {
    let mut advice = Vec::from_iter(job.on_late_records(plan));
    let future = streamgauge_diagnostics::on_future_record;
    advice.extend(future(plan, &job.disorder, job.reported_at_ms));
    let has_late = job.merges.values().any(|merge| merge.late > 0) && plan.rules.is_none();
    let has_unreadable = !job.unreadable.is_empty() && job.blindness.is_none();
    for (has_any, records, field, topic) in [
        (has_late, "Late", "late", &job.late_topic),
        (
            has_unreadable,
            "Unreadable",
            "dead_letter",
            &job.dead_letter_topic,
        ),
    ] {
        // Only YAML can declare these topics; SQL has no clause for them.
        if has_any && topic.is_none() && plan.is_declared_in_yaml() {
            advice.push(format!(
                "{records} records are only counted; to keep them, declare \
                 {field}: {{ topic: NAME }}."
            ));
        }
    }
    advice
}

fn on_sources(job: &JobStatus) -> impl Iterator<Item = String> {
    let those = |is_so: fn(&SourceStatus) -> bool| {
        let found = job.sources.iter().filter(|(_, source)| is_so(source));
        let found: Vec<(&str, i32)> = found.map(|(source, _)| job.source(*source)).collect();
        let topics = found
            .chunk_by(|one, other| one.0 == other.0)
            .map(|of_topic| {
                let numbers: Vec<String> = of_topic
                    .iter()
                    .map(|(_, number)| number.to_string())
                    .collect();
                let noun = if numbers.len() == 1 {
                    "partition"
                } else {
                    "partitions"
                };
                format!("{noun} {} of topic '{}'", numbers.join(", "), of_topic[0].0)
            });
        topics.reduce(|before, next| format!("{before} and {next}"))
    };
    let unled = those(|source| !source.has_leader).map(|partitions| {
        format!(
            "The job cannot read {partitions}: there is no leader. Windows wait for its records."
        )
    });
    let in_transaction = those(|source| source.awaits_transaction).map(|partitions| {
        format!("An open transaction in {partitions} must end before the job reads on.")
    });
    let holding = those(|source| source.holds_back && source.has_leader).map(|partitions| {
        format!(
            "The watermark waits for {partitions}, until newer records come, or none for the time \
             of idle_timeout."
        )
    });
    // Some partition always has the lowest watermark, so mention it only if the skew is large.
    let watermarks = || {
        job.sources
            .values()
            .filter(|it| !it.idle)
            .map(|it| it.watermark_ms)
    };
    let spread = watermarks().max().zip(watermarks().min());
    let holding =
        holding.filter(|_| spread.is_some_and(|(max, min)| max.abs_diff(min) > SPREAD_MS_MAX));
    [unled, in_transaction, holding].into_iter().flatten()
}

/// The advice for a job that runs with another parallelism than it declares.
pub(super) fn on_parallelism(plan: &Plan, tasks: i32) -> String {
    format!(
        "The job keeps the tasks with which it began, because the state of each key stays in its \
         partition. A parallelism of {tasks} takes effect with the job's next version. To begin \
         one: streamgauge job reset {} --from POSITION",
        plan.topic
    )
}

pub(super) fn on_skipped_windows(first_whole_ms: i64) -> String {
    format!(
        "The reset has not recomputed the windows before {}, because they may have had deleted or \
         skipped records. To compute them from the remaining ones, reset with --force.",
        streamgauge_physical_plan::plan::timestamp_text(first_whole_ms)
    )
}

/// Advice on how to restart the job of topic `name` if it cannot resume from its state.
pub(crate) fn reset_advice(name: &str, plan: &Plan) -> String {
    let from = match (&plan.rules, &plan.event_time) {
        // Alert rules cannot be reset.
        (Some(_), _) => return format!("to start over, delete topic '{name}' and apply it again"),
        (None, EventTime::Processing) => "latest",
        (None, _) => "earliest",
    };
    format!("to start over: `streamgauge job reset {name} --from {from}`")
}

/// The advice for a job whose tasks each keep all of a large table.
pub(super) fn on_replicated_tables(job: &JobStatus, plan: &Plan) -> Option<String> {
    let sizes = job.merges.values();
    let sizes = sizes.map(|merge| merge.progress.replicated_table_bytes);
    let bytes = sizes.max().filter(|bytes| *bytes > REPLICATED_BYTES_MAX)?;
    let topics = plan.source_topics().into_iter().enumerate();
    let tables = topics.filter(|(input, _)| plan.replicates_table(*input));
    let tables = Vec::from_iter(tables.map(|(_, topic)| format!("'{topic}'")));
    Some(format!(
        "Each task of the lookup keeps all rows of {}, which take {} MiB. Declare a parallelism, \
         which divides them among the tasks, or read fewer rows or columns; then, {}",
        tables.join(", "),
        bytes >> 20,
        reset_advice(&plan.topic, plan)
    ))
}

/// The advice for a job whose lookup is shuffled, because combine has no copy of table `input`.
pub(super) fn on_fallback(plan: &Plan, input: usize, cause: Fallback) -> String {
    let topics = plan.source_topics();
    let table = topics.get(input).copied().unwrap_or_default();
    let (job, reset) = (&plan.topic, reset_advice(&plan.topic, plan));
    let remedy = match cause {
        Fallback::TooLarge => format!(
            "That is usual for a large table. A smaller one would fit: compact its topic, or read \
             fewer of its rows or columns; then, {reset}"
        ),
        Fallback::NoMemory => format!(
            "Raise {AGGREGATION_MEMORY_BYTES_MAX}, and then pause and resume the job: \
             streamgauge job pause {job}"
        ),
        Fallback::Incomplete => format!(
            "Give the topic cleanup.policy=compact, and write the rows that it lacks; then, {reset}"
        ),
        Fallback::Unreadable => {
            format!("To try again, pause and resume the job: streamgauge job pause {job}")
        }
    };
    format!(
        "The lookup in '{table}' is shuffled, so the whole stream passes through the internal \
         topic: {cause}. The results are the same. {remedy}"
    )
}

/// The advice on changes that arrived after their results were written, but do not count as late.
pub(super) fn on_dropped(count: u64, plan: &Plan) -> Option<String> {
    let changes = count_text(count, "change");
    let remedy = format!(
        "To count them: streamgauge job reset {} --from earliest",
        plan.topic
    );
    (count > 0).then(|| {
        format!("{changes} came after the results for that time, which are marked. {remedy}")
    })
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::check::compile;

    use super::*;
    use crate::status::UnreadableRecords;

    fn running() -> JobStatus {
        let source = SourceStatus {
            has_leader: true,
            ..SourceStatus::default()
        };
        JobStatus {
            source_topic: "orders".to_owned(),
            state: JobState::Running,
            sources: [(0, source), (1, source), (2, source)].into(),
            ..JobStatus::default()
        }
    }

    fn advice_on_late(job: &mut JobStatus) -> String {
        let text = "topic: t\nfrom: { topic: orders }\ntime: record\nwindow: { tumbling: 1m }\n\
                    aggregate: { n: count(*) }\n";
        job.merges.entry(0).or_default().late = 1;
        job.disorder.behind_ms = 60_000;
        on_lost_records(job, &compile("t", text).unwrap()).concat()
    }

    #[test]
    fn a_job_that_is_well_needs_no_advice() {
        assert_eq!(advice(&running()), [""; 0]);
    }

    #[test]
    fn the_partitions_that_a_job_waits_for_are_named() {
        let mut job = running();
        for partition in [0, 2] {
            job.sources.get_mut(&partition).unwrap().has_leader = false;
        }
        job.sources.get_mut(&1).unwrap().holds_back = true;
        assert_eq!(advice(&job).len(), 1);
        job.sources.get_mut(&1).unwrap().watermark_ms = -60_000;
        let said = advice(&job);
        assert_eq!(said.len(), 2, "{said:?}");
        assert!(said[0].contains("partitions 0, 2 of topic 'orders'"));
        assert!(said[1].contains("partition 1 of topic 'orders'"));
        job.state = JobState::Waiting;
        assert_eq!(advice(&job), [""; 0], "its sources are as they were");
    }

    #[test]
    fn the_topics_that_would_keep_lost_records_are_suggested() {
        let mut job = running();
        let records = UnreadableRecords::default();
        job.unreadable.insert("no value".to_owned(), records);
        let said = advice_on_late(&mut job);
        assert!(
            said.contains("dead_letter: {") && said.contains("late: {"),
            "{said}"
        );
        job.late_topic = Some("late".to_owned());
        job.dead_letter_topic = Some("dead".to_owned());
        let said = advice_on_late(&mut job);
        assert!(!said.contains("declare"), "{said}");
    }
}
