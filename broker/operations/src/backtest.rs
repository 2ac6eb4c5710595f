//! Evaluates alert rules on past results, whether or not the rules have been applied.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;
use streamgauge_alerting::alert::{Change, State};
use streamgauge_catalog::check::rules_plan;
use streamgauge_catalog::documents::parse_declarations;
use streamgauge_client::{
    Client, ClientError, ConsumedRecord, Consumer, ConsumerOptions, StartOffset,
};
use streamgauge_config::AGGREGATION;
use streamgauge_diagnostics::Warning;
use streamgauge_jobs::status::JobStatus;
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_physical_plan::alert::{PastResult, Rules, backtest_within};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::memory::{BUDGET, Reservation, Shortage};

use crate::ask;
use crate::error::{OperationError, blocking};
use crate::sources::Sources;

const POLL_WAIT_MAX: Duration = Duration::from_millis(500);
const FETCH_BYTES_MAX: i32 = 4 << 20;
/// Copies of each result in memory: one as it was read, and one in its group.
const RESULT_COPIES: usize = 2;
/// Memory factor for a state change, which is held raw, parsed, in its episode and in the report.
const CHANGE_COPIES: usize = 8;

/// Evaluates a declaration's rules over `period`. Fails if the results exceed `bytes_max`.
pub async fn test(
    mut client: Client,
    declaration: &Declaration,
    period: Range<i64>,
    bytes_max: usize,
) -> Result<Report, OperationError> {
    let source = &declaration.from.topic;
    let plan = compile(&mut client, declaration).await?;
    let Some(rules) = plan.rules.clone() else {
        return Err(OperationError::Refused("there are no rules".to_owned()));
    };
    // Start reading before the period, since earlier results affect the alerts at its beginning.
    // For a table, read the whole log.
    let read_from = period.start.saturating_sub(rules.memory_ms()).max(0);
    let options = ConsumerOptions {
        fetch_bytes_max: FETCH_BYTES_MAX,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(client, options);
    let (results, memory) = read(
        &mut consumer,
        source,
        &rules,
        read_from..period.end,
        bytes_max,
    )
    .await?;
    let until = match rules.follow_clock() {
        true => period.end,
        false => period
            .end
            .min(reported_to(consumer.client(), source, &rules).await?),
    };
    blocking(move || {
        let report = evaluate(&plan, &rules, (&results, memory), period, until);
        Ok(report.map_err(|shortage| ClientError::of_shortage("the test", shortage))?)
    })
    .await
}

/// Evaluates the rules of a plan on results that no topic holds. They must be complete up to the
/// end of `period`.
pub fn test_on(
    plan: &Plan,
    results: &[ConsumedRecord],
    period: Range<i64>,
) -> Result<Report, OperationError> {
    let Some(rules) = &plan.rules else {
        return Err(OperationError::Refused("there are no rules".to_owned()));
    };
    let until = period.end;
    let results = results.iter().filter(|it| it.timestamp < until);
    let results = Vec::from_iter(results.map(|it| ReadResult {
        timestamp: it.timestamp,
        key: it.key.clone(),
        value: it.value.clone(),
    }));
    let report = evaluate(plan, rules, (&results, BUDGET.nothing()), period, until);
    Ok(report.map_err(|shortage| ClientError::of_shortage("the test", shortage))?)
}

fn evaluate(
    plan: &Plan,
    rules: &Rules,
    (results, mut memory): (&[ReadResult], Reservation),
    period: Range<i64>,
    until: i64,
) -> Result<Report, Shortage> {
    let (from, to) = (period.start, period.end);
    let past = results.iter().map(|result| PastResult {
        timestamp: result.timestamp,
        key: result.key.as_deref(),
        value: result.value.as_deref(),
    });
    let of_results = memory.bytes();
    let reserve = |bytes| memory.try_grow_to(in_steps(of_results + CHANGE_COPIES * bytes));
    let said = backtest_within(plan, past, until, reserve)?;
    let changes = said.iter().filter_map(|said| {
        // Parse errors can be ignored, since the backtest itself wrote these records.
        let change = Change::read(Some(&said.key), Some(&said.value));
        change.ok().flatten()
    });
    // A row that has not changed since before the period still counts in it.
    let is_evaluated = |result: &&ReadResult| result.timestamp >= from || rules.are_over_table();
    let evaluated = results.iter().filter(is_evaluated);
    let evaluated =
        evaluated.filter_map(|result| plan.decoder.to_json(result.value.as_deref()?).ok());
    let mut report = Report {
        warnings: streamgauge_diagnostics::of_results(plan, evaluated),
        topic: plan.topic.clone(),
        source: plan.source.topic.clone(),
        from,
        to,
        results: results.iter().filter(is_evaluated).count(),
        is_table: rules.are_over_table(),
        rules: Vec::new(),
    };
    let begun = results.iter().map(|result| result.timestamp).min();
    report.rules = sum_up(rules, episodes(changes), from, to, begun);
    Ok(report)
}

/// Rounds up, so that a reservation seldom changes.
fn in_steps(bytes: usize) -> usize {
    bytes.next_multiple_of(1 << 20)
}

/// Compiles the rules against the existing job that writes their source topic.
async fn compile(client: &mut Client, declaration: &Declaration) -> Result<Plan, OperationError> {
    let source = &declaration.from.topic;
    let configs = match client.describe_topic_configs(source).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
            return Err(OperationError::Refused(format!(
                "{}: there are no results to test the rules on: topic '{source}' does not exist",
                declaration.topic
            )));
        }
        configs => configs?,
    };
    let mut configs = configs.into_iter();
    let made_by = configs.find(|config| config.name == AGGREGATION);
    let text = made_by.and_then(|config| config.value).unwrap_or_default();
    let declared = parse_declarations(&text, source).unwrap_or_default();
    let Some(made_by) = declared.into_iter().next() else {
        return Err(OperationError::Refused(format!(
            "{}: no job writes topic '{source}', and rules are evaluated only on a job's results",
            declaration.topic
        )));
    };
    let sources = Sources::look_up(client, std::slice::from_ref(&made_by)).await;
    let plan = rules_plan(declaration, &made_by, &|topic| sources.find(topic));
    plan.map_err(OperationError::Invalid)
}

