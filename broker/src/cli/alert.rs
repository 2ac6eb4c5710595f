//! The `alert` commands: current alerts, their history, and their receivers.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::Value;
use streamgauge_physical_plan::alert::change::rounded_for;
use streamgauge_process::clock;

use super::alert_route::{self, Recipients};
use super::ask::{self, AnswerArgs, Format, parse, print_json};
use super::error::CommandError;
use super::terminal::{duration_text, or_dash, print, printable, table, time_text};
use super::topic::row;
use super::{ConnectArgs, backtest, silence};

#[derive(Debug, Subcommand)]
pub(super) enum AlertCommand {
    /// List firing and pending alerts, and the receivers that were notified.
    List(AnswerArgs),
    /// List when alerts fired and resolved, most recent first.
    History(HistoryArgs),
    /// Show which receivers would be notified of an alert with these labels.
    Route(alert_route::RouteArgs),
    /// Validate a receivers file or an alertmanager.yml, without a broker and without sending.
    CheckConfig(alert_route::CheckArgs),
    /// Add, list and remove silences, which suppress notifications for a limited time.
    #[command(subcommand)]
    Silence(silence::SilenceCommand),
    /// End firing alerts that no data will end, such as that on a retired host.
    Dismiss(silence::DismissArgs),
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
        AlertCommand::CheckConfig(args) => alert_route::check(&args),
        AlertCommand::Silence(command) => silence::run(command).await,
        AlertCommand::Dismiss(args) => silence::dismiss(&args).await,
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
    receivers: Vec<Receiver>,
    problem: Option<String>,
    #[serde(default)]
    warnings: Vec<String>,
    #[serde(default)]
    unevaluated: Vec<Unevaluated>,
}

#[derive(Debug, Deserialize)]
struct Unevaluated {
    topic: String,
    title: String,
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
    from: i64,
    complete_from: Option<i64>,
    #[serde(default)]
    more: usize,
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
    let mut rows = vec![row([
        "ALERT", "STATE", "FOR", "LABELS", "NOTIFIED", "SUMMARY",
    ])];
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

/// Notes on the problems that prevent notifications, and on alerts omitted from the list.
fn notes(alerts: &Alerts, now_ms: i64) -> Vec<String> {
    let mut notes = Vec::new();
    let shown = alerts.now.len();
    if alerts.firing + alerts.pending > shown {
        let more = alerts.firing + alerts.pending - shown;
        notes.push(format!("{more} more alerts are firing or pending"));
    }
    if alerts.left_out > 0 {
        notes.push("there are too many alerts; some are not notified".to_owned());
    }
    notes.extend(alerts.unevaluated.iter().map(|it| {
        let note = format!(
            "rule {} of {} is not evaluated: {}",
            it.title, it.topic, it.reason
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
    notes.extend(alerts.warnings.iter().map(|it| printable(it)));
    if let Some(problem) = &alerts.problem {
        notes.push(format!(
            "the receivers file has errors, so its previous content stays in use:\n{problem}"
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
            value_text(&change.value, &change.expr),
        ]
    }));
    print(&table(&rows))?;
    if history.more > 0 {
        eprintln!("{} earlier changes are not listed", history.more);
    }
    if let Some(time_ms) = history.complete_from.filter(|it| *it > history.from) {
        eprintln!(
            "changes before {} have expired or were dropped",
            time_text(time_ms)
        );
    }
    Ok(())
}

pub(super) fn value_text(value: &Value, condition: &str) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => printable(text),
        value => rounded_for(value, condition),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
