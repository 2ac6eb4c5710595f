//! The routes that list and describe the cluster's jobs, with their progress and problems.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use serde::Serialize;
use streamgauge_catalog::binding::pattern_warnings;
use streamgauge_catalog::check::source_warnings;
use streamgauge_cluster::controller::command::Command;
use streamgauge_cluster::controller::job_gaps::JobGapChange;
use streamgauge_cluster::controller::job_producers;
use streamgauge_common::message::{Message, not_found_or};
use streamgauge_diagnostics::Warning;
use streamgauge_jobs::overview;
use streamgauge_jobs::status::verdict::Verdict;
use streamgauge_jobs::status::{JobState, JobStatus, JobSummary};
use streamgauge_logical_plan::expression::Expression;
use streamgauge_node::services::Broker;
use streamgauge_node::services::records::{self, ShownRecord};
use streamgauge_operations::receivers::{notified, unknown_receiver};
use streamgauge_physical_plan::plan::{EventTime, Plan};
use streamgauge_protocol::error::ErrorCode;
use streamgauge_security::{Operation, Resource, Rights};

use super::listing::Wanted;
use super::{Answer, ApiRequest, Problem, json};
use crate::freshness::Freshness;

/// The maximum number of windows listed in a job's description.
const WINDOWS_MAX: usize = 30;
/// A job's description lists the windows of at least this much of the recent past.
const NAMED_MS_MIN: i64 = 24_000;

#[derive(Debug, Serialize)]
struct ListedJob {
    #[serde(flatten)]
    summary: JobSummary,
    #[serde(flatten)]
    freshness: Freshness,
    verdict: Verdict,
}

/// `GET /api/jobs?filter=&limit=`: a summary of each job, sorted by topic. With a limit, unhealthy
/// jobs come first.
pub(super) async fn list(
    broker: &Arc<Broker>,
    rights: &Rights,
    request: &ApiRequest,
) -> Result<Answer, Problem> {
    let wanted = Wanted::of(request)?;
    let mut jobs = overview::list(&broker.node, &broker.jobs).await;
    jobs.retain(|job| rights.allow(Operation::Describe, Resource::Topic(&job.topic)));
    jobs.iter_mut()
        .flat_map(|job| &mut job.progress)
        .for_each(|it| it.hide_groups());
    let mut jobs = Vec::from_iter(jobs.into_iter().map(|summary| {
        let freshness = Freshness::of(broker, &summary);
        ListedJob {
            verdict: verdict(broker, &summary, freshness),
            freshness,
            summary,
        }
    }));
    if wanted.is_limited() {
        jobs.sort_by_key(|job| trouble(&job.summary, &job.verdict));
    }
    json(&wanted.take(jobs, |job| &job.summary.topic))
}

fn verdict(broker: &Broker, job: &JobSummary, freshness: Freshness) -> Verdict {
    let mut verdict = Verdict::of(job, freshness.behind_ms, freshness.is_behind);
    let (declared, receivers) = (broker.declaration(&job.topic), broker.notifier.receivers());
    let rules = declared
        .iter()
        .flat_map(|job| job.rules.iter().map(move |it| notified(job, it)));
    if let Some(name) = rules.flatten().find(|it| !receivers.has(it)) {
        // Suggest no other receivers, because the user may lack permission to see their names.
        let help = "correct `notify`, or add the receiver to alert.receivers.file";
        verdict.add(Message::warning(match receivers.by_name.is_empty() {
            true => unknown_receiver::<&str>(name, &[]),
            false => not_found_or::<&str>("receiver", name, &[], help),
        }));
    }
    verdict
}

/// `POST /api/jobs/TOPIC/accept-gap`: clears the warning about records that a job has missed.
pub(super) async fn accept_gap(
    broker: &Arc<Broker>,
    rights: &Rights,
    request: &ApiRequest,
    topic: &str,
) -> Result<Answer, Problem> {
    if !matches!(request.body.trim_ascii(), b"" | b"{}") {
        let reason = "this route takes no body, and has no dry run";
        return Err(Problem::bad_request(reason));
    }
    let node = &broker.node;
    let job = overview::describe(node, &broker.jobs, topic).await;
    let topic_id = node
        .controller
        .read(|image| Some(image.topic(topic)?.topic_id));
    let Some((job, topic_id)) = job.zip(topic_id) else {
        return Err(unknown(broker, rights, topic));
    };
    if job.missed_records > 0 {
        let change = JobGapChange::Accept;
        let accepted = node.command(Command::JobGaps { topic_id, change }).await;
        accepted.map_err(|refusal| match refusal.code {
            ErrorCode::InvalidRequest => Problem::bad_request(refusal.message),
            _ => Problem::unavailable(refusal.message),
        })?;
    }
    json(&serde_json::json!({ "accepted_records": job.missed_records }))
}

