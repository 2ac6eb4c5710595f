//! The runtime's interface to state on disk: flushes, compactions and the size of the cache.
//!
//! The merger evicts unchanged cells by itself, after each portion of work. The runtime decides
//! when to flush and to compact, and stores the chunks. No output depends on when any of this
//! happens.

use std::sync::Arc;

use streamgauge_common::codec::CodecError;

use super::{MergeError, Merger};
use crate::operators::operator::Operator;
use crate::state::live_runs::{FLUSH_CELLS_MAX, LiveRuns};
use crate::state::size::Extent;
use crate::state::sst::{
    Compaction, CompactionScope, Run, RunChunk, RunError, RunId, RunInfo, RunSource, StateBytes,
};

/// Bounds on the size of a flush, which is otherwise an eighth of the cache. A flush briefly needs
/// twice its size in memory.
const FLUSH_BYTES_MIN: usize = 256 << 10;
const FLUSH_BYTES_MAX: usize = 32 << 20;
/// Bounds on the bytes of cells that one portion of work loads, otherwise an eighth of the cache.
const LOADED_BYTES_MIN: usize = 256 << 10;
const LOADED_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Default)]
pub struct Spill {
    runs: Option<LiveRuns>,
    /// See [`Merger::set_cache_bytes_max`].
    cache_bytes_max: Option<usize>,
    /// True if the cache has been too small since the last flush.
    has_overflowed: bool,
    /// True if the next snapshot must be full, as earlier ones have cells that no later one
    /// removes.
    pub needs_base: bool,
}

impl Merger {
    /// Starts keeping the job's keyed state, if any, in runs. Does nothing while a snapshot is
    /// being written. `seed` must be random, so that no other merger gives a run the same id.
    pub fn use_runs(&mut self, source: Arc<dyn RunSource>, seed: u128) {
        if self.uses_runs() || self.snapshot.is_some() {
            return;
        }
        let (runs, mut has_caches) = (LiveRuns::new(source, seed), false);
        self.operator.attach(&runs.backing);
        self.operator.caches(&mut |_| has_caches = true);
        if has_caches {
            (self.spill.runs, self.spill.needs_base) = (Some(runs), true);
        }
    }

    /// Lets later flushes write expiring cells with their expiry times instead of timers. Call this
    /// once the merger uses runs.
    pub fn allow_time_slices(&mut self) {
        if let Some(runs) = &self.spill.runs {
            runs.backing.allow_ends();
        }
    }

    pub fn uses_runs(&self) -> bool {
        self.spill.runs.is_some()
    }

    /// Opens the runs of a snapshot whose items have been restored.
    pub(crate) fn restore_runs(
        &mut self,
        manifest: &[u8],
        source: Arc<dyn RunSource>,
        seed: u128,
    ) -> Result<(), CodecError> {
        let (mut runs, heads) = LiveRuns::open(manifest, source, seed)?;
        self.operator.attach(&runs.backing);
        // Changed cells here were restored from snapshot items, so the next snapshot must be full.
        self.spill.needs_base = self.operator.cached().changed_cells > 0;
        runs.restore_stores(&mut |visit| self.operator.caches(visit), heads)?;
        self.spill.runs = Some(runs);
        Ok(())
    }

    /// Flushes all changes, and returns the list of runs for a snapshot.
    pub(crate) fn save_runs(&mut self) -> Option<Vec<u8>> {
        while self.flush() {}
        let runs = self.spill.runs.as_ref()?;
        Some(runs.manifest(&mut |visit| self.operator.caches(visit)))
    }

    /// The first error in reading a run. After it, the merger emits nothing and must be restored.
    pub fn run_error(&self) -> Option<&RunError> {
        self.spill.runs.as_ref()?.backing.error()
    }

    /// Ends a portion of work and evicts cells. Fails if reading a run has failed, because the
    /// portion's outputs may then be wrong.
    pub(super) fn end_portion(&mut self) -> Result<(), MergeError> {
        let Some(runs) = &self.spill.runs else {
            return Ok(());
        };
        let loaded_bytes_max = self.cache_bytes_max() / 8;
        (runs.backing).begin_portion(loaded_bytes_max.clamp(LOADED_BYTES_MIN, LOADED_BYTES_MAX));
        self.evict();
        self.run_error().map_or(Ok(()), |error| {
            Err(MergeError::Corrupt {
                internal_partition: self.internal_partition,
                offset: self.next_offset,
                error: CodecError::Invalid {
                    what: "state on disk",
                    detail: error.to_string(),
                },
            })
        })
    }

    pub fn state_bytes(&self) -> StateBytes {
        let (logical, cached) = (self.operator.size().bytes, self.operator.cached());
        let runs = self.spill.runs.as_ref();
        let pinned = logical.saturating_sub(cached.logical_bytes)
            + self.operator.reserved_bytes()
            + self.index_bytes();
        let uncommitted = runs.map_or(0, LiveRuns::uncommitted_bytes);
        StateBytes {
            logical,
            memory: pinned + cached.hot_bytes + uncommitted,
            pinned,
            changed: cached.changed_bytes,
            uncommitted,
            disk: runs.map_or(0, LiveRuns::disk_bytes),
        }
    }

    pub fn index_bytes(&self) -> usize {
        self.spill.runs.as_ref().map_or(0, |runs| runs.index_bytes)
    }

    /// Caps the cache size below what the memory limits would allow.
    pub fn set_cache_bytes_max(&mut self, bytes: usize) {
        self.spill.cache_bytes_max = Some(bytes);
    }

