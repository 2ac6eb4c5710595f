//! The causes of a `RuleBlind` alert that persist until later records or results disprove them.
//!
//! A job loses its statistics on recent records when it restarts, moves or is reset. So the alert
//! stores the causes in its `values`, and keeps each until its job reports evidence against it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use streamgauge_diagnostics::InputHealth;
use streamgauge_jobs::status::{JobState, JobSummary};

use crate::alert::Change;

const MEMBER: &str = "causes";
/// The maximum number of causes stored for each job. These suffice to keep the alert firing.
const PER_JOB_MAX: usize = 8;

/// The names of the causes, by job.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Causes(BTreeMap<String, BTreeSet<String>>);

impl Causes {
    pub fn of(change: &Change) -> Causes {
        let listed = change.values.get(MEMBER).cloned();
        let listed = listed.and_then(|value| serde_json::from_value(value).ok());
        Causes(listed.unwrap_or_default())
    }

    /// The causes that the jobs report, plus those in the alert `before` that are not yet
    /// disproved.
    pub fn open(before: Option<&Change>, chain: &[&JobSummary]) -> Causes {
        let mut earlier = before.map(Causes::of).unwrap_or_default().0;
        let by_job = chain.iter().filter_map(|job| {
            let mut causes = earlier.remove(&job.topic).unwrap_or_default();
            causes.retain(|cause| !has_disproved(job, cause));
            for cause in job.progress.iter().flat_map(|it| &it.blind_causes) {
                if causes.len() < PER_JOB_MAX {
                    causes.insert(cause.clone());
                }
            }
            (!causes.is_empty()).then(|| (job.topic.clone(), causes))
        });
        let mut open = BTreeMap::from_iter(by_job);
        // Keep the causes of jobs missing from the chain, which may be incomplete: a job's source
        // was deleted and may return, or no broker reports the topics that it joins.
        if chain.iter().any(|job| job.state != JobState::Running) {
            open.append(&mut earlier);
        }
        Causes(open)
    }

    /// The first job and its first cause, if there is any.
    pub fn first(&self) -> Option<(&str, &str)> {
        let (job, causes) = self.0.first_key_value()?;
        Some((job, causes.first()?))
    }

    /// True if `self` has a cause that `other` lacks.
    pub fn exceed(&self, other: &Causes) -> bool {
        let mut jobs = self.0.iter();
        jobs.any(|(job, causes)| other.0.get(job).is_none_or(|it| !causes.is_subset(it)))
    }

    pub fn write_to(&self, change: &mut Change) {
        if !self.0.is_empty() {
            change.values.insert(MEMBER.to_owned(), json!(self.0));
        }
    }
}

fn has_disproved(job: &JobSummary, cause: &str) -> bool {
    // Ignore a job that is catching up, since its backlog may predate the cause.
    let progress = job.progress.as_ref().filter(|it| !it.is_catching_up);
    let is_ruled_out = progress.is_some_and(|progress| {
        let mut possible = progress.possible_causes.iter();
        !possible.any(|it| cause.starts_with(it.as_str()))
    });
    job.input_health == InputHealth::Sees && is_ruled_out
}
