//! Writes checkpoints into the internal partition, and decides when the next one is due.
//!
//! Most checkpoints are incremental; see [`super::internal`]. A new base (a full checkpoint) is due
//! once the log has grown by twice the size of the last base. So bases cost at most half as much as
//! everything else in the log, and a restart reads about three times the state's size.
//!
//! A checkpoint does not rewrite state that is already in runs. For such state, one is due after a
//! fixed amount of log, so a restart replays no more than that, whatever the state's size.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesOrdered, StreamExt};
use streamgauge_stream::merge::snapshot::SnapshotChunk;
use streamgauge_stream::state::sst::{RUN_CHUNK_BYTES, RunId};

use super::internal::{CheckpointMeta, chunk_batch};
use super::run_reader::RunReader;
use super::scan::Chain;
use crate::error::JobError;
use crate::partitions::log::{JobLog, LogError};

/// The maximum number of chunk appends (of 256 KiB each) in flight.
const IN_FLIGHT_MAX: usize = 8;

/// The number of rows that can be replayed in under a second, with a small and with a large state.
const REPLAYED_ROWS: u64 = 500_000;
const REPLAYED_ROWS_IF_LARGE: u64 = 200_000;

/// After this long without a batch, a task counts as idle enough to take a checkpoint.
const QUIET_MS: i64 = 250;

/// When checkpoints are made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointPolicy {
    /// A checkpoint is due after this many bytes of the internal log, or after twice the last
    /// checkpoint's size if that is more. Restoring a group takes as long as replaying a row, so
    /// more frequent checkpoints would hardly shorten a restart.
    pub applied_bytes: usize,
    /// A checkpoint is also due this long after the last one, if anything was applied since.
    pub interval_ms: i64,
    /// A checkpoint also waits for as many log bytes as the state takes in memory, up to this
    /// limit. While the state grows, the last checkpoint's size underestimates the cost of the next
    /// one.
    pub state_bytes_max: usize,
}

impl Default for CheckpointPolicy {
    /// 16 MiB, a minute, 128 MiB.
    fn default() -> CheckpointPolicy {
        CheckpointPolicy {
            applied_bytes: 16 << 20,
            interval_ms: 60_000,
            state_bytes_max: 128 << 20,
        }
    }
}

impl CheckpointPolicy {
    /// The size of a run's chunks. It shrinks with `applied_bytes`, so that tests with frequent
    /// checkpoints of small states still get runs of several chunks.
    pub(crate) fn run_chunk_bytes(&self) -> usize {
        self.applied_bytes.clamp(512, RUN_CHUNK_BYTES)
    }
}

/// Schedules and writes a merge task's checkpoints, one at a time.
pub struct Checkpoints {
    policy: CheckpointPolicy,
    log: Arc<dyn JobLog>,
    /// The bytes of the internal log that were applied since the last checkpoint began.
    applied_bytes: usize,
    run_bytes: usize,
    need: Need,
    /// The size of the runs that were flushed for the last checkpoint.
    flushed_bytes: usize,
    last_bytes: usize,
    last_at_ms: i64,
    /// See [`Checkpoints::note_work`].
    quiet_at_ms: i64,
    /// `None` until there is a checkpoint.
    chain: Option<ChainInLog>,
    writing: Option<Writing>,
    /// The ids of this task's checkpoints that it has not yet read back from the log.
    unread: BTreeSet<u64>,
    /// The first offset that another broker running this job needs, and until when the log must
    /// keep it.
    rival: Option<(i64, i64)>,
    /// See [`Checkpoints::kept_from`].
    kept_from: i64,
    /// See [`Checkpoints::begin_early`].
    early_bytes: usize,
}

/// Whether a checkpoint is needed although nothing was applied.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    None,
    AfterInterval,
    Now,
}

/// The checkpoints that a restart needs.
struct ChainInLog {
    latest_id: u64,
    /// The offset of the chain's base checkpoint.
    base_offset: i64,
    base_bytes: usize,
    /// The bytes appended to the log since the base, by combine and by checkpoints.
    later_bytes: usize,
}