    /// The memory left for cached cells under the limits. A nearly full job still keeps a small
    /// cache.
    fn cache_bytes_max(&self) -> usize {
        let (limit, used) = (self.memory_limit(), self.state_bytes());
        let left = limit.saturating_sub(used.pinned + used.uncommitted);
        (left.max(limit / 8)).min(self.spill.cache_bytes_max.unwrap_or(usize::MAX))
    }

    /// Evicts unchanged cells until the cache fits its limit, the same fraction from each store.
    pub fn evict(&mut self) {
        // This evicts nothing. It only accounts for cells read through shared references.
        self.operator.caches(&mut |cache| cache.evict(usize::MAX));
        let all = self.operator.cached();
        let unchanged = all.hot_bytes - all.changed_bytes;
        let excess = all.hot_bytes.saturating_sub(self.cache_bytes_max());
        self.spill.has_overflowed |= excess > 0;
        let excess = excess.min(unchanged);
        if excess == 0 {
            return;
        }
        self.operator.caches(&mut |cache| {
            let own = cache.usage();
            let share = (own.hot_bytes - own.changed_bytes) as u128 * excess as u128;
            let share = share.div_ceil(unchanged as u128) as usize;
            cache.evict(own.hot_bytes.saturating_sub(share));
        });
    }

    /// True if changed cells take over half of a full cache, or reach the most that one flush
    /// writes. Call this after each portion of work, also within a batch.
    pub fn wants_flush(&self) -> bool {
        let cached = self.operator.cached();
        if cached.changed_cells == 0 || self.run_error().is_some() {
            return false;
        }
        let bytes_max = self.cache_bytes_max();
        let is_full = self.spill.has_overflowed || cached.hot_bytes > bytes_max;
        cached.changed_cells >= FLUSH_CELLS_MAX || is_full && cached.changed_bytes > bytes_max / 2
    }

    /// Writes changed cells as one run of bounded size, which is in memory until it is
    /// [committed](Merger::run_committed). Returns false if no cell has changed.
    pub fn flush(&mut self) -> bool {
        let bytes_max = (self.cache_bytes_max() / 8).clamp(FLUSH_BYTES_MIN, FLUSH_BYTES_MAX);
        let Some(runs) = (self.spill.runs.as_mut()).filter(|it| it.backing.error().is_none())
        else {
            return false;
        };
        let is_written = runs.flush(&mut |visit| self.operator.caches(visit), bytes_max);
        self.evict();
        self.spill.has_overflowed = false;
        is_written
    }

    /// Returns the next chunk of the flushed runs, in order.
    pub fn next_run_chunk(&mut self) -> Option<RunChunk> {
        self.spill.runs.as_mut()?.chunks.pop_front()
    }

    /// Marks a flushed run as committed. Call this once the `RunSource` serves all its chunks.
    pub fn run_committed(&mut self, run: RunId) {
        self.spill.runs.iter().for_each(|runs| runs.commit(run));
    }

    /// The runs that the merger may read, the oldest first. Right after [`Merger::begin_snapshot`],
    /// these are the runs that the snapshot needs.
    pub fn live_runs(&self) -> Vec<RunInfo> {
        (self.spill.runs.as_ref()).map_or_else(Vec::new, LiveRuns::infos)
    }

    /// True if runs have dead cells although no flush is pending, as after time slices have
    /// expired.
    pub fn has_ended_cells(&mut self) -> bool {
        let mut has_any = false;
        self.operator.caches(&mut |cache| {
            let usage = cache.usage();
            has_any |= usage.changed_cells == 0
                && cache.expired().is_some()
                && cache.cold().entries() > usage.cells as u64;
        });
        has_any
    }

    /// Starts a compaction, or returns `None` if there is nothing to compact. Several may run at
    /// once: a later one takes only newer runs.
    pub fn begin_compaction(&mut self, scope: CompactionScope) -> Option<Compaction> {
        let runs = self.spill.runs.as_mut()?;
        runs.begin_compaction(&mut |visit| self.operator.caches(visit), scope)
    }

    /// Replaces a compaction's input runs with its output, all of whose chunks the `RunSource` must
    /// serve. Earlier snapshots still need the inputs.
    pub fn finish_compaction(&mut self, compaction: Compaction) {
        if let Some(runs) = &mut self.spill.runs {
            runs.finish_compaction(&mut |visit| self.operator.caches(visit), compaction);
        }
    }

    /// Installs an empty operator between two batches, and returns the state of the old one.
    pub(super) fn replace_operator(&mut self, new: Box<dyn Operator>) -> Export {
        assert!(self.snapshot.is_none(), "a snapshot is being written");
        self.operator.begin_save(Extent::Everything);
        while self.flush() {}
        self.operator.caches(&mut |cache| {
            cache.evict(0);
            cache.cold().begin_export();
        });
        self.spill.needs_base = true;
        let operator = std::mem::replace(&mut self.operator, new);
        let runs = self.spill.runs.as_mut().map(|runs| {
            self.operator.attach(&runs.backing);
            runs.retire()
        });
        Export {
            operator,
            _runs: runs.unwrap_or_default(),
        }
    }
}

/// The state of a replaced operator.
#[derive(Debug)]
pub(crate) struct Export {
    operator: Box<dyn Operator>,
    /// Keeps the old operator's runs live until the export is dropped.
    _runs: Vec<Arc<Run>>,
}

impl Export {
    /// Returns about `bytes` of length-prefixed items, as in a full snapshot. Empty at the end.
    pub fn next(&mut self, bytes: usize) -> Vec<u8> {
        let mut items = Vec::new();
        self.operator.save(&mut items, bytes);
        items
    }
}
