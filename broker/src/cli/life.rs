//! `job pause|resume|reset|accept-gap|detach|delete`. All but `accept-gap` are topic operations,
//! which any Kafka admin client could perform too.

use std::time::Duration;

use clap::Args;
use serde_json::Value;
use streamgauge_catalog::version::Position;
use streamgauge_client::Client;
use streamgauge_config::{AGGREGATION_PAUSED_REASON, CleanupPolicy};
use streamgauge_jobs::status::{JobState, JobStatus};
use streamgauge_operations::dependents::Dependents;
use streamgauge_operations::jobs;
use streamgauge_operations::reset::position;
use streamgauge_operations::topics::StoredTopic;

use super::error::CommandError;
use super::report::warn_about;
use super::terminal::{busy, confirm, print, printable};
use super::topic::records_text;
use super::{ConnectArgs, ask};

pub(super) const DETACHED: &str = "this deletes the job and its state; the topic keeps its records";

#[derive(Debug, Args)]
pub(super) struct JobArgs {
    /// The derived topic of the job.
    topic: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(super) struct ResumeArgs {
    #[command(flatten)]
    job: JobArgs,
    /// Resume a restored job even if that replaces its results with ones from other input, or
    /// writes records twice.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub(super) struct DeleteArgs {
    #[command(flatten)]
    job: JobArgs,
    /// Do not ask before deleting results that the sources cannot give again.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub(super) struct ResetArgs {
    #[command(flatten)]
    job: JobArgs,
    /// The position to recompute from: earliest, latest, a time, a duration such as 2h, an offset,
    /// or per-partition offsets such as 0:120,1:90.
    #[arg(long, visible_alias = "to", value_name = "POSITION", value_parser = position)]
    from: Position,
    /// Recompute even if results are lost, falsified or written twice, here or downstream. Windows
    /// that have lost records then get partial results.
    #[arg(long, requires = "from")]
    force: bool,
    /// Validate the reset on the broker without performing it.
    #[arg(long)]
    dry_run: bool,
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

/// Waits briefly until a job version after `before` runs, and prints its handover point. Records
/// that are produced afterwards are certain to follow the change.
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
    let topic = &args.job.topic;
    let before = newest_version(&mut client, topic).await;
    let effect = jobs::reset(&mut client, topic, &args.from, args.force, args.dry_run).await?;
    let dry = if args.dry_run { " (dry run)" } else { "" };
    print(&format!("{topic}: {effect}{dry}\n"))?;
    if let Some(before) = before.filter(|_| !args.dry_run) {
        show_progress(&mut client, topic, before.version).await;
    }
    Ok(())
}

/// On a terminal, shows progress until the job version after `before` has read its sources and
/// taken over.
pub(super) async fn show_progress(client: &mut Client, topic: &str, before: u32) {
    const LOOK_INTERVAL: Duration = Duration::from_millis(250);
    /// Stop waiting after this many polls if the version does not start: it may be waiting for its
    /// source.
    const STARTING_LOOKS_MAX: usize = 20;
    let spinner = busy(format!("{topic}: starting"));
    let mut starting_looks = 0;
    while !spinner.is_hidden() && starting_looks < STARTING_LOOKS_MAX {
        let status = newest_version(client, topic).await;
        match status.filter(|it| it.version > before && it.state == JobState::Running) {
            Some(JobStatus {
                account: Some(account),
                handover,
                ..
            }) if account.end_offset > 0 => {
                let total = account.end_offset.saturating_sub(account.before_start);
                let read = total.saturating_sub(account.waiting);
                if handover.is_none() && account.waiting <= total / 1000 {
                    break;
                }
                spinner.set_message(format!(
                    "{topic}: recomputed {read} of {total} records; Ctrl-C lets it go on in the background"
                ));
            }
            _ => starting_looks += 1,
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
    spinner.finish_and_clear();
}

pub(super) async fn pause(JobArgs { topic, connect }: &JobArgs) -> Result<(), CommandError> {
    let mut client = connect.connect_briefly().await?;
    jobs::set_paused(&mut client, topic, true).await?;
    print_notes(
        topic,
        &dependent_notes(&mut client, topic, Dependents::on_stop).await,
    );
    print(&format!("{topic}: paused\n"))
}

pub(super) async fn resume(args: &ResumeArgs) -> Result<(), CommandError> {
    let (topic, mut client) = (&args.job.topic, args.job.connect.connect_briefly().await?);
    let stored = StoredTopic::find(&mut client, topic)
        .await?
        .unwrap_or_default();
    if args.force {
        jobs::unblock(&mut client, topic).await?;
    }
    jobs::set_paused(&mut client, topic, false).await?;
    if let Some(reason) = stored.overrides.get(AGGREGATION_PAUSED_REASON) {
        print_notes(topic, &[format!("it was paused, because {reason}")]);
    }
    print(&format!("{topic}: resumed\n"))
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

pub(super) async fn delete(
    DeleteArgs { job: args, force }: &DeleteArgs,
) -> Result<(), CommandError> {
    let mut client = args.connect.connect_briefly().await?;
    if !force
        && let Some(results) = jobs::irreplaceable(&mut client, &args.topic).await?
        && !confirm(&format!("{results}. Delete them?"))?
    {
        return Err(jobs::deletion_refused(&args.topic, &results).into());
    }
    let mut notes = vec![deletion_note(&mut client, &args.topic).await];
    notes.extend(dependent_notes(&mut client, &args.topic, Dependents::on_stop).await);
    jobs::delete(&mut client, &args.topic).await?;
    print_notes(&args.topic, &notes);
    print(&format!("{}: deleted\n", args.topic))
}

pub(super) async fn deletion_note(client: &mut Client, topic: &str) -> String {
    let records = records_text(client, topic).await;
    format!("this deletes the job, its state, and its topic with {records}")
}

pub(super) async fn detach(JobArgs { topic, connect }: &JobArgs) -> Result<(), CommandError> {
    let mut client = connect.connect_briefly().await?;
    let mut notes = vec![DETACHED.to_owned()];
    notes.extend(dependent_notes(&mut client, topic, Dependents::on_stop).await);
    let stored = StoredTopic::find(&mut client, topic)
        .await?
        .unwrap_or_default();
    let policy = stored
        .overrides
        .get("cleanup.policy")
        .filter(|_| !stored.is_adopted());
    if policy.is_some_and(|it| CleanupPolicy::parse(it).compact) {
        notes.push(format!(
            "it stays compacted, and refuses records without a key; to change that: streamgauge \
             topic alter {topic} --delete-config cleanup.policy"
        ));
    }
    jobs::detach(&mut client, topic, false).await?;
    print_notes(topic, &notes);
    print(&format!("{topic}: detached\n"))
}

/// Notes on the jobs and rules that depend on a job. A failed lookup becomes a note, not an error.
pub(super) async fn dependent_notes(
    client: &mut Client,
    topic: &str,
    notes: impl FnOnce(&Dependents) -> Vec<String>,
) -> Vec<String> {
    match Dependents::of(client, topic).await {
        Ok(dependents) => notes(&dependents),
        Err(error) => vec![format!(
            "cannot list the jobs and rules that depend on this job: {error}"
        )],
    }
}

/// The prefix that marks a note as a warning.
pub(super) const WARNING: &str = "warning: ";

pub(super) fn print_notes(topic: &str, notes: &[String]) {
    for note in notes {
        match note.strip_prefix(WARNING) {
            Some(warning) => warn_about(topic, warning),
            None => eprintln!("{topic}: {}", printable(note)),
        }
    }
}
