//! `link list|describe|promote`. Only the broker's settings define links.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use streamgauge_links::Promotion;
use streamgauge_links::status::LinkStatus;
use streamgauge_web::monitoring::links::LinkList;

use super::ConnectArgs;
use super::ask::{self, AnswerArgs, Format};
use super::error::CommandError;
use super::terminal::{or_dash, print, printable, printable_lines, table, time_text};
use super::topic::row;

const RETRY_BACKOFF: Duration = Duration::from_millis(500);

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
    /// Wait until a mirror has all records and offsets, and make it an ordinary topic.
    Promote(PromoteArgs),
}

#[derive(Debug, Args)]
pub(super) struct PromoteArgs {
    /// The mirrors to promote, in this order.
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Promote at once, for example if the source is lost. Records and offsets that have not been
    /// copied stay behind.
    #[arg(long)]
    force: bool,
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
        LinkCommand::Promote(args) => promote(&args).await,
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
    for topic in &args.topics {
        let target = format!(
            "/api/mirrors/{}/promote?force={}",
            ask::encoded(topic),
            args.force
        );
        let mut shown = String::new();
        loop {
            let answer = ask::call_with(&mut client, "POST", &target, None).await?;
            let promotion: Promotion = ask::parse(&answer)?;
            let Some(reason) = promotion.waiting_for else {
                if let Some(warning) = promotion.warning {
                    eprintln!("warning: {}", printable(&warning));
                }
                break;
            };
            if args
                .timeout
                .is_some_and(|timeout| began.elapsed() >= timeout)
            {
                return Err(CommandError::Refused(format!(
                    "topic {topic} is still a mirror: {reason}"
                )));
            }
            if reason != shown {
                eprintln!("topic {topic}: waiting: {}", printable(&reason));
                shown = reason;
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
        print(&format!("topic {topic}: promoted\n"))?;
    }
    Ok(())
}
