//! `alert silence add|list|remove`, and `alert dismiss`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::{Value, json};
use streamgauge_alerting::alert::ALERT;
use streamgauge_alerting::matcher::Matcher;
use streamgauge_common::diagnostic::did_you_mean;
use streamgauge_common::message::with_help;
use streamgauge_diagnostics::count_text;
use streamgauge_process::clock;

use super::ask::{self, AnswerArgs, Format, parse};
use super::error::CommandError;
use super::report::warn;
use super::terminal::{or_dash, print, printable, table, time_text};
use super::topic::row;
use super::{ConnectArgs, local_time};

#[derive(Debug, Subcommand)]
pub(super) enum SilenceCommand {
    /// Silence the alerts that match all conditions, now or at a later time.
    Add(AddArgs),
    /// List the active and the pending silences.
    List(ListArgs),
    /// End a silence immediately, or cancel a pending one.
    Remove(RemoveArgs),
}

#[derive(Debug, Args)]
pub(super) struct AddArgs {
    /// An alert name and label matchers, such as shop=elm, shop!=elm, 'shop=~a|b' or 'shop!~a.*'.
    #[arg(required = true, value_name = "NAME|CONDITION")]
    conditions: Vec<String>,
    /// The start, such as 22:00 or '2026-01-31 22:00', in local time unless it has an offset.
    /// Default: now.
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// The duration of the silence, such as 30m, 4h or 2d.
    #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = super::usage::duration)]
    duration: Duration,
    /// The end, written like --from, instead of a duration.
    #[arg(long, value_name = "TIME", conflicts_with = "duration")]
    until: Option<String>,
    /// A comment that explains the silence.
    #[arg(long, default_value = "")]
    comment: String,
    /// The author of the silence.
    #[arg(long, env = "USER", default_value = "")]
    by: String,
    /// Add nothing, and list the active alerts that the conditions match.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(super) struct DismissArgs {
    /// An alert name and label matchers, as for a silence.
    #[arg(required = true, value_name = "NAME|CONDITION")]
    conditions: Vec<String>,
    /// The name that the notification gives.
    #[arg(long, env = "USER", default_value = "")]
    by: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// Also list the silences that expired in the last 24 hours, and show each one's state.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    answer: AnswerArgs,
}

#[derive(Debug, Args)]
pub(super) struct RemoveArgs {
    /// The id of the silence, as shown by `silence list`.
    #[arg(value_parser = |it: &str| it.parse::<u64>().or(Err("give the id from `alert silence list`")))]
    id: u64,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Deserialize)]
struct Silences {
    silences: Vec<Silence>,
}

#[derive(Debug, Deserialize)]
struct Silence {
    id: u64,
    #[serde(default)]
    state: String,
    conditions: Vec<String>,
    from: i64,
    until: i64,
    by: String,
    comment: String,
}

#[derive(Debug, Deserialize)]
struct Preview {
    from: i64,
    until: i64,
    matched: usize,
    alerts: Vec<Matched>,
}

#[derive(Debug, Deserialize)]
struct Matched {
    alert: String,
    state: String,
    labels: BTreeMap<String, String>,
}

pub(super) async fn run(command: SilenceCommand) -> Result<(), CommandError> {
    match command {
        SilenceCommand::Add(args) if args.dry_run => preview(&args).await,
        SilenceCommand::Add(args) => add(&args).await,
        SilenceCommand::List(args) => list(&args).await,
        SilenceCommand::Remove(args) => {
            let target = format!("/api/silences/{}", args.id);
            ask::call(&args.connect, "DELETE", &target, None).await?;
            print(&format!("silence {} has ended\n", args.id))
        }
    }
}

async fn add(args: &AddArgs) -> Result<(), CommandError> {
    let body = body(args).map_err(CommandError::Refused)?;
    let answer = ask::call(&args.connect, "POST", "/api/silences", Some(&body)).await?;
    let silence: Silence = parse(&answer)?;
    if let Some(similar) = similar_alert(args).await {
        warn(with_help("no active alert has this name", similar));
    }
    let period = period(args, silence.from, silence.until);
    print(&format!("silence {} lasts {period}\n", silence.id))
}

/// Suggests an active alert if the given alert name looks like a typo of it. Any other unknown name
/// is accepted, since a silence may be for an alert that has not fired yet.
async fn similar_alert(args: &AddArgs) -> Option<String> {
    let alerts: Value = parse(&ask::get(&args.connect, "/api/alerts").await.ok()?).ok()?;
    let active = Vec::from_iter(
        alerts["now"]
            .as_array()?
            .iter()
            .filter_map(|it| it["alert"].as_str()),
    );
    let name = args
        .conditions
        .first()
        .filter(|it| !it.contains(['=', '~']) && !active.contains(&it.as_str()))?;
    did_you_mean(name, active)
}

