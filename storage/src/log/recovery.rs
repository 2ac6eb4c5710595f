//! Opens an existing log, and recovers it after a crash.
//!
//! A sealed segment was synced before the next one was created, and its `.ridx` file describes its
//! content. One without a usable `.ridx` is scanned, and any invalid data in it is corruption.
//!
//! The last segment is trusted if the log was closed cleanly (its `.ridx` exists and matches), and
//! scanned otherwise. A frame is valid if its checksum matches, its offset is contiguous and its
//! term does not decrease. A torn tail is truncated only past the recovery point, up to which the
//! file is known to be synced; a crash cannot damage earlier bytes. (Unsynced bytes may survive in
//! any order, so intact frames after the damage prove nothing.) Far before that point, only headers
//! are scanned: readers verify the rest, as in a sealed segment.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use streamgauge_protocol::batch::{BATCH_HEADER_BYTES, BATCH_PREFIX_BYTES};

use super::append::{entry_count, frame_of, push_place, reserve_bytes};
use super::checkpoints::{
    RECOVERY_POINT_FILE, RecoveryPoint, StartCheckpoint, read_recovery_point,
};
use super::create::{METADATA_FILE, remove_log};
use super::roll::Postponement;
use super::{Log, LogConfig, LogStart, Shared, SyncedPoint, compaction};
use crate::disk::{Disk, rewrite};
use crate::epochs::EpochTable;
use crate::error::{Corruption, StorageError};
use crate::frames::Frames;
use crate::ids::{RaftIndex, Term};
use crate::raft_index::{self, FramePlace, SegmentSummary};
use crate::segment::{NO_TIMESTAMP, Segment, base_offset_of, file_name, read_whole, replace_file};
use crate::segment_index::SparseIndex;

/// Bytes that are read at once when checking whether a tail is nothing but zeros.
const TAIL_READ_BYTES: usize = 256 * 1024;

/// The scan verifies checksums starting this many bytes before the recovery point.
const VERIFIED_BYTES: u64 = if cfg!(test) { 1 << 20 } else { 64 << 20 };

/// What recovery found while opening a log.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Bytes of a torn tail that were cut off.
    pub truncated_bytes: u64,
    /// Entries that were scanned because the log was not closed cleanly.
    pub scanned_entries: u64,
    /// Corruption other than a torn tail. The log ends before it, and must not be written to,
    /// because the rest of the file was not truncated.
    pub corruption: Option<Corruption>,
}

impl Log {
    /// Opens a log, recovers its tail and reports what was found.
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: &Path,
        config: LogConfig,
        now_ms: i64,
    ) -> Result<(Self, RecoveryReport), StorageError> {
        Opening {
            directory,
            config,
            recovery_point: read_recovery_point(&*disk, directory),
            disk,
            aborted_files: BTreeSet::new(),
            orphans: Vec::new(),
            report: RecoveryReport::default(),
        }
        .open(now_ms)
    }
}

/// The largest timestamp of the batches before position `end`, and the last offset of the first
/// batch that has it. `next_offset` is the base offset of the batch at `end`.
pub(super) fn max_timestamp(
    segment: &Segment,
    end: u64,
    next_offset: i64,
) -> io::Result<(i64, i64)> {
    if segment.max_timestamp().1 < next_offset {
        return Ok(segment.max_timestamp());
    }
    let base = segment.base_offset();
    let relative = u32::try_from(next_offset - base).unwrap_or(0);
    let (mut largest, from) = segment.with_index(|index| match index.time_below(relative) {
        Some(entry) => (
            (entry.timestamp, base + i64::from(entry.relative_offset)),
            index.position_before(entry.relative_offset),
        ),
        None => ((NO_TIMESTAMP, -1), 0),
    });
    let mut frames = Frames::new(segment, u64::from(from), usize::MAX);
    while let Some(frame) = frames.next()? {
        if frame.position >= end {
            break;
        }
        let timestamp = frame.header.largest_timestamp();
        if !frame.header.is_internal() && timestamp > largest.0 {
            largest = (timestamp, frame.header.last_offset());
        }
    }
    Ok(largest)
}

