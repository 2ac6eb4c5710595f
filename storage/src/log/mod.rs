//! A partition's log, which serves as both the Kafka log and the Raft log.
//!
//! A Raft entry is one batch, stored as it goes over the wire. Entries without records (a leader's
//! no-op, a membership change) are frames of the same shape that take no Kafka offset. Every entry
//! is a frame of a segment file, so these files alone hold the whole Raft log.
//!
//! The owner (a shard) appends, rolls, truncates and deletes through [`Log`]. Readers hold a
//! [`LogReader`] and never wait for the owner. Writes go to the page cache. A [`SyncTicket`] makes
//! them durable; it can be run on another thread and together with others.
//!
//! ```text
//! topic-0/
//!   00000000000000000000.log        batches, Kafka's format
//!   00000000000000000000.index      \
//!   00000000000000000000.timeindex   > complete when the segment is sealed or the log closed
//!   00000000000000000000.ridx       /
//!   00000000000000000042.snapshot   producers at offset 42
//!   00000000000000000000.txnindex   aborted transactions that end in the segment, if there are any
//!   txnindex-checkpoint             a checksum for each of these files
//!   places.tmp                      where the active segment's older entries lie
//!   journal-<key>.tmp               empty; see [`crate::journal`]
//!   leader-epoch-checkpoint, log-start-checkpoint, write-times-checkpoint, partition.metadata
//! ```

mod aborted;
mod append;
pub(crate) mod checkpoints;
pub mod compaction;
#[cfg(test)]
mod crash_tests;
mod create;
mod damage;
mod excerpt;
#[cfg(test)]
mod index_tests;
mod journaled;
#[cfg(test)]
mod kafka_tool_tests;
#[cfg(test)]
mod many_tests;
#[cfg(test)]
mod memory_tests;
mod parts;
mod places;
pub mod producers;
#[cfg(test)]
mod property_tests;
mod read;
mod recovery;
pub mod remote;
mod retention;
mod roll;
mod sync;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod transaction_tests;
#[cfg(test)]
mod write_time_tests;
mod write_times;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use streamgauge_protocol::batch::{GAP_KIND, StampedBatch};

use crate::disk::{Disk, DiskFile};
use crate::epochs::EpochTable;
use crate::error::StorageError;
use crate::ids::{RaftIndex, Term};
use crate::journal::Tail;
use crate::paged::Paged;
use crate::raft_index::FramePlace;
use crate::segment::Segment;

pub use excerpt::Excerpt;
pub use parts::PartReader;
use places::{Found, Places};
pub use read::{LogReader, ReadError, ReadSlices, TimestampOffset};
pub use recovery::RecoveryReport;
pub use roll::Roll;
pub use sync::SyncTicket;

/// The topic configs that a log follows, with Kafka's names and meanings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogConfig {
    pub segment_bytes: u64,
    pub segment_ms: i64,
    /// The maximum jitter to subtract from `segment_ms`. The amount differs for each segment.
    pub segment_jitter_ms: i64,
    pub index_interval_bytes: u32,
    /// Largest size of an offset index; a full one rolls the segment.
    pub segment_index_bytes: u32,
    /// `cleanup.policy` contains `delete`.
    pub delete: bool,
    /// -1 for no limit.
    pub retention_bytes: i64,
    /// -1 for no limit.
    pub retention_ms: i64,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 1024 * 1024 * 1024,
            segment_ms: 7 * 24 * 3600 * 1000,
            segment_jitter_ms: 0,
            index_interval_bytes: 4096,
            segment_index_bytes: 10 * 1024 * 1024,
            delete: true,
            retention_bytes: -1,
            retention_ms: 7 * 24 * 3600 * 1000,
        }
    }
}

/// The point before a log's first entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogStart {
    /// Index of the entry before the first.
    pub index: RaftIndex,
    /// The term of the entry at `index`.
    pub term: Term,
    /// The Kafka offset after the entry at `index`.
    pub offset: i64,
}

