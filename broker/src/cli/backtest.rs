//! `alert test -f`: judges the rules in a file on results of the past, whether they are applied or
//! not. It reads the topic with the results and changes nothing.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use serde::Serialize;
use serde_json::Value;
use streamgauge_aggregator::alert::{PastResult, Rules, backtest};
use streamgauge_aggregator::check::compile_rules;
use streamgauge_aggregator::declaration::Declaration;
use streamgauge_aggregator::health::{self, Warning};
use streamgauge_aggregator::plan::{Plan, read_timestamp};
use streamgauge_alerting::alert::{Change, State};
use streamgauge_client::{Client, Consumer, ConsumerOptions, StartOffset};
use streamgauge_config::AGGREGATION;
use streamgauge_jobs::status::JobStatus;
use streamgauge_process::clock;
use streamgauge_protocol::error::ErrorCode;

use super::alert::{labels_text, value_text};
use super::apply::read_documents;
use super::ask::{self, AnswerArgs, Format, parse};
use super::diagnosis::warn;
use super::error::CommandError;
use super::terminal::{duration_text, print, printable, table, time_text};
use super::topic::row;

const POLL_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long to keep trying if brokers do not answer.
const OPERATION_TIME_MAX: Duration = Duration::from_secs(60);
/// The results are held in memory until all are read.
const RESULT_BYTES_MAX: usize = 2 << 30;

#[derive(Debug, Args)]
pub(super) struct TestArgs {
    /// A file with alert rules, a directory of *.yaml files, or - for stdin. Can be repeated.
    #[arg(short, long = "file", required = true, num_args = 1.., value_name = "FILE|DIR")]
    files: Vec<PathBuf>,
    /// The length of the period to evaluate, such as 12h or 30d. It ends at --to.
    #[arg(
        long,
        value_name = "TIME",
        default_value = "7d",
        conflicts_with = "from",
        value_parser = humantime::parse_duration
    )]
    last: Duration,
    /// Evaluate the results from this time onwards, such as 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIMESTAMP", value_parser = timestamp)]
    from: Option<i64>,
    /// Evaluate the results up to this time. Default: the current time.
    #[arg(long, value_name = "TIMESTAMP", value_parser = timestamp)]
    to: Option<i64>,
    #[command(flatten)]
    answer: AnswerArgs,
}

pub(super) fn timestamp(text: &str) -> Result<i64, String> {
    let wrong = || "must be a time such as 2026-01-31 or 2026-01-31T12:00:00Z".to_owned();
    read_timestamp(text).ok_or_else(wrong)
}

pub(super) async fn run(args: &TestArgs) -> Result<(), CommandError> {
    let mut declarations = read_documents(&args.files)?.declarations;
    declarations.retain(|declaration| !declaration.rules.is_empty());
    if declarations.is_empty() {
        let reason = "there are no alert rules in what -f names";
        return Err(CommandError::Refused(reason.to_owned()));
    }
    let now_ms = clock::now_ms();
    let to = args.to.unwrap_or(now_ms).min(now_ms);
    let last_ms = i64::try_from(args.last.as_millis()).unwrap_or(i64::MAX);
    let from = args.from.unwrap_or_else(|| to.saturating_sub(last_ms));
    if from >= to {
        let (from, to) = (time_text(from), time_text(to));
        let reason = format!("there is no time from {from} to {to}");
        return Err(CommandError::Refused(reason));
    }
    for declaration in &declarations {
        let report = test(args, declaration, from, to).await?;
        match args.answer.format {
            Format::Json => {
                let json = serde_json::to_string(&report).unwrap_or_default();
                print(&format!("{json}\n"))?;
            }
            Format::Text => {
                print(&report.text())?;
                for note in report.notes() {
                    eprintln!("{note}");
                }
                warn(&report.topic, &report.warnings);
            }
        }
    }
    Ok(())
}

