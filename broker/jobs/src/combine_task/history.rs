//! Scans the event times of the records that were stored when the job began. The aggregator's
//! `stream/combine/history.rs` says when and why.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesOrdered, StreamExt};
use streamgauge_logical_plan::declaration::Limits;
use streamgauge_stream::combine::time_scan::TimeScan;

use super::{QUIET_TICK_MS, Running};
use crate::error::JobError;
use crate::partitions::log::{JobLog, LogError};
use crate::source::scan_splits::read_split;
use crate::source::{remote_store, schemas};

/// The size of a split. A time scan keeps up to 16 bytes per split.
const SPLIT_BYTES: usize = 1 << 20;
/// The maximum number of splits that are read in parallel.
const SPLITS_IN_FLIGHT_MAX: usize = 8;

impl Running<'_> {
    /// Scans the event times of the unread history, if needed. Call this before a flush. Returns
    /// false if the job is stopped before the scan is complete.
    pub(super) async fn scan_times_if_needed(&mut self) -> Result<bool, JobError> {
        let sources = self.combiner.unscanned();
        if sources.is_empty() || !self.needs_time_scan() {
            return Ok(true);
        }
        self.await_commits().await?;
        self.is_scanning_times = true;
        let mut disorder_ms = 0;
        for source in sources {
            let Some(unread) = self.combiner.unread_history(source) else {
                continue;
            };
            if self.is_resumed {
                let read = self.task.start.start_offset(source)..unread.start;
                let mut time_scan = TimeScan::new(&self.task.plan, i64::MIN);
                if !self.time_scan(source, read, &mut time_scan).await? {
                    return Ok(false);
                }
                self.combiner.recall(source, &time_scan);
            }
            let mut time_scan = self.combiner.begin_time_scan(source);
            if !self.time_scan(source, unread, &mut time_scan).await? {
                return Ok(false);
            }
            disorder_ms = disorder_ms.max(time_scan.disorder_ms());
            self.combiner.end_time_scan(source, time_scan);
        }
        self.is_scanning_times = false;
        let cause = (disorder_ms > 0).then(|| unordered_history(disorder_ms));
        self.task.pauses.set_cause_of_state(cause);
        Ok(true)
    }

    /// The job's limits, with `state_bytes` capped at what the broker currently has available.
    pub(super) fn limits(&self) -> Limits {
        let (cluster, declared) = (&self.task.job.cluster, self.task.spec.limits);
        let spare_bytes = (cluster.state_budget()).spare_bytes(cluster.memory_bytes_max());
        let of_broker = cluster.state_bytes_max().min(spare_bytes);
        Limits {
            state_bytes: Some(declared.state_bytes.unwrap_or(usize::MAX).min(of_broker)),
            ..declared
        }
    }

    fn needs_time_scan(&self) -> bool {
        // Also scan if a downstream job keeps the windows of our early results open until this
        // job's watermark advances.
        let is_awaited = self.task.derived_times.wanted_ms().is_some();
        self.combiner
            .needs_time_scan(self.limits(), self.is_resumed)
            || is_awaited && self.task.plan.writes_before_watermark()
    }

    /// Adds the records at these offsets to a time scan. Returns false if the job is stopped first.
    async fn time_scan(
        &mut self,
        source: i32,
        mut offsets: Range<i64>,
        time_scan: &mut TimeScan,
    ) -> Result<bool, JobError> {
        let Some(log) = self.task.sources.get(&source).cloned() else {
            return Ok(true);
        };
        let mut splits = FuturesOrdered::new();
        while !*self.task.stop.borrow() {
            let now_ms = (self.task.clock)();
            if !offsets.is_empty() && splits.len() < SPLITS_IN_FLIGHT_MAX {
                let outcome = log.read(offsets.start, SPLIT_BYTES).await;
                if outcome.as_ref().is_err_and(LogError::is_of_remote_store) {
                    self.show_store_wait(source);
                    self.publish(now_ms);
                    tokio::time::sleep(remote_store::RETRY_INTERVAL).await;
                    continue;
                }
                self.task.pauses.set_of_store(None);
                let chunk = match outcome {
                    Ok(chunk) => chunk,
                    // Skip the deleted records. Their loss is reported when combine reaches them.
                    Err(LogError::OutOfRange { start_offset, .. })
                        if start_offset > offsets.start =>
                    {
                        offsets.start = start_offset;
                        continue;
                    }
                    Err(error) => return Err(JobError::retry("the source cannot be read", error)),
                };
                let end = match chunk.read_to(offsets.start) {
                    end if end > offsets.start => end.min(offsets.end),
                    // The log was truncated, so there is nothing more to scan.
                    _ => offsets.end,
                };
                let plan = Arc::clone(&self.task.plan);
                let split = time_scan.split(&plan, source, offsets.start..end, now_ms);
                splits.push_back(tokio::spawn(read_split(plan, source, split, chunk.slices)));
                offsets.start = end;
                continue;
            }
            let Some(split) = splits.next().await else {
                return Ok(true);
            };
            let split = split.map_err(|error| JobError::retry("a task has failed", error))??;
            time_scan.add(&split);
            if let Some(id) = split.missing_schema() {
                (splits, offsets.start) = (FuturesOrdered::new(), split.end_offset());
                self.try_to_fetch(id).await;
            } else if now_ms.saturating_sub(self.published_at_ms) >= QUIET_TICK_MS {
                self.publish(now_ms);
            }
        }
        Ok(false)
    }

    async fn try_to_fetch(&mut self, id: i32) {
        let (task, mut stop) = (&*self.task, self.task.stop.clone());
        let (registry, plan) = (
            Arc::clone(&task.job.config.registry),
            Arc::clone(&task.plan),
        );
        let pauses = Arc::clone(&task.pauses);
        let fetching = async {
            let failure = schemas::fetch(&*registry, id, &plan.schemas).await.err();
            pauses.set_of_combine(failure.clone());
            if failure.is_some() {
                tokio::time::sleep(schemas::RETRY_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => {}
            () = fetching => {}
        }
    }

    /// Handles a log that ends before the history does. If the log is still short after the local
    /// replica has caught up, the partition has lost those records, and its history is ended.
    pub(super) async fn confirm_end_of_history(&mut self, source: i32, log: &dyn JobLog) {
        let is_current = log.catch_up().await.is_ok();
        if is_current && self.combiner.next_offset(source) >= Some(log.high_watermark()) {
            self.combiner.end_history(source);
        }
    }

    /// Stops reporting unordered history as the cause of a large state once merge has applied it.
    pub(super) fn forget_disorder(&self) {
        let task = &*self.task;
        if task.pauses.has_cause_of_state()
            && !self.dirty
            && self.in_flight.is_empty()
            && (task.sources.keys()).all(|it| self.combiner.unread_history(*it).is_none())
            && task.merge_cursors().all(|it| it.is_at_end())
        {
            task.pauses.set_cause_of_state(None);
        }
    }
}

fn unordered_history(disorder_ms: i64) -> String {
    let seconds = Duration::from_secs(disorder_ms.unsigned_abs().div_ceil(1_000));
    format!(
        "The records that were stored when the job began are up to {} out of order, and their \
         windows stay open until all are read. To do with less memory, load the records in the \
         order of their times; or declare time.max_out_of_orderness, beyond which they are late, \
         and apply with --from earliest",
        humantime::format_duration(seconds)
    )
}
