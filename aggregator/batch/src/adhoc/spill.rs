//! Spills a query's state to disk once it exceeds the memory limit or its share of broker memory.
//!
//! Keyed state is written to [runs](streamgauge_stream::state::sst), as in a job. The values of
//! `count(DISTINCT x)` would form one state entry of unbounded size, so they are removed from their
//! groups, sorted externally, and counted before the groups are emitted. The panes of windows are
//! sorted externally too.

use std::sync::Arc;

use bytes::Bytes;
use streamgauge_common::codec::{Reader, put_bytes};
use streamgauge_common::testing::Knob;
use streamgauge_protocol::memory::BUDGET;
use streamgauge_stream::merge::{Merger, PaneSpill};
use streamgauge_stream::state::sst::CompactionScope;
use streamgauge_stream::state::sst::external_sort::{ExternalSort, SpillStore};

/// A query may keep this much state in memory, however little the process has left.
const SHARE_BYTES_MIN: usize = 4 << 20;
/// State is not spilled if its cells average more than this, since each change reads and writes a
/// whole cell.
const CELL_BYTES_MAX: usize = 16 << 10;
/// The run indexes may use this much memory on top of the limit, or the limit again if that is
/// larger.
const INDEX_BYTES_MAX: usize = 64 << 20;
/// The number of distinct values to count between two checks of the limits.
const COUNTED_MAX: Knob<usize> = Knob {
    production: 1_024,
    test: 7,
};

#[derive(Debug)]
pub(super) struct Spill {
    store: Arc<dyn SpillStore>,
    memory_bytes_max: usize,
    cache_bytes: usize,
    panes: PaneSpill,
    /// The spilled distinct values. Each item is a count's length-prefixed name, followed by one
    /// value.
    values: ExternalSort<Bytes>,
    /// Set once counting has begun: the last item read, and the running distinct count for its
    /// name.
    counted: Option<(Bytes, u64)>,
    /// The error from the last check for free space in the store, if that check failed.
    shortage: Option<String>,
}

/// Sets the merger's limits to twice the query's memory limit plus the run indexes, so that the
/// batch that exceeds that limit can finish and the windows can be emitted.
pub(super) fn set_limits(merger: &mut Merger, memory_bytes_max: usize) {
    let bytes = (memory_bytes_max.saturating_mul(2)).saturating_add(merger.index_bytes());
    merger.set_state_bytes_max(bytes);
    merger.set_memory_bytes_max(bytes);
}

/// True if the query has exceeded its memory limit and must end. In the middle of a batch, the
/// merger itself limits the state that is outside its cache.
pub fn is_full(merger: &Merger, bytes_max: usize) -> bool {
    match merger.is_done() {
        true => {
            unwritten_bytes(merger) > bytes_max
                || merger.index_bytes() > bytes_max.max(INDEX_BYTES_MAX)
        }
        false => merger.state_bytes().changed / 2 > bytes_max.max(2 << 20),
    }
}

/// The size of the state that exists only in memory, and not on disk.
fn unwritten_bytes(merger: &Merger) -> usize {
    let cached = merger.operator.cached();
    (merger.state_size().bytes).saturating_sub(cached.logical_bytes) + cached.changed_bytes
}

impl Spill {
    pub fn new(
        store: Arc<dyn SpillStore>,
        seed: u128,
        merger: &mut Merger,
        memory_bytes_max: usize,
    ) -> Spill {
        // Use a quarter of the process's budget at most, since writing a run needs about half the
        // cache again.
        let share_bytes = (BUDGET.effective_limit() / 4).max(SHARE_BYTES_MIN);
        let cache_bytes = memory_bytes_max.min(share_bytes);
        merger.use_runs(store.clone(), seed);
        merger.set_cache_bytes_max(cache_bytes);
        Spill {
            values: ExternalSort::new(&store, 0),
            panes: PaneSpill::new(Arc::clone(&store), cache_bytes / 8),
            store,
            memory_bytes_max,
            cache_bytes,
            counted: None,
            shortage: None,
        }
    }

    pub fn bytes(&self) -> usize {
        self.values.bytes() + self.panes.bytes()
    }

    pub fn take_shortage(&mut self) -> Option<String> {
        self.shortage.take().or(self.panes.shortage.take())
    }

