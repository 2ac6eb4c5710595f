//! `job pause`, `job resume`, `job reset`, `job accept-gap`, `job delete`, and `apply --prune`. All
//! but `accept-gap` are changes of topics, which any Kafka admin client could make too.

use std::time::Duration;

use clap::Args;
use serde_json::Value;
use streamgauge_aggregator::check::reset_clears;
use streamgauge_aggregator::declaration::{Dashboard, Declaration};
use streamgauge_aggregator::version::Position;
use streamgauge_client::Client;
use streamgauge_config::AGGREGATION_RESET;
use streamgauge_jobs::status::{JobState, JobStatus};
use streamgauge_operations::dependents::Dependents;
use streamgauge_operations::jobs::{self, declaration_of, reset_text, reset_value};
use streamgauge_web::monitoring::Listed;

use super::error::CommandError;
use super::terminal::{print, printable};
use super::{ConnectArgs, ask};

#[derive(Debug, Args)]
pub(super) struct JobArgs {
    /// The derived topic of the job.
    topic: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(super) struct ResetArgs {
    #[command(flatten)]
    job: JobArgs,
    /// The position to recompute from: earliest, latest, a time, a duration such as 2h, an offset,
    /// or per-partition offsets such as 0:120,1:90.
    #[arg(long, visible_alias = "to", value_name = "POSITION", value_parser = position)]
    from: Position,
    /// Recompute even if a downstream job that does not support revisions, such as a join, would
    /// receive the results twice. Not needed for rollups, filters and alert rules.
    #[arg(long, requires = "from")]
    force: bool,
    /// Validate the reset on the broker without performing it.
    #[arg(long)]
    dry_run: bool,
}

/// Also takes a duration, which means so long ago.
pub(super) fn position(text: &str) -> Result<Position, String> {
    text.parse().or_else(|reason| {
        let ago = humantime::parse_duration(text).map_err(|_| reason)?;
        let ago_ms = i64::try_from(ago.as_millis()).unwrap_or(i64::MAX);
        Ok(Position::Time(
            streamgauge_process::clock::now_ms()
                .saturating_sub(ago_ms)
                .max(0),
        ))
    })
}

/// The status of a job's newest version.
pub(super) async fn newest_version(client: &mut Client, topic: &str) -> Option<JobStatus> {
    let answer = ask::call_with(
        client,
        "GET",
        &format!("/api/jobs/{}", ask::encoded(topic)),
        None,
    )
    .await;
    let mut job: JobStatus = ask::parse(&answer.ok()?).ok()?;
    let others = std::mem::take(&mut job.other_versions);
    others
        .into_iter()
        .chain([job])
        .max_by_key(|version| version.version)
}

/// Waits a moment until a version after `before` runs, and says when it takes over. Records that
/// are sent afterwards certainly come after the change.
pub(super) async fn tell_of_handover(client: &mut Client, topic: &str, before: &JobStatus) {
    const LOOKS_MAX: usize = 100;
    let mut newest = None;
    for _ in 0..LOOKS_MAX {
        newest = newest_version(client, topic)
            .await
            .filter(|newest| newest.version > before.version);
        let is_to_start = |newest: &JobStatus| {
            newest.state == JobState::Waiting && before.state == JobState::Running
        };
        if !newest.as_ref().is_none_or(is_to_start) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    if let Some(JobStatus {
        version,
        handover: Some(handover),
        ..
    }) = newest
    {
        eprintln!("{topic}: version {version} {handover}");
    }
}

pub(super) async fn reset(args: &ResetArgs) -> Result<(), CommandError> {
    let mut client = args.job.connect.connect_briefly().await?;
    let change = (
        AGGREGATION_RESET.to_owned(),
        Some(reset_value(&args.from, args.force)),
    );
    client
        .alter_topic_configs(&args.job.topic, &[change], args.dry_run)
        .await?;
    let dry = if args.dry_run { " (dry run)" } else { "" };
    // The user need not be allowed to read the declaration.
    let text = declaration_of(&mut client, &args.job.topic).await;
    let text = text.unwrap_or_default();
    let clears_topic = reset_clears(&args.job.topic, std::iter::empty(), &text);
    print(&format!(
        "{}: {}{dry}\n",
        args.job.topic,
        reset_text(&args.from, clears_topic)
    ))
}

pub(super) async fn set_paused(args: &JobArgs, is_paused: bool) -> Result<(), CommandError> {
    let mut client = args.connect.connect_briefly().await?;
    jobs::set_paused(&mut client, &args.topic, is_paused).await?;
    if is_paused {
        let notes = dependent_notes(&mut client, &args.topic, Dependents::on_stop).await;
        print_notes(&args.topic, &notes);
    }
    print(&format!(
        "{}: {}\n",
        args.topic,
        if is_paused { "paused" } else { "resumed" }
    ))
}

pub(super) async fn accept_gap(args: &JobArgs) -> Result<(), CommandError> {
    let target = format!("/api/jobs/{}/accept-gap", ask::encoded(&args.topic));
    let answer: Value = ask::parse(&ask::call(&args.connect, "POST", &target, None).await?)?;
    let done = match answer["accepted_records"].as_u64().unwrap_or(0) {
        0 => "there is no gap to accept".to_owned(),
        records => format!("accepted a gap of {records} records"),
    };
    print(&format!("{}: {done}\n", args.topic))
}

pub(super) async fn delete(args: &JobArgs) -> Result<(), CommandError> {
    let mut client = args.connect.connect_briefly().await?;
    let notes = dependent_notes(&mut client, &args.topic, Dependents::on_stop).await;
    jobs::delete(&mut client, &args.topic).await?;
    print_notes(&args.topic, &notes);
    print(&format!("{}: deleted\n", args.topic))
}

/// Notes on what depends on a job. A command goes on even if that cannot be found out.
pub(super) async fn dependent_notes(
    client: &mut Client,
    topic: &str,
    notes: impl FnOnce(&Dependents) -> Vec<String>,
) -> Vec<String> {
    match Dependents::of(client, topic).await {
        Ok(dependents) => notes(&dependents),
        Err(error) => vec![format!("it is unknown what depends on this job: {error}")],
    }
}

pub(super) fn print_notes(topic: &str, notes: &[String]) {
    for note in notes {
        eprintln!("{topic}: {}", printable(note));
    }
}

/// Deletes the derived topics and the dashboards that are not among those given.
pub(super) async fn prune(
    client: &mut Client,
    jobs: &[Declaration],
    skipped_scripts: &[(String, String)],
    dashboards: &[Dashboard],
    dry_run: bool,
) -> Result<(), CommandError> {
    let mut topics = names(client, "/api/jobs", "topic").await?;
    topics.retain(|topic| jobs.iter().all(|job| job.topic != *topic));
    let mut names = names(client, "/api/dashboards", "name").await?;
    names.retain(|name| dashboards.iter().all(|dashboard| dashboard.name != *name));
    if let Some((file, topic)) = skipped_scripts.iter().find(|it| topics.contains(&it.1)) {
        let reason = format!("nothing is pruned: {file} declares '{topic}'; add it with -f");
        return Err(CommandError::Refused(reason));
    }
    for job in jobs {
        if let Some(source) = job.sources().find(|source| topics.contains(&source.topic)) {
            let reason = format!(
                "nothing is pruned: '{}' reads '{}', which the files do not declare",
                job.topic, source.topic
            );
            return Err(CommandError::Refused(reason));
        }
    }
    let dry = if dry_run { " (dry run)" } else { "" };
    for topic in topics {
        if !dry_run {
            client.delete_topic(&topic).await?;
        }
        print(&format!("{topic}: deleted{dry}\n"))?;
    }
    for name in names {
        if !dry_run {
            ask::call_with(
                client,
                "DELETE",
                &format!("/api/dashboards/{}", ask::encoded(&name)),
                None,
            )
            .await?;
        }
        print(&format!("dashboard {name}: deleted{dry}\n"))?;
    }
    Ok(())
}

async fn names(client: &mut Client, list: &str, member: &str) -> Result<Vec<String>, CommandError> {
    let listed: Listed<Value> = ask::parse(&ask::call_with(client, "GET", list, None).await?)?;
    Ok(listed
        .items
        .iter()
        .filter_map(|item| Some(item[member].as_str()?.to_owned()))
        .collect())
}