/// A checkpoint that is not complete yet.
struct Writing {
    id: u64,
    is_base: bool,
    /// The checkpoint's first record, held back until the runs that it lists are committed.
    waiting: Option<(CheckpointMeta, Option<Vec<RunId>>)>,
    /// The first offset that a restart from this checkpoint needs, apart from the chain's base.
    needed_from: i64,
    /// The log must also be kept from this offset, for compaction output that the checkpoint does
    /// not list.
    compacting_from: i64,
    /// Where the checkpoint begins, once that is known.
    offset: Option<i64>,
    bytes: usize,
    next_number: u32,
    has_last_chunk: bool,
    in_flight: FuturesOrdered<BoxFuture<'static, Result<i64, LogError>>>,
    cutting: Option<BoxFuture<'static, Result<(), LogError>>>,
}

impl Checkpoints {
    /// `chain` is what the state was restored from.
    pub fn new(
        policy: CheckpointPolicy,
        log: Arc<dyn JobLog>,
        chain: Option<&Chain>,
        now_ms: i64,
    ) -> Checkpoints {
        Checkpoints {
            policy,
            kept_from: log.start_offset(),
            early_bytes: usize::MAX,
            log,
            applied_bytes: 0,
            run_bytes: 0,
            flushed_bytes: 0,
            need: Need::None,
            unread: BTreeSet::new(),
            rival: None,
            last_bytes: chain.map_or(0, |chain| chain.latest().bytes),
            last_at_ms: now_ms,
            quiet_at_ms: i64::MAX,
            // An incremental checkpoint cannot follow a legacy one, so the next one is a base.
            chain: chain
                .filter(|chain| !chain.latest().meta.start.is_legacy())
                .map(|chain| ChainInLog {
                    latest_id: chain.latest().meta.id,
                    base_offset: chain.base().offset,
                    base_bytes: chain.base().bytes,
                    later_bytes: chain.later_bytes(),
                }),
            writing: None,
        }
    }

    pub fn note_applied(&mut self, bytes: usize) {
        self.applied_bytes += bytes;
        if let Some(chain) = &mut self.chain {
            chain.later_bytes += bytes;
        }
    }

    /// Records that a batch was processed, for a state with `disk_bytes` in runs. A large state is
    /// slow to replay, so a pause in the stream triggers a checkpoint after an eighth of the usual
    /// log bytes.
    pub fn note_work(&mut self, disk_bytes: u64, now_ms: i64) {
        let bytes = (self.bytes_with_runs(disk_bytes) / 8).max(self.last_bytes.saturating_mul(2));
        self.quiet_at_ms = match self.is_large(disk_bytes) && self.applied_bytes >= bytes {
            true => now_ms.saturating_add(QUIET_MS),
            false => i64::MAX,
        };
    }

    /// Counts the bytes of a run that was written, since a restart must scan past its chunks.
    pub fn note_run(&mut self, bytes: usize) {
        self.run_bytes += bytes;
        if let Some(chain) = &mut self.chain {
            chain.later_bytes += bytes;
        }
    }

    /// Records the size of the runs that were flushed for the new checkpoint.
    pub fn note_flushed(&mut self, bytes: usize) {
        self.flushed_bytes = bytes;
    }

    /// Handles a checkpoint that was read from the log. `is_live` is false if it predates this
    /// task.
    pub fn note_read(&mut self, meta: &CheckpointMeta, is_live: bool, now_ms: i64) {
        if !self.unread.remove(&meta.id) && is_live && meta.has_runs() {
            // Another broker is also running the job, probably briefly. Keep the log that it needs
            // for a while.
            let until_ms = now_ms.saturating_add(self.policy.interval_ms / 2);
            self.rival = Some((meta.needed_from(), until_ms));
        }
    }

    /// Stops advancing the log's start offset, since the next task may have restored any
    /// checkpoint.
    pub fn keep_log(&mut self) {
        self.rival = Some((0, i64::MAX));
    }

    /// Makes a checkpoint due after the interval, even if nothing is applied.
    pub fn want(&mut self) {
        self.need = self.need.max(Need::AfterInterval);
    }

    /// Makes a checkpoint due now.
    pub fn hasten(&mut self) {
        self.need = Need::Now;
    }