/// A Raft entry of the log. If compaction has removed it, `batch` is the placeholder (gap) that
/// replaces it and its neighbours. A gap can be appended only as the first entry that it covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub index: RaftIndex,
    pub term: Term,
    pub batch: StampedBatch,
}

/// An entry without its records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryStub {
    pub index: RaftIndex,
    pub term: Term,
    /// Kind and payload of an entry that has no records.
    pub internal: Option<(u8, Bytes)>,
}

/// Why the term of an index is not known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TermError {
    #[error("the entry is before the log's start")]
    Compacted,
    #[error("the entry is after the log's end")]
    Unavailable,
}

/// The maximum number of sealed segments per log that keep their sparse index and mapping in memory
/// (or a file descriptor, where files are not mapped). The active segment is not counted.
const LOADED_SEGMENTS_MAX: usize = 8;

/// The size that an entry in a compaction gap counts for in byte limits: roughly the memory needed
/// to send it to a follower.
const REMOVED_ENTRY_BYTES: u64 = 128;

/// State that readers and the owner share.
struct Shared {
    segments: ArcSwap<Vec<Arc<Segment>>>,
    log_start_offset: AtomicI64,
    /// See [`Log::remote`].
    remote: ArcSwapOption<remote::RemoteLog>,
    /// The start offset of the remote log if it is active, otherwise `i64::MAX`.
    remote_start_offset: AtomicI64,
    /// See [`Log::await_uploads`].
    awaits_uploads: AtomicBool,
    /// The offset up to which the log has been compacted.
    compacted_to: AtomicI64,
    /// See [`Log::age_by_write_time`].
    ages_by_write_time: AtomicBool,
    /// See [`Log::age_by_newest_record`].
    ages_by_newest_record: AtomicBool,
    /// See [`Log::roll_early`].
    rolls_early: AtomicBool,
    /// See [`LogReader::has_expired_deletions`].
    deletions: Mutex<compaction::Deletions>,
    /// LRU list of the loaded sealed segments, with the most recently read at the end.
    loaded: Mutex<VecDeque<Weak<Segment>>>,
    damage: damage::Damage,
}

impl Shared {
    fn new(segments: Vec<Arc<Segment>>, log_start_offset: i64) -> Self {
        Self {
            segments: ArcSwap::from_pointee(segments),
            log_start_offset: AtomicI64::new(log_start_offset),
            remote: ArcSwapOption::empty(),
            remote_start_offset: AtomicI64::new(i64::MAX),
            awaits_uploads: AtomicBool::new(false),
            compacted_to: AtomicI64::new(0),
            ages_by_write_time: AtomicBool::new(false),
            ages_by_newest_record: AtomicBool::new(false),
            rolls_early: AtomicBool::new(false),
            deletions: Mutex::default(),
            loaded: Mutex::default(),
            damage: damage::Damage::default(),
        }
    }

    /// Marks a segment as recently used before a read. If too many sealed segments are loaded,
    /// unloads the least recently used one.
    fn touch(&self, segment: &Arc<Segment>) {
        if !segment.is_sealed() {
            return;
        }
        let is_it = |other: &Weak<Segment>| std::ptr::eq(other.as_ptr(), Arc::as_ptr(segment));
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if loaded.back().is_some_and(is_it) {
            return;
        }
        loaded.retain(|other| !is_it(other));
        loaded.push_back(Arc::downgrade(segment));
        if loaded.len() > LOADED_SEGMENTS_MAX
            && let Some(oldest) = loaded.pop_front().and_then(|oldest| oldest.upgrade())
        {
            oldest.unload();
        }
    }
}

