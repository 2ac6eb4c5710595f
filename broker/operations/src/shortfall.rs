//! Checks whether a job's sources still hold the records needed to recompute its results.

use std::fmt;

use streamgauge_catalog::changelog::Changelog;
use streamgauge_client::{Client, ClientError};
use streamgauge_jobs::status::{JobState, JobStatus};
use streamgauge_logical_plan::declaration::{Clock, Declaration};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::error::ErrorCode;

use crate::ask;
use crate::sources::Sources;
use crate::topics::offset_sums;

/// Whether a job has results, and whether its sources still suffice to recompute them.
#[derive(Debug)]
pub struct Retained {
    pub has_results: bool,
    /// True if the job has ever written results, even if they have since expired.
    pub has_written: bool,
    /// The job's status. `None` if the broker does not return it.
    pub status: Option<JobStatus>,
    pub shortfall: Option<Shortfall>,
    /// The plans of the running declaration and of the next. `None` for one with errors.
    pub plans: [Option<Plan>; 2],
}

/// Why not all results can be recomputed from the sources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shortfall {
    ProcessingTime,
    /// Compaction may have removed records of any time from this topic.
    Compacted(String),
    /// The oldest records of this topic were deleted.
    Deleted(String),
    Missing(String),
    /// The new declaration does not read this topic.
    Dropped(String),
    /// The job has read a topic of this name that was deleted since, or that it no longer reads.
    Former(String),
    /// The user may not see the offsets of this topic.
    Hidden(String),
    /// The job has failed, possibly because a source was rewound.
    Failed,
    /// A version has taken over without recomputing the results before it.
    EarlierVersions,
}

impl Shortfall {
    /// True if a reset skips the windows that lack records, so that they keep their results.
    pub fn spares_windows(&self) -> bool {
        matches!(self, Shortfall::Deleted(_) | Shortfall::Former(_))
    }
}

impl fmt::Display for Shortfall {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ProcessingTime => write!(out, "the job goes by processing time"),
            Self::Compacted(topic) => write!(out, "source '{topic}' is compacted"),
            Self::Deleted(topic) => {
                write!(out, "the oldest records of source '{topic}' were deleted")
            }
            Self::Missing(topic) => write!(out, "source '{topic}' does not exist"),
            Self::Dropped(topic) => write!(out, "the job would no longer read '{topic}'"),
            Self::Former(topic) => write!(out, "the job has read an earlier source '{topic}'"),
            Self::Hidden(topic) => write!(out, "you may not describe source '{topic}'"),
            Self::EarlierVersions => write!(
                out,
                "the topic has rows of earlier versions, whose sources are not known"
            ),
            Self::Failed => write!(out, "the job has failed, and its sources may have changed"),
        }
    }
}

impl Retained {
    /// Inspects a job and its sources. `old` is the running declaration, and `new` the one that
    /// would recompute the results.
    pub async fn of(
        client: &mut Client,
        old: &Declaration,
        new: &Declaration,
    ) -> Result<Retained, ClientError> {
        let offsets = offset_sums(client, &old.topic).await?;
        let sources = Sources::look_up(client, &[old.clone(), new.clone()]).await;
        let jobs = [old, new].map(|job| sources.as_new(job).unwrap_or_else(|_| job.clone()));
        let mut retained = Retained {
            has_results: !offsets.is_empty(),
            has_written: offsets.end > 0,
            status: status_of(client, &old.topic).await,
            shortfall: None,
            plans: (jobs.each_ref()).map(|job| sources.plan_as_declared(job).ok()),
        };
        let has_read = retained.status.as_ref().is_none_or(|status| {
            let mut accounts = status
                .other_versions
                .iter()
                .chain([status])
                .filter_map(|it| it.account);
            accounts.any(|it| it.processed + it.uncounted > 0)
        });
        if retained.has_results || has_read {
            retained.shortfall = retained.find_shortfall(client, &jobs, &sources).await?;
        }
        Ok(retained)
    }

    pub fn is_in(&self, state: JobState) -> bool {
        self.status.as_ref().is_some_and(|it| it.state == state)
    }

    async fn find_shortfall(
        &self,
        client: &mut Client,
        [old, new]: &[Declaration; 2],
        sources: &Sources,
    ) -> Result<Option<Shortfall>, ClientError> {
        if old.time.clock == Some(Clock::Processing) {
            return Ok(Some(Shortfall::ProcessingTime));
        }
        let (status, plan) = (self.status.as_ref(), self.plans[0].as_ref());
        let (mut missing, mut truncated, mut deleted) = (None, None, 0);
        for topic in old.sources().map(|source| &source.topic) {
            if new.sources().all(|source| source.topic != *topic) {
                return Ok(Some(Shortfall::Dropped(topic.clone())));
            }
            let Some(policy) = sources
                .policy(topic)
                .filter(|_| !old.is_topic_pattern(topic))
            else {
                missing = Some(Shortfall::Missing(topic.clone()));
                continue;
            };
            if policy.compact && !plan.is_some_and(|it| needs_last_values(it, topic, sources)) {
                return Ok(Some(Shortfall::Compacted(topic.clone())));
            }
            let start = match offset_sums(client, topic).await {
                Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => {
                    return Ok(Some(Shortfall::Hidden(topic.clone())));
                }
                offsets => offsets?.start,
            };
            deleted = start.unsigned_abs().saturating_add(deleted);
            if start > 0 && policy.delete {
                truncated = Some(Shortfall::Deleted(topic.clone()));
            }
        }
        let has_failed = self.is_in(JobState::Failed)
            && self.has_results
            && !status.is_some_and(|it| it.has_read_former_source);
        let former = status.and_then(|it| it.former_source.clone());
        let former = former.filter(|_| self.has_written).map(Shortfall::Former);
        let is_table = plan.is_some_and(Plan::maintains_table);
        let alone = status.filter(|it| it.other_versions.is_empty());
        let keeps_earlier = alone.is_some_and(|it| it.keeps_earlier_results) && !is_table;
        // Deleted records do not matter if they were gone before the version that wrote all results
        // began.
        let account = alone.filter(|_| !keeps_earlier).and_then(|it| it.account);
        let has_lost_none = account.is_some_and(|it| it.before_start == deleted && it.missed == 0);
        let has_earlier_rows = keeps_earlier && plan.is_some_and(Plan::writes_records);
        Ok((has_failed.then_some(Shortfall::Failed))
            .or(former)
            .or(missing)
            .or(truncated.filter(|_| !has_lost_none))
            .or(has_earlier_rows.then_some(Shortfall::EarlierVersions)))
    }
}

/// Fetches a job's status. `None` if the broker does not return it.
pub(crate) async fn status_of(client: &mut Client, topic: &str) -> Option<JobStatus> {
    let target = format!("/api/jobs/{}", ask::encoded(topic));
    ask::parse(&ask::call_with(client, "GET", &target, None).await.ok()?).ok()
}

/// True if the plan needs no more than the last record of each key in this topic.
fn needs_last_values(plan: &Plan, topic: &str, sources: &Sources) -> bool {
    let is_lookup_table =
        (plan.inputs().iter()).all(|(source, time)| source.topic != topic || time.is_none());
    let changelog = Changelog::of(topic, &|it| sources.find(it));
    is_lookup_table
        || plan.reads_as_table(topic)
        || changelog.map_or(plan.reads_as_changelog(topic), |it| !it.is_keyed_by_group)
}
