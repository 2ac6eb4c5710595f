//! Keeps the internal log within [`LOG_PER_STATE`] times the size of the runs.
//!
//! Only a prefix of the log can be deleted, so the oldest live chunk of a run retains everything
//! after it. *Cleaning* copies the oldest chunks to the log's end, and a checkpoint then deletes
//! the prefix. A compaction could do the same, but a restart loses its progress and leaves its
//! output in the log. A copy takes effect as soon as it is committed, even across a restart.
//!
//! All decisions depend only on the sizes of the log and the runs, not on this task's history, so
//! restarts do not affect them.

use std::ops::Range;

use streamgauge_process::blocking;
use streamgauge_stream::state::sst::RunSource;

use super::Running;
use crate::state::scan::run_chunks;

/// The maximum ratio of log size to run size. Cleaning begins at one less, which leaves room for a
/// compaction of all runs.
pub(super) const LOG_PER_STATE: u64 = 4;

#[derive(Default)]
pub(super) struct Cleaning {
    /// The size of the runs that earlier tasks wrote to the part of the log that is replayed.
    inherited_bytes: u64,
    /// True while applying must wait for cleaning.
    pub is_behind: bool,
    /// True if a due compaction was refused because the log would grow too long.
    pub is_compaction_refused: bool,
    /// True while the broker's internal logs are past their limit.
    pub are_logs_full: bool,
}

impl Running {
    /// Scans the log after the restored checkpoint for run chunks from earlier tasks, and starts
    /// cleaning if needed.
    pub(super) fn examine_log(&mut self) {
        let Some(replica) = self.runs.reader.replica() else {
            return;
        };
        let (chunks, bytes) =
            blocking::in_place(|| run_chunks(replica, self.position..self.live_from));
        self.runs.reader.use_copies(&chunks);
        self.cleaning.inherited_bytes = bytes;
        let sizes = self.sizes();
        if bytes > 0 && sizes.kept + bytes > sizes.times(LOG_PER_STATE - 1) {
            self.checkpoints.begin_early();
        }
        if self.merger.uses_runs() {
            self.clean_log();
        }
    }

    /// If the log is too long, requests a checkpoint to trim it or copies its oldest chunks.
    pub(super) fn clean_log(&mut self) {
        if self.checkpoints.is_writing() {
            return;
        }
        let (sizes, reader) = (self.sizes(), &self.runs.reader);
        let end = self.position.min(self.runs.compacting_from());
        let first = reader.first_offset(self.runs.live()).unwrap_or(end);
        let unneeded = self.log_bytes(self.checkpoints.kept_from()..first.min(end));
        self.cleaning.is_behind = sizes.kept.saturating_sub(unneeded) > sizes.bound();
        if sizes.kept <= sizes.times(self.cleaned_from(sizes)) {
            return;
        }
        if unneeded >= sizes.step() {
            self.checkpoints.cut_now();
        } else if first < end && !self.runs.writer.is_copying() {
            let mut chunks = reader.chunks_before(self.runs.live(), end);
            chunks.truncate((sizes.step() as usize).div_ceil(reader.chunk_bytes()));
            self.runs.writer.copy(chunks);
        }
    }

    /// The most bytes that a compaction may append. Small ones always run, or runs would pile up.
    pub(super) fn compaction_bytes_max(&self) -> u64 {
        let sizes = self.sizes();
        let inherited = match self.position < self.live_from {
            true => self.cleaning.inherited_bytes,
            false => 0,
        };
        (sizes.bound().saturating_sub(sizes.kept + inherited)).max(sizes.step())
    }

    /// The ratio of log size to run size above which cleaning starts.
    fn cleaned_from(&self, sizes: Sizes) -> u64 {
        let cleaning = &self.cleaning;
        if cleaning.is_compaction_refused && self.waits_for_disk() {
            // Clean everything. The position is not advancing, so no chunk is copied twice.
            return 0;
        }
        let is_tight = cleaning.is_compaction_refused
            || cleaning.are_logs_full
            || self.task.cluster.disk_room_bytes() < sizes.times(2);
        if is_tight { 2 } else { LOG_PER_STATE - 1 }
    }

    fn sizes(&self) -> Sizes {
        let kept = self.log_bytes(self.checkpoints.kept_from()..self.position);
        Sizes {
            kept: kept.saturating_sub(self.checkpoints.applied_bytes()),
            state: self.merger.state_bytes().disk,
            slack: self.checkpoints.slack_bytes(),
        }
    }

    /// The size of the log within `offsets`, measured in whole segments.
    fn log_bytes(&self, offsets: Range<i64>) -> u64 {
        self.runs.reader.replica().map_or(0, |replica| {
            (replica.bytes_before(offsets.end)).saturating_sub(replica.bytes_before(offsets.start))
        })
    }
}

/// The sizes that drive cleaning, in bytes.
#[derive(Clone, Copy)]
struct Sizes {
    /// The log up to the task's position, without combine's batches since the last checkpoint.
    kept: u64,
    state: u64,
    slack: u64,
}

impl Sizes {
    fn times(self, factor: u64) -> u64 {
        self.state.saturating_mul(factor).saturating_add(self.slack)
    }

    fn bound(self) -> u64 {
        self.times(LOG_PER_STATE).saturating_add(self.slack)
    }

    /// The number of bytes to copy at a time, and the least that a checkpoint should free.
    fn step(self) -> u64 {
        self.slack / 2
    }
}
