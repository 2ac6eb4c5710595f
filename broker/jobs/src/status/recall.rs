//! Restores a job's warnings after a restart or a move to another broker, if its source is idle.
//!
//! Warnings are kept only in memory, so a job that resumes at the end of an idle source would have
//! none and look healthy. Its last records are therefore decoded again in a dry run. That finds
//! unreadable records and missing fields, but not late records. It updates the job's status, but
//! neither raises nor resolves an alert.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use streamgauge_batch::dry_run::DryRun;
use streamgauge_cluster::cluster::node::Node;
use streamgauge_diagnostics::{InputHealth, Warning, WarningKind};
use streamgauge_physical_plan::plan::Plan;
use streamgauge_process::{blocking, clock};
use streamgauge_protocol::batch::{BatchHeader, BatchIter};

use super::health::{Blindness, Health};
use super::{JobState, JobStatus, StatusCell, StatusRegistry};
use crate::partitions::broker_cluster::BrokerCluster;
use crate::partitions::cluster::JobCluster;

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for reading the last records of one job's sources.
const TIME_MAX: Duration = Duration::from_secs(5);
/// Limits on what is read for one job. The record and byte limits are per partition.
const PARTITIONS_MAX: usize = 64;
const RECORDS_MAX: i64 = 100;
const BYTES_MAX: usize = 256 << 10;

/// A batch with the number of its source partition.
type SourceBatch = (i32, BatchHeader, Bytes);

/// Periodically restores the warnings of newly started jobs, until the broker stops.
pub async fn run(node: Arc<Node>, statuses: Arc<StatusRegistry>) {
    let cluster = BrokerCluster::new(Arc::clone(&node));
    let looking = async {
        loop {
            tokio::time::sleep(LOOK_INTERVAL).await;
            for cell in statuses.cells() {
                recall(&cluster, &cell).await;
            }
        }
    };
    tokio::select! {
        biased;
        () = node.stopping() => {}
        () = looking => {}
    }
}

/// Restores one job's warnings, if it has just started and has had nothing to read.
async fn recall(cluster: &dyn JobCluster, cell: &StatusCell) {
    let due = cell.change(|kept| {
        let has_started = kept.status.state == JobState::Running && !kept.status.sources.is_empty();
        if !has_started || kept.health.has_recalled {
            return None;
        }
        let plan = Arc::clone(&kept.askable.as_ref()?.plan);
        kept.health.has_recalled = true;
        (kept.status.input_health == InputHealth::Unknown).then(|| (plan, kept.status.clone()))
    });
    let Some((plan, status)) = due else {
        return;
    };
    let Ok(batches) = tokio::time::timeout(TIME_MAX, last_batches(cluster, &status)).await else {
        return;
    };
    let examining = blocking::run(move || examine(&plan, status, batches));
    if let Ok(Some((blindness, warnings))) = examining.await {
        cell.change(|kept| {
            // The flag is cleared if the declaration has changed meanwhile; the result is then
            // stale.
            if kept.health.has_recalled {
                kept.health.note_recalled(blindness, warnings);
            }
        });
    }
}

/// Reads the last batches before the job's position in each readable source partition.
async fn last_batches(cluster: &dyn JobCluster, status: &JobStatus) -> Vec<SourceBatch> {
    let mut batches = Vec::new();
    let sources = status.sources.iter();
    let sources = sources.filter(|(_, position)| position.next_offset > 0);
    for (source, position) in sources.take(PARTITIONS_MAX) {
        let (topic, partition) = status.source(*source);
        let topic = cluster.topic(topic);
        let Some(log) = topic.and_then(|topic| cluster.log(topic.topic_id, partition)) else {
            continue;
        };
        if log.catch_up().await.is_err() {
            continue;
        }
        let from = (position.next_offset - RECORDS_MAX).max(log.start_offset());
        let chunk = log.read(from, BYTES_MAX).await.unwrap_or_default();
        let read = chunk.slices.into_iter().flat_map(|slice| {
            let batches = BatchIter::new(slice).map_while(Result::ok);
            batches.filter(|(header, _)| header.base_offset < position.next_offset)
        });
        batches.extend(read.map(|(header, batch)| (*source, header, batch)));
    }
    batches
}

/// Runs the batches through a dry run in timestamp order, and returns the resulting blindness and
/// warnings. `None` if they cannot be decoded outside the job.
fn examine(
    plan: &Plan,
    mut status: JobStatus,
    mut batches: Vec<SourceBatch>,
) -> Option<(Option<Blindness>, Vec<Warning>)> {
    let mut sources: Vec<i32> = batches.iter().map(|(source, ..)| *source).collect();
    sources.dedup();
    let now_ms = clock::now_ms();
    let mut dry_run = DryRun::new(plan.clone(), &sources, now_ms);
    let mut health = Health::default();
    let mut times = BTreeMap::new();
    for (source, header, _) in &mut batches {
        // Make each partition's timestamps monotonic, so that the sort keeps its batches in offset
        // order.
        let time_ms = times.entry(*source).or_insert(0);
        *time_ms = header.max_timestamp.min(now_ms).max(*time_ms);
        header.max_timestamp = *time_ms;
    }
    batches.sort_by_key(|(_, header, _)| header.max_timestamp);
    for (source, header, batch) in &batches {
        let before = dry_run.counters().bad.clone();
        dry_run.add(*source, batch).ok()?;
        for (reason, bad) in &dry_run.counters().bad {
            let more = bad.count - before.get(reason).map_or(0, |bad| bad.count);
            if more > 0 {
                health.note_unreadable(reason, more);
            }
        }
        health.update(&mut status, plan, dry_run.counters(), header.max_timestamp);
    }
    health.update(&mut status, plan, dry_run.counters(), i64::MAX);
    let mut warnings =
        streamgauge_diagnostics::of_records(plan, &dry_run.conclude().ok()?.counters);
    // Drop this warning: a selective filter may well reject all of so few records.
    warnings.retain(|warning| warning.kind != WarningKind::AllLeftOutByWhere);
    Some((status.blindness, warnings))
}