fn unknown(broker: &Broker, rights: &Rights, name: &str) -> Problem {
    let topics = broker.node.topics.all();
    if topics.iter().any(|it| *it.name == *name) {
        let help = "a job is named after the topic that it writes; run `streamgauge job list`";
        return Problem::not_found(not_found_or::<&str>("job", name, &[], help));
    }
    let jobs = topics.iter().filter(|it| {
        it.config().aggregation.is_some()
            && rights.allow(Operation::Describe, Resource::Topic(&it.name))
    });
    let jobs = Vec::from_iter(jobs.map(|it| &*it.name));
    Problem::not_found(not_found_or(
        "job",
        name,
        &jobs,
        "run `streamgauge job list`",
    ))
}

/// A sort key that puts unhealthy jobs before healthy ones.
fn trouble(job: &JobSummary, verdict: &Verdict) -> u8 {
    match job.state {
        JobState::Failed => 0,
        JobState::Restarting | JobState::Unknown => 1,
        _ if job.blindness.is_some() || job.missed_records > 0 => 1,
        JobState::Waiting | JobState::Paused | JobState::Elsewhere => 2,
        JobState::Running if !verdict.is_healthy() => 3,
        JobState::Running => 4,
    }
}

/// A job's status, with details from its declaration.
#[derive(Debug, Serialize)]
struct DescribedJob {
    #[serde(flatten)]
    status: JobStatus,
    verdict: Verdict,
    /// The user with whose permissions the job runs.
    owner: Option<String>,
    /// The producer ids of its past and current versions.
    producer_ids: Vec<Range<i64>>,
    description: Option<String>,
    /// The expressions that the job evaluates for each record, keyed by the names that errors about
    /// unreadable records use for them.
    expressions: BTreeMap<String, String>,
    /// The record that [`JobStatus::latest_late`] refers to, if this broker has it.
    late_record: Option<ShownRecord>,
    #[serde(flatten)]
    schedule: Option<Schedule>,
}

/// A job's timing settings, and its recent and upcoming windows.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
struct Schedule {
    max_out_of_orderness_ms: i64,
    /// True if the job writes individual records instead of window results.
    writes_records: bool,
    /// True if the job keeps the rows of a table, or evaluates rules on them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_table: bool,
    /// How much longer windows stay open, because outer joins wait for partners.
    join_delay_ms: i64,
    /// The start and end of the next window to be emitted. `None` for session windows, and before
    /// the first record.
    next_window_ms: Option<(i64, i64)>,
    /// The end times of recent windows, and of the first window that has not ended.
    window_ends_ms: Vec<i64>,
}

/// `GET /api/jobs/TOPIC`: the full description of the job that writes a derived topic.
pub(super) async fn describe(
    broker: &Arc<Broker>,
    rights: &Rights,
    topic: &str,
) -> Result<Answer, Problem> {
    let job = overview::describe(&broker.node, &broker.jobs, topic).await;
    let mut status = job.ok_or_else(|| unknown(broker, rights, topic))?;
    let summary = status.summary();
    status.warnings.extend(declaration_warnings(broker, topic));
    let derived = broker.derived(topic);
    let watermark_ms = status.combine.watermark_ms;
    let schedule = derived
        .as_ref()
        .map(|derived| schedule(&derived.plan, watermark_ms, status.reported_at_ms));
    let owner = broker
        .node
        .controller
        .read(|image| Some(image.owner_of(image.topic(topic)?.topic_id)));
    let producer_ids = broker
        .node
        .controller
        .read(|image| Some(job_producers::of(image, image.topic(topic)?)));
    json(&DescribedJob {
        verdict: verdict(broker, &summary, Freshness::of(broker, &summary)),
        producer_ids: producer_ids.unwrap_or_default(),
        owner: owner.map(|owner| owner.principal.to_string()),
        late_record: late_record(broker, &status).await,
        status,
        description: derived
            .as_ref()
            .and_then(|derived| derived.description.clone()),
        expressions: derived.map_or_else(BTreeMap::new, |derived| expressions(&derived.plan)),
        schedule,
    })
}

/// The warnings that follow from a job's declaration and those of its sources.
fn declaration_warnings(broker: &Broker, topic: &str) -> Vec<Warning> {
    let Some(declaration) = broker.declaration(topic) else {
        return Vec::new();
    };
    let config = |name: &str| Some(broker.node.topics.by_name(name)?.config());
    let find = |source: &str| broker.source_topic(source);
    let is_compacted =
        |source: &str| config(source).is_some_and(|config| config.cleanup_policy.compact);
    let own = declaration.warnings.iter().map(ToString::to_string);
    let all = own.chain(source_warnings(&declaration, find, is_compacted));
    let topics = broker.node.topics.all();
    let unread = pattern_warnings(&declaration, topics.iter().map(|topic| &*topic.name), &find);
    all.chain(unread).map(Warning::of_declaration).collect()
}