    /// Makes a checkpoint due now, and lets it delete the part of the log kept for another broker.
    pub fn cut_now(&mut self) {
        (self.need, self.rival) = (Need::Now, None);
    }

    /// Makes a checkpoint due after the first batch, and doubles the byte threshold after each one.
    /// A task that is killed repeatedly then still makes progress through its log.
    pub fn begin_early(&mut self) {
        self.early_bytes = 1;
    }

    pub fn is_due_early(&self) -> bool {
        !self.is_writing() && self.applied_bytes >= self.early_bytes
    }

    /// The log start offset that the last checkpoint set, or would have set if its chain allowed
    /// it.
    pub fn kept_from(&self) -> i64 {
        self.kept_from
    }

    /// The size of combine's batches since the last checkpoint began.
    pub fn applied_bytes(&self) -> u64 {
        self.applied_bytes as u64
    }

    /// The amount of dead log that is tolerated, because reclaiming less is not worth a checkpoint.
    pub fn slack_bytes(&self) -> u64 {
        let bytes = (self.policy.applied_bytes).max(self.last_bytes.saturating_mul(2));
        (bytes as u64).saturating_mul(4)
    }

    pub fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// True if the checkpoint has appended its first record, so [`Checkpoints::advance`] may be
    /// polled.
    pub fn is_appending(&self) -> bool {
        let writing = self.writing.as_ref();
        writing.is_some_and(|writing| writing.waiting.is_none())
    }

    /// True if a checkpoint is due for a state that takes `state_bytes` in memory and has no runs.
    pub fn is_due(&self, state_bytes: usize, now_ms: i64) -> bool {
        let bytes = state_bytes.min(self.policy.state_bytes_max);
        self.is_due_after(bytes.max(self.policy.applied_bytes), now_ms)
    }

    /// True if a checkpoint is due for a state that has `disk_bytes` in runs.
    pub fn is_due_with_runs(&self, disk_bytes: u64, now_ms: i64) -> bool {
        self.is_due_after(self.bytes_with_runs(disk_bytes), now_ms)
    }

    fn bytes_with_runs(&self, disk_bytes: u64) -> usize {
        // Checkpoint a large state twice as often: it replays more slowly, with an empty cache. A
        // small state changes the same cells repeatedly, so each flush costs extra.
        let bytes = self.policy.applied_bytes / if self.is_large(disk_bytes) { 2 } else { 1 };
        // Wait longer after a large flush: a few rows may change many large cells, which each
        // checkpoint writes whole.
        let usual_bytes = self.policy.applied_bytes.saturating_mul(2);
        let excess = self.flushed_bytes.saturating_sub(usual_bytes);
        bytes.max(excess.saturating_mul(2))
    }

    /// False while the `rows` since the last checkpoint are quick to replay, and smaller than the
    /// cells that they changed. Deferring the flush lets many wide rows of a join expire unwritten.
    pub fn is_worth_a_flush(
        &self,
        rows: u64,
        changed_bytes: usize,
        disk_bytes: u64,
        now_ms: i64,
    ) -> bool {
        let rows_max = match self.is_large(disk_bytes) {
            true => REPLAYED_ROWS_IF_LARGE,
            false => REPLAYED_ROWS,
        };
        let bytes = changed_bytes.min(self.policy.state_bytes_max);
        rows >= rows_max || self.is_due_after(bytes, now_ms)
    }

    fn is_large(&self, disk_bytes: u64) -> bool {
        disk_bytes / 4 > self.policy.applied_bytes as u64
    }

    fn is_due_after(&self, bytes: usize, now_ms: i64) -> bool {
        let bytes = bytes.max(self.last_bytes.saturating_mul(2));
        !self.is_writing()
            && self.is_wanted()
            && (self.applied_bytes >= bytes
                || self.run_bytes / 16 >= bytes
                || self.need == Need::Now
                || now_ms >= self.due_at_ms()
                // The clock was set back.
                || self.last_at_ms.saturating_sub(now_ms) > self.policy.interval_ms)
    }

    /// True if anything was applied or compacted since the last checkpoint.
    pub fn is_wanted(&self) -> bool {
        self.applied_bytes > 0 || self.need > Need::None
    }

