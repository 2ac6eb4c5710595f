//! Appending, rolling, truncating, closing.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use streamgauge_protocol::batch::BatchHeader;

use super::checkpoints::RECOVERY_POINT_FILE;
use super::places::Places;
use super::{Entry, Log, SyncedPoint};
use crate::error::StorageError;
use crate::ids::RaftIndex;
use crate::raft_index::{FramePlace, SegmentSummary};
use crate::segment::{AppendedFrame, Segment, read_whole};

const EPOCHS_FILE: &str = "leader-epoch-checkpoint";

/// A relative offset in Kafka's indexes is a positive `int`.
pub(super) const RELATIVE_OFFSET_MAX: i64 = i32::MAX as i64;

/// The maximum number of entries in a segment: `FramePlace` counts them in a `u32`.
pub(super) const ENTRIES_MAX: u64 = u32::MAX as u64;

impl Log {
    /// Appends entries without syncing. They must continue the log, and have their offsets
    /// assigned.
    ///
    /// On error, none of the entries is appended.
    pub fn append(&mut self, entries: &[Entry], now_ms: i64) -> Result<(), StorageError> {
        if self.failed {
            return Err(StorageError::Failed);
        }
        let before = self.last_index();
        let mut rest = entries;
        while !rest.is_empty() {
            match self.append_some(rest, now_ms) {
                Ok(count) => rest = &rest[count..],
                Err(error) => {
                    if self.last_index() > before && self.cut_from(before.next()).is_err() {
                        self.failed = true;
                    }
                    return Err(error);
                }
            }
        }
        self.page_out();
        Ok(())
    }

    /// Appends as many entries as fit in the active segment, in one write. Returns their count.
    fn append_some(&mut self, entries: &[Entry], now_ms: i64) -> Result<usize, StorageError> {
        let mut frames = Vec::with_capacity(entries.len());
        let mut slices = Vec::with_capacity(entries.len() * 2);
        let mut position = self.active.end();
        let mut next_offset = self.next_offset();
        let mut next_index = self.last_index().next();
        for entry in entries {
            let header = entry.batch.header();
            assert_eq!(entry.index, next_index, "entries must follow each other");
            next_index.0 += u64::from(header.entry_count());
            assert_eq!(
                header.base_offset, next_offset,
                "offsets must follow each other"
            );
            if self.must_roll(position, &header, now_ms) {
                if !frames.is_empty() {
                    break;
                }
                self.roll(now_ms)?;
                position = 0;
            }
            frames.push(frame_of(position, &header));
            slices.extend(entry.batch.as_slices().map(IoSlice::new));
            position += entry.batch.len() as u64;
            next_offset = header.next_offset();
        }
        if let Err(failure) = self.active.write(&slices) {
            // Fail the log if the partial write was not undone: it could be mistaken for entries.
            self.failed |= !failure.undone;
            let path = self.active.path("log");
            return Err(StorageError::io("append to", &path, failure.error));
        }
        self.note_tail(&slices);
        for (entry, frame) in entries.iter().zip(&frames) {
            self.note(entry, frame);
        }
        if frames.iter().any(|frame| !frame.is_internal) {
            self.active.note_writes((now_ms, now_ms));
        }
        self.active.publish(
            &frames,
            self.config.index_interval_bytes,
            &mut self.bytes_since_index,
        );
        let file = self
            .active
            .file()
            .map_err(|error| self.io_error("open", error))?;
        self.mark_dirty(file);
        Ok(frames.len())
    }

    fn note(&mut self, entry: &Entry, frame: &AppendedFrame) {
        if !frame.is_internal {
            self.first_timestamp.get_or_insert(frame.max_timestamp);
        }
        let prefix_crc = crc32fast::hash(entry.batch.prefix());
        let place = place_after(
            self.places.last(),
            frame,
            self.active.base_offset(),
            prefix_crc,
        );
        self.places.push(place);
        self.epochs
            .observe(entry.term, entry.index, entry.batch.header().base_offset);
    }

    /// Seals the active segment and begins a new one at the log's end.
    ///
    /// The sealed segment is synced before the next one is created, because recovery scans only the
    /// last segment and treats invalid data in any other as corruption.
    pub(super) fn roll(&mut self, now_ms: i64) -> Result<(), StorageError> {
        self.secure_active()?;
        self.write_index_files()?;
        self.write_epochs()?;
        let base_offset = self.next_offset();
        let first_index = self.last_index().next();
        let created = Segment::create(
            Arc::clone(&self.disk),
            &self.directory,
            base_offset,
            first_index,
            reserve_bytes(self.config.segment_bytes),
        );
        let created = created.map_err(|error| self.io_error("create a segment in", error))?;
        self.begin(Arc::new(created), now_ms);
        Ok(())
    }

