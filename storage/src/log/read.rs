//! Reads the log for fetches and time queries, on any thread and without the log's owner.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use streamgauge_protocol::batch::{BATCH_PREFIX_BYTES, Pieces};
use streamgauge_protocol::memory::Wait;

use super::Shared;
use crate::error::Corruption;
use crate::frames::{Frame, Frames, Run};
use crate::segment::{NO_TIMESTAMP, Segment, Source};

/// The minimum read size, so that skipping from an index entry to the wanted batch does not take
/// one read per batch.
const READ_BYTES_MIN: usize = 8 * 1024;

/// Reads a log up to a limit that the caller passes: the high watermark or the last stable offset.
#[derive(Clone)]
pub struct LogReader {
    pub(super) shared: Arc<Shared>,
    checks: bool,
    pub(super) source: Source,
}

/// The result of a read: whole batches, one after another.
#[derive(Debug, Clone, Default)]
pub struct ReadSlices {
    /// The batches' bytes. There is more than one slice if internal frames lie between the batches,
    /// or if the file is not mapped.
    pub slices: Vec<Bytes>,
    pub bytes: usize,
    /// The offset at which to continue reading, usually the one after the last batch. It is the
    /// requested offset if there was nothing to read.
    pub next_offset: i64,
    /// Whether the byte limit ended the read, so more data is available.
    pub limited: bool,
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(
        "offset {offset} is outside the log, which holds {log_start_offset} to {log_end_offset}"
    )]
    OffsetOutOfRange {
        offset: i64,
        log_start_offset: i64,
        log_end_offset: i64,
    },
    #[error("the log cannot be read: {0}")]
    Io(#[from] io::Error),
}

/// The result of an offset lookup by timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimestampOffset {
    pub timestamp: i64,
    pub offset: i64,
    pub leader_epoch: i32,
}

