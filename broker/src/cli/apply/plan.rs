//! Plans the steps of an `apply`, and has the broker validate all of them.

use serde::Deserialize;
use serde_json::json;
use streamgauge_catalog::version::Position;
use streamgauge_client::Client;
use streamgauge_common::message::Message;
use streamgauge_config::{AGGREGATION, AGGREGATION_RESET};
use streamgauge_logical_plan::declaration::{Dashboard, Declaration};
use streamgauge_operations::changes::{
    self, Applied, Planned, SAME_FIELDS, TopicChange, in_apply_order,
};
use streamgauge_operations::diff::{differences, fields_of};
use streamgauge_operations::export::dashboard_text;
use streamgauge_operations::jobs;
use streamgauge_operations::query::{Session, letter_case};

use super::{DiffArgs, Wanted, prune};
use crate::cli::error::CommandError;
use crate::cli::recompute::{Spared, spared_jobs};
use crate::cli::report::report;
use crate::cli::terminal::busy;
use crate::cli::{ask, diagnosis, life};

pub(super) struct Step<'w> {
    /// The name of the topic or dashboard, which prefixes each output line about the step.
    pub subject: String,
    /// The outcome to print, such as `created`.
    pub outcome: String,
    pub differences: Vec<String>,
    /// Notes on how the step affects state, results and rules.
    pub effects: Vec<String>,
    /// See [`Planned::drift`].
    pub drift: Vec<String>,
    pub action: Action<'w>,
}

pub(super) enum Action<'w> {
    Topic(TopicChange),
    Job {
        change: TopicChange,
        job: &'w Declaration,
        is_recomputed: bool,
        hands_over: bool,
    },
    Dashboard(&'w Dashboard, &'w [Declaration]),
    DeleteJob,
    DetachJob,
    DeleteDashboard(String),
}

impl<'w> Step<'w> {
    pub fn new(subject: String, outcome: &str, action: Action<'w>) -> Self {
        Step {
            subject,
            outcome: outcome.to_owned(),
            differences: Vec::new(),
            effects: Vec::new(),
            drift: Vec::new(),
            action,
        }
    }

    fn of(planned: Planned, action: impl FnOnce(TopicChange) -> Action<'w>) -> Self {
        Step {
            subject: planned.change.topic.clone(),
            outcome: planned.outcome().as_str().to_owned(),
            differences: planned.differences(),
            effects: planned
                .consequence
                .into_iter()
                .chain(planned.effects)
                .collect(),
            drift: planned.drift,
            action: action(planned.change),
        }
    }

    pub fn change(&self) -> Option<&TopicChange> {
        match &self.action {
            Action::Topic(change) | Action::Job { change, .. } => Some(change),
            _ => None,
        }
    }

    pub fn is_change(&self) -> bool {
        self.outcome != Applied::Unchanged.as_str()
    }
}

/// Plans and validates all steps. If there are errors, prints them all and fails.
pub(super) async fn steps<'w>(
    client: &mut Client,
    args: &DiffArgs,
    wanted: &'w Wanted,
) -> Result<Vec<Step<'w>>, CommandError> {
    wanted.describe_topics(client).await;
    let (mut steps, mut errors) = (Vec::new(), Vec::new());
    let mut add = |subject: &str, step: Result<Step<'w>, CommandError>| match step {
        Ok(step) => steps.push(step),
        Err(error) => errors.push(Message::error(error).about(subject)),
    };
    for topic in &wanted.topics {
        let planned = Planned::of_topic(client, topic)
            .await
            .map_err(CommandError::from);
        add(&topic.topic, planned.map(|it| Step::of(it, Action::Topic)));
    }
    let jobs = &wanted.documents.declarations;
    let mut spared = match &args.from {
        Some(from) if jobs.len() > 1 && !args.force => spared_jobs(client, jobs, from).await,
        _ => Spared::new(),
    };
    for job in in_apply_order(jobs) {
        let step = match spared.remove(&job.topic) {
            None => job_step(client, args, wanted, job, args.from.as_ref()).await,
            Some(Ok(note)) => {
                eprintln!("{}: {note}", job.topic);
                job_step(client, args, wanted, job, None).await
            }
            Some(Err(error)) => Err(error),
        };
        add(&job.topic, step);
    }
    for dashboard in &wanted.documents.dashboards {
        let subject = format!("dashboard {}", dashboard.name);
        add(
            &subject,
            dashboard_step(client, subject.clone(), dashboard, jobs).await,
        );
    }
    let changed = steps.iter().filter_map(|step| match step.action {
        Action::Job { job, .. } if step.is_change() && !args.force => Some(job),
        _ => None,
    });
    let changed = Vec::from_iter(changed);
    let mut session = Session::new(args.connect.unconnected()?, None);
    for (topic, reason) in letter_case::refusals(&mut session, &changed).await {
        errors.push(Message::error(reason).about(&topic));
    }
    let changes = Vec::from_iter(steps.iter().filter_map(Step::change));
    let validating = busy(format!("validating {} declarations", changes.len()));
    let refusals = changes::validate(client, &changes).await;
    drop(validating);
    for (change, error) in changes.iter().zip(refusals) {
        let topic = &change.topic;
        let error = error.map(|it| wanted.advice.complete(topic, &it, args.from.as_ref()));
        errors.extend(
            error
                .into_iter()
                .flat_map(|error| refusal_of(change, &error)),
        );
    }
    match prune::steps(client, args, wanted).await {
        Ok(pruning) => steps.extend(pruning),
        Err(error) => errors.push(Message::error(error).about("nothing is pruned")),
    }
    if errors.is_empty() {
        return Ok(steps);
    }
    errors.iter().for_each(report);
    eprintln!("nothing was changed");
    Err(CommandError::Reported)
}