/// The write handle of a partition's log, held by its owner.
pub struct Log {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    config: LogConfig,
    shared: Arc<Shared>,
    /// Dropped when the log's files are removed, which stops compactions from creating more.
    compactions: compaction::Gate,
    /// The active segment, which is the last one in `shared.segments`.
    active: Arc<Segment>,
    /// The location of each frame in the active segment, in order.
    places: Paged<FramePlace>,
    /// For rolling by time: the timestamp of the active segment's first batch, if it has one, and
    /// the time at which the segment was made.
    first_timestamp: Option<i64>,
    active_since_ms: i64,
    bytes_since_index: u32,
    start: LogStart,
    /// Offset of the producer snapshot that a leader sent with the start, or -1.
    producers_offset: i64,
    /// See [`Self::keep_time`].
    kept_time_ms: Option<i64>,
    /// The offset below which the write times are saved.
    write_times_saved_to: i64,
    epochs: EpochTable,
    dirty_files: Vec<Arc<dyn DiskFile>>,
    dirty_directories: Vec<PathBuf>,
    /// See [`crate::journal`].
    journal_key: Option<journaled::JournalKey>,
    /// A copy of the appends that no sync ticket covers yet, if they fit in the journal.
    tail: Option<Tail>,
    failed: bool,
    synced: SyncedPoint,
    /// The point that the recovery point file holds.
    recovery_point: SyncedPoint,
    /// The number of truncations. A sync requested before a truncation does not cover the entries
    /// that replace the truncated ones.
    truncations: u64,
    postponement: roll::Postponement,
    /// Whether this is the read-only copy of a log in an [`Excerpt`].
    is_excerpt: bool,
}

/// A point in the log up to which a sync has made it durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct SyncedPoint {
    /// Base offset of the segment.
    pub base_offset: i64,
    /// Position in the segment's file.
    pub position: u64,
}

/// How much of a log a sync covers, as of the moment when the sync was requested.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SyncScope {
    truncations: u64,
    point: SyncedPoint,
}

impl Log {
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn configure(&mut self, config: LogConfig) {
        self.config = config;
    }

    /// A handle for readers; cheap to clone.
    pub fn reader(&self) -> LogReader {
        LogReader::new(Arc::clone(&self.shared))
    }

    /// Whether the log rejects writes: a sync failed, the files are corrupt, or a failed write left
    /// the file in an unknown state.
    pub fn has_failed(&self) -> bool {
        self.failed
    }

    /// The point before the first entry.
    pub fn start(&self) -> LogStart {
        self.start
    }

    /// Index of the first entry that the log still has.
    pub fn first_index(&self) -> RaftIndex {
        self.start.index.next()
    }

    /// Index of the last entry, or of the one before the first if there is none.
    pub fn last_index(&self) -> RaftIndex {
        RaftIndex(self.active.first_index().0 + self.active_entries() as u64 - 1)
    }

    /// The Kafka offset of the next record to be appended.
    pub fn next_offset(&self) -> i64 {
        self.active.next_offset()
    }

    /// The base offset of the segment that is appended to.
    pub fn active_base_offset(&self) -> i64 {
        self.active.base_offset()
    }

    pub fn log_start_offset(&self) -> i64 {
        self.shared.log_start_offset.load(Ordering::Acquire)
    }

    /// The bytes of all segments.
    pub fn size_in_bytes(&self) -> u64 {
        self.shared
            .segments
            .load()
            .iter()
            .map(|segment| segment.end())
            .sum()
    }

    /// The term of an entry, from memory.
    pub fn term(&self, index: RaftIndex) -> Result<Term, TermError> {
        if index == self.start.index {
            return Ok(self.start.term);
        }
        if index < self.start.index {
            return Err(TermError::Compacted);
        }
        if index > self.last_index() {
            return Err(TermError::Unavailable);
        }
        self.epochs.term_of(index).ok_or(TermError::Compacted)
    }

    /// The largest leader epoch at or below `leader_epoch`, and its end offset; see
    /// [`EpochTable::end_offset_for`].
    pub fn end_offset_for_epoch(&self, leader_epoch: i32) -> Option<(i32, i64)> {
        self.epochs.end_offset_for(leader_epoch, self.next_offset())
    }

