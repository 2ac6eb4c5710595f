//! A merger with its state in runs, which must write the same bytes as one that has it in memory.

use std::sync::Arc;

use bytes::Bytes;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_physical_plan::tree::Kind;
use streamgauge_stream::merge::snapshot::snapshot;
use streamgauge_stream::merge::{Merger, MergerConfig, Outputs};
use streamgauge_stream::state::size::Extent;
use streamgauge_stream::state::sst::{CompactionScope, MemoryRuns};

use crate::flows::gather;

/// Small enough for blocks that span chunks.
const CHUNK_BYTES: usize = 200;

/// Its cache keeps only the cells with the first timers. It flushes after each portion of work and
/// takes a checkpoint after each batch. Most batches are followed by a restore from that.
pub struct OnDisk {
    merger: Merger,
    runs: Arc<MemoryRuns>,
    snapshots: Vec<Vec<Bytes>>,
    batches: u128,
    /// True if cells expire by time slices from the second batch on, as after an upgrade.
    has_slices: bool,
    /// A second twin that has them, if the job has such cells.
    sliced: Option<Box<OnDisk>>,
}

impl OnDisk {
    /// The twin of a new merger; `None` if its job keeps nothing in runs.
    pub fn beside(other: &Merger) -> Option<OnDisk> {
        let twin = OnDisk::both(|runs| {
            let (plan, sources) = (Arc::clone(&other.job), other.source_partition_count);
            let mut merger = Merger::new(plan, other.internal_partition, sources, config(other));
            merger.use_runs(runs.clone(), 0);
            merger
        });
        twin.merger.uses_runs().then_some(twin)
    }

    /// Moves the state of snapshots without runs to disk.
    pub fn restored(other: &Merger, snapshots: Vec<Vec<Bytes>>) -> OnDisk {
        OnDisk::both(|runs| restore(other, snapshots.clone(), runs, 0))
    }

    fn both(new: impl Fn(&Arc<MemoryRuns>) -> Merger) -> OnDisk {
        let mut twin = OnDisk::of(&new, false);
        let mut nodes = twin.merger.job.tree.iter().flat_map(|tree| &tree.nodes);
        let expires = nodes.any(|node| match &node.kind {
            Kind::FirstSeen(it) => it.within_ms.is_some(),
            Kind::Join(it) => it.kept_ms.is_some() && !it.bound.is_temporal(),
            _ => node.is_revised,
        });
        twin.sliced = expires.then(|| Box::new(OnDisk::of(&new, true)));
        twin
    }

    fn of(new: impl Fn(&Arc<MemoryRuns>) -> Merger, has_slices: bool) -> OnDisk {
        let runs = Arc::new(MemoryRuns::new(CHUNK_BYTES));
        let merger = new(&runs);
        let mut on_disk = OnDisk {
            merger,
            runs,
            snapshots: Vec::new(),
            batches: 0,
            has_slices,
            sliced: None,
        };
        on_disk.flush();
        on_disk
    }

    /// See [`Merger::note_first_time`].
    pub fn note_first_time(&mut self, time_ms: Option<i64>) {
        self.merger.note_first_time(time_ms);
        if let Some(sliced) = &mut self.sliced {
            sliced.note_first_time(time_ms);
        }
    }

    /// Applies a batch that has given `expected` in `other`.
    pub fn check(&mut self, records: &[Bytes], expected: &Outputs, other: &Merger) {
        if let Some(sliced) = &mut self.sliced {
            sliced.check(records, expected, other);
        }
        let values = Vec::from_iter(records.iter().map(|record| &record[..]));
        let offset = self.merger.next_offset();
        let outputs = self.merger.apply(offset, offset + 1, &values).unwrap();
        self.finish(outputs, expected, other);
    }