/// Returns the end of the last window whose results the job has written completely.
async fn reported_to(
    client: &mut Client,
    source: &str,
    rules: &Rules,
) -> Result<i64, OperationError> {
    let target = format!("/api/jobs/{}", ask::encoded(source));
    let job: JobStatus = ask::parse(&ask::call_with(client, "GET", &target, None).await?)?;
    let (merges, finality) = (job.merges.values(), rules.source().finality());
    let times = merges.map(|merge| {
        // Cap the watermark at the reported time, since only that includes the delay of joins.
        let watermark_ms = merge.watermark_ms.min(merge.reported_to_ms);
        finality.complete_to(watermark_ms, merge.reported_to_ms).1
    });
    Ok(times.min().unwrap_or(i64::MIN))
}

struct ReadResult {
    timestamp: i64,
    key: Option<Bytes>,
    value: Option<Bytes>,
}

/// Reads the results of all windows that end within `period`, with their memory reservation.
async fn read(
    consumer: &mut Consumer,
    topic: &str,
    rules: &Rules,
    period: Range<i64>,
    bytes_max: usize,
) -> Result<(Vec<ReadResult>, Reservation), OperationError> {
    consumer
        .assign_topic(topic, StartOffset::Time(period.start))
        .await?;
    let mut ends = BTreeMap::new();
    for partition in consumer.assigned() {
        let end = consumer.end_offset(&partition).await?;
        ends.insert(partition, end);
    }
    let (mut results, mut bytes, mut memory) = (Vec::new(), 0, BUDGET.nothing());
    let is_left = |consumer: &Consumer| {
        let mut ends = ends.iter();
        ends.any(|(partition, end)| consumer.position(partition) < Some(*end))
    };
    while is_left(consumer) {
        let (fetched, period) = (consumer.poll_batches(POLL_WAIT_MAX).await?, period.clone());
        (results, bytes, memory) = blocking(move || {
            for of_partition in &fetched {
                let _ = of_partition.visit(|_, record| {
                    // A result's timestamp is the last millisecond of its window.
                    if !period.contains(&record.timestamp) {
                        return Ok(ControlFlow::Continue(()));
                    }
                    let length = |part: Option<&[u8]>| part.map_or(0, <[u8]>::len);
                    bytes += size_of::<ReadResult>() + length(record.key) + length(record.value);
                    if bytes > bytes_max {
                        return Ok(ControlFlow::Break(()));
                    }
                    memory.try_grow_to(in_steps(RESULT_COPIES * bytes))?;
                    // Copy the bytes, since slices would keep the whole batch in memory.
                    results.push(ReadResult {
                        timestamp: record.timestamp,
                        key: record.key.map(Bytes::copy_from_slice),
                        value: record.value.map(Bytes::copy_from_slice),
                    });
                    Ok(ControlFlow::Continue(()))
                })?;
            }
            Ok((results, bytes, memory))
        })
        .await?;
        if bytes > bytes_max {
            let excess = match rules.are_over_table() {
                true => "rows and changes; help: compact it, or set an earlier --to",
                false => "results in that period; help: test a shorter time",
            };
            return Err(OperationError::Refused(format!(
                "topic '{topic}' has more than {} MiB of {excess}",
                bytes_max >> 20
            )));
        }
    }
    Ok((results, memory))
}

