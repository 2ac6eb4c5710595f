//! Finds out whether the sources of a job can give its results again.

use std::fmt;

use streamgauge_client::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use streamgauge_client::{Client, ClientError};
use streamgauge_config::CleanupPolicy;
use streamgauge_engine::changelog::Changelog;
use streamgauge_engine::declaration::{Clock, Declaration};
use streamgauge_engine::plan::Plan;
use streamgauge_jobs::status::{JobState, JobStatus};
use streamgauge_protocol::error::ErrorCode;

use crate::ask;
use crate::sources::Sources;

/// What a running job has, and what its sources lack of that.
#[derive(Debug, Default)]
pub struct Retained {
    pub has_results: bool,
    /// True also if the results have expired.
    pub has_written: bool,
    /// `None` if the broker does not tell it.
    pub status: Option<JobStatus>,
    pub shortfall: Option<Shortfall>,
}

/// Why the sources cannot give all results again.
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
    /// A job fails if its source is rewound, or is deleted and created again.
    Failed,
    /// A version has taken over without recomputing the results before it.
    EarlierVersions,
}

impl Shortfall {
    /// True if the windows since the first retained record are whole.
    pub fn spares_later_windows(&self) -> bool {
        !matches!(self, Shortfall::ProcessingTime | Shortfall::Compacted(_))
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
            Self::EarlierVersions => write!(
                out,
                "the topic has rows of earlier versions, whose sources are not known"
            ),
            Self::Failed => write!(out, "the job has failed, and its sources may have changed"),
        }
    }
}

impl Retained {
    /// `old` is the running declaration, and `new` the one that would compute the results again.
    pub async fn of(
        client: &mut Client,
        old: &Declaration,
        new: &Declaration,
    ) -> Result<Retained, ClientError> {
        let start = offset_sum(client, &old.topic, EARLIEST_TIMESTAMP).await?;
        let end = offset_sum(client, &old.topic, LATEST_TIMESTAMP).await?;
        let has_results = end > start;
        let status = status_of(client, &old.topic).await;
        let has_failed = status
            .as_ref()
            .is_some_and(|it| it.state == JobState::Failed);
        let has_read = status.as_ref().is_none_or(|status| {
            let mut accounts = status
                .other_versions
                .iter()
                .chain([status])
                .filter_map(|it| it.account);
            accounts.any(|it| it.processed + it.uncounted > 0)
        });
        let shortfall = match has_results || has_read {
            true => shortfall(client, old, new, status.as_ref()).await?,
            false => None,
        };
        Ok(Retained {
            has_results,
            has_written: end > 0,
            status,
            shortfall: shortfall.or((has_failed && has_results).then_some(Shortfall::Failed)),
        })
    }
}

async fn status_of(client: &mut Client, topic: &str) -> Option<JobStatus> {
    let target = format!("/api/jobs/{}", ask::encoded(topic));
    ask::parse(&ask::call_with(client, "GET", &target, None).await.ok()?).ok()
}

async fn shortfall(
    client: &mut Client,
    old: &Declaration,
    new: &Declaration,
    status: Option<&JobStatus>,
) -> Result<Option<Shortfall>, ClientError> {
    if old.time.clock == Some(Clock::Processing) {
        return Ok(Some(Shortfall::ProcessingTime));
    }
    let sources = Sources::look_up(client, &[old.clone(), new.clone()]).await;
    let [old, new] = [old, new].map(|job| sources.as_new(job).unwrap_or_else(|_| job.clone()));
    let plan = sources.plan_as_declared(&old).ok();
    let (mut found, mut truncated, mut deleted) = (None, None, 0);
    for topic in old.sources().map(|source| &source.topic) {
        if new.sources().all(|source| source.topic != *topic) {
            found = Some(Shortfall::Dropped(topic.clone()));
            continue;
        }
        let Some((start, policy)) = start_of(client, &old, topic).await? else {
            found = Some(Shortfall::Missing(topic.clone()));
            continue;
        };
        if policy.compact
            && !plan
                .as_ref()
                .is_some_and(|it| needs_last_values(it, topic, &sources))
        {
            return Ok(Some(Shortfall::Compacted(topic.clone())));
        }
        deleted += start;
        if start > 0 && policy.delete {
            truncated = Some(Shortfall::Deleted(topic.clone()));
        }
    }
    // The records may have been deleted before the version that has written all results began.
    let has_all_results = |status: &&JobStatus| {
        status.other_versions.is_empty()
            && (status.version == 1 || plan.as_ref().is_some_and(Plan::maintains_table))
    };
    let account = status.filter(has_all_results).and_then(|it| it.account);
    let has_lost_none = account.is_some_and(|it| it.before_start == deleted && it.missed == 0);
    let has_earlier_rows = status
        .is_some_and(|it| it.keeps_earlier_results && it.other_versions.is_empty())
        && plan
            .as_ref()
            .is_some_and(|it| it.writes_records() && !it.maintains_table());
    let of_earlier = has_earlier_rows.then_some(Shortfall::EarlierVersions);
    Ok(found
        .or(truncated.filter(|_| !has_lost_none))
        .or(of_earlier))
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

/// The sum of a source's start offsets, and its cleanup policy. `None` if it does not exist.
async fn start_of(
    client: &mut Client,
    job: &Declaration,
    topic: &str,
) -> Result<Option<(u64, CleanupPolicy)>, ClientError> {
    if job.is_topic_pattern(topic) {
        return Ok(None);
    }
    let configs = match client.describe_topic_configs(topic).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => return Ok(None),
        // A job's owner needs only to read its sources.
        Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => Vec::new(),
        described => described?,
    };
    let policy = configs.into_iter().find(|it| it.name == "cleanup.policy");
    let policy = CleanupPolicy::parse(
        policy
            .and_then(|it| it.value)
            .as_deref()
            .unwrap_or("delete"),
    );
    Ok(Some((
        offset_sum(client, topic, EARLIEST_TIMESTAMP).await?,
        policy,
    )))
}

/// The sum of the first or the end offsets of a topic's partitions.
async fn offset_sum(client: &mut Client, topic: &str, end: i64) -> Result<u64, ClientError> {
    let count = client.describe_topic(topic).await?.partitions.len();
    let partitions = 0..i32::try_from(count).unwrap_or(i32::MAX);
    let offsets = client.list_offsets(topic, partitions, end, false).await?;
    Ok((offsets.into_iter().map(i64::unsigned_abs)).fold(0, u64::saturating_add))
}
