//! Requests a new version of the same declaration when the upserts in a job's source require it.
//! That is needed
//!
//! - for a job that appends what it could take as upserts: it was declared before its source, or
//!   by a release without upserts;
//! - when the keys of the source's results get another meaning;
//! - after a reset of the source, whose results come too late for the windows of the running
//!   version.

use std::time::Duration;

use streamgauge_catalog::changelog::Changelog;
use streamgauge_catalog::version::{Begin, Position, Revisions, Step, Version};
use streamgauge_logical_plan::declaration::Start;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_protocol::batch::BatchIter;

use crate::partitions::cluster::{DerivedTopic, JobCluster};
use crate::partitions::log::LogError;

/// The supervisor waits at most this long for the source's logs.
pub(super) const READ_TIME_MAX: Duration = Duration::from_secs(2);

/// The replan step that a job's newest version should report, if any. `changelog` describes its
/// source. Returns an error if this cannot be determined at the moment.
pub async fn replan(
    cluster: &dyn JobCluster,
    topic: &DerivedTopic,
    plan: &Plan,
    changelog: &Changelog,
    now_ms: i64,
) -> Result<Option<Step>, String> {
    let origin = changelog
        .chain
        .first()
        .and_then(|origin| cluster.derived_topic(origin));
    let (Some(origin), Some(upserts), Some(version)) = (
        origin,
        changelog.upserts_for(plan),
        topic.versions.all().last(),
    ) else {
        return Ok(None);
    };
    let is_resetting = topic.versions.all().len() > 1 && matches!(version.begin, Begin::Reset(_));
    // Defer the recomputation while a paused upstream filter has yet to forward the reset's rows.
    let is_held_up = changelog
        .chain
        .iter()
        .any(|source| cluster.is_paused(source));
    if is_resetting || !cluster.replans_jobs() {
        return Ok(None);
    }

    let recomputed = version.revisions.filter(|_| !is_held_up);
    let recomputed =
        recomputed.and_then(|known| origin.versions.recomputed_since(known.origin_version));
    let recomputed = recomputed.filter(|_| upserts.lag_ms.is_some() && !plan.writes_records());
    if recomputed.is_none() && version.upserts() == Some(upserts) {
        return Ok(None);
    }
    // Past results cannot be corrected after a reset of the source, which may have left results
    // with other keys beside its own.
    let is_correctable = version.revisions.is_none()
        && !origin.versions.has_recomputed
        && !plan.event_time.follows_clock()
        && !plan.writes_records();
    let wanted = recomputed.or(written_from(version, plan).filter(|_| is_correctable));
    let from = match wanted {
        Some(wanted_ms) => {
            let reading = whole_from(cluster, plan, changelog);
            let whole_ms = tokio::time::timeout(READ_TIME_MAX, reading).await;
            let whole_ms = whole_ms.map_err(|_| "the source topic does not answer".to_owned())?;
            match wanted_ms.max(whole_ms.map_err(|error| error.to_string())?) {
                i64::MIN => Some(Position::Earliest),
                time_ms => (time_ms <= now_ms).then_some(Position::Time(time_ms)),
            }
        }
        None => None,
    };
    let origin_version = match (version.revisions, wanted) {
        (Some(known), None) => known.origin_version,
        _ => origin.versions.settled_number(),
    };
    let revisions = Revisions {
        upserts,
        origin_version,
    };
    Ok(Some(Step::Replan { revisions, from }))
}

/// The time from which a version has written the job's results; `None` if it began at offsets.
/// Earlier results come from other declarations, and are kept.
fn written_from(version: &Version, plan: &Plan) -> Option<i64> {
    match version.begin {
        _ if version.times().start > i64::MIN => Some(version.times().start),
        Begin::Declared if plan.source.start == Start::Earliest => Some(i64::MIN),
        Begin::Reset(Position::Earliest) => Some(i64::MIN),
        _ => None,
    }
}

/// The time from which the source still has all rows of the job's windows; `i64::MIN` if it has
/// lost none. Recomputing an earlier window would replace a complete result with a partial one.
async fn whole_from(
    cluster: &dyn JobCluster,
    plan: &Plan,
    changelog: &Changelog,
) -> Result<i64, LogError> {
    let source = &plan.source.topic;
    let Some(topic) = cluster.topic(source) else {
        return Ok(i64::MAX);
    };
    if changelog.is_keyed_by_group && cluster.is_compacted(source) {
        return Ok(i64::MAX);
    }
    let mut whole_ms = i64::MIN;
    for partition in 0..topic.partitions {
        let Some(log) = cluster.log(topic.topic_id, partition) else {
            return Ok(i64::MAX);
        };
        log.catch_up().await?;
        if log.start_offset() == 0 {
            continue;
        }
        let chunk = log.read(log.start_offset(), 1).await?;
        let mut batches = chunk.slices.into_iter().flat_map(BatchIter::new).flatten();
        let first = batches.find(|(header, _)| !header.is_internal() && !header.is_control());
        let first_ms = first.map_or(i64::MAX, |(header, _)| header.max_timestamp);
        whole_ms = whole_ms.max(first_ms.saturating_add(plan.window.reach_ms()));
    }
    Ok(whole_ms)
}