impl LogReader {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            checks: false,
            source: Source::Disk,
        }
    }

    /// A reader that verifies each batch's checksum, and reports corruption to the log's owner.
    /// Consumers verify checksums themselves; broker code that acts on records must use this.
    pub fn checking(&self) -> Self {
        Self {
            checks: true,
            ..self.clone()
        }
    }

    /// A reader of the log's current segments. It includes appends until the next roll, but ignores
    /// retention and compaction: removed files keep their disk space until it is dropped.
    pub fn snapshot(&self) -> Self {
        let segments = Vec::clone(&self.shared.segments.load());
        Self::new(Arc::new(Shared::new(segments, self.log_start_offset())))
    }

    /// Runs `look`, which may call [`Self::read`] and [`Self::aborted_transactions`], without
    /// blocking on the disk. Returns `None` if it needs the disk; then retry on a thread that may
    /// block.
    pub fn without_waiting<T>(
        &self,
        look: impl FnOnce(&Self) -> Result<T, ReadError>,
    ) -> Option<Result<T, ReadError>> {
        let may_wait = |segment: &Arc<Segment>| segment.disk().reads_may_wait();
        if !self.shared.segments.load().last().is_some_and(may_wait) {
            return Some(look(self));
        }
        let from_memory = Self {
            source: Source::Memory,
            ..self.clone()
        };
        match look(&from_memory) {
            Err(ReadError::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => None,
            found => Some(found),
        }
    }

    pub fn log_start_offset(&self) -> i64 {
        self.shared.log_start_offset.load(Ordering::Acquire)
    }

    /// The offset after the last record that is written, committed or not.
    pub fn log_end_offset(&self) -> i64 {
        self.shared
            .segments
            .load()
            .last()
            .map_or(0, |segment| segment.next_offset())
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

    /// Reads whole batches, beginning with the one that contains `offset`, up to `offset_limit`
    /// (exclusive) and `bytes_max` bytes. With `at_least_one`, the first batch may exceed that
    /// size.
    pub fn read(
        &self,
        offset: i64,
        bytes_max: usize,
        offset_limit: i64,
        at_least_one: bool,
    ) -> Result<ReadSlices, ReadError> {
        let segments = self.shared.segments.load();
        let (log_start_offset, log_end_offset) = (self.log_start_offset(), self.log_end_offset());
        if offset < log_start_offset || offset > log_end_offset {
            return Err(ReadError::OffsetOutOfRange {
                offset,
                log_start_offset,
                log_end_offset,
            });
        }
        let mut found = ReadSlices {
            next_offset: offset,
            ..ReadSlices::default()
        };
        if offset >= offset_limit {
            return Ok(found);
        }
        for segment in segments.iter().skip(segment_at(&segments, offset)) {
            self.touch(segment);
            read_segment(
                self,
                segment,
                offset,
                bytes_max,
                offset_limit,
                at_least_one,
                &mut found,
            )
            .map_err(|error| self.failed(error))?;
            if !found.slices.is_empty() || found.limited {
                break;
            }
        }
        Ok(found)
    }

    /// The first record at or after the log's start whose timestamp is at least `timestamp`, below
    /// `offset_limit` (`UnifiedLog.fetchOffsetByTimestamp`).
    pub fn offset_for_timestamp(
        &self,
        timestamp: i64,
        offset_limit: i64,
    ) -> Result<Option<TimestampOffset>, ReadError> {
        let start = self.log_start_offset();
        let segments = self.shared.segments.load();
        let candidates = segments.iter().filter(|segment| {
            let (max_timestamp, _) = segment.max_timestamp();
            max_timestamp >= timestamp && segment.next_offset() > start
        });
        for segment in candidates {
            self.shared.touch(segment);
            let (from, from_offset) = segment.with_index(|index| {
                index.time_before(timestamp).map_or((0, 0), |entry| {
                    let position = index.position_before(entry.relative_offset);
                    (position, i64::from(entry.relative_offset))
                })
            });
            // Do not read entries past the limit: they may be truncated at any time.
            let mut next_offset = segment.base_offset() + from_offset;
            let mut frames = Frames::new(segment, u64::from(from), usize::MAX);
            loop {
                if next_offset >= offset_limit {
                    return Ok(None);
                }
                let Some(frame) = frames.next().map_err(|error| self.failed(error))? else {
                    break;
                };
                next_offset = frame.header.next_offset();
                let may_hold = !frame.header.is_internal()
                    && frame.header.max_timestamp >= timestamp
                    && frame.header.last_offset() >= start;
                if !may_hold {
                    continue;
                }
                let found = record_where(&frame.bytes(), start, timestamp)?;
                if found.is_some() {
                    return Ok(found.filter(|found| found.offset < offset_limit));
                }
            }
        }
        Ok(None)
    }

    /// The first record that has the largest timestamp of the log (KIP-734).
    pub fn max_timestamp(&self, offset_limit: i64) -> Result<Option<TimestampOffset>, ReadError> {
        let start = self.log_start_offset();
        let segments = self.shared.segments.load();
        let mut largest: Option<(i64, &Arc<Segment>)> = None;
        for segment in segments.iter() {
            let (timestamp, _) = segment.max_timestamp();
            let larger = largest.is_none_or(|(other, _)| timestamp > other);
            if timestamp != NO_TIMESTAMP && larger && segment.next_offset() > start {
                largest = Some((timestamp, segment));
            }
        }
        let Some((timestamp, _)) = largest else {
            return Ok(None);
        };
        self.offset_for_timestamp(timestamp, offset_limit)
    }

    /// Marks a segment as recently used before a read. Evicting another segment is slow, so a
    /// memory-only read marks only segments that are already loaded.
    pub(super) fn touch(&self, segment: &Arc<Segment>) {
        if self.source == Source::Disk || segment.is_mapped() {
            self.shared.touch(segment);
        }
    }
}

/// The index in `segments` of the one that holds an offset.
pub(super) fn segment_at(segments: &[Arc<Segment>], offset: i64) -> usize {
    segments
        .partition_point(|segment| segment.base_offset() <= offset)
        .saturating_sub(1)
}

fn read_segment(
    reader: &LogReader,
    segment: &Segment,
    offset: i64,
    bytes_max: usize,
    offset_limit: i64,
    at_least_one: bool,
    found: &mut ReadSlices,
) -> io::Result<()> {
    if segment.base_offset() >= offset_limit {
        return Ok(());
    }
    let from = segment.position_before(offset, reader.source)?;
    let read_bytes = bytes_max.max(READ_BYTES_MIN);
    let mut frames = Frames::new(segment, u64::from(from), read_bytes).from(reader.source);
    let mut last_batch = None;
    let mut run = Run::default();
    let mut next_offset = None;
    let sealed_end = segment.is_sealed().then(|| segment.next_offset());
    // Do not read entries past the limit: they may be truncated at any time.
    while next_offset.is_none_or(|next| next < offset_limit) {
        let frame = match frames.next() {
            Ok(Some(frame)) => frame,
            // Check the last batch against the segment's end offset. If it is also the first one
            // read, no earlier batch verifies its offset, and a wrong offset would make the reader
            // skip it.
            Ok(None)
                if sealed_end
                    .zip(next_offset)
                    .is_some_and(|(end, next)| end != next) =>
            {
                return Err(segment.damage(segment.end(), "the last batch has a wrong offset"));
            }
            Ok(None) => break,
            // Return the batches before an unreadable sector. The next read gets the error.
            Err(error) if found.bytes > 0 && Corruption::within(&error).is_some() => {
                found.limited = true;
                break;
            }
            Err(error) => return Err(error),
        };
        // Check the base offset: consumers rely on it, and the batch checksum does not cover it.
        let base_offset = frame.header.base_offset;
        if next_offset.is_some_and(|next| next != base_offset)
            || base_offset < segment.base_offset()
            || frame.header.next_offset() > segment.next_offset()
        {
            return Err(segment.damage(
                frame.position,
                format!("offset {base_offset} does not follow"),
            ));
        }
        next_offset = Some(frame.header.next_offset());
        if frame.header.is_internal() {
            // Verify the checksum here, since no consumer receives this frame. One flipped bit can
            // make a batch look like a compaction gap.
            check(segment, &frame)?;
            found.slices.extend(run.take());
            // Advance past a compaction gap, even if it extends to `offset_limit`.
            let passed = frame.header.next_offset().min(offset_limit);
            found.next_offset = found.next_offset.max(passed);
            continue;
        }
        if frame.header.last_offset() < offset {
            continue;
        }
        if frame.header.last_offset() >= offset_limit {
            break;
        }
        let first = found.bytes == 0;
        if found.bytes + frame.size() > bytes_max && !(first && at_least_one) {
            found.limited = true;
            break;
        }
        if reader.checks {
            check(segment, &frame)?;
        }
        found.bytes += frame.size();
        frames.limit_reads(bytes_max.saturating_sub(found.bytes));
        found.next_offset = frame.header.next_offset();
        last_batch = Some(frame.position);
        found.slices.extend(run.add(frame));
    }
    if let Some(position) = last_batch {
        segment.note_read(position, found.next_offset);
    }
    found.slices.extend(run.take());
    Ok(())
}

fn check(segment: &Segment, frame: &Frame) -> io::Result<()> {
    let bytes = frame.bytes();
    let body = bytes.get(BATCH_PREFIX_BYTES..).unwrap_or_default();
    frame
        .header
        .verify_crc(body)
        .map_err(|error| segment.damage(frame.position, error))
}

/// The first record of a batch that is at or after both `offset` and `timestamp`.
pub(super) fn record_where(
    batch: &Bytes,
    offset: i64,
    timestamp: i64,
) -> io::Result<Option<TimestampOffset>> {
    let unreadable = |error: String| io::Error::new(io::ErrorKind::InvalidData, error);
    let pieces = Pieces::open(batch, Wait::Bounded);
    let pieces = pieces.map_err(|error| unreadable(error.to_string()))?;
    let leader_epoch = pieces.header().partition_leader_epoch;
    for piece in pieces {
        let piece = piece.map_err(|error| unreadable(error.to_string()))?;
        for record in piece.iter() {
            let record = record.map_err(|error| unreadable(error.to_string()))?;
            if record.offset >= offset && record.timestamp >= timestamp {
                return Ok(Some(TimestampOffset {
                    timestamp: record.timestamp,
                    offset: record.offset,
                    leader_epoch,
                }));
            }
        }
    }
    Ok(None)
}