    pub fn has_room(&mut self, bytes: usize) -> bool {
        self.shortage = self.store.check_room(bytes as u64).err();
        self.shortage.is_none()
    }

    /// Spills state to disk if it has outgrown the cache. Call this after each step of merge.
    pub fn relieve(
        &mut self,
        merger: &mut Merger,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<(), String> {
        // Once runs exist, reserve half of the cache for the cells that are read back from them.
        let room = self.cache_bytes / if merger.index_bytes() > 0 { 2 } else { 1 };
        if unwritten_bytes(merger) > room {
            let write_key = |group: &[u8], key: &mut String| merger.job.write_group_key(group, key);
            merger.operator.spill_panes(&mut self.panes, &write_key)?;
        }
        let changed = merger.operator.cached().changed_bytes;
        let is_due = unwritten_bytes(merger) > room && changed > room / 4;
        if !is_due || self.values.is_full() || !self.has_room(changed) {
            return Ok(());
        }
        if self.counted.is_none() {
            self.write_values(merger)?;
        }
        let cached = merger.operator.cached();
        let has_large_cells = cached.changed_bytes > cached.changed_cells * CELL_BYTES_MAX
            || merger.operator.reserved_bytes() > room;
        if has_large_cells || cached.changed_bytes <= room / 4 {
            return Ok(());
        }
        while merger.flush() {
            while let Some(chunk) = merger.next_run_chunk() {
                self.store.write(&chunk)?;
                if chunk.is_last {
                    merger.run_committed(chunk.run);
                }
            }
        }
        self.compact(merger, is_stopped)?;
        set_limits(merger, self.memory_bytes_max);
        Ok(())
    }

    fn compact(&self, merger: &mut Merger, is_stopped: &dyn Fn() -> bool) -> Result<(), String> {
        let Some(mut compaction) = merger.begin_compaction(CompactionScope::Due) else {
            return Ok(());
        };
        let inputs = compaction.inputs();
        if (self
            .store
            .check_room(inputs.iter().map(|run| run.bytes).sum()))
        .is_err()
        {
            return Ok(());
        }
        while let Some(chunk) = compaction.next_chunk().map_err(|error| error.to_string())? {
            if is_stopped() {
                self.store.remove(compaction.id());
                return Ok(());
            }
            self.store.write(&chunk)?;
        }
        merger.finish_compaction(compaction);
        inputs.iter().for_each(|run| self.store.remove(run.id));
        Ok(())
    }

    fn write_values(&mut self, merger: &mut Merger) -> Result<(), String> {
        let mut sets = Vec::new();
        merger.operator.take_distinct(&mut |name, values| {
            let mut prefix = Vec::new();
            put_bytes(&mut prefix, name);
            sets.push((prefix, values));
        });
        sets.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        let items = sets
            .iter()
            .flat_map(|(prefix, set)| set.sorted().map(|it| [&prefix[..], it]));
        self.values.add_run(items)
    }

    /// True if spilled distinct values await counting. Merge must then receive all partials before
    /// [`Spill::count_values`] is called.
    pub fn has_uncounted_values(&self) -> bool {
        self.values.has_runs() && self.counted.is_none()
    }

    /// Counts the next batch of spilled distinct values into their groups. Returns false when done.
    pub fn count_values(&mut self, merger: &mut Merger) -> Result<bool, String> {
        if self.has_uncounted_values() {
            self.write_values(merger)?;
        }
        let (last, count) = self.counted.get_or_insert_default();
        for _ in 0..COUNTED_MAX.get() {
            let next = self
                .values
                .pop(|item| item, Bytes::cmp)?
                .unwrap_or_default();
            if let Some(name) = name_in(last).filter(|name| name_in(&next) != Some(name)) {
                let set = merger.operator.set_distinct(name, std::mem::take(count));
                set.ok_or("a group is missing from the query's temporary file")?;
            }
            *count += u64::from(next != *last);
            *last = next;
            if last.is_empty() {
                return Ok(false);
            }
        }
        merger.evict();
        Ok(true)
    }
}

fn name_in(item: &[u8]) -> Option<&[u8]> {
    Reader::new("distinct value", item).bytes().ok()
}
