//! Keeps the merger's state on disk: flushes, compactions, and the backpressure of both.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use streamgauge_process::blocking;
use streamgauge_stream::merge::Merger;
use streamgauge_stream::state::sst::{Compaction, CompactionScope, RunChunk, RunId};
use uuid::Uuid;

use super::{MergeTask, Running};
use crate::error::JobError;
use crate::state::internal::Head;
use crate::state::run_reader::{RunReader, cut_by_another_broker};
use crate::state::run_writer::{Content, RunWriter, Written};
use crate::state::scan::skip;
use crate::status::limits::{no_replica, no_room};

/// Runs that exceed the state's in-memory size by this factor contain large dead cells, which the
/// merger's entry count does not show. On disk, a key and its two timers take up to three times
/// their size in memory.
const DISK_PER_MEMORY_MAX: u64 = 6;

/// The limit on concurrent compactions. Runs flushed during a large one are compacted in parallel.
const COMPACTIONS_MAX: usize = 3;

/// At this many runs, applying waits for compactions, since each run slows reads of cold keys.
const RUNS_MAX: usize = 48;

/// The memory limit for flushed runs that are not yet committed. It is lower if the cache is small.
const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;

/// Run chunks are skipped only from this state size. Below it, reading takes fewer system calls.
const SKIPPED_FROM_BYTES: usize = if cfg!(test) { 1 } else { 1 << 20 };
/// Runs of less than this size are seldom read, since the cache holds their cells.
const SELDOM_READ_BYTES_MAX: usize = 256 << 10;

/// How often a task without a local replica checks whether there is one.
const REPLICA_INTERVAL: Duration = Duration::from_secs(1);

/// The on-disk state (sorted runs) of a merge task.
pub(super) struct Runs {
    pub reader: Arc<RunReader>,
    pub writer: RunWriter,
    /// The size of all runs that this task has flushed.
    pub flushed_bytes: usize,
    /// True once `Merger::use_runs` was called. A merger that has only windows ignores it.
    is_offered: bool,
    /// The chunks collected so far of the run that is being flushed.
    chunks: Vec<RunChunk>,
    /// The merger's runs, as of the last flush or compaction.
    live: Vec<RunId>,
    /// True if a compaction may have become due.
    has_changed: bool,
    /// The log's end offset at the start of each running compaction, keyed by its output run.
    compacting: BTreeMap<RunId, i64>,
    /// The output run of the full compaction, while one is in progress.
    rewrite: Option<RunId>,
    /// Whether a full compaction could free space. False from the start of one until the next
    /// flush.
    has_garbage: bool,
    /// The size of the compaction for which the disk had no room.
    lacks_bytes: Option<u64>,
    /// The reason why applying is blocked, if an operator must resolve it.
    obstacle: Option<String>,
}

impl Runs {
    /// Creates the run state of a task that has restored `count` runs.
    pub fn new(task: &MergeTask, reader: Arc<RunReader>, count: usize) -> Runs {
        let (log, clock) = (Arc::clone(&task.log), Arc::clone(&task.clock));
        Runs {
            writer: RunWriter::new(log, Arc::clone(&reader), clock),
            reader,
            flushed_bytes: 0,
            is_offered: false,
            chunks: Vec::new(),
            live: Vec::new(),
            // Let the replay go first: compactions begin after the first flush or checkpoint.
            has_changed: false,
            compacting: BTreeMap::new(),
            rewrite: None,
            has_garbage: count > 1,
            lacks_bytes: None,
            obstacle: None,
        }
    }

    pub fn live(&self) -> &[RunId] {
        &self.live
    }

    /// The lowest offset at which a running compaction may have appended.
    pub fn compacting_from(&self) -> i64 {
        self.compacting.values().copied().min().unwrap_or(i64::MAX)
    }

    /// True if the task is blocked by a missing replica or disk space, for which it must poll.
    pub fn is_obstructed(&self) -> bool {
        self.obstacle.is_some()
    }
}

/// A random seed for run ids, so that two brokers never use the same id.
pub(super) fn random_seed() -> u128 {
    Uuid::new_v4().as_u128()
}

impl MergeTask {
    /// Waits until this broker has a replica of the internal partition, and then fails with `Retry`
    /// to restart the task.
    pub(super) async fn wait_for_replica(mut self) -> Result<(), JobError> {
        let reason = no_replica(self.internal_partition, self.broker_id);
        self.links.pauses.set(self.internal_partition, Some(reason));
        while self.log.parts().is_none() {
            let stopped = self.stop.wait_for(|stop| *stop);
            if tokio::time::timeout(REPLICA_INTERVAL, stopped)
                .await
                .is_ok()
            {
                return Ok(());
            }
        }
        let reason = "the broker has a replica of the job's state now";
        Err(JobError::Retry(reason.to_owned()))
    }
}