/// The working state of `Log::open`.
struct Opening<'a> {
    disk: Arc<dyn Disk>,
    directory: &'a Path,
    config: LogConfig,
    recovery_point: RecoveryPoint,
    /// The base offsets of the segments that have a `.txnindex` file.
    aborted_files: BTreeSet<i64>,
    /// The `.txnindex` files whose segment no longer exists.
    orphans: Vec<PathBuf>,
    report: RecoveryReport,
}

/// A segment that recovery has loaded or scanned.
struct Found {
    segment: Segment,
    places: Vec<FramePlace>,
    /// The bytes written since the last sparse index entry.
    bytes_since_index: u32,
    first_timestamp: Option<i64>,
    file_bytes: u64,
}

impl Opening<'_> {
    fn open(mut self, now_ms: i64) -> Result<(Log, RecoveryReport), StorageError> {
        let mut checkpoint = StartCheckpoint::read(&*self.disk, self.directory)?;
        if checkpoint.replacing {
            self.finish_replacing(&mut checkpoint)?;
        }
        let StartCheckpoint {
            start,
            log_start_offset,
            ..
        } = checkpoint;
        let mut bases = self.segment_bases(start)?;
        let lost_end = self.lost_end(start, &bases);
        let active_base = bases.pop().unwrap_or(start.offset);
        let mut segments = Vec::with_capacity(bases.len() + 1);
        let mut epochs = EpochTable::default();
        let mut next = (start.index.next(), start.offset);
        let mut cut_short = false;
        let mut replaced = Vec::new();
        for base in bases {
            if base < next.1 {
                // Compaction has merged this segment into the previous one, so it is a leftover.
                replaced.push(base);
                continue;
            }
            let segment = self.open_sealed(base, next, &mut epochs)?;
            next = (
                RaftIndex(segment.first_index().0 + segment.entry_count() as u64),
                segment.next_offset(),
            );
            segments.push(Arc::new(segment));
            if self.report.corruption.is_some() {
                cut_short = true;
                break;
            }
        }
        if !cut_short && active_base != next.1 {
            self.report.corruption = Some(self.missing_segment(active_base, next.1));
            cut_short = true;
        }
        if !cut_short && lost_end.is_some() {
            self.report.corruption = lost_end;
            cut_short = true;
        }
        if !cut_short {
            self.remove_replaced(&replaced)?;
        }
        let active_base = if cut_short { next.1 } else { active_base };
        let found = self.open_active(active_base, next, &mut epochs, cut_short)?;
        let active = Arc::new(found.segment);
        segments.push(Arc::clone(&active));
        let end = SyncedPoint {
            base_offset: active.base_offset(),
            position: active.end(),
        };
        let recovery_point = self.recovery_point.synced;
        let compacted_to = compaction::read_checkpoint(&*self.disk, self.directory);
        let mut log = Log {
            disk: self.disk,
            directory: self.directory.to_owned(),
            config: self.config,
            shared: Arc::new(Shared::new(segments, log_start_offset.max(start.offset))),
            compactions: compaction::Gate::default(),
            active,
            places: found.places.into(),
            first_timestamp: found.first_timestamp,
            active_since_ms: now_ms,
            bytes_since_index: found.bytes_since_index,
            start,
            producers_offset: checkpoint.producers_offset,
            kept_time_ms: checkpoint.kept_time_ms,
            write_times_saved_to: super::write_times::UNSAVED,
            epochs,
            dirty_files: Vec::new(),
            dirty_directories: Vec::new(),
            failed: self.report.corruption.is_some(),
            synced: recovery_point.min(end),
            recovery_point,
            journal_key: None,
            tail: None,
            truncations: 0,
            postponement: Postponement::default(),
            is_excerpt: false,
        };
        log.shared.publish_remote(checkpoint.remote);
        log.note_compacted(compacted_to);
        // Clamp the log start offset to the log's end: the start is durable at once, but a looser
        // flush policy can lose records before it. Exempt a log that replaced another, which may
        // end before its start until it gets the rest from its leader.
        if checkpoint.producers_offset < 0 {
            let end = log.next_offset();
            log.shared.log_start_offset.fetch_min(end, Ordering::AcqRel);
        }
        if self.report.corruption.is_none() {
            log.load_write_times(now_ms)?;
            log.settle_tail(found.file_bytes, self.report.scanned_entries > 0)?;
            log.page_out();
        } else if let Err(error) = keep_recovery_point(&*log.disk, &log.directory) {
            let directory = log.directory.display();
            tracing::warn!(%directory, %error, "after a loss of power, damage may be taken for a torn tail");
        }
        Ok((log, self.report))
    }

    /// Finishes a replacement of the log that a crash interrupted, by discarding the old log.
    fn finish_replacing(&mut self, checkpoint: &mut StartCheckpoint) -> Result<(), StorageError> {
        remove_log(&*self.disk, self.directory, checkpoint.producers_offset)
            .map_err(|error| StorageError::io("replace the log in", self.directory, error))?;
        self.recovery_point = RecoveryPoint::default();
        checkpoint.replacing = false;
        checkpoint.write(&*self.disk, self.directory)
    }

    /// Reports corruption if the recovery point lies in a missing segment past the last one.
    fn lost_end(&self, start: LogStart, bases: &[i64]) -> Option<Corruption> {
        let SyncedPoint {
            base_offset,
            position,
        } = self.recovery_point.synced;
        let is_missing = base_offset >= start.offset && bases.last() < Some(&base_offset);
        (position > 0 && is_missing).then(|| Corruption {
            file: self.directory.join(file_name(base_offset, "log")),
            position: 0,
            reason: format!("it is missing, and bytes up to position {position} were synced"),
        })
    }

    /// Removes the files that a crash left behind: segments already replaced by compaction, and
    /// `.txnindex` files of removed segments.
    fn remove_replaced(&self, bases: &[i64]) -> Result<(), StorageError> {
        let failed = |error| StorageError::io("remove", self.directory, error);
        for path in &self.orphans {
            self.disk.remove_file(path).map_err(failed)?;
        }
        for base in bases {
            let segment = self.segment(&empty_summary(*base, RaftIndex::default()));
            segment.remove_replaced_files().map_err(failed)?;
        }
        Ok(())
    }

    /// Lists the segments' base offsets in ascending order. Removes segments before the log's
    /// start, which a crash between moving the start and removing them leaves behind.
    fn segment_bases(&mut self, start: LogStart) -> Result<Vec<i64>, StorageError> {
        let failed = |error| StorageError::io("list", self.directory, error);
        let mut bases: Vec<i64> = Vec::new();
        let names = self.disk.list(self.directory).map_err(failed)?;
        for name in &names {
            if name.ends_with(".tmp") || name.ends_with(compaction::ENDING) {
                let path = self.directory.join(name);
                self.disk.remove_file(&path).map_err(failed)?;
            } else if let Some(base) = base_offset_of(name, "log") {
                bases.push(base);
            }
        }
        let (aborted_files, orphans) = super::aborted::index_files(&names, &bases);
        self.orphans = Vec::from_iter(orphans.into_iter().map(|name| self.directory.join(name)));
        for base in bases.iter().filter(|base| **base < start.offset) {
            let summary = empty_summary(*base, RaftIndex::default());
            self.segment(&summary).remove_files().map_err(failed)?;
        }
        bases.sort_unstable();
        bases.retain(|base| *base >= start.offset);
        self.aborted_files = aborted_files;
        Ok(bases)
    }

    /// Opens a segment from its `.ridx` file, without a scan. `None` if that file is corrupt, or
    /// does not match the log file and the preceding segments.
    fn trusted(
        &self,
        base: i64,
        next: (RaftIndex, i64),
        file_bytes: u64,
        epochs: &mut EpochTable,
    ) -> Option<Segment> {
        let path = self.directory.join(file_name(base, "ridx"));
        let file = self.disk.open(&path).ok()?;
        let head = raft_index::read_head(&*file).ok()??;
        let summary = head.summary;
        let fits = summary.base_offset == base
            && summary.first_index == next.0
            && base == next.1
            && summary.log_bytes <= file_bytes;
        if !fits {
            return None;
        }
        let segment = self.segment(&summary);
        // Zeros may follow: a truncation does not shorten the file, since it may be mapped.
        if !self.is_zero(&segment, file_bytes).ok()? {
            return None;
        }
        if head.files.entries > 0 {
            epochs.extend(&head.epochs)?;
        }
        segment.set_index_files(Some(head.files));
        Some(segment)
    }

    fn open_sealed(
        &mut self,
        base: i64,
        next: (RaftIndex, i64),
        epochs: &mut EpochTable,
    ) -> Result<Segment, StorageError> {
        let path = self.directory.join(file_name(base, "log"));
        let file_bytes = self
            .disk
            .open(&path)
            .and_then(|file| file.len())
            .map_err(|error| StorageError::io("open", &path, error))?;
        if base != next.1 {
            self.report.corruption = Some(self.missing_segment(base, next.1));
        } else if let Some(segment) = self.trusted(base, next, file_bytes, epochs) {
            if segment.end() < file_bytes {
                segment
                    .file()
                    .and_then(|file| file.set_len(segment.end()))
                    .map_err(|error| StorageError::io("truncate", &path, error))?;
            }
            segment.seal();
            return Ok(segment);
        }
        // Ignore any recovery point in this segment: compaction may have moved its frames since.
        let found = self.scan(base, next, (0, file_bytes), epochs)?;
        let end = found.segment.end();
        if end < file_bytes
            && self.report.corruption.is_none()
            && self.is_zero(&found.segment, file_bytes)?
        {
            // Trim the zeros left by a truncation of the then active segment. It is not mapped yet.
            found
                .segment
                .file()
                .and_then(|file| file.set_len(end))
                .map_err(|error| StorageError::io("truncate", &path, error))?;
        } else if end < file_bytes && self.report.corruption.is_none() {
            // A sealed segment was synced, so this damage did not happen in a crash.
            self.report.corruption = Some(Corruption {
                file: path,
                position: end,
                reason: "a batch in a sealed segment is damaged".into(),
            });
        }
        let segment = found.segment;
        segment.seal();
        let since = epochs.since(segment.first_index());
        let is_written = self.report.corruption.is_none()
            && segment.write_index_files(since, &found.places).is_ok();
        if !is_written {
            segment.set_resident_places(found.places);
        }
        Ok(segment)
    }

    fn open_active(
        &mut self,
        base: i64,
        next: (RaftIndex, i64),
        epochs: &mut EpochTable,
        cut_short: bool,
    ) -> Result<Found, StorageError> {
        let path = self.directory.join(file_name(base, "log"));
        let exists = self
            .disk
            .exists(&path)
            .map_err(|error| StorageError::io("open", &path, error))?;
        if cut_short || !exists {
            // Use an empty active segment. Either the log ends early at corruption, or the file is
            // missing because a crash came before the first segment's creation was durable.
            let segment = self.segment(&empty_summary(next.1, next.0));
            if !exists && !cut_short {
                let file = self
                    .disk
                    .create(&path)
                    .map_err(|error| StorageError::io("create", &path, error))?;
                segment.keep_file(file);
            }
            segment.set_index(SparseIndex::default());
            return Ok(Found {
                segment,
                places: Vec::new(),
                bytes_since_index: 0,
                first_timestamp: None,
                file_bytes: 0,
            });
        }
        let file = self
            .disk
            .open(&path)
            .map_err(|error| StorageError::io("open", &path, error))?;
        let file_bytes = file
            .len()
            .map_err(|error| StorageError::io("open", &path, error))?;
        let synced = self.synced_in(base);
        let trusted = self
            .trusted(base, next, file_bytes, epochs)
            .filter(|segment| segment.end() >= synced);
        if let Some((segment, places)) = trusted.and_then(with_places) {
            segment.keep_file(file);
            segment.with_index(|_| ());
            let first_timestamp = first_timestamp(&segment)
                .map_err(|error| StorageError::io("read", &path, error))?;
            return Ok(Found {
                segment,
                places,
                // The true value is unknown, so the next index entry may be up to one interval
                // late.
                bytes_since_index: 0,
                first_timestamp,
                file_bytes,
            });
        }
        let found = self.scan(base, next, (synced, file_bytes), epochs)?;
        found.segment.keep_file(file);
        let end = found.segment.end();
        self.report.scanned_entries += found.places.len() as u64;
        if end < synced {
            self.report.corruption = Some(Corruption {
                file: path,
                position: end,
                reason: format!("bytes up to position {synced} were synced"),
            });
        } else {
            self.report.truncated_bytes = file_bytes - end;
        }
        Ok(found)
    }

    /// The position up to which a segment is known to have been synced.
    fn synced_in(&self, base: i64) -> u64 {
        let synced = self.recovery_point.synced;
        match synced.base_offset == base {
            true => synced.position,
            false => 0,
        }
    }

    fn missing_segment(&self, found: i64, expected: i64) -> Corruption {
        Corruption {
            file: self.directory.join(file_name(found, "log")),
            position: 0,
            reason: format!("the segment before it is missing: offset {expected} was expected"),
        }
    }

    fn segment(&self, summary: &SegmentSummary) -> Segment {
        Segment::with_summary(
            Arc::clone(&self.disk),
            self.directory,
            summary,
            reserve_bytes(self.config.segment_bytes),
        )
        .has_aborted_file(self.aborted_files.contains(&summary.base_offset))
    }

    /// Scans a segment up to its first invalid frame. Frames before position `synced` must have the
    /// terms that the recovery point records.
    fn scan(
        &mut self,
        base: i64,
        next: (RaftIndex, i64),
        (synced, file_bytes): (u64, u64),
        epochs: &mut EpochTable,
    ) -> Result<Found, StorageError> {
        let (first_index, _) = next;
        epochs.truncate_from(first_index);
        let mut last_term = epochs.latest().map_or(Term(0), |latest| latest.term);
        // Scan through a separate `Segment` that exposes the whole file. The one for readers ends
        // after the last valid frame.
        let whole = self.segment(&SegmentSummary {
            log_bytes: file_bytes,
            ..empty_summary(base, first_index)
        });
        let failed = |error| StorageError::io("read", &whole.path("log"), error);
        let mut found = Found {
            segment: self.segment(&empty_summary(base, first_index)),
            places: Vec::new(),
            bytes_since_index: 0,
            first_timestamp: None,
            file_bytes,
        };
        found.segment.set_index(SparseIndex::default());
        let mut next_offset = base;
        let mut walk = Frames::new(&whole, 0, usize::MAX);
        loop {
            let is_verified = walk.position() + VERIFIED_BYTES >= synced;
            let next = match is_verified {
                true => walk.next(),
                false => walk.next_header(),
            };
            let frame = match next {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(error) if is_torn(&error) => break,
                Err(error) => return Err(failed(error)),
            };
            let header = frame.header;
            let is_intact = || {
                header
                    .verify_crc(&frame.bytes()[BATCH_PREFIX_BYTES..])
                    .is_ok()
            };
            let term = Term::from_leader_epoch(header.partition_leader_epoch);
            let index = RaftIndex(first_index.0 + entry_count(&found.places) as u64);
            let known_term = self.recovery_point.epochs.term_of(index);
            let counts = header.base_offset == next_offset
                && header.next_offset() >= next_offset
                && term >= last_term
                && (frame.position >= synced || known_term.is_none_or(|known| known == term))
                && (!is_verified || is_intact());
            if !counts {
                break;
            }
            let appended = frame_of(frame.position, &header);
            let prefix_crc = crc32fast::hash(frame.prefix());
            push_place(&mut found.places, &appended, base, prefix_crc);
            epochs.observe(term, index, header.base_offset);
            if !header.is_internal() {
                found.first_timestamp.get_or_insert(appended.max_timestamp);
            }
            found.segment.publish(
                &[appended],
                self.config.index_interval_bytes,
                &mut found.bytes_since_index,
            );
            last_term = term;
            next_offset = header.next_offset();
        }
        Ok(found)
    }

    /// Whether the file holds nothing but zeros past the segment's end.
    fn is_zero(&self, segment: &Segment, file_bytes: u64) -> Result<bool, StorageError> {
        let failed = |error| StorageError::io("read", &segment.path("log"), error);
        let mut position = segment.end();
        while position < file_bytes {
            let len = usize::try_from(file_bytes - position).unwrap_or(usize::MAX);
            let mut bytes = vec![0; len.min(TAIL_READ_BYTES)];
            let file = segment.file().map_err(failed)?;
            file.read_at(position, &mut bytes)
                .map_err(|error| failed(Corruption::mark(error, &segment.path("log"), position)))?;
            if bytes.iter().any(|byte| *byte != 0) {
                return Ok(false);
            }
            position += bytes.len() as u64;
        }
        Ok(true)
    }
}