/// An alert from its beginning to its end. Times are in milliseconds since the epoch.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Episode {
    #[serde(skip)]
    pub alert: String,
    pub labels: BTreeMap<String, String>,
    /// When the condition first held.
    pub pending_at: i64,
    /// When the alert fired. `None` if the condition did not hold for long enough.
    pub fired_at: Option<i64>,
    /// When the alert ended. `None` if it would still be active.
    pub ended_at: Option<i64>,
    /// The value when the alert fired or, if it never fired, when it became pending.
    pub value: Value,
    /// The value when the alert ended, or its latest value if it is still active.
    pub last_value: Value,
    pub summary: String,
    /// Why the alert ended, if the rule's own condition did not end it.
    pub reason: Option<String>,
}

impl Episode {
    fn of(change: &Change) -> Episode {
        Episode {
            alert: change.alert.clone(),
            labels: change.labels.clone(),
            pending_at: change.since.milliseconds(),
            fired_at: None,
            ended_at: None,
            value: change.value.clone(),
            last_value: change.value.clone(),
            summary: change.summary(),
            reason: None,
        }
    }

    fn is_within(&self, from: i64, to: i64) -> bool {
        self.pending_at < to
            && (self.pending_at >= from || self.ended_at.is_none_or(|it| it > from))
    }

    /// How long the alert was firing between `from` and `to`.
    fn firing_ms(&self, from: i64, to: i64) -> i64 {
        let fired_at = self.fired_at.unwrap_or(i64::MAX).max(from);
        let ended_at = self.ended_at.unwrap_or(to).min(to);
        ended_at.saturating_sub(fired_at).max(0)
    }
}

/// Groups state changes into episodes, sorted by the time at which each became pending.
fn episodes(changes: impl Iterator<Item = Change>) -> Vec<Episode> {
    let mut open: BTreeMap<(String, BTreeMap<String, String>), Episode> = BTreeMap::new();
    let mut over = Vec::new();
    for change in changes {
        if change.is_event {
            let at = Some(change.window_end.milliseconds());
            let (fired_at, ended_at) = (at, at);
            over.push(Episode {
                fired_at,
                ended_at,
                ..Episode::of(&change)
            });
            continue;
        }
        let key = (change.alert.clone(), change.labels.clone());
        let episode = open
            .entry(key.clone())
            .or_insert_with(|| Episode::of(&change));
        episode.last_value.clone_from(&change.value);
        if change.state == State::Firing && episode.fired_at.is_none() {
            episode.fired_at = change.fired_at.map(|time| time.milliseconds());
            episode.value = change.value.clone();
            episode.summary = change.summary();
        }
        if change.state.is_over() {
            episode.ended_at = Some(change.window_end.milliseconds());
            episode.reason.clone_from(&change.reason);
            over.extend(open.remove(&key));
        }
    }
    over.extend(open.into_values());
    over.sort_by_key(|episode| episode.pending_at);
    over
}