    /// The Kafka offset after an entry: the high watermark if that entry is the last committed. For
    /// an entry that compaction has removed, it is the offset after the gap.
    pub fn offset_after(&self, index: RaftIndex) -> Result<i64, StorageError> {
        if index <= self.start.index {
            return Ok(self.start.offset);
        }
        Ok(match self.frame_with(index, &mut Places::new(self))? {
            (segment, Some(found)) => {
                segment.base_offset() + i64::from(found.place.relative_next_offset)
            }
            (segment, None) => segment.next_offset(),
        })
    }

    /// Whether the log's last offsets belong to a compaction gap that also covers `offset`.
    pub fn ends_in_gap_over(&self, offset: i64) -> Result<bool, StorageError> {
        let mut places = Places::new(self);
        let mut index = self.last_index();
        while index > self.start.index {
            let (segment, Some(found)) = self.frame_with(index, &mut places)? else {
                break;
            };
            if found.offsets() > 0 {
                let frame = self.read_frame(&segment, &found.place)?;
                let is_gap = matches!(frame.internal_payload(), Some((GAP_KIND, _)));
                return Ok(is_gap && frame.header().base_offset <= offset);
            }
            index = RaftIndex(segment.first_index().0 + u64::from(found.entries_before()) - 1);
        }
        Ok(false)
    }

    /// The segment and frame that hold the entry at `index`. If the log lacks that entry, returns
    /// the segment that it would be in, and no frame.
    fn frame_with(
        &self,
        index: RaftIndex,
        places: &mut Places<'_>,
    ) -> Result<(Arc<Segment>, Option<Found>), StorageError> {
        let segment = self.segment_of(index);
        let found = match index.0.checked_sub(segment.first_index().0) {
            Some(ordinal) => {
                places.find(&segment, usize::try_from(ordinal).unwrap_or(usize::MAX))?
            }
            None => None,
        };
        Ok((segment, found))
    }

    /// The segment that holds the entry at `index`.
    fn segment_of(&self, index: RaftIndex) -> Arc<Segment> {
        if index >= self.active.first_index() {
            return Arc::clone(&self.active);
        }
        let segments = self.shared.segments.load();
        let after = segments.partition_point(|segment| segment.first_index() <= index);
        let segment = after.checked_sub(1).and_then(|at| segments.get(at));
        Arc::clone(segment.unwrap_or(&self.active))
    }

    /// Entries `low..high` without their records.
    pub fn entry_stubs(
        &self,
        low: RaftIndex,
        high: RaftIndex,
    ) -> Result<Vec<EntryStub>, StorageError> {
        let mut places = Places::new(self);
        let mut stubs = Vec::with_capacity(usize::try_from(high.0 - low.0).unwrap_or(0));
        for index in low.0..high.0 {
            let index = RaftIndex(index);
            let internal = match self.frame_with(index, &mut places)? {
                (segment, Some(found)) if found.is_without_records() => {
                    self.read_frame(&segment, &found.place)?.internal_payload()
                }
                _ => None,
            };
            stubs.push(EntryStub {
                index,
                term: self.term(index).unwrap_or_default(),
                internal,
            });
        }
        Ok(stubs)
    }

    /// Whether the entry at `index` occupies no Kafka offset.
    fn is_internal(&self, index: RaftIndex, places: &mut Places<'_>) -> Result<bool, StorageError> {
        let (_, found) = self.frame_with(index, places)?;
        Ok(found.is_some_and(|found| found.offsets() == 0))
    }

    /// Entries from `low` up to `high` (not included), at most `bytes_max` bytes but at least one.
    pub fn entries(
        &self,
        low: RaftIndex,
        high: RaftIndex,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        let mut entries = Vec::new();
        let mut places = Places::new(self);
        let mut bytes = 0;
        let mut next = low.0;
        while next < high.0 {
            let (segment, Some(found)) = self.frame_with(RaftIndex(next), &mut places)? else {
                break;
            };
            let batch = self.read_frame(&segment, &found.place)?;
            // A compaction gap is one frame that covers several entries.
            let end = segment.first_index().0 + u64::from(found.place.entries);
            let entry_bytes = match end - next {
                1 => batch.len() as u64,
                _ => REMOVED_ENTRY_BYTES,
            };
            for index in next..end.min(high.0) {
                bytes += entry_bytes;
                if bytes > bytes_max && !entries.is_empty() {
                    return Ok(entries);
                }
                entries.push(Entry {
                    index: RaftIndex(index),
                    term: self.term(RaftIndex(index)).unwrap_or_default(),
                    batch: batch.clone(),
                });
            }
            next = end;
        }
        Ok(entries)
    }

