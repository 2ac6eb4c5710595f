//! `job pause|resume|reset|accept-gap|detach|delete`. All but `accept-gap` are changes of topics,
//! which any Kafka admin client could make too.

use std::time::Duration;

use clap::Args;
use serde_json::Value;
use streamgauge_client::Client;
use streamgauge_config::{AGGREGATION_PAUSED_REASON, AGGREGATION_RESET, CleanupPolicy};
use streamgauge_engine::check::reset_clears;
use streamgauge_engine::declaration::StoredJob;
use streamgauge_engine::version::Position;
use streamgauge_jobs::status::{JobState, JobStatus};
use streamgauge_operations::dependents::Dependents;
use streamgauge_operations::jobs::{self, declaration_of, reset_text, reset_value};
use streamgauge_operations::topics::StoredTopic;

use super::error::CommandError;
use super::report::warn_about;
use super::terminal::{print, printable};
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
pub(super) struct ResetArgs {
    #[command(flatten)]
    job: JobArgs,
    /// The position to recompute from: earliest, latest, a time, a duration such as 2h, an offset,
    /// or per-partition offsets such as 0:120,1:90.
    #[arg(long, visible_alias = "to", value_name = "POSITION", value_parser = position)]
    from: Position,
    /// Recompute even if a downstream job that does not support revisions, such as a join, would
    /// receive the results twice; if a table's adopted topic loses the keys of other producers; or
    /// if restored results would change. Windows that have lost records then get partial results.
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
    // The user need not be allowed to read the declaration.
    let text = declaration_of(&mut client, &args.job.topic).await;
    let text = text.unwrap_or_default();
    let warning = match streamgauge_engine::check::parse(&text) {
        Ok(job) => jobs::reset_warning(&mut client, &job, &args.from).await,
        Err(_) => None,
    };
    client
        .alter_topic_configs(&args.job.topic, &[change], args.dry_run)
        .await?;
    print_notes(&args.job.topic, warning.as_slice());
    let dry = if args.dry_run { " (dry run)" } else { "" };
    let clears_topic = reset_clears(&args.job.topic, std::iter::empty(), &StoredJob::new(&text));
    print(&format!(
        "{}: {}{dry}\n",
        args.job.topic,
        reset_text(&args.from, clears_topic)
    ))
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

pub(super) async fn delete(args: &JobArgs) -> Result<(), CommandError> {
    let mut client = args.connect.connect_briefly().await?;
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

/// Notes on what depends on a job. A command goes on even if that cannot be found out.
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

/// Begins a note that is a warning.
pub(super) const WARNING: &str = "warning: ";

pub(super) fn print_notes(topic: &str, notes: &[String]) {
    for note in notes {
        match note.strip_prefix(WARNING) {
            Some(warning) => warn_about(topic, warning),
            None => eprintln!("{topic}: {}", printable(note)),
        }
    }
}
