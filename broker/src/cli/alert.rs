//! `alert list|history|route|silence|test|test-receiver`: what fires, what fired, and who is told.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::{Value, json};
use streamgauge_alerting::alert::{ALERT, rounded_text};
use streamgauge_alerting::matcher::Matcher;
use streamgauge_process::clock;

use super::alert_route::Recipients;
use super::ask::{self, AnswerArgs, Format, parse, print_json};
use super::error::CommandError;
use super::terminal::{duration_text, or_dash, print, printable, table, time_text};
use super::topic::row;
use super::{ConnectArgs, alert_route, backtest};

#[derive(Debug, Subcommand)]
pub(super) enum AlertCommand {
    /// List firing and pending alerts, and the receivers that were notified.
    List(AnswerArgs),
    /// List when alerts fired and resolved, most recent first.
    History(HistoryArgs),
    /// Show which receivers would be notified of an alert with these labels.
    Route(alert_route::RouteArgs),
    /// Add, list and remove silences, which suppress notifications for a limited time.
    #[command(subcommand)]
    Silence(SilenceCommand),
    /// Backtest alert rules against past results, without changing anything.
    Test(backtest::TestArgs),
    /// Send a test notification to a receiver.
    TestReceiver(TestReceiverArgs),
}

#[derive(Debug, Args)]
pub(super) struct HistoryArgs {
    /// The number of hours of history to list.
    #[arg(long, default_value_t = 6)]
    hours: u32,
    #[command(flatten)]
    answer: AnswerArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum SilenceCommand {
    /// Silence the alerts that match all conditions.
    Add(AddArgs),
    /// List all silences.
    List(AnswerArgs),
    /// End a silence immediately.
    Remove(RemoveArgs),
}

#[derive(Debug, Args)]
pub(super) struct AddArgs {
    /// An alert name and label matchers, such as shop=elm, shop!=elm, 'shop=~a|b' or 'shop!~a.*'.
    #[arg(required = true, value_name = "NAME|CONDITION")]
    conditions: Vec<String>,
    /// The duration of the silence, such as 30m, 4h or 2d.
    #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// A comment that explains the silence.
    #[arg(long, default_value = "")]
    comment: String,
    /// The author of the silence.
    #[arg(long, env = "USER", default_value = "")]
    by: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(super) struct RemoveArgs {
    /// The id of the silence, as shown by `silence list`.
    id: u64,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(super) struct TestReceiverArgs {
    /// The name of a receiver in the broker's alert.receivers.file.
    name: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(command: AlertCommand) -> Result<(), CommandError> {
    match command {
        AlertCommand::List(args) => list(&args).await,
        AlertCommand::History(args) => history(&args).await,
        AlertCommand::Route(args) => alert_route::run(&args).await,
        AlertCommand::Silence(SilenceCommand::Add(args)) => silence(&args).await,
        AlertCommand::Silence(SilenceCommand::List(args)) => list_silences(&args).await,
        AlertCommand::Silence(SilenceCommand::Remove(args)) => {
            let target = format!("/api/silences/{}", args.id);
            ask::call(&args.connect, "DELETE", &target, None).await?;
            print(&format!("silence {} has ended\n", args.id))
        }
        AlertCommand::Test(args) => backtest::run(&args).await,
        AlertCommand::TestReceiver(args) => {
            let target = format!("/api/receivers/{}/test", ask::encoded(&args.name));
            ask::call(&args.connect, "POST", &target, None).await?;
            print(&format!("a test message has reached {}\n", args.name))
        }
    }
}

/// The parts of `GET /api/alerts` that are printed.
#[derive(Debug, Deserialize)]
struct Alerts {
    now: Vec<Alert>,
    firing: usize,
    pending: usize,
    left_out: u64,
    silences: Vec<Silence>,
    receivers: Vec<Receiver>,
    problem: Option<String>,
    #[serde(default)]
    unevaluated: Vec<Unevaluated>,
}

#[derive(Debug, Deserialize)]
struct Unevaluated {
    topic: String,
    rule: String,
    /// Missing in earlier releases.
    title: Option<String>,
    reason: String,
}

#[derive(Debug, Deserialize)]
struct Alert {
    alert: String,
    state: String,
    all_labels: BTreeMap<String, String>,
    from: i64,
    summary: String,
    silenced: Option<Silence>,
    told: BTreeMap<String, i64>,
    #[serde(flatten)]
    recipients: Recipients,
}

#[derive(Debug, Deserialize)]
struct Silence {
    id: u64,
    conditions: Vec<String>,
    from: i64,
    until: i64,
    by: String,
    comment: String,
}

#[derive(Debug, Deserialize)]
struct Receiver {
    name: String,
    waiting: usize,
    error: Option<String>,
    failing_since: Option<i64>,
}

#[derive(Debug, Deserialize)]
struct History {
    changes: Vec<Change>,
}

#[derive(Debug, Deserialize)]
struct Change {
    t: i64,
    state: String,
    alert: String,
    labels: BTreeMap<String, String>,
    expr: String,
    value: Value,
}

async fn list(args: &AnswerArgs) -> Result<(), CommandError> {
    let json = ask::get(&args.connect, "/api/alerts").await?;
    if args.format == Format::Json {
        return print_json(&json);
    }
    let alerts: Alerts = parse(&json)?;
    print(&table(&alert_rows(&alerts.now, clock::now_ms())))?;
    for note in notes(&alerts, clock::now_ms()) {
        eprintln!("{note}");
    }
    Ok(())
}

pub(super) fn labels_text(labels: &BTreeMap<String, String>) -> String {
    let labels = labels.iter();
    let labels: Vec<String> = labels
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    or_dash(printable(&labels.join(" ")))
}

fn alert_rows(alerts: &[Alert], now_ms: i64) -> Vec<Vec<String>> {
    let mut rows = vec![row(["ALERT", "STATE", "FOR", "LABELS", "TOLD", "SUMMARY"])];
    rows.extend(alerts.iter().map(|alert| {
        let state = match &alert.silenced {
            Some(silence) => format!("{}, silence {}", alert.state, silence.id),
            None => match alert.recipients.hold().filter(|_| alert.state != "pending") {
                Some(hold) => format!("{}, {}", alert.state, printable(&hold)),
                None => alert.state.clone(),
            },
        };
        let told: Vec<&str> = alert.told.keys().map(String::as_str).collect();
        vec![
            printable(&alert.alert),
            state,
            duration_text(now_ms - alert.from),
            labels_text(&alert.all_labels),
            or_dash(told.join(",")),
            printable(&alert.summary),
        ]
    }));
    rows
}

/// What keeps people from being told.
fn notes(alerts: &Alerts, now_ms: i64) -> Vec<String> {
    let mut notes = Vec::new();
    let shown = alerts.now.len();
    if alerts.firing + alerts.pending > shown {
        let more = alerts.firing + alerts.pending - shown;
        notes.push(format!("{more} more alerts are firing or pending"));
    }
    if alerts.left_out > 0 {
        notes.push("there are too many alerts; nobody is told of some".to_owned());
    }
    notes.extend(alerts.unevaluated.iter().map(|it| {
        let note = format!(
            "rule {} of {} is not evaluated: {}",
            it.title.as_ref().unwrap_or(&it.rule),
            it.topic,
            it.reason
        );
        printable(&note)
    }));
    for receiver in &alerts.receivers {
        if let Some(error) = &receiver.error {
            let (name, waiting) = (&receiver.name, receiver.waiting);
            let lasting = receiver.failing_since.map_or_else(String::new, |since| {
                format!(" (failing for {})", duration_text((now_ms - since).max(0)))
            });
            notes.push(format!(
                "receiver {name}, {waiting} waiting: {}{lasting}",
                printable(error)
            ));
        }
    }
    if let Some(problem) = &alerts.problem {
        notes.push(format!(
            "the receivers' file has mistakes, and its old content counts:\n{problem}"
        ));
    }
    notes
}

async fn history(args: &HistoryArgs) -> Result<(), CommandError> {
    let target = format!("/api/alerts/history?hours={}", args.hours);
    let json = ask::get(&args.answer.connect, &target).await?;
    if args.answer.format == Format::Json {
        return print_json(&json);
    }
    let history: History = parse(&json)?;
    let mut rows = vec![row([
        "TIME",
        "STATE",
        "ALERT",
        "LABELS",
        "CONDITION",
        "VALUE",
    ])];
    rows.extend(history.changes.iter().map(|change| {
        vec![
            time_text(change.t),
            change.state.clone(),
            printable(&change.alert),
            labels_text(&change.labels),
            or_dash(printable(&change.expr)),
            value_text(&change.value),
        ]
    }));
    print(&table(&rows))
}

pub(super) fn value_text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => printable(text),
        value => rounded_text(value),
    }
}

async fn silence(args: &AddArgs) -> Result<(), CommandError> {
    let conditions = args.conditions.iter().enumerate();
    let conditions: Vec<String> = conditions
        .map(
            |(index, condition)| match condition.contains('=') || condition.contains("!~") {
                false if index == 0 => Matcher::equal(ALERT, condition).to_string(),
                _ => condition.clone(),
            },
        )
        .collect();
    let body = json!({
        "matchers": conditions,
        "hours": args.duration.as_secs_f64() / 3_600.0,
        "comment": args.comment,
        "by": args.by,
    });
    let answer = ask::call(&args.connect, "POST", "/api/silences", Some(&body)).await?;
    let silence: Silence = parse(&answer)?;
    let until = time_text(silence.until);
    print(&format!("silence {} lasts until {until}\n", silence.id))
}

async fn list_silences(args: &AnswerArgs) -> Result<(), CommandError> {
    let json = ask::get(&args.connect, "/api/alerts?limit=0").await?;
    if args.format == Format::Json {
        let alerts: Value = parse(&json)?;
        return print(&format!("{}\n", alerts["silences"]));
    }
    let alerts: Alerts = parse(&json)?;
    let mut rows = vec![row(["ID", "CONDITIONS", "FROM", "UNTIL", "BY", "COMMENT"])];
    rows.extend(alerts.silences.iter().map(|silence| {
        vec![
            silence.id.to_string(),
            printable(&silence.conditions.join(" ")),
            time_text(silence.from),
            time_text(silence.until),
            or_dash(printable(&silence.by)),
            printable(&silence.comment),
        ]
    }));
    print(&table(&rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alert_is_listed_with_its_silence_and_those_who_know() {
        let alerts = json!({
            "now": [{
                "alert": "Low", "state": "firing", "all_labels": { "shop": "elm" },
                "from": 1_000, "summary": "elm took\n12",
                "told": { "oncall": 5, "ops": 6 },
                "silenced": {
                    "id": 3, "conditions": [], "from": 0, "until": 9, "by": "", "comment": "",
                },
            }],
            "firing": 3, "pending": 0, "left_out": 0, "silences": [], "problem": null,
            "receivers": [
                { "name": "ops", "waiting": 0, "error": null },
                { "name": "opps", "waiting": 2, "error": "not there" },
                { "name": "mail", "waiting": 0, "error": "down", "failing_since": 1_000 },
            ],
        });
        let alerts: Alerts = serde_json::from_value(alerts).unwrap();
        let text = table(&alert_rows(&alerts.now, 61_000));
        let expected = "Low    firing, silence 3  1m   shop=elm  oncall,ops  elm took\\n12\n";
        assert!(text.ends_with(expected), "{text}");
        assert_eq!(
            notes(&alerts, 61_000),
            [
                "2 more alerts are firing or pending",
                "receiver opps, 2 waiting: not there",
                "receiver mail, 0 waiting: down (failing for 1m)"
            ]
        );
    }
}
