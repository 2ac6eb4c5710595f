//! `broker remove` and `broker rebalance`.
//!
//! `cluster_state` reads the cluster, `plan` and `decide` choose the moves, and `mover` carries
//! them out with Kafka's reassignments, a few at a time. `state` lets a later run continue or
//! cancel them.
//!
//! Scripts shut a broker down when `broker remove` succeeds. So unlike other commands, these fail
//! when they are interrupted, and continue when stdout is closed.

mod admin;
mod cluster_state;
mod decide;
mod mover;
mod output;
mod plan;
mod prepare;
mod raise;
mod state;
mod throttle;

use std::time::{Duration, Instant};

use clap::Args;
use streamgauge_client::{Client, ClientError};
use streamgauge_config::REASSIGNMENT_OWNER;
use streamgauge_protocol::error::ErrorCode;
use uuid::Uuid;

use super::ask::{AnswerArgs, Format};
use super::error::CommandError;
use super::terminal::{print, stop_signal};
use admin::{Edit, Resource};
use cluster_state::ClusterState;
use mover::{Mover, Step};
use output::{Outcome, Progress};
use plan::Move;
use prepare::Prepared;
pub(super) use raise::raise;
use state::{State, Task};

/// The minimum pause between two steps. It grows with the time that a step takes.
const STEP_INTERVAL: Duration = Duration::from_millis(250);
/// How long steps may keep failing, for example while a broker restarts.
const FAILING_TIME_MAX: Duration = Duration::from_mins(2);
const FREE_PERCENT_MIN: u8 = 15;

#[derive(Debug, Args)]
pub(super) struct RemoveArgs {
    /// The node id of the broker.
    id: i32,
    /// Move replicas even if their partitions are then spread over fewer racks.
    #[arg(long)]
    ignore_racks: bool,
    #[command(flatten)]
    moves: MoveArgs,
}

#[derive(Debug, Args)]
pub(super) struct MoveArgs {
    /// Print the plan, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Stop an unfinished run, and revert its reassignments in progress, throttles and cordon.
    #[arg(long, conflicts_with_all = ["dry_run", "throttle"])]
    cancel: bool,
    /// Limit the bytes per second that each broker sends and receives for the moves, such as 50MB.
    #[arg(long, value_name = "RATE", value_parser = throttle::parse_rate)]
    throttle: Option<u64>,
    /// The maximum number of partitions that are copied at a time.
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=50))]
    max_moves: u8,
    /// The share of each disk that must stay free.
    #[arg(long, value_name = "PERCENT", default_value_t = FREE_PERCENT_MIN)]
    #[arg(value_parser = clap::value_parser!(u8).range(..=100))]
    min_free_percent: u8,
    #[command(flatten)]
    answer: AnswerArgs,
}

struct Options {
    task: Task,
    ignore_racks: bool,
    throttle: Option<u64>,
    moves_max: usize,
    free_percent_min: u8,
}

pub(super) async fn remove(args: &RemoveArgs) -> Result<(), CommandError> {
    run(Task::Remove(args.id), args.ignore_racks, &args.moves).await
}

pub(super) async fn rebalance(args: &MoveArgs) -> Result<(), CommandError> {
    run(Task::Rebalance, false, args).await
}

async fn run(task: Task, ignore_racks: bool, args: &MoveArgs) -> Result<(), CommandError> {
    let options = Options {
        task,
        ignore_racks,
        throttle: args.throttle,
        moves_max: args.max_moves.into(),
        free_percent_min: args.min_free_percent,
    };
    let format = args.answer.format;
    let client = &mut args.answer.connect.connect_briefly().await?;
    if args.cancel {
        return cancel(client, task, format).await;
    }
    let prepared = prepare::prepare(client, &options).await?;
    let Prepared {
        cluster,
        moves,
        notes,
        ..
    } = &prepared;
    let notes_text: String = notes
        .iter()
        .flat_map(|note| [note.as_str(), "\n"])
        .collect();
    let plan = output::plan_text(cluster, moves) + &notes_text;
    if args.dry_run {
        let text = format!("{}{plan}This was a dry run.", output::moves_text(moves));
        return report(format, &text, Outcome::Planned, cluster, moves, notes);
    }
    prepare::check_permissions(client, &prepared, &options).await?;
    if format == Format::Text {
        let _ = print(&plan);
    }
    carry_out(client, &options, prepared, format).await
}