async fn preview(args: &AddArgs) -> Result<(), CommandError> {
    let body = body(args).map_err(CommandError::Refused)?;
    let answer = ask::call(&args.connect, "POST", "/api/silences/preview", Some(&body)).await?;
    let preview: Preview = parse(&answer)?;
    let period = period(args, preview.from, preview.until);
    let matched = match preview.matched {
        0 => "no active alert".to_owned(),
        1 => "1 active alert".to_owned(),
        count => format!("{count} active alerts"),
    };
    print(&format!(
        "the silence would last {period}, and matches {matched}\n"
    ))?;
    if preview.alerts.is_empty() {
        return Ok(());
    }
    let mut rows = vec![row(["ALERT", "STATE", "LABELS"])];
    rows.extend(preview.alerts.iter().map(|alert| {
        let labels = alert.labels.iter();
        let labels = Vec::from_iter(labels.map(|(name, value)| format!("{name}={value}")));
        let cells = [&alert.alert, &alert.state, &labels.join(" ")];
        cells.map(|cell| or_dash(printable(cell))).into()
    }));
    print(&table(&rows))
}

/// Converts conditions to label matchers. The first condition may be a bare alert name.
fn matchers(conditions: &[String]) -> Vec<String> {
    Vec::from_iter(conditions.iter().enumerate().map(|(index, condition)| {
        match index == 0 && !condition.contains('=') && !condition.contains("!~") {
            true => Matcher::equal(ALERT, condition).to_string(),
            false => condition.clone(),
        }
    }))
}

pub(super) async fn dismiss(args: &DismissArgs) -> Result<(), CommandError> {
    let body = json!({ "matchers": matchers(&args.conditions), "by": args.by });
    let answer = ask::call(&args.connect, "POST", "/api/alerts/dismiss", Some(&body)).await?;
    let count = parse::<Value>(&answer)?["dismissed"].as_u64().unwrap_or(0);
    print(&format!("dismissed {}\n", count_text(count, "alert")))
}

fn body(args: &AddArgs) -> Result<Value, String> {
    if let Some(time) = args
        .conditions
        .iter()
        .skip(1)
        .find(|it| humantime::parse_duration(it).is_ok())
    {
        return Err(with_help(
            format!("'{time}' is not a label matcher"),
            format!("for a duration, write --for {time}"),
        ));
    }
    let time = |text: Option<&str>, after_ms| {
        let time = text.map(|text| local_time::read(text, &local_time::zone()?, after_ms));
        time.transpose()
    };
    let now_ms = clock::now_ms();
    let from = time(args.from.as_deref(), now_ms)?;
    let until = time(args.until.as_deref(), from.unwrap_or(now_ms))?;
    Ok(json!({
        "matchers": matchers(&args.conditions),
        "from": from,
        "until": until,
        "hours": until.is_none().then_some(args.duration.as_secs_f64() / 3_600.0),
        "comment": args.comment,
        "by": args.by,
    }))
}

/// Formats the period of a silence, in local time if the user gave `--from` or `--until`.
fn period(args: &AddArgs, from: i64, until: i64) -> String {
    match local_time::zone() {
        Ok(zone) if args.from.is_some() || args.until.is_some() => {
            let [from, until] = [from, until].map(|time_ms| local_time::text(time_ms, &zone));
            format!("from {from} until {until}")
        }
        _ => format!("until {}", time_text(until)),
    }
}

async fn list(args: &ListArgs) -> Result<(), CommandError> {
    let target = match args.all {
        true => "/api/silences",
        false => "/api/alerts?limit=0",
    };
    let json = ask::get(&args.answer.connect, target).await?;
    if args.answer.format == Format::Json {
        let answer: Value = parse(&json)?;
        return print(&format!("{}\n", answer["silences"]));
    }
    let answer: Silences = parse(&json)?;
    let mut head = row(["ID", "CONDITIONS", "FROM", "UNTIL", "BY", "COMMENT"]);
    head.extend(args.all.then(|| "STATE".to_owned()));
    let mut rows = vec![head];
    rows.extend(answer.silences.iter().map(|silence| {
        let mut cells = vec![
            silence.id.to_string(),
            printable(&silence.conditions.join(" ")),
            time_text(silence.from),
            time_text(silence.until),
            or_dash(printable(&silence.by)),
            or_dash(printable(&silence.comment)),
        ];
        cells.extend(args.all.then(|| printable(&silence.state)));
        cells
    }));
    print(&table(&rows))
}