async fn test(
    args: &TestArgs,
    declaration: &Declaration,
    from: i64,
    to: i64,
) -> Result<Report, CommandError> {
    let source = &declaration.from.topic;
    let mut client = args.answer.connect.connect(OPERATION_TIME_MAX).await?;
    let plan = compile(&mut client, declaration).await?;
    let Some(rules) = &plan.rules else {
        return Err(CommandError::Refused("there are no rules".to_owned()));
    };
    // What came before has an influence on what is said at the beginning. For a table, that is all
    // of its log.
    let read_from = from.saturating_sub(rules.memory_ms()).max(0);
    let results = read(client, source, rules, read_from, to).await?;
    let past = results.iter().map(|result| PastResult {
        timestamp: result.timestamp,
        key: result.key.as_deref(),
        value: result.value.as_deref(),
    });
    let until = match rules.are_over_table() {
        true => to,
        false => to.min(reported_to(args, source).await?),
    };
    let said = backtest(&plan, past, until);
    let changes = said.iter().filter_map(|said| {
        // We have written the records ourselves.
        let change = Change::read(Some(&said.key), Some(&said.value));
        change.ok().flatten()
    });
    // A row that has not changed since before the period still counts in it.
    let is_judged = |result: &&ReadResult| result.timestamp >= from || rules.are_over_table();
    let judged = results.iter().filter(is_judged);
    let judged = judged.filter_map(|result| plan.decoder.to_json(result.value.as_deref()?).ok());
    let mut report = Report {
        warnings: health::of_results(&plan, judged),
        topic: declaration.topic.clone(),
        source: source.clone(),
        from,
        to,
        results: results.iter().filter(is_judged).count(),
        is_table: rules.are_over_table(),
        rules: Vec::new(),
    };
    let begun = results.iter().map(|result| result.timestamp).min();
    report.rules = sum_up(rules, episodes(changes), from, to, begun);
    Ok(report)
}

/// Compiles the rules for the results that there are.
async fn compile(client: &mut Client, declaration: &Declaration) -> Result<Plan, CommandError> {
    let source = &declaration.from.topic;
    let configs = match client.describe_topic_configs(source).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
            return Err(CommandError::Refused(format!(
                "{}: there are no results to test the rules on: topic '{source}' does not exist",
                declaration.topic
            )));
        }
        configs => configs?,
    };
    let mut configs = configs.into_iter();
    let made_by = configs.find(|config| config.name == AGGREGATION);
    let text = made_by.and_then(|config| config.value).unwrap_or_default();
    let declared = Declaration::parse_all(&text, source).unwrap_or_default();
    let Some(made_by) = declared.into_iter().next() else {
        return Err(CommandError::Refused(format!(
            "{}: no aggregation makes topic '{source}'; rules are judged on the results of one",
            declaration.topic
        )));
    };
    compile_rules(declaration, &made_by).map_err(|mistakes| {
        for mistake in mistakes {
            eprintln!("{mistake}");
        }
        CommandError::Told
    })
}

/// The end of the last window of which all results are there.
async fn reported_to(args: &TestArgs, source: &str) -> Result<i64, CommandError> {
    let target = format!("/api/jobs/{}", ask::encoded(source));
    let job: JobStatus = parse(&ask::get(&args.answer.connect, &target).await?)?;
    let merges = job.merges.values().map(|merge| merge.reported_to_ms);
    Ok(merges.min().unwrap_or(i64::MIN))
}

struct ReadResult {
    timestamp: i64,
    key: Option<Bytes>,
    value: Option<Bytes>,
}

/// All results of windows that end between two times.
async fn read(
    client: Client,
    topic: &str,
    rules: &Rules,
    from: i64,
    to: i64,
) -> Result<Vec<ReadResult>, CommandError> {
    let mut consumer = Consumer::new(client, ConsumerOptions::default());
    consumer
        .assign_topic(topic, StartOffset::Time(from))
        .await?;
    let mut ends = BTreeMap::new();
    for partition in consumer.assigned() {
        let end = consumer.end_offset(&partition).await?;
        ends.insert(partition, end);
    }
    let (mut results, mut bytes) = (Vec::new(), 0);
    let is_left = |consumer: &Consumer| {
        let mut ends = ends.iter();
        ends.any(|(partition, end)| consumer.position(partition) < Some(*end))
    };
    while is_left(&consumer) {
        for record in consumer.poll(POLL_WAIT_MAX).await? {
            // A result has the last millisecond of its window.
            if !(from..to).contains(&record.timestamp) {
                continue;
            }
            let length = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
            bytes += length(&record.key) + length(&record.value);
            if bytes > RESULT_BYTES_MAX {
                let excess = match rules.are_over_table() {
                    true => "rows and changes; compact it, or set an earlier --to".to_owned(),
                    false => format!("results since {}; test a shorter time", time_text(from)),
                };
                return Err(CommandError::Refused(format!(
                    "topic '{topic}' has more than {} GB of {excess}",
                    RESULT_BYTES_MAX >> 30
                )));
            }
            results.push(ReadResult {
                timestamp: record.timestamp,
                key: record.key,
                value: record.value,
            });
        }
    }
    Ok(results)
}

/// An alert from its beginning to its end. Times are in milliseconds since the epoch.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct Episode {
    #[serde(skip)]
    alert: String,
    labels: BTreeMap<String, String>,
    /// When the condition first held.
    pending_at: i64,
    /// `None` if it did not hold for long enough.
    fired_at: Option<i64>,
    /// `None` if the alert would still be up.
    ended_at: Option<i64>,
    /// The value with which the alert fired; or that with which it became pending.
    value: Value,
    /// The value at the end, or the last one.
    last_value: Value,
    summary: String,
    /// Why it ended, if its rule does not say so.
    reason: Option<String>,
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
        self.pending_at < to && self.ended_at.is_none_or(|ended_at| ended_at > from)
    }

    /// For how long it fired between two times.
    fn firing_ms(&self, from: i64, to: i64) -> i64 {
        let fired_at = self.fired_at.unwrap_or(i64::MAX).max(from);
        let ended_at = self.ended_at.unwrap_or(to).min(to);
        ended_at.saturating_sub(fired_at).max(0)
    }
}