    fn begin(&mut self, created: Arc<Segment>, now_ms: i64) {
        self.places.clear();
        self.active.seal();
        // Add the sealed segment to the LRU list, so that it is unloaded even if never read again.
        self.shared.touch(&self.active);
        self.active = Arc::clone(&created);
        self.first_timestamp = None;
        self.active_since_ms = now_ms;
        self.bytes_since_index = 0;
        let mut segments = self.shared.segments.load().as_ref().clone();
        segments.push(created);
        self.publish_segments(segments);
        self.dirty_directories.push(self.directory.clone());
    }

    fn write_index_files(&self) -> Result<(), StorageError> {
        let places = self
            .places
            .all()
            .map_err(|error| self.places_error(error))?;
        self.active
            .write_index_files(self.epochs.since(self.active.first_index()), &places)
            .map_err(|error| StorageError::io("write", &self.active.path("index"), error))
    }

    fn write_epochs(&self) -> Result<(), StorageError> {
        let text = self.epochs.encode_offsets();
        // Skip an unchanged file: replacing it frees a block, which delays other files' syncs.
        if read_whole(&*self.disk, &self.directory.join(EPOCHS_FILE))
            .is_ok_and(|old| old == text.as_bytes())
        {
            return Ok(());
        }
        // Not synced, since nothing depends on this file.
        self.replace_unsynced(EPOCHS_FILE, text.as_bytes())
    }

    /// Removes all entries from `index` on. They were never committed, so no reader has them.
    ///
    /// The file is not shortened, since it may be mapped. Instead, the bytes past the new end are
    /// zeroed and synced, so that a later scan cannot mistake them for entries. If that fails, the
    /// log rejects writes: its content is unknown until it is reopened.
    pub fn truncate_from(&mut self, index: RaftIndex) -> Result<(), StorageError> {
        if self.failed {
            return Err(StorageError::Failed);
        }
        self.cut_from(index).inspect_err(|_| self.failed = true)
    }

    fn cut_from(&mut self, index: RaftIndex) -> Result<(), StorageError> {
        assert!(
            index > self.start.index,
            "the log's start cannot be cut off"
        );
        self.secure_active()?;
        while self.active.first_index() > index {
            self.drop_active()?;
        }
        let ordinal = usize::try_from(index.0 - self.active.first_index().0).unwrap_or(usize::MAX);
        let Some(first_cut) = Places::new(self).find(&self.active, ordinal)? else {
            return Ok(());
        };
        if first_cut.entries_before() as usize != ordinal {
            // The entry is inside a compaction gap, so it is committed and must not be truncated.
            let index = index.0;
            let reason = format!("entry {index} is compacted and must not be cut off");
            return Err(StorageError::Raft(reason));
        }
        let end = self.active.end();
        let position = u64::from(first_cut.place.position);
        // The file keeps its length, so an index of the old entries would still fit it. Neither
        // that index nor the old recovery point may come back after a power failure.
        self.active.set_index_files(None);
        self.remove_if_there(&self.active.path("ridx"))?;
        self.lower_synced(position)?;
        self.disk
            .sync_dir(&self.directory)
            .map_err(|error| self.io_error("sync", error))?;
        self.places
            .truncate(|place| place.entries as usize <= ordinal)
            .map_err(|error| self.places_error(error))?;
        self.epochs.truncate_from(index);
        let next_offset = self
            .places
            .last()
            .map_or(self.active.base_offset(), |place| {
                self.active.base_offset() + i64::from(place.relative_next_offset)
            });
        let (max_timestamp, max_timestamp_offset) =
            super::recovery::max_timestamp(&self.active, position, next_offset)
                .map_err(|error| StorageError::io("read", &self.active.path("log"), error))?;
        self.active.truncate_to(&SegmentSummary {
            log_bytes: position,
            next_offset,
            max_timestamp,
            max_timestamp_offset,
            ..self.active.summary()
        });
        self.active
            .zero_behind(end)
            .and_then(|()| self.reset_first_timestamp())
            .map_err(|error| StorageError::io("truncate", &self.active.path("log"), error))
    }

    /// Recomputes `first_timestamp` as opening the log does. `active_since_ms` keeps the time of
    /// the latest roll, as in Kafka's truncation; it matters only for batches without timestamps.
    fn reset_first_timestamp(&mut self) -> std::io::Result<()> {
        self.first_timestamp = super::recovery::first_timestamp(&self.active)?;
        Ok(())
    }

