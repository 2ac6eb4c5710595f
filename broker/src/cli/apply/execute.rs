//! Executes the validated steps of an `apply`, and stops at the first failure.

use std::collections::BTreeSet;

use streamgauge_client::Client;
use streamgauge_common::message::Message;
use streamgauge_operations::changes::{create_batch, submit};
use streamgauge_operations::jobs;

use super::plan::{Action, Step, post_dashboard};
use super::print_if_open;
use crate::cli::error::CommandError;
use crate::cli::report::report;
use crate::cli::{ask, life};

pub(super) async fn run(client: &mut Client, steps: &[Step<'_>]) -> Result<(), CommandError> {
    // Clear the topic descriptions cached for planning, since the steps make them stale.
    client.prefetch(&[]).await;
    let changes = Vec::from_iter(steps.iter().map_while(Step::change));
    let (mut created, mut batched_to, mut recomputed) = (BTreeSet::new(), 0, Vec::new());
    for (at, step) in steps.iter().enumerate() {
        let taken = async {
            if let Some(next) = changes.get(at..).filter(|_| at >= batched_to) {
                batched_to = at + create_batch(client, next, false, &mut created).await?;
            }
            let before = take(client, step, created.contains(&step.subject)).await?;
            if let (
                Some(before),
                Action::Job {
                    is_recomputed: true,
                    ..
                },
            ) = (before, &step.action)
            {
                recomputed.push((&step.subject, before));
            }
            Ok::<(), CommandError>(())
        };
        if let Err(error) = taken.await {
            let changed = steps.iter().enumerate().filter(|it| it.1.is_change());
            let (done, left): (Vec<_>, _) =
                changed.partition(|(index, step)| *index < at || created.contains(&step.subject));
            report(&Message::error(error).about(&step.subject));
            eprintln!("applied: {}", subjects(&done));
            eprintln!(
                "not applied: {}; run the command again to finish",
                subjects(&left)
            );
            return Err(CommandError::Reported);
        }
        print_if_open(&format!("{}: {}\n", step.subject, step.outcome))?;
    }
    for (topic, before) in recomputed {
        life::show_progress(client, topic, before).await;
    }
    Ok(())
}

fn subjects(steps: &[(usize, &Step<'_>)]) -> String {
    match Vec::from_iter(steps.iter().map(|it| it.1.subject.as_str())).as_slice() {
        [] => "nothing".to_owned(),
        subjects => subjects.join(", "),
    }
}

/// Executes one step. Returns the job's previous version if a new one takes over.
async fn take(
    client: &mut Client,
    step: &Step<'_>,
    is_created: bool,
) -> Result<Option<u32>, CommandError> {
    let (subject, mut effects) = (&step.subject, step.effects.clone());
    let before = match step.action {
        Action::Job {
            hands_over: true, ..
        } => life::newest_version(client, subject).await,
        _ => None,
    };
    match &step.action {
        _ if is_created => {}
        Action::Topic(change) | Action::Job { change, .. } => submit(client, change, false).await?,
        // Replace the warnings from validation, which predate the changes to the jobs.
        Action::Dashboard(dashboard, jobs) => {
            effects = post_dashboard(client, dashboard, jobs, false)
                .await?
                .notes();
        }
        Action::DeleteJob => jobs::delete(client, subject).await?,
        Action::DetachJob => jobs::detach(client, subject, false).await?,
        Action::DeleteDashboard(name) => {
            let target = format!("/api/dashboards/{}", ask::encoded(name));
            ask::call_with(client, "DELETE", &target, None).await?;
        }
    }
    life::print_notes(subject, &effects);
    if step.is_change() {
        life::print_notes(subject, &step.drift);
    }
    if let Some(before) = &before {
        life::tell_of_handover(client, subject, before).await;
    }
    Ok(before.map(|it| it.version))
}
