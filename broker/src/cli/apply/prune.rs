//! Decides what `--prune` deletes. It keeps whatever any file below the given directories declares,
//! even a file that is not applied.

use std::collections::BTreeSet;
use std::path::Path;

use streamgauge_client::Client;
use streamgauge_jobs::declaration_files::{Depth, read_text};
use streamgauge_jobs::declared::{Resources, scripts_in_directories};
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_operations::ask::names;
use streamgauge_operations::dependents::Dependents;
use streamgauge_operations::jobs;
use streamgauge_operations::topics::{StoredTopic, retained_offsets};
use streamgauge_protocol::messages::MetadataRequest;
use streamgauge_security::Operation;

use super::plan::{Action, Step};
use super::{DiffArgs, Wanted, foreign};
use crate::cli::error::CommandError;
use crate::cli::life;

/// Later versions of Metadata lack the operations that are authorized on the cluster.
const METADATA_VERSION_MAX: i16 = 10;

pub(super) async fn steps<'w>(
    client: &mut Client,
    args: &DiffArgs,
    wanted: &Wanted,
) -> Result<Vec<Step<'w>>, CommandError> {
    let (jobs, dashboards) = (&wanted.documents.declarations, &wanted.documents.dashboards);
    let is_declared = |topic: &String| jobs.iter().any(|job| job.topic == *topic);
    if !args.prune {
        return Ok(Vec::new());
    }
    let mut topics = names(client, "/api/jobs", "topic").await?;
    topics.retain(|topic| !is_declared(topic));
    let mut boards = names(client, "/api/dashboards", "name").await?;
    boards.retain(|name| dashboards.iter().all(|it| it.name != *name));
    let scripts = scripts_in_directories(&args.files);
    if let Some((file, topic)) = scripts.iter().find(|it| topics.contains(&it.1)) {
        return Err(CommandError::Refused(format!(
            "{file} declares '{topic}'; help: add it with -f"
        )));
    }
    let mut spared = Vec::new();
    for file in args
        .folders
        .skipped(&args.files)
        .map_err(CommandError::io("a subdirectory cannot be read"))?
    {
        spared.extend(spare(&file, &mut topics, &mut boards)?);
    }
    for job in jobs.iter().chain(&spared) {
        if let Some(source) = job.sources().find(|source| topics.contains(&source.topic)) {
            return Err(CommandError::Refused(format!(
                "'{}' reads '{}', which the files do not declare",
                job.topic, source.topic
            )));
        }
    }
    let mut steps = Vec::new();
    for topic in topics {
        steps.push(job_step(client, args, topic).await?);
    }
    for name in boards {
        let subject = format!("dashboard {name}");
        steps.push(Step::new(subject, "deleted", Action::DeleteDashboard(name)));
    }
    check_rights(client, &steps).await?;
    Ok(steps)
}

/// Removes what the file declares from the prune candidates `topics` and `dashboards`, and returns
/// the jobs removed. An invalid file is assumed to declare every name that it contains.
fn spare(
    file: &Path,
    topics: &mut Vec<String>,
    dashboards: &mut Vec<String>,
) -> Result<Vec<Declaration>, CommandError> {
    let Resources {
        declared,
        topics: plain,
        ..
    } = Resources::read(&[file.to_owned()], Depth::Top);
    let mut text = String::new();
    if !declared.validation_errors.is_empty() {
        // Fall back to a lossy read if the file is too long or in another encoding.
        let lossy = |_| std::fs::read(file).map(|it| String::from_utf8_lossy(&it).into_owned());
        text = read_text(file)
            .or_else(lossy)
            .map_err(CommandError::io(file.display().to_string()))?;
        text.push_str(&format!(
            " {}",
            file.file_stem().unwrap_or_default().display()
        ));
    }
    let words =
        BTreeSet::from_iter(text.split(|it: char| !it.is_alphanumeric() && !"._-".contains(it)));
    let note = [format!("not pruned, because it is in {}", file.display())];
    let has_topic =
        |name: &str| declared.find(name).is_some() || plain.iter().any(|it| it.1.topic == name);
    let mut spared = Vec::new();
    for topic in topics.extract_if(.., |name| has_topic(name) || words.contains(name.as_str())) {
        life::print_notes(&topic, &note);
        spared.extend(declared.find(&topic).cloned());
    }
    let has_dashboard = |name: &str| declared.dashboards.iter().any(|it| it.1.name == name);
    for name in dashboards.extract_if(.., |name| {
        has_dashboard(name) || words.contains(name.as_str())
    }) {
        life::print_notes(&format!("dashboard {name}"), &note);
    }
    Ok(spared)
}

