//! Decides whether a changed job starts as a new one, instead of taking over from the old version.

use streamgauge_client::Client;
use streamgauge_client::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use streamgauge_config::topic::is_true;
use streamgauge_config::{AGGREGATION_PAUSED, AGGREGATION_RESUME_BLOCKED, CleanupPolicy};
use streamgauge_engine::check::parse;
use streamgauge_engine::declaration::{Clock, Declaration, Start};
use streamgauge_jobs::status::JobStatus;
use streamgauge_protocol::error::ErrorCode;

use crate::ask;
use crate::topics::StoredTopic;

/// True if the job has never written a result, was meant to read all records, and has none in its
/// state that its sources have lost. `None` if that cannot be found out.
pub(crate) async fn may_restart(
    client: &mut Client,
    stored: &StoredTopic,
    old: &str,
    job: &Declaration,
) -> Option<bool> {
    let old = parse(old).ok()?;
    let may_read_all = job.rules.is_empty()
        && job.time.clock != Some(Clock::Processing)
        && job.sources().all(|it| it.start == Start::Earliest)
        && !stored.is_adopted()
        && !is_true(&stored.overrides, AGGREGATION_PAUSED)
        && !stored.overrides.contains_key(AGGREGATION_RESUME_BLOCKED);
    if !may_read_all || offset_sum(client, &job.topic, LATEST_TIMESTAMP).await? > 0 {
        return Some(false);
    }
    let (mut deleted, mut is_compacted, mut lacks_source) = (0, false, false);
    for source in old.sources() {
        if old.is_topic_pattern(&source.topic) {
            return None;
        }
        let configs = match client.describe_topic_configs(&source.topic).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                lacks_source = true;
                continue;
            }
            described => described.ok()?,
        };
        let policy = configs
            .into_iter()
            .find(|it| it.name == "cleanup.policy")?
            .value?;
        is_compacted |= CleanupPolicy::parse(&policy).compact;
        deleted += offset_sum(client, &source.topic, EARLIEST_TIMESTAMP).await?;
    }
    let has_all_records = deleted == 0 && !is_compacted;
    let target = format!("/api/jobs/{}", ask::encoded(&job.topic));
    let status: JobStatus =
        ask::parse(&ask::call_with(client, "GET", &target, None).await.ok()?).ok()?;
    // The job's owner may have skipped records with `--from`, or have yet to accept a gap.
    let mut accounts = status
        .other_versions
        .iter()
        .chain([&status])
        .filter_map(|it| it.account);
    if accounts.any(|it| it.before_start > deleted || it.missed > 0) {
        return Some(false);
    }
    Some(match status.account {
        Some(account) => {
            has_all_records && !lacks_source || account.processed + account.uncounted == 0
        }
        None => has_all_records && (status.version <= 1 || lacks_source),
    })
}

/// The sum of the first or the end offsets of a topic's partitions.
async fn offset_sum(client: &mut Client, topic: &str, end: i64) -> Option<u64> {
    let count = client.describe_topic(topic).await.ok()?.partitions.len();
    let partitions = 0..i32::try_from(count).ok()?;
    let offsets = client
        .list_offsets(topic, partitions, end, false)
        .await
        .ok()?;
    Some(
        offsets
            .into_iter()
            .map(i64::unsigned_abs)
            .fold(0, u64::saturating_add),
    )
}
