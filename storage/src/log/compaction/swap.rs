//! What the owner of a log does for its compaction, and how much there is to compact.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::super::checkpoints::{checked, with_checksum};
use super::super::write_times::UNSAVED;
use super::super::{Log, LogReader};
use super::ENDING;
use super::rewrite::Unfinished;
use crate::disk::Disk;
use crate::error::StorageError;
use crate::segment::{NO_TIMESTAMP, Segment, read_whole};

pub const CHECKPOINT_FILE: &str = "compaction-checkpoint";

/// A new segment that is to take the place of old ones. Its files are removed if it is dropped
/// before that.
pub struct CleanedSegment {
    pub(super) segment: Arc<Segment>,
    /// Once the new segment is in, these hold the last handles of files that are removed. To drop
    /// them can take the disk a while.
    pub(super) replaced: Vec<Arc<Segment>>,
    pub(super) has_aborted: bool,
    pub(super) stage: Stage,
    /// The failure of the last sync.
    pub(super) unsynced: Option<io::Error>,
    pub(super) files: Unfinished,
}

/// How far a new segment has come. Between two stages, the directory is synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// All its files are written.
    Written,
    /// No file of the old segments can be taken for a part of the new one.
    Prepared,
    /// Readers get the new segment.
    In,
}

/// The outcome of [`Log::swap_in`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Swap {
    /// Call [`CleanedSegment::sync`], and then [`Log::swap_in`] once more.
    Sync,
    Done,
    /// The old segments are not all there any more. The compaction has to begin anew.
    Gone,
}

impl CleanedSegment {
    /// Syncs the log's directory, on any thread.
    pub fn sync(&mut self) {
        let files = &self.files.files;
        self.unsynced = files.disk.sync_dir(&files.directory).err();
    }
}

/// How much of a log has not been compacted yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Dirt {
    pub clean_bytes: u64,
    /// The bytes that a compaction could work on now.
    pub dirty_bytes: u64,
}

impl Dirt {
    /// The part of the compactable log that is not compacted (`min.cleanable.dirty.ratio`).
    pub fn ratio(&self) -> f64 {
        let all = self.clean_bytes + self.dirty_bytes;
        match all {
            0 => 0.0,
            all => self.dirty_bytes as f64 / all as f64,
        }
    }
}

impl LogReader {
    /// The offset up to which the log has been compacted.
    pub fn compacted_to(&self) -> i64 {
        self.shared.compacted_to.load(Ordering::Acquire)
    }

    /// How much there is to compact below `offset_limit`, if records must be `lag_ms_min` old.
    pub fn dirt(&self, offset_limit: i64, lag_ms_min: i64, now_ms: i64) -> Dirt {
        let compacted_to = self.compacted_to();
        let mut dirt = Dirt::default();
        for segment in self.compactable(offset_limit, lag_ms_min, now_ms) {
            match segment.next_offset() <= compacted_to {
                true => dirt.clean_bytes += segment.end(),
                false => dirt.dirty_bytes += segment.end(),
            }
        }
        dirt
    }

    /// The earliest time with which a segment begins that could be compacted and is not. Reads a
    /// segment's file the first time that it is asked.
    pub fn dirty_since(&self, offset_limit: i64) -> Result<Option<i64>, StorageError> {
        let compacted_to = self.compacted_to();
        let mut earliest = None;
        for segment in self.compactable(offset_limit, 0, 0) {
            if segment.next_offset() <= compacted_to {
                continue;
            }
            let first = match segment.known_first_time() {
                _ if self.shared.ages_by_write_time() => {
                    Some(segment.write_times().0).filter(|time_ms| *time_ms != NO_TIMESTAMP)
                }
                Some(known) => known,
                None => {
                    self.shared.touch(&segment);
                    segment
                        .find_first_time()
                        .map_err(|error| StorageError::io("read", &segment.path("log"), error))?
                }
            };
            earliest = earliest.into_iter().chain(first).min();
        }
        Ok(earliest)
    }

    /// The first segments of the log, as far as they are sealed, below `offset_limit` and old
    /// enough.
    pub(super) fn compactable(
        &self,
        offset_limit: i64,
        lag_ms_min: i64,
        now_ms: i64,
    ) -> Vec<Arc<Segment>> {
        let compacted_to = self.compacted_to();
        let segments = self.shared.segments.load();
        let is_too_new = |segment: &Segment| {
            lag_ms_min > 0
                && segment.next_offset() > compacted_to
                && self.shared.newest_time(segment) > now_ms.saturating_sub(lag_ms_min)
        };
        let compactable = segments.iter().take_while(|segment| {
            segment.is_sealed() && segment.next_offset() <= offset_limit && !is_too_new(segment)
        });
        compactable.cloned().collect()
    }
}

impl Log {
    /// The offset up to which the log has been compacted.
    pub fn compacted_to(&self) -> i64 {
        self.shared.compacted_to.load(Ordering::Acquire)
    }

    /// Takes the next step to put a new segment in the place of the old ones. Nothing here waits
    /// for the disk.
    ///
    /// After a crash, the log has either the old segments or the new one.
    pub fn swap_in(&mut self, cleaned: &mut CleanedSegment) -> Result<Swap, StorageError> {
        if !Arc::ptr_eq(&self.compactions.0, &cleaned.files.files.is_open) {
            // The log has been replaced by an empty one since.
            return Ok(Swap::Gone);
        }
        let swapped = match cleaned.stage {
            Stage::Written => self.prepare_swap(cleaned),
            Stage::Prepared => self.put_in(cleaned),
            Stage::In => return self.finish_swap(cleaned),
        };
        if !matches!(swapped, Ok(Swap::Sync)) {
            cleaned.replaced.iter().for_each(|old| old.unpin());
        }
        swapped
    }