/// Converts the broker's validation errors, one per line, into messages. Their positions refer to
/// the config `aggregation`, which is not a file that the user knows, so the messages quote the
/// source line instead.
fn refusal_of(change: &TopicChange, error: &str) -> Vec<Message> {
    let located = |error: &str| {
        let (_, place) = error.split_once(&format!("{AGGREGATION}:"))?;
        let (place, reason) = place.split_once(": ")?;
        let (line, column) = place.split_once(':')?;
        let [line, column] = [line, column].map(|it| it.parse::<usize>().ok()?.checked_sub(1));
        let line = change.configs.get(AGGREGATION)?.lines().nth(line?)?;
        Some(Message {
            source: Some((line.to_owned(), column?)),
            ..Message::error(reason)
        })
    };
    let messages =
        Option::<Vec<_>>::from_iter(error.lines().map(located)).filter(|it| !it.is_empty());
    let messages = messages.unwrap_or_else(|| vec![Message::error(error)]);
    messages
        .into_iter()
        .map(|it| it.about(&change.topic))
        .collect()
}

async fn job_step<'w>(
    client: &mut Client,
    args: &DiffArgs,
    wanted: &Wanted,
    job: &'w Declaration,
    from: Option<&Position>,
) -> Result<Step<'w>, CommandError> {
    let all = &wanted.documents.declarations;
    diagnosis::before_apply(&args.connect, client, all, job).await?;
    let planned = jobs::plan(client, job, from, args.force).await;
    let mut planned = planned.map_err(|error| {
        let error = CommandError::from(error).to_string();
        CommandError::Refused(wanted.advice.complete(&job.topic, &error, from))
    })?;
    let is_recomputed = from.is_some() || planned.change.configs.contains_key(AGGREGATION_RESET);
    let hands_over = planned.hands_over;
    if let Some(consequence) = &mut planned.consequence {
        *consequence = wanted.advice.complete(&job.topic, consequence, from);
        let notes = life::dependent_notes(client, &job.topic, |dependents| {
            let mut notes = dependents.on_change(job, all, hands_over || is_recomputed);
            let breaks = dependents.on_change(job, all, false);
            for note in notes.iter_mut().filter(|it| breaks.contains(it)) {
                note.insert_str(0, life::WARNING);
            }
            notes
        });
        planned.effects.extend(notes.await);
    }
    Ok(Step::of(planned, |change| Action::Job {
        change,
        job,
        is_recomputed,
        hands_over,
    }))
}

async fn dashboard_step<'w>(
    client: &mut Client,
    subject: String,
    dashboard: &'w Dashboard,
    jobs: &'w [Declaration],
) -> Result<Step<'w>, CommandError> {
    let posted = post_dashboard(client, dashboard, jobs, true).await?;
    let mut step = Step::new(subject, &posted.done, Action::Dashboard(dashboard, jobs));
    step.effects = posted.notes();
    if step.is_change() {
        let old = match posted.done == Applied::Created.as_str() {
            true => String::new(),
            false => dashboard_text(client, &dashboard.name).await?,
        };
        step.differences = differences(&fields_of(&old), &fields_of(&dashboard.text));
        if step.differences.is_empty() {
            step.differences.push(SAME_FIELDS.to_owned());
        }
    }
    Ok(step)
}

#[derive(Deserialize)]
pub struct Posted {
    done: String,
    #[serde(default)]
    warnings: Vec<String>,
}

impl Posted {
    pub fn notes(&self) -> Vec<String> {
        Vec::from_iter(
            self.warnings
                .iter()
                .map(|it| format!("{}{it}", life::WARNING)),
        )
    }
}

/// Creates or updates a dashboard. `jobs` are the declarations that are applied together with it.
pub async fn post_dashboard(
    client: &mut Client,
    dashboard: &Dashboard,
    jobs: &[Declaration],
    dry_run: bool,
) -> Result<Posted, CommandError> {
    let target = format!("/api/dashboards?dry_run={dry_run}");
    let is_charted = |topic: &str| dashboard.charts.iter().any(|it| it.topic == topic);
    let jobs = jobs.iter().filter(|job| is_charted(&job.topic));
    let jobs = Vec::from_iter(jobs.map(|job| &job.text));
    let body = json!({ "declaration": dashboard.text, "jobs": jobs });
    Ok(ask::parse(
        &ask::call_with(client, "POST", &target, Some(&body)).await?,
    )?)
}
