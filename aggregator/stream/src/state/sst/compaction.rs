//! Compaction: merges runs of adjacent ages into one, and drops what they have replaced or deleted.
//!
//! The policy is size-tiered. A run is merged with all newer ones once there are at least three of
//! them, and together they are 2.5 times as large. So an entry is rewritten once each time the
//! state grows fourfold, and a lookup checks about three runs in each size tier.
//!
//! The oldest runs take priority if most of their cells have [ended](super::expiry). Sections with
//! only such cells are dropped without being read.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::cursor::Merged;
use super::expiry::{End, ExpiredByStore};
use super::run::{Kind, Run, SectionId};
use super::writer::Writer;
use super::{RunChunk, RunError, RunId, RunInfo, RunSource};

const INPUTS_MIN: usize = 4;
/// All runs are merged once they have this many entries for each live cell.
const ENTRIES_PER_CELL_MAX: u64 = 3;

/// Which runs to compact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompactionScope {
    /// The runs that the compaction policy chooses, if any.
    Due,
    /// Like `Due`, but only among the newest runs that total at most this many bytes.
    DueWithin(u64),
    /// All committed runs, even if there is only one.
    All,
}

/// Chooses the runs to merge from `runs`, which is oldest first. `cells` counts the live cells.
pub(crate) fn choose<'r>(
    runs: &'r [Arc<Run>],
    scope: CompactionScope,
    cells: u64,
    expired: &ExpiredByStore,
) -> &'r [Arc<Run>] {
    let uncommitted = runs.iter().position(|it| it.uncommitted_bytes() > 0);
    let runs = &runs[..uncommitted.unwrap_or(runs.len())];
    let busy = runs.iter().rposition(|it| it.is_compacting.load(Relaxed));
    let free = &runs[busy.map_or(0, |at| at + 1)..];
    let entries = (runs.iter()).fold(0, |sum, it| it.cells().saturating_add(sum));
    let is_mostly_dead = runs.len() > 1 && entries >= cells.saturating_mul(ENTRIES_PER_CELL_MAX);
    let ended = expired.oldest_runs(runs);
    match (scope, busy) {
        (CompactionScope::All, None) => runs,
        (CompactionScope::All, Some(_)) => &[],
        (CompactionScope::Due, None) if ended > 0 => &runs[..ended],
        (CompactionScope::Due, None) if is_mostly_dead => runs,
        (CompactionScope::Due, _) => tier(free, u64::MAX),
        (CompactionScope::DueWithin(bytes_max), _) => tier(free, bytes_max),
    }
}

fn tier(runs: &[Arc<Run>], bytes_max: u64) -> &[Arc<Run>] {
    let (mut runs, mut bytes) = (runs, runs.iter().map(|it| it.bytes).sum::<u64>());
    while let [oldest, newer @ ..] = runs
        && bytes > bytes_max
    {
        (runs, bytes) = (newer, bytes - oldest.bytes);
    }
    let sizes = Vec::from_iter(runs.iter().map(|it| it.bytes));
    &runs[first_of_tier(&sizes).unwrap_or(runs.len())..]
}

/// The index of the oldest run that the size-tiered policy merges with all newer ones, if any.
pub(super) fn first_of_tier(sizes: &[u64]) -> Option<usize> {
    (0..(sizes.len() + 1).saturating_sub(INPUTS_MIN)).find(|at| {
        let newer: u128 = sizes[at + 1..].iter().map(|it| u128::from(*it)).sum();
        2 * newer >= 5 * u128::from(sizes[*at])
    })
}

/// A compaction in progress. It shares nothing mutable with its merger, so it can run on any
/// thread. Dropping it cancels it.
#[derive(Debug)]
pub struct Compaction {
    inputs: Inputs,
    /// True if there is no older run, so that no tombstone is needed.
    is_oldest: bool,
    /// The sections that remain to be merged after the current one.
    sections: BTreeSet<SectionId>,
    section: Option<SectionId>,
    expired: ExpiredByStore,
    /// Cells that end at or before this time are dropped. Set if the current section may have ends.
    horizon: Option<i64>,
    /// The latest end time of the current section's kept cells, if all of them have one.
    end: Option<i64>,
    merged: Merged,
    writer: Writer,
    error: Option<RunError>,
    is_done: bool,
}

