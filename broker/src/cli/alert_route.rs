//! `alert route` and `alert check-config`: who would be notified of an alert, and whether a
//! receivers file loads.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde::Deserialize;
use streamgauge_alerting::policy::Manner;
use streamgauge_alerting::receivers::Receivers;
use streamgauge_process::clock;

use super::ask::{self, AnswerArgs, Format, parse, print_json};
use super::backtest::timestamp;
use super::error::CommandError;
use super::terminal::{or_dash, print, printable, table, time_text};
use super::topic::row;

#[derive(Debug, Args)]
pub(super) struct RouteArgs {
    /// The alert's name and labels, such as DiskFull severity=page team=db.
    #[arg(value_name = "NAME|LABEL")]
    labels: Vec<String>,
    /// The receivers in the rule's notify, if it has any.
    #[arg(long, value_name = "RECEIVER", value_delimiter = ',')]
    notify: Vec<String>,
    /// The time at which to apply time intervals and silences, instead of now.
    #[arg(long, value_name = "TIME", value_parser = timestamp)]
    at: Option<i64>,
    /// Use this receivers file or alertmanager.yml and no broker, and so no silences or inhibitions.
    #[arg(short, long)]
    file: Option<PathBuf>,
    #[command(flatten)]
    answer: AnswerArgs,
}

#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// A receivers file or an alertmanager.yml.
    file: PathBuf,
}

/// The response to `GET /api/alerts/route`. Each listed alert has these fields too.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Recipients {
    receivers: Vec<Recipient>,
    no_receiver: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Recipient {
    name: String,
    route: Option<String>,
    status: String,
    reason: Option<String>,
    until: Option<i64>,
    group_by: Option<Vec<String>>,
    group_wait_ms: Option<u64>,
    group_interval_ms: Option<u64>,
    repeat_interval_ms: Option<u64>,
}

impl Recipients {
    /// Why no receiver is notified of the alert: it has none, or it is inhibited, muted or
    /// discarded for all of them. Otherwise `None`.
    pub(super) fn hold(&self) -> Option<String> {
        if self.no_receiver.is_some() {
            return Some("no receiver".to_owned());
        }
        let is_held = |it: &Recipient| ["inhibited", "muted", "discarded"].contains(&&*it.status);
        let first = self.receivers.first()?;
        (first.reason.clone()).filter(|_| self.receivers.iter().all(is_held))
    }
}

pub(super) fn check(args: &CheckArgs) -> Result<(), CommandError> {
    let receivers = load(&args.file)?;
    let mut rows = vec![row(["RECEIVER", "TYPE", "SENDS"])];
    for (name, receiver) in &receivers.by_name {
        let sends = match receiver.policy.manner {
            _ if receivers.fault(name).is_some() => "nothing, see the warning",
            Manner::Discarded => "nothing",
            _ if receiver.policy.send_resolved => "firing, resolved",
            _ => "firing",
        };
        rows.push(row([&printable(name), receiver.target.kind(), sends]));
    }
    print(&table(&rows))
}

fn load(file: &Path) -> Result<Receivers, CommandError> {
    let receivers = Receivers::load(file, "").map_err(CommandError::Refused)?;
    for warning in receivers.warnings() {
        eprintln!("{}", printable(warning));
    }
    Ok(receivers)
}

pub(super) async fn run(args: &RouteArgs) -> Result<(), CommandError> {
    let json = match &args.file {
        Some(file) => {
            let receivers = load(file)?;
            let at_ms = args.at.unwrap_or_else(clock::now_ms);
            let [labels, notify] = [&args.labels, &args.notify]
                .map(|texts| Vec::from_iter(texts.iter().map(String::as_str)));
            let change = receivers.imagine(&labels, &notify, at_ms);
            let change = change.map_err(CommandError::Refused)?;
            let json = serde_json::json!(receivers.preview(&change, at_ms));
            json.to_string().into()
        }
        None => {
            let labels = args.labels.iter().map(|it| ("label", it.clone()));
            let notify = args.notify.iter().map(|it| ("notify", it.clone()));
            let time = args.at.map(|at_ms| ("time", at_ms.to_string()));
            let query = labels.chain(notify).chain(time);
            let query = query.map(|(name, value)| format!("{name}={}", ask::encoded(&value)));
            let target = format!("/api/alerts/route?{}", Vec::from_iter(query).join("&"));
            ask::get(&args.answer.connect, &target).await?
        }
    };
    if args.answer.format == Format::Json {
        return print_json(&json);
    }
    let recipients: Recipients = parse(&json)?;
    if let Some(reason) = recipients.no_receiver {
        return print(&format!(
            "nobody would be notified: {}\n",
            printable(&reason)
        ));
    }
    let head = [
        "RECEIVER", "NOTIFIED", "ROUTE", "GROUP BY", "WAIT", "INTERVAL", "REPEAT",
    ];
    let mut rows = vec![row(head)];
    rows.extend(recipients.receivers.iter().map(recipient_row));
    print(&table(&rows))
}

fn recipient_row(recipient: &Recipient) -> Vec<String> {
    let notified = match (&recipient.reason, recipient.until) {
        (Some(reason), Some(until)) => format!("no, {reason} until {}", time_text(until)),
        (Some(reason), None) => format!("no, {reason}"),
        (None, _) => "yes".to_owned(),
    };
    let route = match recipient.route.as_deref() {
        None => "(notify)",
        Some("") => "(default)",
        Some(matchers) => matchers,
    };
    let span = |span_ms: Option<u64>| {
        let span = span_ms.map(|it| humantime::format_duration(Duration::from_millis(it)));
        span.map_or_else(String::new, |span| span.to_string())
    };
    let cells = [
        recipient.name.clone(),
        notified,
        route.to_owned(),
        recipient.group_by.as_deref().unwrap_or_default().join(","),
        span(recipient.group_wait_ms),
        span(recipient.group_interval_ms),
        span(recipient.repeat_interval_ms),
    ];
    cells.map(|cell| or_dash(printable(&cell))).into()
}