    /// Makes the change in place that has given `expected` in `other`.
    pub fn check_change(&mut self, now_ms: i64, expected: &Outputs, other: &Merger) {
        if let Some(sliced) = &mut self.sliced {
            sliced.check_change(now_ms, expected, other);
        }
        self.merger.change_plan(Arc::clone(&other.job), now_ms);
        self.finish(Outputs::default(), expected, other);
    }

    fn finish(&mut self, mut outputs: Outputs, expected: &Outputs, other: &Merger) {
        while !self.merger.is_done() {
            self.flush();
            gather(&mut outputs, self.merger.go_on().unwrap());
        }
        outputs.bytes = expected.bytes;
        assert_eq!(outputs, *expected, "with state on disk");
        self.checkpoint();
        if self.has_slices && other.job.has_floor() {
            return;
        } else if self.has_slices {
            // Keys on disk count until their slice has ended.
            let [own, exact] = [&self.merger, other].map(|it| it.state_size().groups);
            return assert!(own >= exact && (own == 0) == (exact == 0), "{own}, {exact}");
        }
        // A session that has grown stays listed under its former end until then, or a restore.
        let mut nodes = other.job.tree.iter().flat_map(|tree| &tree.nodes);
        let has_sessions = nodes.any(|node| match &node.kind {
            Kind::Aggregate(it) => matches!(it.windows, Some(WindowAssigner::Session(_))),
            _ => false,
        });
        let seen = |it: &Merger| {
            let due = (!has_sessions).then(|| (it.next_due(), it.next_final()));
            let (size, times) = (it.state_size(), (due, it.holds_back_rows()));
            // The size of a job with `auto` leaves out what is on disk.
            let size = (!it.job.has_floor()).then_some((size.groups, size.bytes));
            (size, it.change_faults(), times)
        };
        assert_eq!(seen(&self.merger), seen(other), "with state on disk");
    }

    fn checkpoint(&mut self) {
        self.batches += 1;
        let is_base = self.batches % 5 == 1 || !self.merger.can_save_changes();
        let extent = if is_base {
            self.snapshots.clear();
            Extent::Everything
        } else {
            Extent::Changes
        };
        self.snapshots.push(snapshot(&mut self.merger, extent));
        self.commit();
        let listed = self.merger.live_runs();
        (self.runs).retain(|id| listed.iter().any(|run| run.id == id));
        if !self.batches.is_multiple_of(3) {
            let snapshots = self.snapshots.clone();
            self.merger = restore(&self.merger, snapshots, &self.runs, self.batches);
        }
        if self.batches.is_multiple_of(7) {
            self.compact(CompactionScope::All);
        }
        self.flush();
    }

    fn flush(&mut self) {
        if self.has_slices && self.batches > 0 {
            self.merger.allow_time_slices();
        }
        self.merger.set_cache_bytes_max(0);
        while self.merger.flush() {}
        self.commit();
        self.compact(CompactionScope::Due);
    }

    fn commit(&mut self) {
        while let Some(chunk) = self.merger.next_run_chunk() {
            self.runs.add(&chunk);
            if chunk.is_last {
                self.merger.run_committed(chunk.run);
            }
        }
    }

    fn compact(&mut self, scope: CompactionScope) {
        if let Some(mut compaction) = self.merger.begin_compaction(scope) {
            while let Some(chunk) = compaction.next_chunk().unwrap() {
                self.runs.add(&chunk);
            }
            self.merger.finish_compaction(compaction);
        }
    }
}

/// Short portions give more places for a flush.
fn config(other: &Merger) -> MergerConfig {
    MergerConfig {
        results_max: other.config.results_max.min(40),
        ..other.config
    }
}

fn restore(
    like: &Merger,
    snapshots: Vec<Vec<Bytes>>,
    runs: &Arc<MemoryRuns>,
    seed: u128,
) -> Merger {
    let (plan, partition) = (Arc::clone(&like.job), like.internal_partition);
    Merger::restore_with_runs(plan, partition, config(like), snapshots, runs.clone(), seed).unwrap()
}
