//! Applies retention to mirrors that inherit their retention configs from the source. It runs on
//! each partition's leader.
//!
//! The log's own retention is disabled for these mirrors (`Mirror::defers_retention`), because the
//! source's may have been raised while the link was down. A record is deleted once it has expired
//! here and the source has deleted it too.

use std::time::Duration;

use streamgauge_client::Client;
use streamgauge_client::list_offsets::EARLIEST_TIMESTAMP;
use streamgauge_process::clock;
use streamgauge_replica::shard::handle::PartitionHandle;
use tokio::time::{sleep, timeout};

use crate::board::Report;
use crate::link::{Error, Link, Mirrored, offset_of, topics_by_name};
use crate::topic_configs::limit;

const INTERVAL_MIN: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn run(link: &Link) {
    let reporter = link.board.reporter();
    let interval_ms = link.node.config.log_retention_check_interval_ms;
    let interval = Duration::from_millis(interval_ms.unsigned_abs()).max(INTERVAL_MIN);
    let mut pause = interval;
    loop {
        sleep(pause).await;
        let failed = round(link).await.err();
        pause = match failed {
            Some(_) => interval.min(RETRY_INTERVAL),
            None => interval,
        };
        let warning = failed.map(|error| format!("the retention of mirrors waits: {error}"));
        reporter.set(Report {
            warnings: Vec::from_iter(warning),
            ..Report::default()
        });
    }
}

/// Applies retention to all mirrored partitions that this broker leads. Returns the last error.
async fn round(link: &Link) -> Result<(), Error> {
    let led = Vec::from_iter(link.active_mirrors().into_iter().filter_map(|mirrored| {
        let topic = link.node.topics.by_id(mirrored.topic.topic_id)?;
        let mut handles = topic.handles();
        handles.retain(|handle| handle.view().is_serving());
        let is_due = topic.config().cleanup_policy.delete
            && !handles.is_empty()
            && deferred(&mirrored, "retention.ms").is_some();
        is_due.then_some((mirrored, handles))
    }));
    if led.is_empty() {
        return Ok(());
    }
    let (mut source, mut local) = (link.connect().await?, link.connect_locally().await?);
    let names = Vec::from_iter(led.iter().map(|(it, _)| it.source_name()));
    let mut starts = source.list_offsets_of(&names, EARLIEST_TIMESTAMP).await?;
    let metadata = source.metadata(Some(&names)).await?;
    let found = topics_by_name(&metadata);
    let mut outcome = Ok(());
    for (mirrored, handles) in &led {
        let expiring = async {
            let name = mirrored.source_name();
            link.check_source(mirrored, &metadata, found.get(name).copied())
                .await?;
            let starts = starts.remove(name).transpose()?.unwrap_or_default();
            for handle in handles {
                let start = offset_of(&starts, handle.view().key().index).unwrap_or(0);
                expire(link, &mut local, mirrored, handle, start).await?;
            }
            Ok::<(), Error>(())
        };
        if let Err(error) = expiring.await {
            outcome = Err(format!("topic '{}': {error}", mirrored.topic.name).into());
        }
    }
    outcome
}

/// The value of retention config `name`, if the link rather than the log enforces it.
fn deferred(Mirrored { topic, mirror }: &Mirrored, name: &str) -> Option<u64> {
    let value = topic.configs.get(name)?;
    limit(value).filter(|_| mirror.defers_retention(topic, name))
}

async fn expire(
    link: &Link,
    local: &mut Client,
    mirrored: &Mirrored,
    handle: &PartitionHandle,
    source_start: i64,
) -> Result<(), Error> {
    let view = handle.view();
    let mut before = source_start.min(view.high_watermark());
    if before <= view.log_start_offset() {
        return Ok(());
    }
    let bytes = view.reader().size_of_both_tiers();
    if deferred(mirrored, "retention.bytes").is_none_or(|max| bytes <= max) {
        let age_ms = deferred(mirrored, "retention.ms").and_then(|it| i64::try_from(it).ok());
        let expiry_ms = clock::expiry_ms(clock::now_ms());
        let oldest_ms = age_ms.map(|age_ms| expiry_ms.saturating_sub(age_ms));
        let Some(oldest_ms) = oldest_ms.filter(|it| *it > 0) else {
            return Ok(());
        };
        let topic = link.node.topics.by_id(mirrored.topic.topic_id);
        let first_kept = if topic.is_some_and(|it| it.config().ages_by_write_time) {
            // Use upload times for remote data. An upload follows the write, so this never deletes
            // too early.
            let remote = view.reader().active_remote();
            let mut extents = remote.iter().flat_map(|it| &it.extents);
            let uploaded = extents.find(|it| it.uploaded_ms >= oldest_ms);
            let written = view.reader().first_written_since(oldest_ms);
            uploaded
                .map(|it| it.base_offset)
                .into_iter()
                .chain(written)
                .min()
        } else {
            let (topic, index) = (&mirrored.topic.name, view.key().index);
            let found = local.list_offsets(topic, index..index + 1, oldest_ms, false);
            // The offset is -1 if all records are older.
            offset_of(&found.await?, 0).filter(|offset| *offset >= 0)
        };
        before = first_kept.map_or(before, |offset| offset.min(before));
    }
    if before > view.log_start_offset() {
        timeout(COMMIT_TIMEOUT, handle.delete_records(before)).await??;
    }
    Ok(())
}
