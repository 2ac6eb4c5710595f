//! Takes the validated steps of an `apply`, up to the first that fails.

use streamgauge_client::Client;
use streamgauge_engine::message::Message;
use streamgauge_operations::changes::submit;
use streamgauge_operations::jobs;

use super::plan::{Action, Step, post_dashboard};
use super::print_if_open;
use crate::cli::error::CommandError;
use crate::cli::report::report;
use crate::cli::{ask, life};

pub(super) async fn run(client: &mut Client, steps: &[Step<'_>]) -> Result<(), CommandError> {
    for (at, step) in steps.iter().enumerate() {
        if let Err(error) = take(client, step).await {
            let (done, left) = steps.split_at(at);
            report(&Message::error(error).about(&step.subject));
            eprintln!("applied: {}", subjects(done));
            eprintln!(
                "not applied: {}; run the command again to finish",
                subjects(left)
            );
            return Err(CommandError::Told);
        }
        print_if_open(&format!("{}: {}\n", step.subject, step.outcome))?;
    }
    Ok(())
}

fn subjects(steps: &[Step<'_>]) -> String {
    let changes = steps.iter().filter(|step| step.is_change());
    match Vec::from_iter(changes.map(|step| step.subject.as_str())).as_slice() {
        [] => "nothing".to_owned(),
        subjects => subjects.join(", "),
    }
}

async fn take(client: &mut Client, step: &Step<'_>) -> Result<(), CommandError> {
    let (subject, mut effects) = (&step.subject, step.effects.clone());
    let before = match step.action {
        Action::Job {
            hands_over: true, ..
        } => life::newest_version(client, subject).await,
        _ => None,
    };
    match &step.action {
        Action::Topic(change) | Action::Job { change, .. } => submit(client, change, false).await?,
        // The warnings of the validation were about the jobs as they were then.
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
    if let Some(before) = before {
        life::tell_of_handover(client, subject, &before).await;
    }
    Ok(())
}
