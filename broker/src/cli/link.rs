//! `link list|describe|accept-gaps|promote`. Only the broker's settings define links.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use streamgauge_client::Client;
use streamgauge_links::status::LinkStatus;
use streamgauge_links::{PromotionReport, TopicPromotion};
use streamgauge_web::monitoring::links::LinkList;

use super::ConnectArgs;
use super::ask::{self, AnswerArgs, Format};
use super::error::CommandError;
use super::report;
use super::terminal::{or_dash, print, printable, printable_lines, table, time_text};
use super::topic::row;

const RETRY_BACKOFF: Duration = Duration::from_millis(500);
const NO_CONTROLLER: &str = "the controller does not respond";

#[derive(Debug, Subcommand)]
pub(super) enum LinkCommand {
    /// List the links with their state and lag.
    List(AnswerArgs),
    /// Show the errors, mirrors, exports and groups of a link.
    Describe {
        /// The name of the link.
        link: String,
        #[command(flatten)]
        answer: AnswerArgs,
    },
    /// End the warning and the alert about records that a link has missed.
    AcceptGaps {
        /// The name of the link.
        link: String,
        /// Only the gaps of this local topic.
        #[arg(long)]
        topic: Option<String>,
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// Compare mirrors with their sources, and make them ordinary topics once nothing is missing.
    Promote(PromoteArgs),
}

#[derive(Debug, Args)]
pub(super) struct PromoteArgs {
    /// The mirrors to promote, as names or as regular expressions such as 'orders.*'.
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Promote without waiting, even if records or committed offsets are lost, for example because
    /// the source cluster is gone.
    #[arg(long)]
    force: bool,
    /// Only report how the mirrors differ from their sources. Clients may still run.
    #[arg(long)]
    dry_run: bool,
    /// A group whose offsets need not be copied, as a regular expression. Can be repeated.
    #[arg(long, value_name = "GROUP")]
    ignore_group: Vec<String>,
    /// Give up after this time, such as 5m. Default: no limit.
    #[arg(long, value_parser = humantime::parse_duration)]
    timeout: Option<Duration>,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(command: LinkCommand) -> Result<(), CommandError> {
    match command {
        LinkCommand::List(answer) => {
            let json = ask::get(&answer.connect, "/api/links").await?;
            match answer.format {
                Format::Json => ask::print_json(&json),
                Format::Text => list(ask::parse(&json)?),
            }
        }
        LinkCommand::Describe { link, answer } => {
            let json = ask::get(
                &answer.connect,
                &format!("/api/links/{}", ask::encoded(&link)),
            )
            .await?;
            match answer.format {
                Format::Json => ask::print_json(&json),
                Format::Text => describe(ask::parse(&json)?),
            }
        }
        LinkCommand::AcceptGaps {
            link,
            topic,
            connect,
        } => accept_gaps(&link, topic.as_deref(), &connect).await,
        LinkCommand::Promote(args) => promote(&args).await,
    }
}

async fn accept_gaps(
    link: &str,
    topic: Option<&str>,
    connect: &ConnectArgs,
) -> Result<(), CommandError> {
    let query = topic.map_or_else(String::new, |it| format!("?topic={}", ask::encoded(it)));
    let target = format!("/api/links/{}/accept-gaps{query}", ask::encoded(link));
    let mut client = connect.connect_briefly().await?;
    let answer = ask::call_with(&mut client, "POST", &target, None).await?;
    let answer: serde_json::Value = ask::parse(&answer)?;
    let gaps = answer["accepted"].as_array().into_iter().flatten();
    let lines = gaps.filter_map(|gap| Some(format!("accepted: {}\n", printable(gap.as_str()?))));
    match String::from_iter(lines) {
        text if text.is_empty() => print("there are no gaps to accept\n"),
        text => print(&text),
    }
}

fn lag_text(lag: Option<i64>) -> String {
    lag.map_or("unknown".to_owned(), |lag| lag.to_string())
}

fn list(list: LinkList) -> Result<(), CommandError> {
    if let Some(problem) = list.problem {
        eprintln!(
            "the links file was not reloaded:\n{}",
            printable_lines(&problem)
        );
    }
    let mut rows = vec![row([
        "LINK", "SOURCE", "STATE", "MIRRORS", "EXPORTS", "LAG", "PROBLEM",
    ])];
    for link in list.links.items {
        let earlier = link
            .last_error
            .map(|it| format!("last at {}: {}", time_text(it.at_ms), it.message));
        let problem = link
            .errors
            .into_iter()
            .chain(link.warnings)
            .chain(earlier)
            .next();
        rows.push(vec![
            link.name,
            or_dash(link.source),
            link.state.to_string(),
            link.mirrors.len().to_string(),
            link.exports.len().to_string(),
            lag_text(link.lag),
            or_dash(problem.unwrap_or_default()),
        ]);
    }
    print(&table(&rows))
}

fn describe(link: LinkStatus) -> Result<(), CommandError> {
    let last_error = link
        .last_error
        .map(|it| format!("{}: {}", time_text(it.at_ms), it.message));
    let facts = [
        ("link", link.name),
        ("source", link.source),
        ("state", link.state.to_string()),
        ("lag", lag_text(link.lag)),
        ("groups", link.groups.join(", ")),
        ("last error", last_error.unwrap_or_default()),
    ];
    let facts = facts
        .into_iter()
        .chain(link.errors.into_iter().map(|text| ("error", text)))
        .chain(link.warnings.into_iter().map(|text| ("warning", text)));
    let mut text =
        table(&Vec::from_iter(facts.map(|(name, value)| {
            vec![format!("{name}:"), or_dash(value)]
        })));
    for (kind, topics) in [("MIRROR", link.mirrors), ("EXPORT", link.exports)] {
        if !topics.is_empty() {
            let mut rows = vec![row([kind, "STATE", "LAG"])];
            rows.extend(
                topics
                    .into_iter()
                    .map(|it| vec![it.topic, it.state.to_string(), lag_text(it.lag)]),
            );
            text += &format!("\n{}", table(&rows));
        }
    }
    print(&text)
}

async fn promote(args: &PromoteArgs) -> Result<(), CommandError> {
    let (mut client, began) = (args.connect.connect_briefly().await?, Instant::now());
    let mut request = json!({
        "topics": args.topics,
        "force": args.force,
        "dry_run": args.dry_run,
        "ignore_groups": args.ignore_group,
    });
    let mut progress = Progress::default();
    loop {
        let waiting = match attempt(&mut client, &request).await? {
            Some(report) if args.dry_run => return print_dry_run(&report),
            None if args.dry_run => return Err(CommandError::Refused(NO_CONTROLLER.to_owned())),
            Some(report) => {
                let waiting = progress.show(report)?;
                request["topics"] = json!(Vec::from_iter(waiting.iter().map(|it| &it.0)));
                waiting
            }
            None => {
                let topics = request["topics"].as_array().into_iter().flatten();
                let topics = topics.filter_map(Value::as_str);
                Vec::from_iter(topics.map(|it| (it.to_owned(), NO_CONTROLLER.to_owned())))
            }
        };
        if waiting.is_empty() || args.timeout.is_some_and(|it| began.elapsed() >= it) {
            return progress.finish(waiting);
        }
        for (topic, reason) in waiting {
            if progress.reasons.get(&topic) != Some(&reason) {
                eprintln!("topic {topic}: waiting: {}", printable(&reason));
                progress.reasons.insert(topic, reason);
            }
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

/// Sends one promotion request. Returns `None` while the cluster has no controller.
async fn attempt(
    client: &mut Client,
    request: &Value,
) -> Result<Option<PromotionReport>, CommandError> {
    let body = Some(request.to_string().into());
    let answer = client
        .ask_monitoring("POST", "/api/mirrors/promote", body)
        .await?;
    match answer.status {
        200 => Ok(Some(ask::parse(&answer.body)?)),
        503 => Ok(None),
        _ => {
            let problem: Value = ask::parse(&answer.body)?;
            let reason = problem["error"].as_str().unwrap_or("the broker refuses");
            Err(CommandError::Refused(reason.to_owned()))
        }
    }
}

/// What the promotion attempts of one command have reported so far.
#[derive(Default)]
struct Progress {
    warnings: BTreeSet<String>,
    /// The last printed reason for waiting, by topic.
    reasons: BTreeMap<String, String>,
    /// The topics that were not promoted because data would be lost, as `(topic, loss)` pairs.
    refused: Vec<(String, String)>,
}

impl Progress {
    /// Prints the outcomes that are final. Returns the other topics, with what they wait for.
    fn show(&mut self, report: PromotionReport) -> Result<Vec<(String, String)>, CommandError> {
        for warning in report.warnings {
            if self.warnings.insert(warning.clone()) {
                report::warn(warning);
            }
        }
        let mut waiting = Vec::new();
        for TopicPromotion {
            topic,
            promoted,
            findings: found,
            ..
        } in report.topics
        {
            if promoted {
                for change in &found.changes {
                    eprintln!("topic {topic}: {}", printable(change));
                }
                for warning in [found.losses, found.waiting_for, found.differences].concat() {
                    report::warn(format!("topic {topic}: {warning}"));
                }
                print(&format!("topic {topic}: promoted\n"))?;
            } else if found.losses.is_empty() {
                waiting.push((topic, found.waiting_for.join("; ")));
            } else {
                self.refused
                    .extend(found.losses.into_iter().map(|it| (topic.clone(), it)));
            }
        }
        Ok(waiting)
    }

    fn finish(self, waiting: Vec<(String, String)>) -> Result<(), CommandError> {
        let all = self.refused.iter().chain(&waiting);
        let mut lines = Vec::from_iter(all.map(|(topic, reason)| {
            format!("topic {topic} is still a mirror: {}", printable(reason))
        }));
        if !self.refused.is_empty() {
            lines.push("--force promotes a mirror in spite of such losses".to_owned());
        }
        match lines.is_empty() {
            true => Ok(()),
            false => Err(CommandError::Refused(lines.join("\n"))),
        }
    }
}

/// Prints the report of a promotion's dry run. Fails if any topic would be refused because of
/// losses.
fn print_dry_run(report: &PromotionReport) -> Result<(), CommandError> {
    let mut text = String::new();
    for TopicPromotion {
        topic,
        promoted,
        findings: found,
        ..
    } in &report.topics
    {
        let verdict = match (found.losses.is_empty(), found.waiting_for.is_empty()) {
            _ if *promoted => "is already promoted",
            (false, _) => "would not be promoted",
            (true, false) => "would wait",
            (true, true) => "would be promoted",
        };
        text += &format!("topic {topic}: {verdict}\n");
        for (label, messages) in [
            ("loss", &found.losses),
            ("waiting", &found.waiting_for),
            ("change", &found.changes),
            ("difference", &found.differences),
        ] {
            text.extend(
                messages
                    .iter()
                    .map(|it| format!("  {label}: {}\n", printable(it))),
            );
        }
    }
    text.extend(
        report
            .warnings
            .iter()
            .map(|it| format!("warning: {}\n", printable(it))),
    );
    print(&text)?;
    match report.topics.iter().all(|it| it.findings.losses.is_empty()) {
        true => Ok(()),
        false => Err(CommandError::Reported),
    }
}