impl Log {
    /// Truncates the bytes that recovery rejected, and marks the rest for the next sync. After a
    /// process crash, the tail may be only in the page cache, and records that are served must not
    /// be lost later.
    fn settle_tail(&mut self, file_bytes: u64, scanned: bool) -> Result<(), StorageError> {
        let directory = self.directory.clone();
        let failed = |error| StorageError::io("recover", &directory, error);
        let end = self.active.end();
        // The file is not mapped yet, so it is safe to shorten it.
        if file_bytes > end {
            let file = self.active.file().map_err(failed)?;
            file.set_len(end).map_err(failed)?;
        }
        // From here on the segment grows, and a stale index file must not be trusted.
        self.remove_if_there(&self.active.path("ridx"))?;
        if scanned || file_bytes > end {
            let file = self.active.file().map_err(failed)?;
            rewrite(&*file, end - self.unsynced_bytes()..end).map_err(failed)?;
            self.mark_dirty(file);
        }
        // The process may have died before the first ticket was run. The file that says which topic
        // the directory belongs to must not be lost after records in it are acknowledged.
        let metadata = self.directory.join(METADATA_FILE);
        if self.synced == SyncedPoint::default() && self.disk.exists(&metadata).map_err(failed)? {
            let file = self.disk.open(&metadata).map_err(failed)?;
            rewrite(&*file, 0..file.len().map_err(failed)?).map_err(failed)?;
            self.mark_dirty(file);
        }
        // Sync the directory: an interrupted truncation may have removed a segment without making
        // that durable, and the segment must not reappear after newer entries.
        self.dirty_directories.push(self.directory.clone());
        Ok(())
    }
}