    /// When the next checkpoint is due by time: after the interval, or earlier if the stream
    /// pauses.
    pub fn due_at_ms(&self) -> i64 {
        (self.last_at_ms.saturating_add(self.policy.interval_ms)).min(self.quiet_at_ms)
    }

    /// The id of the checkpoint that the next, incremental one builds on; `None` if a base is due.
    pub fn predecessor(&self) -> Option<u64> {
        let chain = self.chain.as_ref()?;
        let is_long = chain.later_bytes >= chain.base_bytes.saturating_mul(2);
        // Another broker that also ran the job may have deleted this chain's base from the log.
        let is_cut = self.log.start_offset() > chain.base_offset;
        (!is_long && !is_cut).then_some(chain.latest_id)
    }

    /// Begins a checkpoint that lists `runs`, if the merger uses any. [`Checkpoints::list_runs`]
    /// appends its first record, and the chunks follow; see [`Checkpoints::wants_chunk`].
    /// `compacting_from` is a lower bound on the offsets that running compactions have appended.
    pub fn begin(
        &mut self,
        meta: CheckpointMeta,
        runs: Option<Vec<RunId>>,
        compacting_from: i64,
        now_ms: i64,
    ) {
        assert!(!self.is_writing(), "a checkpoint within another");
        self.unread.insert(meta.id);
        self.writing = Some(Writing {
            id: meta.id,
            is_base: meta.after.is_none(),
            needed_from: 0,
            compacting_from,
            waiting: Some((meta, runs)),
            offset: None,
            bytes: 0,
            next_number: 0,
            has_last_chunk: false,
            in_flight: FuturesOrdered::new(),
            cutting: None,
        });
        (self.last_at_ms, self.quiet_at_ms) = (now_ms, i64::MAX);
        self.early_bytes = self.early_bytes.max(self.applied_bytes).saturating_mul(2);
        (self.applied_bytes, self.run_bytes, self.need) = (0, 0, Need::None);
    }

    /// Appends the checkpoint's first record, if all its runs are committed by now.
    pub fn list_runs(&mut self, reader: &RunReader, now_ms: i64) -> Result<(), JobError> {
        let Some(writing) = &mut self.writing else {
            return Ok(());
        };
        let Some((meta, runs)) = &mut writing.waiting else {
            return Ok(());
        };
        if let Some(runs) = runs {
            meta.runs = reader.places(runs);
            if meta.runs.is_none() {
                return Ok(());
            }
        }
        let batch = meta.to_batch(now_ms)?;
        writing.needed_from = meta.needed_from();
        writing.waiting = None;
        writing.bytes += batch.len();
        writing.in_flight.push_back(self.log.append(batch));
        Ok(())
    }

    /// True if the checkpoint that is being written can take a chunk now.
    pub fn wants_chunk(&self) -> bool {
        let writing = self.writing.as_ref().filter(|_| self.is_appending());
        writing.is_some_and(|writing| {
            !writing.has_last_chunk && writing.in_flight.len() < IN_FLIGHT_MAX
        })
    }

    pub fn add_chunk(&mut self, chunk: &SnapshotChunk, now_ms: i64) -> Result<(), JobError> {
        if let Some(writing) = &mut self.writing {
            let batch = chunk_batch(writing.id, writing.next_number, chunk, now_ms)?;
            writing.next_number += 1;
            writing.has_last_chunk = chunk.is_last;
            writing.bytes += batch.len();
            writing.in_flight.push_back(self.log.append(batch));
        }
        Ok(())
    }