    /// Makes sure that nothing of the old segments will be taken for a part of the new one.
    fn prepare_swap(&self, cleaned: &mut CleanedSegment) -> Result<Swap, StorageError> {
        if self.failed {
            return Err(StorageError::Failed);
        }
        let new = &cleaned.segment;
        let Some(first) = cleaned.replaced.first() else {
            return Ok(Swap::Gone);
        };
        if place_of(&cleaned.replaced, &self.shared.segments.load()).is_none() {
            return Ok(Swap::Gone);
        }
        // The new list of aborted transactions fits the old log, too: what it lacks has neither
        // records nor a marker any more. The old list does not fit the new log, since clients wait
        // for the marker of each transaction in it.
        match cleaned.has_aborted {
            true => self.take_over(new, "txnindex")?,
            false => self.remove_if_there(&new.path("txnindex"))?,
        }
        first.share_aborted(new.aborted());
        // The old entry index could fit the new file by chance.
        self.remove_if_there(&new.path("ridx"))?;
        cleaned.stage = Stage::Prepared;
        Ok(Swap::Sync)
    }

    fn put_in(&mut self, cleaned: &mut CleanedSegment) -> Result<Swap, StorageError> {
        if let Some(error) = cleaned.unsynced.take() {
            return Err(self.io_error("sync", error));
        }
        if self.failed {
            return Err(StorageError::Failed);
        }
        let mut segments = self.shared.segments.load().as_ref().clone();
        let Some(place) = place_of(&cleaned.replaced, &segments) else {
            return Ok(Swap::Gone);
        };
        for old in &cleaned.replaced {
            // They may have been unloaded since, and their file is about to go.
            old.aborted_entries()
                .map_err(|error| StorageError::io("read", &old.path("txnindex"), error))?;
        }
        self.take_over(&cleaned.segment, "log")?;
        segments.splice(place, [Arc::clone(&cleaned.segment)]);
        self.publish_segments(segments);
        self.dirty_directories.push(self.directory.clone());
        self.write_times_saved_to = UNSAVED;
        cleaned.stage = Stage::In;
        Ok(Swap::Sync)
    }

    /// The new segment counts. Opening the log makes lost indexes again, and removes old segments
    /// that remain.
    fn finish_swap(&mut self, cleaned: &mut CleanedSegment) -> Result<Swap, StorageError> {
        if let Some(error) = cleaned.unsynced.take() {
            self.failed = true;
            return Err(self.io_error("sync", error));
        }
        let new = &cleaned.segment;
        let segments = self.shared.segments.load();
        let tidied = match segments.iter().any(|segment| Arc::ptr_eq(segment, new)) {
            true => ["index", "timeindex", "ridx"]
                .iter()
                .try_for_each(|suffix| self.take_over(new, suffix)),
            // Retention has removed the segment, or it takes appends again.
            false => Ok(()),
        };
        new.unpin();
        let removed = cleaned
            .replaced
            .iter()
            .skip(1)
            .try_for_each(|old| old.remove_replaced_files())
            .map_err(|error| self.io_error("remove a segment of", error));
        if let Err(error) = tidied.and(removed) {
            tracing::warn!(%error, "files of compacted segments remain until the log is opened again");
        }
        Ok(Swap::Done)
    }

    /// Gives a file of a new segment its name.
    fn take_over(&self, new: &Segment, suffix: &str) -> Result<(), StorageError> {
        let path = new.path(suffix);
        self.disk
            .rename(&new.path(&format!("{suffix}{ENDING}")), &path)
            .map_err(|error| StorageError::io("replace", &path, error))
    }

    /// Notes that the log is compacted up to an offset. If that is lost, the next compaction reads
    /// more than it needs.
    pub fn note_compaction(&mut self, compacted_to: i64) -> Result<(), StorageError> {
        self.note_compacted(compacted_to);
        let text = with_checksum(format!("0\n{compacted_to}\n"));
        self.replace_unsynced(CHECKPOINT_FILE, text.as_bytes())
    }

    pub(in super::super) fn note_compacted(&self, compacted_to: i64) {
        // Only sealed segments are compacted. Anything else is a note about another log.
        let known = match compacted_to <= self.active.base_offset() {
            true => compacted_to.max(self.start.offset),
            false => self.start.offset,
        };
        self.shared.compacted_to.store(known, Ordering::Release);
    }
}

/// Where `wanted` lies in `segments`; `None` if any of it is gone.
fn place_of(wanted: &[Arc<Segment>], segments: &[Arc<Segment>]) -> Option<Range<usize>> {
    let wanted_first = wanted.first()?;
    let first = segments
        .iter()
        .position(|segment| Arc::ptr_eq(segment, wanted_first))?;
    let place = first..first + wanted.len();
    let there = segments.get(place.clone())?;
    let is_same = there.iter().zip(wanted).all(|(a, b)| Arc::ptr_eq(a, b));
    is_same.then_some(place)
}

/// The offset up to which a log was compacted; 0 if that is not known.
pub fn read_checkpoint(disk: &dyn Disk, directory: &Path) -> i64 {
    let bytes = read_whole(disk, &directory.join(CHECKPOINT_FILE)).unwrap_or_default();
    let offset = checked(&bytes).and_then(|body| body.lines().nth(1)?.parse().ok());
    offset.unwrap_or(0)
}