/// Loads the frame locations of a segment that will be appended to; `None` if any is corrupt.
fn with_places(segment: Segment) -> Option<(Segment, Vec<FramePlace>)> {
    let count = segment.frame_count();
    let mut places = Vec::with_capacity(count);
    while places.len() < count {
        let (_, block) = segment.places_around(places.len()).ok()??;
        places.extend(block);
    }
    Some((segment, places))
}

fn empty_summary(base_offset: i64, first_index: RaftIndex) -> SegmentSummary {
    SegmentSummary {
        base_offset,
        first_index,
        log_bytes: 0,
        next_offset: base_offset,
        max_timestamp: NO_TIMESTAMP,
        max_timestamp_offset: -1,
    }
}

/// Timestamp of the first batch that has records.
pub(super) fn first_timestamp(segment: &Segment) -> io::Result<Option<i64>> {
    let mut frames = Frames::new(segment, 0, BATCH_HEADER_BYTES);
    while let Some(frame) = frames.next()? {
        if !frame.header.is_internal() {
            return Ok(Some(frame.header.largest_timestamp()));
        }
    }
    Ok(None)
}

fn is_torn(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
    )
}

/// Makes the recovery point file durable, as it may not be synced yet. Recovery needs it to
/// distinguish corruption from a torn tail.
fn keep_recovery_point(disk: &dyn Disk, directory: &Path) -> std::io::Result<()> {
    let path = directory.join(RECOVERY_POINT_FILE);
    if disk.exists(&path)? {
        let bytes = read_whole(disk, &path)?;
        replace_file(disk, &path, &bytes)?;
        disk.sync_dir(directory)?;
    }
    Ok(())
}
