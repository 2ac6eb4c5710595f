//! Ages a log by the times at which this replica wrote it, instead of by its records' timestamps.
//!
//! Every segment tracks its write times in memory. The owner saves them from time to time:
//!
//! ```text
//! write-times-checkpoint   0 | committed end offset, first and last write time: a line for each
//!                          segment | crc32
//! ```
//!
//! The file is never synced, and earlier versions ignore it. Records that it does not cover count
//! as written when the log was opened, so its loss can only delay a deletion. File modification
//! times are not used, since compaction and backups change them.

use std::sync::atomic::Ordering;

use super::checkpoints::{checked, overwrite, with_checksum};
use super::{Log, LogReader, Shared};
use crate::error::StorageError;
use crate::segment::{NO_TIMESTAMP, Segment, read_whole};

pub(super) const WRITE_TIMES_FILE: &str = "write-times-checkpoint";

/// The value of `Log::write_times_saved_to` while the file does not match the segments.
pub(super) const UNSAVED: i64 = -1;

impl Shared {
    pub(super) fn ages_by_write_time(&self) -> bool {
        self.ages_by_write_time.load(Ordering::Relaxed)
    }

    /// The time from which a segment's age counts, or [`NO_TIMESTAMP`].
    pub(super) fn newest_time(&self, segment: &Segment) -> i64 {
        let (written_ms, (timestamp, _)) = (segment.write_times().1, segment.max_timestamp());
        match self.ages_by_write_time() {
            true => written_ms,
            // Cap at the write time: the remote store keeps the records, so a future timestamp need
            // not keep them on the local disk.
            false if self.awaits_uploads.load(Ordering::Relaxed) => timestamp.min(written_ms),
            false => timestamp,
        }
    }
}

impl LogReader {
    /// The base offset of the first segment that this replica has written to since `time_ms`.
    pub fn first_written_since(&self, time_ms: i64) -> Option<i64> {
        let segments = self.shared.segments.load();
        let found = segments.iter().find(|it| it.write_times().1 >= time_ms);
        found.map(|segment| segment.base_offset())
    }
}

impl Log {
    /// If on, retention, `segment.ms` and the compaction lags count from when this replica appended
    /// the records. The owner must then call [`Self::save_write_times`] regularly.
    pub fn age_by_write_time(&mut self, is_on: bool) {
        let flag = &self.shared.ages_by_write_time;
        flag.store(is_on, Ordering::Relaxed);
    }

    /// Whether [`Self::save_write_times`] has anything to do.
    pub fn has_unsaved_write_times(&self, high_watermark: i64) -> bool {
        self.shared.ages_by_write_time() && self.write_times_saved_to < high_watermark
    }

    /// Saves the write times of committed records only, since uncommitted ones may be replaced.
    pub fn save_write_times(&mut self, high_watermark: i64) -> Result<(), StorageError> {
        if !self.has_unsaved_write_times(high_watermark) {
            return Ok(());
        }
        let mut body = "0\n".to_owned();
        for segment in self.shared.segments.load().iter() {
            let end = segment.next_offset().min(high_watermark);
            let (first_ms, last_ms) = segment.write_times();
            if end > segment.base_offset() {
                body += &format!("{end} {first_ms} {last_ms}\n");
            }
        }
        let path = self.directory.join(WRITE_TIMES_FILE);
        overwrite(&*self.disk, &path, with_checksum(body).into_bytes())
            .map_err(|error| StorageError::io("write", &path, error))?;
        self.write_times_saved_to = high_watermark;
        Ok(())
    }

    /// Restores the segments' write times from the checkpoint after the log is opened.
    pub(super) fn load_write_times(&mut self, now_ms: i64) -> Result<(), StorageError> {
        let path = self.directory.join(WRITE_TIMES_FILE);
        let bytes = read_whole(&*self.disk, &path).unwrap_or_default();
        let mut saved = parse(&bytes).unwrap_or_default();
        let end = self.next_offset();
        if saved.last().is_some_and(|line| line.end > end) {
            // Remove the file: deferred syncs lost committed records, whose offsets will be reused.
            self.remove_if_there(&path)?;
            saved.retain(|line| line.end <= end);
        } else {
            self.write_times_saved_to = saved.last().map_or(0, |line| line.end);
        }
        let segments = self.shared.segments.load();
        for segment in segments.iter() {
            let (base, end) = (segment.base_offset(), segment.next_offset());
            // A segment may span several checkpoint lines, if compaction has merged segments.
            let mut lines = saved
                .iter()
                .skip(saved.partition_point(|it| it.end <= base));
            let mut covered_to = base;
            while covered_to < end {
                let line = lines.next();
                segment.note_writes(line.map_or((now_ms, now_ms), |it| (it.first_ms, it.last_ms)));
                covered_to = line.map_or(end, |it| it.end);
            }
        }
        Ok(())
    }

    /// When the active segment's first record was written.
    pub(super) fn first_write_ms(&self) -> Option<i64> {
        let (first_ms, _) = self.active.write_times();
        (first_ms != NO_TIMESTAMP).then_some(first_ms)
    }
}

struct Line {
    end: i64,
    first_ms: i64,
    last_ms: i64,
}

fn parse(bytes: &[u8]) -> Option<Vec<Line>> {
    let lines = checked(bytes)?.lines().skip(1).map(|line| {
        let mut fields = line.split(' ');
        let mut next = || fields.next()?.parse().ok();
        Some(Line {
            end: next()?,
            first_ms: next()?,
            last_ms: next()?,
        })
    });
    lines.collect()
}