async fn late_record(broker: &Broker, status: &JobStatus) -> Option<ShownRecord> {
    let late = status.latest_late?;
    let (topic, index) = status.source(late.partition);
    let topic = broker.node.topics.by_name(topic)?;
    let partition = topic.partition(index)?;
    let offsets = late.offset..late.offset.saturating_add(1);
    let (batches, _) = records::read(&partition, offsets.clone(), 1).await.ok()?;
    let showing = tokio::task::spawn_blocking(move || {
        let batch = records::open(&batches, &offsets).next()?;
        let record = records::within(&batch, &offsets).next()?;
        Some(ShownRecord::new(index, &record))
    });
    showing.await.ok()?
}

fn expressions(plan: &Plan) -> BTreeMap<String, String> {
    let mut expressions = BTreeMap::new();
    let mut add = |name: &str, expression: &Expression| {
        expressions.insert(name.to_owned(), expression.text().to_owned());
    };
    if let EventTime::Field { expression, .. } = &plan.event_time {
        add("time", expression);
    }
    if let Some(predicate) = &plan.predicate {
        add("where", predicate);
    }
    for aggregate in &plan.aggregates {
        if let Some(argument) = &aggregate.argument {
            add(&aggregate.name, argument);
        }
    }
    expressions
}

fn schedule(plan: &Plan, watermark_ms: i64, now_ms: i64) -> Schedule {
    let max_out_of_orderness_ms = plan.max_out_of_orderness_ms;
    let is_table = plan.writes_table() || plan.has_rules_over_table();
    if plan.writes_records() || is_table {
        return Schedule {
            max_out_of_orderness_ms,
            writes_records: !is_table,
            is_table,
            ..Schedule::default()
        };
    }
    let join_delay_ms = plan.result_delay_ms();
    let watermark_ms = watermark_ms.saturating_sub(join_delay_ms);
    let next = plan
        .window
        .next_ending_after(watermark_ms.saturating_add(1));
    let next = next.filter(|_| watermark_ms > i64::MIN);
    let after = |time_ms| plan.window.next_ending_after(time_ms);
    // The time between the ends of two neighbouring windows.
    let step_ms = after(now_ms).and_then(|first| Some(after(first.end())?.end() - first.end()));
    let back_ms = step_ms.map_or(0, |step_ms| NAMED_MS_MIN.max(step_ms.saturating_mul(2)));
    let mut from_ms = now_ms.saturating_sub(back_ms);
    if let Some(next) = next
        && from_ms.saturating_sub(next.end()) < back_ms.saturating_mul(8)
    {
        from_ms = from_ms.min(next.end() - 1);
    }
    let ends = std::iter::successors(after(from_ms), |window| {
        after(window.end()).filter(|_| window.end() <= now_ms)
    });
    Schedule {
        max_out_of_orderness_ms,
        writes_records: false,
        is_table: false,
        join_delay_ms,
        next_window_ms: next.map(|window| (window.start(), window.end())),
        window_ends_ms: ends.take(WINDOWS_MAX).map(|window| window.end()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_catalog::check::compile;

    use super::*;

    fn plan(window: &str) -> Plan {
        let text = format!(
            "topic: t\nfrom: {{ topic: s }}\ntime: {{ max_out_of_orderness: 5s }}\n\
             window: {window}\naggregate: {{ n: count(*) }}\n"
        );
        compile("t", &text).unwrap()
    }

    #[test]
    fn the_next_window_is_the_first_that_the_watermark_has_not_passed() {
        let minutes = schedule(&plan("{ tumbling: 1m }"), 599_998, 640_000);
        assert_eq!(minutes.next_window_ms, Some((540_000, 600_000)));
        assert_eq!(minutes.window_ends_ms, [540_000, 600_000, 660_000]);
        assert_eq!(minutes.max_out_of_orderness_ms, 5_000);
        let hopping = schedule(&plan("{ hopping: 1m, every: 10s }"), 632_000, 640_000);
        assert_eq!(hopping.next_window_ms, Some((580_000, 640_000)));
        assert_eq!(hopping.window_ends_ms, [620_000, 630_000, 640_000, 650_000]);
        let session = schedule(&plan("{ session: 30s }"), 632_000, 640_000);
        assert_eq!(
            (session.next_window_ms, &*session.window_ends_ms),
            (None, &[][..])
        );
        let unread = schedule(&plan("{ tumbling: 1m }"), i64::MIN, 640_000);
        assert_eq!(unread.next_window_ms, None);
    }

    #[test]
    fn jobs_in_trouble_come_first() {
        let order = [
            (JobState::Failed, false),
            (JobState::Waiting, false),
            (JobState::Running, true),
            (JobState::Running, false),
        ];
        let troubles = order.map(|(state, is_behind)| {
            let job = JobSummary {
                state,
                ..JobSummary::default()
            };
            trouble(&job, &Verdict::of(&job, None, is_behind))
        });
        assert_eq!(troubles, [0, 2, 3, 4]);
    }
}