impl Running {
    /// Starts due flushes, compactions and cleaning. Returns true if more work is due at once.
    pub(super) fn maintain_runs(&mut self) -> Result<bool, JobError> {
        if !self.merger.uses_runs() && !self.switch_to_runs() {
            return Ok(false);
        }
        let has_flushed = self.flush_if_due()?;
        let first_offset = self.runs.reader.first_offset(&self.runs.live);
        if first_offset.is_some_and(|first| first < self.task.log.start_offset()) {
            return Err(cut_by_another_broker());
        }
        let is_urgent = self.runs.is_obstructed() || self.waits_for_disk();
        if std::mem::take(&mut self.runs.has_changed) || is_urgent {
            self.begin_compactions();
        }
        self.clean_log();
        self.show_obstacle();
        Ok(has_flushed)
    }

    /// Runs `work` on the merger, in one blocking section if it is likely to read runs from disk.
    /// Otherwise each read enters its own. A section hands the worker's tasks to another thread,
    /// so one for each batch would give each small job a thread, with a heap of its own.
    pub(super) fn may_read_runs<T>(&mut self, work: impl FnOnce(&mut Merger) -> T) -> T {
        match self.disk.bytes < SELDOM_READ_BYTES_MAX {
            true => work(&mut self.merger),
            false => blocking::in_place(|| work(&mut self.merger)),
        }
    }

    /// Advances the position past run chunks without reading them. Returns false if the next batch
    /// is not a chunk, or the state is too small for skipping to pay.
    pub(super) fn skip_runs(&mut self, end: i64) -> bool {
        let is_large = self.disk.bytes >= SKIPPED_FROM_BYTES;
        let Some(replica) = self.runs.reader.replica().filter(|_| is_large) else {
            return false;
        };
        let is_chunk = |head| matches!(head, Head::RunChunk { .. });
        let (next, _) = blocking::in_place(|| skip(replica, self.position..end, is_chunk));
        std::mem::replace(&mut self.position, next) < next
    }

    /// Begins to use runs once this broker has a replica to read them from.
    fn switch_to_runs(&mut self) -> bool {
        if self.runs.is_offered
            || self.checkpoints.is_writing()
            || self.runs.reader.replica().is_none()
        {
            return false;
        }
        self.runs.is_offered = true;
        let source = Arc::clone(&self.runs.reader);
        blocking::in_place(|| self.merger.use_runs(source, random_seed()));
        // Checkpoint soon: until then, a restart would restore all state from the old checkpoints.
        if self.merger.state_bytes().changed > 0 {
            self.checkpoints.hasten();
        }
        self.merger.uses_runs()
    }

    pub(super) fn flush_if_due(&mut self) -> Result<bool, JobError> {
        self.write_flushed()?;
        // Also flush at the disk limit: a compaction can only drop tombstones that are in runs.
        let is_due = self.merger.wants_flush() || self.waits_for_disk();
        Ok(is_due && !self.awaits_commits() && self.flush()?)
    }

    /// Flushes a run. Returns false if no cell has changed.
    pub(super) fn flush(&mut self) -> Result<bool, JobError> {
        if !self.merger.uses_runs() {
            return Ok(false);
        }
        // Use time slices only without a declared limit, since they count some expired cells.
        let limit = self.task.limits.state_bytes.or(self.task.limits.groups);
        if limit.is_none() {
            self.merger.allow_time_slices();
        }
        let (partition, offset) = (self.task.internal_partition, self.position);
        let flush = || blocking::in_place(|| self.merger.flush());
        let has_flushed = (self.checkpoint_activity).during("checkpoint", partition, offset, flush);
        self.write_flushed()?;
        Ok(has_flushed)
    }

    /// Begins to append the runs that the merger has flushed.
    pub(super) fn write_flushed(&mut self) -> Result<(), JobError> {
        self.check_reads()?;
        while let Some(chunk) = self.merger.next_run_chunk() {
            let (run, is_last) = (chunk.run, chunk.is_last);
            self.runs.flushed_bytes += chunk.bytes.len();
            self.runs.chunks.push(chunk);
            if is_last {
                let chunks = std::mem::take(&mut self.runs.chunks);
                self.runs.writer.flush(run, chunks);
                self.runs.has_garbage = true;
            }
        }
        self.note_live_runs();
        Ok(())
    }

    pub(super) fn note_live_runs(&mut self) {
        self.runs.live = Vec::from_iter(self.merger.live_runs().iter().map(|run| run.id));
    }

    /// Fails once a read of a run has failed, since the merger's state is then incomplete.
    pub(super) fn check_reads(&self) -> Result<(), JobError> {
        let error = self.merger.run_error();
        error.map_or(Ok(()), |error| Err(JobError::Retry(error.to_string())))
    }

