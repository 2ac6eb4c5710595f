//! Swaps compacted segments into a log, and measures how much is left to compact.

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

/// A compacted segment that will replace old ones. Dropping it before the swap removes its files.
pub struct CleanedSegment {
    pub(super) segment: Arc<Segment>,
    /// The old segments. After the swap they hold the last handles of deleted files, so dropping
    /// them may block on the disk.
    pub(super) replaced: Vec<Arc<Segment>>,
    pub(super) has_aborted: bool,
    pub(super) stage: Stage,
    /// The error of the last directory sync, if it failed.
    pub(super) unsynced: Option<io::Error>,
    pub(super) files: Unfinished,
}

/// The progress of a segment swap. The directory is synced between stages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// All files of the new segment are written.
    Written,
    /// No file of the old segments can be mistaken for a part of the new one.
    Prepared,
    /// The new segment has replaced the old ones and is visible to readers.
    In,
}

/// The outcome of [`Log::swap_in`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Swap {
    /// Call [`CleanedSegment::sync`], and then [`Log::swap_in`] once more.
    Sync,
    Done,
    /// Some of the old segments no longer exist. The compaction must be restarted.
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
    /// The bytes that are not compacted yet and are eligible for compaction.
    pub dirty_bytes: u64,
}

impl Dirt {
    /// The dirty fraction of the compactable bytes (`min.cleanable.dirty.ratio`).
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

    /// The clean and dirty bytes below `offset_limit`. Records must be `lag_ms_min` old to be
    /// dirty.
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

    /// The earliest first timestamp among the compactable segments that are not compacted yet.
    /// Reads a segment's file the first time that its timestamp is needed.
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

    /// The leading segments that are sealed, below `offset_limit` and old enough to compact.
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

    /// Performs the next stage of replacing the old segments with `cleaned`. Does not wait for the
    /// disk.
    ///
    /// After a crash, the log has either the old segments or the new one.
    pub fn swap_in(&mut self, cleaned: &mut CleanedSegment) -> Result<Swap, StorageError> {
        if !Arc::ptr_eq(&self.compactions.0, &cleaned.files.files.is_open) {
            // The log has been replaced by an empty one since the compaction began.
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

    /// Replaces or removes the old index files that could be mistaken for the new segment's.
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
        // Install the new aborted transaction index first. It is valid for the old log too, since
        // the transactions that it omits have no records or marker left. The old index is not valid
        // for the new log, since clients wait for the marker of each transaction in it.
        match cleaned.has_aborted {
            true => self.take_over(new, "txnindex")?,
            false => self.remove_if_there(&new.path("txnindex"))?,
        }
        first.share_aborted(new.aborted());
        // Remove the old entry index, which could match the new log file by chance.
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
            // Reload the aborted transactions if they were unloaded: their file is about to be
            // removed.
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

    /// Completes a durable swap: renames the new indexes and removes the old segments. If that
    /// fails, opening the log rebuilds lost indexes and removes leftover segments.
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
            // Retention has removed the segment, or it has become the active one again.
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

    /// Renames one of a new segment's files from its temporary to its final name.
    fn take_over(&self, new: &Segment, suffix: &str) -> Result<(), StorageError> {
        let path = new.path(suffix);
        self.disk
            .rename(&new.path(&format!("{suffix}{ENDING}")), &path)
            .map_err(|error| StorageError::io("replace", &path, error))
    }

    /// Records the offset up to which the log is compacted. The file is not synced: if it is lost,
    /// the next compaction merely reads more than it needs.
    pub fn note_compaction(&mut self, compacted_to: i64) -> Result<(), StorageError> {
        self.note_compacted(compacted_to);
        let text = with_checksum(format!("0\n{compacted_to}\n"));
        self.replace_unsynced(CHECKPOINT_FILE, text.as_bytes())
    }

    pub(in super::super) fn note_compacted(&self, compacted_to: i64) {
        // Only sealed segments are compacted, so ignore a higher offset: it is from another log.
        let known = match compacted_to <= self.active.base_offset() {
            true => compacted_to.max(self.start.offset),
            false => self.start.offset,
        };
        self.shared.compacted_to.store(known, Ordering::Release);
    }
}

/// The range of `wanted` within `segments`; `None` if any of those segments is gone.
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