    /// Waits for the next append to complete. After the last one, advances the log's start offset
    /// to what a restart needs. Poll this only while [`Checkpoints::is_appending`]. It is safe to
    /// cancel.
    pub async fn advance(&mut self, now_ms: i64) -> Result<(), JobError> {
        let Some(writing) = &mut self.writing else {
            return Ok(());
        };
        if let Some(answer) = writing.in_flight.next().await {
            let offset = answer
                .map_err(|error| JobError::retry("a checkpoint cannot be appended", error))?;
            writing.offset.get_or_insert(offset);
        }
        if !writing.has_last_chunk || !writing.in_flight.is_empty() {
            return Ok(());
        }
        let offset = writing.offset.unwrap_or(writing.needed_from);
        let base_offset = match &self.chain {
            Some(chain) if !writing.is_base => chain.base_offset,
            _ => offset,
        };
        let log = &self.log;
        let rival = self.rival.filter(|(_, until_ms)| now_ms < *until_ms);
        let of_rival = rival.map_or(i64::MAX, |(offset, _)| offset);
        let kept_from = (writing.needed_from.min(writing.compacting_from)).min(of_rival);
        let cutting = writing
            .cutting
            .get_or_insert_with(|| log.delete_records(kept_from.min(base_offset)));
        cutting
            .await
            .map_err(|error| JobError::retry("the internal log cannot be cut", error))?;
        if let Some(writing) = self.writing.take() {
            self.kept_from = self.kept_from.max(kept_from);
            self.complete(&writing, base_offset);
        }
        Ok(())
    }

    fn complete(&mut self, writing: &Writing, base_offset: i64) {
        self.last_bytes = writing.bytes;
        match &mut self.chain {
            Some(chain) if !writing.is_base => {
                chain.latest_id = writing.id;
                chain.later_bytes += writing.bytes;
            }
            chain => {
                *chain = Some(ChainInLog {
                    latest_id: writing.id,
                    base_offset,
                    base_bytes: writing.bytes,
                    // Count only the bytes applied since this checkpoint began, which are few.
                    later_bytes: self.applied_bytes,
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_util::memory::MemoryLog;

    #[test]
    fn a_large_state_waits_for_more_of_the_log_but_not_beyond_its_bound_or_the_interval() {
        let policy = CheckpointPolicy {
            applied_bytes: 10,
            interval_ms: 1_000,
            state_bytes_max: 100,
        };
        let mut checkpoints = Checkpoints::new(policy, Arc::new(MemoryLog::default()), None, 0);
        checkpoints.note_applied(50);
        assert!(checkpoints.is_due(50, 0));
        assert!(!checkpoints.is_due(51, 0));
        assert!(checkpoints.is_due(51, 1_000));
        checkpoints.note_applied(50);
        assert!(checkpoints.is_due(usize::MAX, 0));
    }

    #[test]
    fn state_in_runs_waits_for_more_of_the_log_only_if_checkpoints_flush_much() {
        let policy = CheckpointPolicy {
            applied_bytes: 10,
            interval_ms: 1_000,
            state_bytes_max: 100,
        };
        let mut checkpoints = Checkpoints::new(policy, Arc::new(MemoryLog::default()), None, 0);
        checkpoints.note_applied(10);
        checkpoints.note_flushed(20);
        assert!(checkpoints.is_due_with_runs(u64::MAX, 0));
        checkpoints.note_flushed(1_020);
        checkpoints.note_run(5_000);
        checkpoints.note_applied(1_989);
        assert!(!checkpoints.is_due_with_runs(5_000, 0));
        checkpoints.note_applied(1);
        assert!(checkpoints.is_due_with_runs(5_000, 0));
    }

    #[test]
    fn few_wide_rows_wait_for_more_of_the_log_before_they_are_flushed() {
        let policy = CheckpointPolicy {
            applied_bytes: 10,
            interval_ms: 1_000,
            state_bytes_max: 100,
        };
        let mut checkpoints = Checkpoints::new(policy, Arc::new(MemoryLog::default()), None, 0);
        checkpoints.note_applied(50);
        assert!(checkpoints.is_worth_a_flush(1, 50, 0, 0));
        assert!(!checkpoints.is_worth_a_flush(REPLAYED_ROWS - 1, 51, 0, 0));
        assert!(checkpoints.is_worth_a_flush(REPLAYED_ROWS, 51, 0, 0));
        assert!(checkpoints.is_worth_a_flush(REPLAYED_ROWS_IF_LARGE, 51, 5_000, 0));
        assert!(checkpoints.is_worth_a_flush(1, 51, 0, 1_000));
        checkpoints.note_applied(50);
        assert!(checkpoints.is_worth_a_flush(1, usize::MAX, 0, 0));
    }
}