/// Puts the changes of each alert together, in the order in which the alerts began.
fn episodes(changes: impl Iterator<Item = Change>) -> Vec<Episode> {
    let mut open: BTreeMap<(String, BTreeMap<String, String>), Episode> = BTreeMap::new();
    let mut over = Vec::new();
    for change in changes {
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

/// What there is to say of one rule.
#[derive(Debug, Serialize)]
struct Tested {
    alert: String,
    /// How often it would have fired.
    fired: usize,
    /// For how long in all, over all groups.
    firing_ms: i64,
    /// How often it would have been pending without firing.
    pending_only: usize,
    /// A rule about what is usual says nothing before this time.
    learning_until: Option<i64>,
    alerts: Vec<Episode>,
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
            .filter(|episode| episode.alert == rule.alert);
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
struct Report {
    topic: String,
    /// The topic with the results.
    source: String,
    from: i64,
    to: i64,
    /// How many results were judged.
    results: usize,
    #[serde(skip)]
    is_table: bool,
    rules: Vec<Tested>,
    /// The rules that could not be evaluated on some results.
    warnings: Vec<Warning>,
}

impl Report {
    /// A line for each alert, and one for each rule.
    fn text(&self) -> String {
        let mut rows = vec![row([
            "ALERT",
            "LABELS",
            "PENDING",
            "FIRING",
            "OVER",
            "VALUE",
            "AT THE END",
            "SUMMARY",
        ])];
        let alerts = self.rules.iter().flat_map(|rule| &rule.alerts);
        rows.extend(alerts.map(|alert| {
            let time = |time: Option<i64>| time.map_or("-".to_owned(), time_text);
            vec![
                printable(&alert.alert),
                labels_text(&alert.labels),
                time_text(alert.pending_at),
                time(alert.fired_at),
                time(alert.ended_at),
                value_text(&alert.value),
                value_text(&alert.last_value),
                printable(&alert.summary),
            ]
        }));
        let mut text = String::new();
        if rows.len() > 1 {
            text = table(&rows) + "\n";
        }
        for rule in &self.rules {
            text.push_str(&format!("{}\n", rule.text()));
        }
        text
    }

    fn notes(&self) -> Vec<String> {
        let Report {
            source, results, ..
        } = self;
        let (from, to) = (time_text(self.from), time_text(self.to));
        let mut notes = vec![format!(
            "judged {results} results of '{source}' from {from} to {to}"
        )];
        if self.is_table {
            notes.push(format!(
                "'{source}' is a table: each row counts from its event time, and values that \
                 compaction has removed are missing"
            ));
        }
        for rule in &self.rules {
            if let Some(until) = rule.learning_until {
                notes.push(format!(
                    "{} says nothing before {}: until then it learns what is usual",
                    rule.alert,
                    time_text(until)
                ));
            }
        }
        notes
    }
}

impl Tested {
    fn text(&self) -> String {
        let times = |count: usize| match count {
            1 => "once".to_owned(),
            count => format!("{count} times"),
        };
        let alert = printable(&self.alert);
        let mut text = match self.fired {
            0 => format!("{alert} would not have fired"),
            fired => {
                let (fired, long) = (times(fired), duration_text(self.firing_ms));
                format!("{alert} would have fired {fired}, {long} in all")
            }
        };
        if self.pending_only > 0 {
            let pending = times(self.pending_only);
            text.push_str(&format!(
                "; it would have been pending {pending} without firing"
            ));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const MINUTE_MS: i64 = 60_000;

    /// A change of the alert Low, at so many minutes.
    fn change(minute: i64, shop: &str, state: &str, since: i64, fired: Option<i64>) -> Change {
        let time = |minute: i64| time_text(minute * MINUTE_MS);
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

    #[test]
    fn a_rule_is_summed_up_in_a_sentence() {
        let tested = |fired, pending_only| Tested {
            alert: "Low".to_owned(),
            fired,
            firing_ms: 130 * MINUTE_MS,
            pending_only,
            learning_until: None,
            alerts: Vec::new(),
        };
        assert_eq!(
            tested(3, 0).text(),
            "Low would have fired 3 times, 2h 10m in all"
        );
        assert_eq!(
            tested(0, 1).text(),
            "Low would not have fired; it would have been pending once without firing"
        );
    }
}