    /// Registers a flushed run, a compacted run or copied chunks once they are written.
    pub(super) fn take_run(&mut self, written: Written) -> Result<(), JobError> {
        self.checkpoints.note_run(written.bytes);
        match written.content {
            Content::Flush(place) => {
                self.runs.reader.add(&place);
                self.merger.run_committed(RunId(place.id));
            }
            Content::Compaction(place, compaction) => {
                self.runs.reader.add(&place);
                self.finish_compaction(*compaction);
            }
            Content::Copies(copies) => self.runs.reader.use_copies(&copies),
        }
        self.runs.has_changed = true;
        self.write_flushed()
    }

    fn finish_compaction(&mut self, compaction: Compaction) {
        let id = compaction.id();
        blocking::in_place(|| self.merger.finish_compaction(compaction));
        self.runs.compacting.remove(&id);
        self.runs.rewrite.take_if(|rewrite| *rewrite == id);
        // Checkpoint the compaction so that a restart does not repeat it; at once if paused.
        match self.pause {
            Some(_) => self.checkpoints.hasten(),
            None => self.checkpoints.want(),
        }
    }

    /// Releases the runs that only earlier checkpoints needed.
    pub(super) fn forget_dead_runs(&mut self) {
        if self.merger.uses_runs() && !self.checkpoints.is_writing() {
            self.runs.reader.retain(&self.runs.live);
            self.runs.has_changed = true;
        }
    }

    /// True while the next portion of work must wait for flushes, compactions or a replica.
    pub(super) fn is_behind_with_runs(&self) -> bool {
        let runs = &self.runs;
        runs.is_obstructed()
            || (self.cleaning.is_behind && self.merger.is_done())
            || self.awaits_commits()
            || (self.share.cache_bytes() > self.cache_bytes_max && self.merger.wants_flush())
            || (runs.live.len() >= RUNS_MAX && runs.writer.compactions() > 0)
    }

    pub(super) fn awaits_commits(&self) -> bool {
        let bytes_max = UNCOMMITTED_BYTES_MAX.min(self.cache_bytes_max / 2);
        self.runs.writer.is_flushing() && self.merger.state_bytes().uncommitted > bytes_max
    }

    fn begin_compactions(&mut self) {
        self.runs.lacks_bytes = None;
        self.cleaning.is_compaction_refused = false;
        if self.runs.reader.replica().is_none() {
            return;
        }
        let bytes = self.merger.state_bytes();
        self.runs.has_garbage |= self.runs.rewrite.is_none() && self.merger.has_ended_cells();
        let live_max = (bytes.logical as u64).saturating_mul(DISK_PER_MEMORY_MAX);
        let is_mostly_dead = bytes.disk.saturating_sub(live_max) > self.checkpoints.slack_bytes();
        // At the disk limit, a full compaction may free enough by dropping dead entries.
        let is_wanted = (is_mostly_dead || self.waits_for_disk()) && self.runs.has_garbage;
        if is_wanted && self.runs.rewrite.is_none() && !self.runs.writer.is_flushing() {
            if self.runs.writer.compactions() == 0 {
                self.runs.rewrite = self.begin_compaction(CompactionScope::All);
                self.runs.has_garbage = self.runs.rewrite.is_none();
            } else if self.runs.live.len() < RUNS_MAX / 2 {
                // A full compaction needs the others to end, so start no more until runs pile up.
                return;
            }
        }
        while self.runs.writer.compactions() < COMPACTIONS_MAX {
            let smaller = CompactionScope::DueWithin(self.compaction_bytes_max());
            let begun = self.begin_compaction(CompactionScope::Due);
            if begun.or_else(|| self.begin_compaction(smaller)).is_none() {
                break;
            }
        }
    }

    fn begin_compaction(&mut self, scope: CompactionScope) -> Option<RunId> {
        let compaction = self.merger.begin_compaction(scope)?;
        // Check for space first: a compaction that fills the disk leaves less for the next attempt.
        let bytes = compaction.inputs().iter().map(|run| run.bytes).sum();
        if bytes > self.task.cluster.disk_room_bytes() {
            self.runs.lacks_bytes = Some(bytes);
            return None;
        }
        if bytes > self.compaction_bytes_max() {
            self.cleaning.is_compaction_refused = true;
            return None;
        }
        let id = compaction.id();
        (self.runs.compacting).insert(id, self.task.log.stable_offset());
        self.runs.writer.compact(compaction);
        Some(id)
    }

    fn show_obstacle(&mut self) {
        let (runs, task) = (&self.runs, &self.task);
        let partition = task.internal_partition;
        let is_stuck = runs.live.len() >= RUNS_MAX && runs.writer.compactions() == 0;
        let obstacle = match runs.lacks_bytes.filter(|_| is_stuck) {
            _ if !runs.live.is_empty() && runs.reader.replica().is_none() => {
                Some(no_replica(partition, task.broker_id))
            }
            lacks_bytes => lacks_bytes.map(|bytes| no_room(partition, task.broker_id, bytes)),
        };
        if obstacle != runs.obstacle {
            task.links.pauses.set(partition, obstacle.clone());
            self.runs.obstacle = obstacle;
            // End any pause, so that a reached limit reports its own reason again.
            self.pause = None;
        }
    }
}