/// The backtest result of one rule.
#[derive(Debug, Serialize)]
pub struct Tested {
    pub alert: String,
    /// How often it would have fired.
    pub fired: usize,
    /// The total firing time, summed over all groups.
    pub firing_ms: i64,
    /// How often it would have been pending without firing.
    pub pending_only: usize,
    /// For an anomaly rule: the end of its learning period, before which it cannot fire.
    pub learning_until: Option<i64>,
    pub alerts: Vec<Episode>,
}

fn sum_up(
    rules: &Rules,
    mut episodes: Vec<Episode>,
    from: i64,
    to: i64,
    begun: Option<i64>,
) -> Vec<Tested> {
    episodes.retain(|episode| episode.is_within(from, to));
    let tested = rules.iter().map(|rule| {
        let alerts = episodes
            .iter()
            .filter(|episode| rule.raises(&episode.alert, &episode.labels));
        let alerts: Vec<Episode> = alerts.cloned().collect();
        let fired = alerts
            .iter()
            .filter(|alert| alert.fired_at.is_some())
            .count();
        let learning_ms = Some(rule.learning_ms()).filter(|learning_ms| *learning_ms > 0);
        let learning_until = learning_ms
            .zip(begun)
            .map(|(learning, begun)| begun + learning);
        Tested {
            alert: rule.alert.clone(),
            fired,
            firing_ms: alerts.iter().map(|alert| alert.firing_ms(from, to)).sum(),
            pending_only: alerts.len() - fired,
            learning_until: learning_until.filter(|until| *until > from),
            alerts,
        }
    });
    tested.collect()
}

#[derive(Debug, Serialize)]
pub struct Report {
    pub topic: String,
    /// The topic with the results.
    pub source: String,
    pub from: i64,
    pub to: i64,
    /// How many results were evaluated.
    pub results: usize,
    #[serde(skip)]
    pub is_table: bool,
    pub rules: Vec<Tested>,
    /// Warnings about rules that could not be evaluated on some results.
    pub warnings: Vec<Warning>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const MINUTE_MS: i64 = 60_000;

    /// A change of the alert Low, at so many minutes.
    fn change(minute: i64, shop: &str, state: &str, since: i64, fired: Option<i64>) -> Change {
        let time = |minute: i64| format!("1970-01-01T00:{minute:02}:00.000Z");
        let value = json!({
            "alert": "Low", "state": state, "labels": { "shop": shop }, "value": minute,
            "expr": "n < 5", "window_end": time(minute), "since": time(since),
            "fired_at": fired.map(time),
        });
        let read = Change::read(None, Some(value.to_string().as_bytes()));
        read.unwrap().unwrap()
    }

    #[test]
    fn the_changes_of_an_alert_are_one_line() {
        let changes = [
            change(1, "a", "pending", 0, None),
            change(2, "b", "firing", 1, Some(2)),
            change(3, "a", "firing", 0, Some(3)),
            change(4, "a", "firing", 0, Some(3)),
            change(5, "a", "recovering", 0, Some(3)),
            change(6, "a", "resolved", 0, Some(3)),
            change(7, "a", "pending", 6, None),
            change(8, "a", "inactive", 6, None),
        ];
        let found = episodes(changes.into_iter());
        let times = found.iter().map(|episode| {
            let minute = |time: Option<i64>| time.map(|time| time / MINUTE_MS);
            let (fired, ended) = (minute(episode.fired_at), minute(episode.ended_at));
            (
                &*episode.labels["shop"],
                fired,
                ended,
                episode.value.as_i64(),
            )
        });
        assert_eq!(
            times.collect::<Vec<_>>(),
            [
                ("a", Some(3), Some(6), Some(3)),
                ("b", Some(2), None, Some(2)),
                ("a", None, Some(8), Some(7)),
            ]
        );
        let firing = |from: i64, to: i64| {
            let firing = found
                .iter()
                .map(|one| one.firing_ms(from * MINUTE_MS, to * MINUTE_MS));
            firing
                .map(|firing_ms| firing_ms / MINUTE_MS)
                .collect::<Vec<_>>()
        };
        assert_eq!(firing(0, 10), [3, 8, 0]);
        assert_eq!(firing(4, 5), [1, 1, 0]);
    }
}
