//! Restores the warnings of a job after a restart or a move, if its source is silent.
//!
//! Warnings are kept in memory only. A job that goes on at the end of a silent source would have
//! none, and look healthy. So its last records are decoded once more, apart from the job. That
//! finds unreadable records and missing fields, but not which records were late. It marks the job,
//! and neither raises nor resolves an alert.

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
/// How long the sources of one job may take to answer.
const TIME_MAX: Duration = Duration::from_secs(5);
/// The bounds of what is read for one job. Records and bytes are for each partition.
const PARTITIONS_MAX: usize = 64;
const RECORDS_MAX: i64 = 100;
const BYTES_MAX: usize = 256 << 10;

/// A batch with the number of its source partition.
type SourceBatch = (i32, BatchHeader, Bytes);

/// Runs until the broker stops.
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

/// Does nothing unless the job has just started, and has had nothing to read.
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
            // Otherwise the declaration has changed meanwhile.
            if kept.health.has_recalled {
                kept.health.note_recalled(blindness, warnings);
            }
        });
    }
}

/// The batches before the job's position in each partition that can be read.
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

/// Assesses the batches in the order of their times. `None` if they cannot be decoded apart from
/// the job.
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
        // The batches of a partition stay in their order, whatever their senders' clocks say.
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
    // A few records say nothing about a filter for rare ones.
    warnings.retain(|warning| warning.kind != WarningKind::AllLeftOutByWhere);
    Some((status.blindness, warnings))
}