    /// Lowers the synced point and the recovery point to `position`. Call this before truncating
    /// there, since recovery treats missing synced bytes as corruption.
    fn lower_synced(&mut self, position: u64) -> Result<(), StorageError> {
        let end = SyncedPoint {
            base_offset: self.active.base_offset(),
            position,
        };
        self.synced = self.synced.min(end);
        self.truncations += 1;
        if self.recovery_point > end {
            if self.replace_recovery_point(true).is_err() {
                // A full disk may have no room for the new file, and a truncation frees none.
                // Without a recovery point the next opening is more lenient, which is safe.
                self.remove_if_there(&self.directory.join(RECOVERY_POINT_FILE))?;
                self.recovery_point = SyncedPoint::default();
            }
            self.disk
                .sync_dir(&self.directory)
                .map_err(|error| self.io_error("sync", error))?;
        }
        Ok(())
    }

    /// Undoes the last roll: removes the active segment and makes the one before it active again.
    fn drop_active(&mut self) -> Result<(), StorageError> {
        let mut segments = self.shared.segments.load().as_ref().clone();
        let dropped = segments.pop();
        let Some(last) = segments.last().cloned() else {
            return Ok(());
        };
        let places = self.all_places(&last)?;
        // Reset the synced point, since a later segment may reuse this one's base offset.
        self.lower_synced(0)?;
        self.publish_segments(segments);
        if let Some(dropped) = dropped {
            dropped
                .remove_files()
                .map_err(|error| self.io_error("remove a segment of", error))?;
        }
        // Sync the removal. If the file reappeared after a crash, the previous segment would count
        // as sealed, and its upcoming truncation would look like corruption.
        self.disk.sync_dir(&self.directory).map_err(|error| {
            self.failed = true;
            self.io_error("sync", error)
        })?;
        self.epochs.truncate_from(self.active.first_index());
        // Load the sparse index now, before its files become stale.
        last.with_index(|_| ());
        // A sealed `Segment` keeps its entry index permanently, so create a new one for appends.
        let reopened = Arc::new(Segment::with_summary(
            Arc::clone(&self.disk),
            &self.directory,
            &last.summary(),
            reserve_bytes(self.config.segment_bytes),
        ));
        reopened.set_index(last.with_index(Clone::clone));
        reopened.keep_zeros_of(&last);
        reopened.note_writes(last.write_times());
        reopened.share_aborted(last.aborted());
        self.remove_if_there(&reopened.path("ridx"))?;
        self.places.clear();
        self.places = places.into();
        self.active = Arc::clone(&reopened);
        let mut segments = self.shared.segments.load().as_ref().clone();
        segments.pop();
        segments.push(reopened);
        self.publish_segments(segments);
        self.bytes_since_index = 0;
        self.reset_first_timestamp()
            .map_err(|error| StorageError::io("read", &last.path("log"), error))
    }

    pub(super) fn remove_if_there(&self, path: &Path) -> Result<(), StorageError> {
        match self.disk.remove_file(path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(StorageError::io("remove", path, error))
            }
            _ => Ok(()),
        }
    }

    /// Syncs everything and writes the index files, so that the next open need not scan.
    pub fn close(&mut self) -> Result<(), StorageError> {
        if self.failed {
            return Err(StorageError::Failed);
        }
        if let Some(ticket) = self.sync_ticket() {
            ticket.run().inspect_err(|_| self.failed = true)?;
            self.synced(ticket.scope());
        }
        self.leave_journal()?;
        self.write_recovery_point()?;
        self.write_epochs()?;
        self.write_index_files()
    }
}

pub(super) fn reserve_bytes(segment_bytes: u64) -> u64 {
    segment_bytes.min(i32::MAX as u64)
}

pub(super) fn frame_of(position: u64, header: &BatchHeader) -> AppendedFrame {
    AppendedFrame {
        position: u32::try_from(position).unwrap_or(u32::MAX),
        size: u32::try_from(header.size_in_bytes()).unwrap_or(u32::MAX),
        last_offset: header.last_offset(),
        next_offset: header.next_offset(),
        max_timestamp: header.largest_timestamp(),
        entries: header.entry_count(),
        is_internal: header.is_internal(),
    }
}

/// Appends the index entry for `frame`, which must follow the last frame in `places`.
pub(super) fn push_place(
    places: &mut Vec<FramePlace>,
    frame: &AppendedFrame,
    base_offset: i64,
    prefix_crc: u32,
) {
    places.push(place_after(places.last(), frame, base_offset, prefix_crc));
}

fn place_after(
    last: Option<&FramePlace>,
    frame: &AppendedFrame,
    base_offset: i64,
    prefix_crc: u32,
) -> FramePlace {
    let before = last.map_or(0, |last| last.entries);
    FramePlace {
        position: frame.position,
        relative_next_offset: u32::try_from(frame.next_offset - base_offset).unwrap_or(u32::MAX),
        prefix_crc,
        entries: before.saturating_add(frame.entries),
    }
}

/// The number of Raft entries in `places`, which must begin at a segment's first frame.
pub(super) fn entry_count(places: &[FramePlace]) -> usize {
    places.last().map_or(0, |last| last.entries as usize)
}