async fn job_step<'w>(
    client: &mut Client,
    args: &DiffArgs,
    topic: String,
) -> Result<Step<'w>, CommandError> {
    let refusal = |reason: String| {
        CommandError::Refused(format!(
            "'{topic}' is not pruned, because it may have records of other producers, and \
             {reason}; help: to delete the job with all records, run `streamgauge topic delete \
             {topic}`"
        ))
    };
    let is_shared = is_shared(client, args, &topic)
        .await
        .map_err(|error| refusal(format!("the check has failed: {error}")))?;
    let (outcome, action, effect) = if is_shared {
        jobs::detach(client, &topic, true)
            .await
            .map_err(|error| refusal(format!("its job cannot be detached: {error}")))?;
        ("detached", Action::DetachJob, life::DETACHED.to_owned())
    } else {
        if !args.force
            && let Some(results) = jobs::irreplaceable(client, &topic).await?
        {
            return Err(jobs::deletion_refused(&topic, &results).into());
        }
        (
            "deleted",
            Action::DeleteJob,
            life::deletion_note(client, &topic).await,
        )
    };
    let mut effects = vec![effect];
    effects.extend(life::dependent_notes(client, &topic, Dependents::on_stop).await);
    Ok(Step {
        effects,
        ..Step::new(topic, outcome, action)
    })
}

/// Whether the topic is adopted, or has a record that its job is not known to have written.
async fn is_shared(
    client: &mut Client,
    args: &DiffArgs,
    topic: &str,
) -> Result<bool, CommandError> {
    let stored = StoredTopic::find(client, topic).await?;
    if stored.is_some_and(|it| it.is_adopted()) {
        return Ok(true);
    }
    if retained_offsets(client, topic).await? == 0 {
        return Ok(false);
    }
    foreign::has_records(args.connect.connect_briefly().await?, topic).await
}

/// Checks that the user may perform the deletions. These have no dry run, so this queries the
/// authorized operations (KIP-430).
async fn check_rights(client: &mut Client, steps: &[Step<'_>]) -> Result<(), CommandError> {
    let request = MetadataRequest::default()
        .with_topics(None)
        .with_include_cluster_authorized_operations(true)
        .with_include_topic_authorized_operations(true);
    let metadata = client
        .call_controller(&request, METADATA_VERSION_MAX)
        .await?;
    let lacks = |operations: i32, operation: Operation| operations & (1 << operation as i8) == 0;
    for Step {
        subject, action, ..
    } in steps
    {
        let mut topics = metadata.topics.iter();
        let topic = topics.find(|it| {
            it.name
                .as_ref()
                .is_some_and(|name| name.as_str() == subject)
        });
        let right = match action {
            Action::DeleteJob
                if topic
                    .is_some_and(|it| lacks(it.topic_authorized_operations, Operation::Delete)) =>
            {
                "Delete on its topic"
            }
            Action::DeleteDashboard(_)
                if lacks(metadata.cluster_authorized_operations, Operation::Alter) =>
            {
                "Alter on the cluster"
            }
            _ => continue,
        };
        return Err(CommandError::Refused(format!(
            "deleting {subject} needs {right}"
        )));
    }
    Ok(())
}