async fn carry_out(
    client: &mut Client,
    options: &Options,
    prepared: Prepared,
    format: Format,
) -> Result<(), CommandError> {
    let Prepared {
        cluster,
        mut state,
        moves,
        mut notes,
    } = prepared;
    let (task, owner) = (options.task, Uuid::new_v4().to_string());
    let edits = state.claim(&cluster, &owner, options.throttle);
    admin::alter(client, Resource::Defaults, edits).await?;
    let mut mover = Mover::new(client, options, owner, state, moves);
    let ended = tokio::select! {
        ended = drive(&mut mover, task) => ended,
        _ = stop_signal() => Err(unfinished("interrupted", task)),
    };
    let (outcome, cluster) = ended?;
    let mut text = match (task, outcome) {
        (Task::Remove(id), Outcome::Drained) => format!(
            "Broker {id} holds nothing and gets nothing new. It can be switched off.\n\
             Then run {task} again to unregister it."
        ),
        (Task::Remove(id), _) => format!("Broker {id} is removed from the cluster."),
        (Task::Rebalance, _) if mover.done.is_empty() => "No partition had to move.".to_owned(),
        (Task::Rebalance, _) => format!("Partitions reassigned: {}.", mover.done.len()),
    };
    if let (Task::Rebalance, count @ 1..) = (task, cluster.misled().count()) {
        let note = format!("Partitions whose preferred leader has not taken over yet: {count}.");
        text = format!("{text}\n{note}");
        notes.push(note);
    }
    for note in &mover.notes {
        text = format!("{text}\n{note}");
        notes.push(note.clone());
    }
    report(format, &text, outcome, &cluster, &mover.done, &notes)
}

async fn drive(mover: &mut Mover<'_>, task: Task) -> Result<(Outcome, ClusterState), CommandError> {
    let mut progress = Progress::new();
    let mut working_at = Instant::now();
    loop {
        let begun = Instant::now();
        let failure = match mover.step().await {
            Ok(Step::Done(outcome, cluster)) => return Ok((outcome, cluster)),
            Ok(Step::Disowned(how)) => return Err(CommandError::Refused(format!("{task} {how}"))),
            Ok(Step::Working(status)) => {
                progress.show(&status);
                working_at = Instant::now();
                None
            }
            Ok(Step::Blocked(reason)) => Some(reason),
            Err(CommandError::Client(error)) if is_transient(&error) => Some(error.to_string()),
            Err(error) => return Err(unfinished(&error.to_string(), task)),
        };
        if let Some(reason) = failure {
            if working_at.elapsed() > FAILING_TIME_MAX {
                return Err(unfinished(&reason, task));
            }
            progress.say(&format!("retrying: {reason}"));
        }
        tokio::time::sleep(begun.elapsed().clamp(STEP_INTERVAL, 8 * STEP_INTERVAL)).await;
    }
}

async fn cancel(client: &mut Client, task: Task, format: Format) -> Result<(), CommandError> {
    let mut cluster = prepare::cluster(client, |_| true).await?;
    let stored =
        |cluster: &ClusterState| State::load(cluster).map(|it| it.filter(|it| it.task == task));
    let mut notes = Vec::new();
    if let Some(State { voters, .. }) = stored(&cluster)? {
        // Clear the owner to stop any process that still runs the command. Then reload the state,
        // which that process may just have changed.
        let disown = vec![(REASSIGNMENT_OWNER, Edit::Delete)];
        admin::alter(client, Resource::Defaults, disown).await?;
        cluster = prepare::cluster(client, |_| true).await?;
        if let Some(state) = stored(&cluster)? {
            state.release(client, &cluster).await?;
        }
        notes.push(format!(
            "Cancelled {task}. What has already moved stays where it is."
        ));
        let now = admin::quorum(client).await?.voters.len();
        if now != voters {
            notes.push(format!(
                "The metadata quorum now has {now} voters instead of {voters}."
            ));
        }
    }
    if let Task::Remove(id) = task
        && cluster.is_cordoned(id)
    {
        state::uncordon(client, &cluster, id).await?;
        notes.push(format!("Broker {id} takes new replicas again."));
    }
    cluster = prepare::cluster(client, |_| true).await?;
    if notes.is_empty() {
        if let Some(other) = State::load(&cluster)? {
            let reason = format!(
                "the unfinished command is {}; help: cancel that one",
                other.task
            );
            return Err(CommandError::Refused(reason));
        }
        notes.push("There is nothing to cancel.".to_owned());
    }
    report(
        format,
        &notes.join("\n"),
        Outcome::Cancelled,
        &cluster,
        &[],
        &notes,
    )
}

fn report(
    format: Format,
    text: &str,
    outcome: Outcome,
    cluster: &ClusterState,
    moves: &[Move],
    notes: &[String],
) -> Result<(), CommandError> {
    match format {
        Format::Text => print(&format!("{text}\n")),
        Format::Json => print(&format!(
            "{}\n",
            output::json(outcome, cluster, moves, notes)
        )),
    }
}

fn unfinished(reason: &str, task: Task) -> CommandError {
    CommandError::Refused(format!(
        "{}.\n{task} is unfinished: its reassignments and throttles stay in force. Run it again \
         to continue, or with --cancel.",
        reason.trim_end_matches('.')
    ))
}

/// Whether the error may be due to a restart of a broker or the controller, and so is worth a
/// retry.
fn is_transient(error: &ClientError) -> bool {
    error.is_retriable() || error.code() == Some(ErrorCode::BrokerNotAvailable)
}