    fn read_frame(
        &self,
        segment: &Arc<Segment>,
        place: &FramePlace,
    ) -> Result<StampedBatch, StorageError> {
        self.shared.touch(segment);
        let corrupt = |reason: String| {
            StorageError::Corrupt(crate::error::Corruption {
                file: segment.path("log"),
                position: u64::from(place.position),
                reason,
            })
        };
        let frame = crate::frames::frame_at(segment, u64::from(place.position))
            .map_err(|error| StorageError::io("read", &segment.path("log"), error))?;
        let batch = StampedBatch::from_bytes(frame).map_err(|error| corrupt(error.to_string()))?;
        if crc32fast::hash(batch.prefix()) != place.prefix_crc {
            return Err(corrupt("the batch header is not what was written".into()));
        }
        batch
            .verify_crc()
            .map_err(|error| corrupt(error.to_string()))?;
        Ok(batch)
    }

    /// A ticket to sync the appends that no earlier ticket covers; `None` if there are none.
    pub fn sync_ticket(&mut self) -> Option<SyncTicket> {
        if self.dirty_files.is_empty() && self.dirty_directories.is_empty() {
            return None;
        }
        let point = match self.dirty_files.is_empty() {
            // Do not advance the synced point: the ticket for the last appends may not have run
            // yet.
            true => self.synced,
            false => SyncedPoint {
                base_offset: self.active.base_offset(),
                position: self.active.end(),
            },
        };
        Some(SyncTicket {
            disk: Arc::clone(&self.disk),
            files: std::mem::take(&mut self.dirty_files),
            directories: std::mem::take(&mut self.dirty_directories),
            name: self.directory.clone(),
            scope: SyncScope {
                point,
                truncations: self.truncations,
            },
            mark: None,
            tail: self.tail.take(),
            step: None,
        })
    }

    /// The bytes of the active segment that are not known to be durable.
    pub fn unsynced_bytes(&self) -> u64 {
        match self.synced.base_offset == self.active.base_offset() {
            true => self.active.end().saturating_sub(self.synced.position),
            false => self.active.end(),
        }
    }

    /// Tells the log that a ticket was run successfully, so that what it covers is durable.
    pub fn synced(&mut self, scope: SyncScope) {
        if scope.truncations == self.truncations {
            self.synced = self.synced.max(scope.point);
        }
    }

    /// Saves how far the log is durable, for a later recovery. Cheap; call it from time to time.
    pub fn write_recovery_point(&mut self) -> Result<(), StorageError> {
        if self.synced == self.recovery_point {
            return Ok(());
        }
        self.replace_recovery_point(false)
    }

    /// Replaces a small file whose loss in a power failure does no harm.
    fn replace_unsynced(&self, name: &str, bytes: &[u8]) -> Result<(), StorageError> {
        let path = self.directory.join(name);
        let temporary = path.with_extension("tmp");
        self.disk
            .create(&temporary)
            .and_then(|file| file.write_at(0, &[io::IoSlice::new(bytes)]))
            .and_then(|()| self.disk.rename(&temporary, &path))
            .map_err(|error| StorageError::io("write", &path, error))
    }

    fn mark_dirty(&mut self, file: Arc<dyn DiskFile>) {
        if !self
            .dirty_files
            .iter()
            .any(|other| Arc::ptr_eq(other, &file))
        {
            self.dirty_files.push(file);
        }
    }

    fn publish_segments(&self, segments: Vec<Arc<Segment>>) {
        self.shared.segments.store(Arc::new(segments));
    }

    fn io_error(&self, action: &'static str, error: io::Error) -> StorageError {
        StorageError::io(action, &self.directory, error)
    }
}
