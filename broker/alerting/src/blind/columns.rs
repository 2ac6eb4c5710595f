//! Finds jobs that read a column which their upstream job does not write.
//!
//! Jobs read results without a schema, so such a job keeps running and computes from NULL. Only
//! comparing the two declarations reveals this. They also show which record fields a rule depends
//! on.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use streamgauge_catalog::catalogue;
use streamgauge_diagnostics::InputHealth;
use streamgauge_formats::decode::PathStep;
use streamgauge_jobs::status::JobSummary;
use streamgauge_jobs::status::progress::Progress;
use streamgauge_logical_plan::declaration::{Declaration, StoredJob};
use streamgauge_physical_plan::alert::Rules;
use streamgauge_physical_plan::plan::Plan;

/// The fields that a rule needs, by job. For a job that is not listed, it may need any field.
pub(crate) type NeededFields = BTreeMap<String, BTreeSet<String>>;

/// The plans of some jobs, by topic.
pub(crate) struct Plans(BTreeMap<String, Arc<Plan>>);

impl Plans {
    /// Collects the plans of the stored jobs, omitting jobs that have none.
    pub fn of(jobs: impl IntoIterator<Item = (String, StoredJob)>) -> Plans {
        let planned = |(topic, job): (String, StoredJob)| Some((topic, catalogue::plan(&job)?));
        Plans(jobs.into_iter().filter_map(planned).collect())
    }

    /// For each job that reads a missing column: its topic, and a message that names the column.
    pub fn misfits(&self) -> BTreeMap<String, String> {
        let topics = self.0.keys();
        let misfits = topics.filter_map(|topic| Some((topic.clone(), self.misfit(topic)?)));
        misfits.collect()
    }

    /// The fields that each rule needs, by topic and title. Empty unless a job lacks a field.
    pub fn needed_fields(
        &self,
        alerts: &Declaration,
        chain: &[&JobSummary],
    ) -> Vec<((String, String), NeededFields)> {
        let mut causes = chain
            .iter()
            .flat_map(|job| &job.progress)
            .flat_map(|it| &it.blind_causes);
        let source = self
            .plan(&alerts.from.topic)
            .filter(|_| causes.any(|it| missing_field(it).is_some()));
        let rules = source.and_then(|source| Rules::compile(alerts, source).ok());
        let by_rule = rules
            .iter()
            .flat_map(Rules::columns_by_rule)
            .map(|(title, mut columns)| {
                let (mut needed, mut job) = (NeededFields::new(), source);
                while let Some(plan) = job
                    && let Some(fields) = plan.fields_for(&columns)
                    && needed.insert(plan.topic.clone(), fields.clone()).is_none()
                {
                    (columns, job) = (fields, self.plan(&plan.source.topic));
                }
                ((alerts.topic.clone(), title.to_owned()), needed)
            });
        by_rule.collect()
    }

    fn plan(&self, topic: &str) -> Option<&Plan> {
        self.0.get(topic).map(Arc::as_ref)
    }

    fn misfit(&self, topic: &str) -> Option<String> {
        let plan = self.plan(topic)?;
        let mut inputs = plan.inputs().into_iter().zip(plan.decoders());
        inputs.find_map(|((source, time), decoder)| {
            // Skip inputs that cannot be checked: a table's time field is optional, and the fields
            // of forwarded records and of list elements are not declared.
            let writer = self.plan(&source.topic)?;
            if time.is_none() || writer.writes_records() || !source.unnest.is_empty() {
                return None;
            }
            let mut steps = (0..).map_while(|slot| decoder.projection().path(slot).first());
            let column = steps.find_map(|step| match step {
                PathStep::Field(name) if !has_column(writer, name) => Some(name),
                _ => None,
            })?;
            Some(format!(
                "job {topic} reads the column {column}, which the results of job {} do not have",
                source.topic
            ))
        })
    }
}

fn missing_field(cause: &str) -> Option<&str> {
    cause
        .strip_prefix(Progress::MISSING_FIELD)?
        .strip_prefix('`')?
        .strip_suffix('`')
}

/// A job's summary for one rule, without the missing-field causes that the rule does not depend on.
pub(super) fn as_needed<'j>(
    job: &'j JobSummary,
    needed: Option<&NeededFields>,
) -> Cow<'j, JobSummary> {
    let Some(fields) = needed.and_then(|it| it.get(&job.topic)) else {
        return Cow::Borrowed(job);
    };
    let matters = |cause: &String| missing_field(cause).is_none_or(|it| fields.contains(it));
    let mut job = job.clone();
    if let Some(progress) = job
        .progress
        .as_mut()
        .filter(|it| !it.blind_causes.is_empty())
    {
        progress.blind_causes.retain(matters);
        progress.possible_causes.retain(matters);
        if progress.blind_causes.is_empty() {
            (job.input_health, job.blindness) = (InputHealth::Sees, None);
        }
    }
    Cow::Owned(job)
}

fn has_column(plan: &Plan, name: &str) -> bool {
    // The columns of the window, and a record's metadata such as `_key`.
    let is_implicit = name.starts_with("window_") || name.starts_with('_');
    is_implicit
        || plan.group_by.iter().any(|column| column.name == name)
        || plan
            .results
            .columns
            .iter()
            .any(|column| column.name == name)
}