/// The input runs. They are marked as compacting, which excludes other compactions, until drop.
#[derive(Debug)]
struct Inputs(Vec<Arc<Run>>);

impl Drop for Inputs {
    fn drop(&mut self) {
        for run in &self.0 {
            run.is_compacting.store(false, Relaxed);
        }
    }
}

impl Compaction {
    pub fn new(
        id: RunId,
        inputs: &[Arc<Run>],
        is_oldest: bool,
        source: &Arc<dyn RunSource>,
    ) -> Compaction {
        for run in inputs {
            run.is_compacting.store(true, Relaxed);
        }
        let sections = inputs.iter().flat_map(|run| &run.sections);
        Compaction {
            inputs: Inputs(inputs.to_vec()),
            is_oldest,
            sections: sections.map(|section| section.id).collect(),
            section: None,
            expired: ExpiredByStore::default(),
            horizon: None,
            end: None,
            merged: Merged::default(),
            writer: Writer::new(id, source),
            error: None,
            is_done: false,
        }
    }

    pub(crate) fn dropping(self, expired: ExpiredByStore) -> Compaction {
        Compaction { expired, ..self }
    }

    /// The id of the output.
    pub fn id(&self) -> RunId {
        self.writer.id()
    }

    /// The input runs. Their total size is an approximate upper bound on that of the output.
    pub fn inputs(&self) -> Vec<RunInfo> {
        self.inputs.0.iter().map(|run| run.info()).collect()
    }

    /// Returns the next chunk of the output, which has no chunks if all entries were deleted. This
    /// reads from the source, and may be slow if few entries are live. After an error, all calls
    /// fail.
    pub fn next_chunk(&mut self) -> Result<Option<RunChunk>, RunError> {
        if self.error.is_none() {
            self.error = self.fill_chunk().err();
        }
        if let Some(error) = &self.error {
            return Err(error.clone());
        }
        let chunk = self.writer.take_chunk();
        self.is_done = chunk.as_ref().is_none_or(|chunk| chunk.is_last);
        Ok(chunk)
    }

    fn fill_chunk(&mut self) -> Result<(), RunError> {
        while !self.writer.has_chunk() {
            if let Some((section, (mut entry, mut value))) = self.section.zip(self.merged.first()) {
                entry.replaces &= !self.is_oldest;
                if let Some(horizon) = self.horizon.filter(|_| entry.is_live) {
                    match End::split(value).map(|(end, _)| end.time) {
                        Some(end) if end <= horizon => (entry.is_live, value) = (false, &[]),
                        end => self.end = self.end.zip(end).map(|(last, end)| last.max(end)),
                    }
                }
                if entry.is_live || entry.replaces {
                    self.writer.add(section, &entry, value);
                }
                self.merged.advance()?;
                continue;
            }
            if let Some(section) = self.section {
                self.writer.set_end(section, self.end);
            }
            self.section = self.sections.pop_first();
            let Some(section) = self.section else {
                self.writer.end_partition();
                break;
            };
            self.begin_section(section)?;
        }
        Ok(())
    }

    fn begin_section(&mut self, id: SectionId) -> Result<(), RunError> {
        let expired = self.expired.0.get(&id.store);
        let of_kind = |kind| expired.filter(|_| id.kind == kind);
        self.horizon = of_kind(Kind::Cells).map(|it| it.horizon);
        self.end = self.horizon;
        // Skip ended sections only in the oldest runs: a later ended cell may hide an older live
        // one.
        let ended = self.inputs.0.iter().take_while(|run| {
            let section = run.section(id).map(|at| &run.sections[at]);
            self.is_oldest && section.is_none_or(|it| self.expired.covers(it))
        });
        let from = of_kind(Kind::Deadlines).map_or((0, 0), |it| it.first_deadline);
        self.merged = Merged::scan_from(&self.inputs.0[ended.count()..], id, from)?;
        Ok(())
    }

    /// Returns the output run, or `None` if it is empty. Panics unless all chunks were taken.
    pub fn finish(self) -> Option<Run> {
        assert!(self.is_done, "compaction {} is not complete", self.id());
        self.writer.finish()
    }
}
