//! What an operator should know or do about a job, from its status.

use std::time::Duration;

use super::limits::on_limits;
use super::{JobState, JobStatus, SourceStatus};

/// Advice in whole sentences, the most urgent first.
pub fn advice(job: &JobStatus) -> Vec<String> {
    let mut advice = Vec::new();
    if job.state == JobState::Running {
        advice.extend(on_sources(job));
        advice.extend(on_limits(job));
    }
    if !job.unreadable.is_empty() && job.dead_letter_topic.is_none() {
        advice.push(
            "Unreadable records are only counted; to keep them, declare \
             dead_letter: { topic: NAME }."
                .to_owned(),
        );
    }
    if job.latest_late.is_some() {
        let mut text = on_future_watermark(job).unwrap_or_else(|| {
            "Records come too late: raise time.max_out_of_orderness to wait for them.".to_owned()
        });
        if job.late_topic.is_none() {
            text.push_str(" They are only counted; to keep them, declare late: { topic: NAME }.");
        }
        advice.push(text);
    }
    advice
}

/// Waiting longer is no remedy for records that are late because an earlier one was ahead.
fn on_future_watermark(job: &JobStatus) -> Option<String> {
    let ahead_ms = job.delay_ms(job.combine.watermark_ms)?.saturating_neg();
    let seconds = u64::try_from(ahead_ms / 1_000).ok().filter(|it| *it > 0)?;
    let ahead = humantime::format_duration(Duration::from_secs(seconds));
    Some(format!(
        "Records come too late, because an earlier one has moved the watermark {ahead} into the \
         future. Wait until the clock reaches it, or run: streamgauge job reset {} --from latest. \
         A lower time.max_ahead rejects records that are so far ahead.",
        job.name
    ))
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
    [unled, in_transaction, holding].into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::{LateExample, UnreadableRecords};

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
        let said = advice(&job);
        assert_eq!(said.len(), 2, "{said:?}");
        assert!(said[0].contains("partitions 0, 2 of topic 'orders'"));
        assert!(said[1].contains("partition 1 of topic 'orders'"));
        job.state = JobState::Waiting;
        assert_eq!(advice(&job), [""; 0], "its sources are as they were");
    }

    #[test]
    fn records_that_are_late_behind_a_watermark_in_the_future_need_a_reset() {
        let mut job = running();
        job.latest_late = Some(LateExample::default());
        job.combine.watermark_ms = 1_800_000;
        let said = advice(&job).concat();
        assert!(said.contains("30m into the future") && said.contains("--from latest"));
        assert!(!said.contains("max_out_of_orderness"), "{said}");
        job.reported_at_ms = 1_800_000;
        assert!(advice(&job).concat().contains("max_out_of_orderness"));
    }

    #[test]
    fn the_topics_that_would_keep_lost_records_are_suggested() {
        let mut job = running();
        let records = UnreadableRecords::default();
        job.unreadable.insert("no value".to_owned(), records);
        job.latest_late = Some(LateExample::default());
        let said = advice(&job).concat();
        assert!(
            said.contains("dead_letter: {") && said.contains("late: {"),
            "{said}"
        );
        job.late_topic = Some("late".to_owned());
        job.dead_letter_topic = Some("dead".to_owned());
        let said = advice(&job).concat();
        assert!(!said.contains("declare"), "{said}");
    }
}
