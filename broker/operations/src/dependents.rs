//! Names the jobs and the alert rules that a change of a job affects.

use serde::Deserialize;
use streamgauge_catalog::check::{SourceTopic, parse, remove_misfits, series_plan};
use streamgauge_client::Client;
use streamgauge_diagnostics::unknown_columns;
use streamgauge_jobs::status::JobSummary;
use streamgauge_logical_plan::declaration::Declaration;

use crate::ask;
use crate::error::OperationError;
use crate::jobs::declaration_of;
use crate::sources::Sources;

/// A job, and the jobs that read its results directly or indirectly. Omits jobs that the caller may
/// not describe.
#[derive(Debug)]
pub struct Dependents {
    topic: String,
    /// Each job's name and declaration (`None` if the caller may not read it), the job itself
    /// first.
    jobs: Vec<(String, Option<Declaration>)>,
    /// The job's upstream topics, on which its columns may depend.
    sources: Sources,
}

#[derive(Deserialize)]
struct Listed {
    items: Vec<JobSummary>,
}

impl Dependents {
    /// Finds the dependents of the job that writes `topic`. Call this before the job is changed.
    pub async fn of(client: &mut Client, topic: &str) -> Result<Dependents, OperationError> {
        let listed: Listed = ask::parse(&ask::call_with(client, "GET", "/api/jobs", None).await?)?;
        let mut others = Vec::new();
        for job in listed.items.into_iter().filter(|job| job.topic != topic) {
            let mut sources = job.joined_topics;
            sources.push(job.source_topic);
            // A job that has not begun to read may not report its sources.
            if job.lag_unknown
                && let Some(declaration) = declared(client, &job.topic).await
            {
                sources.extend(declaration.sources().map(|source| source.topic.clone()));
            }
            others.push((job.topic, sources));
        }
        let (mut jobs, mut names) = (Vec::new(), vec![topic.to_owned()]);
        while let Some(name) = names.get(jobs.len()).cloned() {
            let readers = others.extract_if(.., |(_, sources)| sources.contains(&name));
            names.extend(readers.map(|(reader, _)| reader));
            let declaration = declared(client, &name).await;
            jobs.push((name, declaration));
        }
        let own = jobs.first().and_then(|(_, own)| own.clone());
        Ok(Dependents {
            topic: topic.to_owned(),
            sources: Sources::look_up(client, own.as_slice()).await,
            jobs,
        })
    }

    /// Describes the effects of pausing or deleting the job, one line per job or alert topic.
    pub fn on_stop(&self) -> Vec<String> {
        let notes = self.jobs.iter().filter_map(|(name, declaration)| {
            match declaration.as_ref().filter(|it| !it.rules.is_empty()) {
                Some(alerts) => Some(format!("this stops {}", rules_text(alerts))),
                None => (*name != self.topic).then(|| format!("this stops job {name}")),
            }
        });
        notes.collect()
    }

    /// Describes the effects of changing the job's declaration to `new`. `applied` holds all
    /// declarations applied together with it. `replaces_results` is true if a new version takes
    /// over.
    pub fn on_change(
        &self,
        new: &Declaration,
        applied: &[Declaration],
        replaces_results: bool,
    ) -> Vec<String> {
        let old = self.jobs.first().and_then(|(_, old)| old.as_ref());
        let find = |topic: &str| match applied.iter().find(|job| job.topic == topic) {
            Some(job) => SourceTopic::Derived(job.stored()),
            None => self.sources.find(topic),
        };
        let removed = old.and_then(|old| columns(old, &|topic| self.sources.find(topic)));
        let (mut removed, kept) = (removed.unwrap_or_default(), columns(new, &find));
        removed.retain(|column| kept.as_ref().is_some_and(|kept| !kept.contains(column)));
        let (mut notes, mut affected) = (Vec::new(), Vec::new());
        for (name, stored) in self.jobs.iter().skip(1) {
            let job = applied
                .iter()
                .find(|job| job.topic == *name)
                .or(stored.as_ref());
            let alerts = job.filter(|job| !job.rules.is_empty());
            affected.push(alerts.map_or_else(|| format!("job {name}"), rules_text));
            if let Some(reader) = job.filter(|job| job.sources().any(|it| it.topic == self.topic)) {
                notes.extend(breaks(reader, new, &removed, &find));
            }
        }
        if replaces_results && !affected.is_empty() {
            notes.insert(0, format!("this affects {}", affected.join("; ")));
        }
        notes
    }
}

async fn declared(client: &mut Client, topic: &str) -> Option<Declaration> {
    parse(&declaration_of(client, topic).await.ok()?).ok()
}

fn rules_text(alerts: &Declaration) -> String {
    let names = Vec::from_iter(alerts.rules.iter().map(|rule| rule.alert.text.as_str()));
    let noun = if names.len() == 1 { "rule" } else { "rules" };
    format!("{noun} {} of {}", names.join(", "), alerts.topic)
}

/// The group and result columns of a job.
fn columns(job: &Declaration, find: &impl Fn(&str) -> SourceTopic) -> Option<Vec<String>> {
    let plan = series_plan(job, find).ok()?;
    let groups = plan.group_by.iter().map(|column| column.name.clone());
    let results = plan
        .results
        .columns
        .iter()
        .map(|column| column.name.clone());
    Some(groups.chain(results).collect())
}

/// Describes what would break in `reader`, a job that reads the results of `source`.
fn breaks(
    reader: &Declaration,
    source: &Declaration,
    removed: &[String],
    find: &impl Fn(&str) -> SourceTopic,
) -> Vec<String> {
    let name = &reader.topic;
    if !reader.rules.is_empty() {
        let misfits = remove_misfits(&mut reader.clone(), source, find).into_iter();
        let notes = misfits.map(|(rule, cause)| {
            format!("rule {rule} of {name} can no longer be evaluated: {cause}")
        });
        return notes.collect();
    }
    let unknown = unknown_columns(reader, find);
    let mentioned = removed
        .iter()
        .filter(|name| unknown.iter().any(|it| it.0 == **name));
    let notes = mentioned.map(|it| format!("job {name} mentions the removed column '{it}'"));
    notes.collect()
}
