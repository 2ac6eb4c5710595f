//! Moving the log's start: retention by size and time, and DeleteRecords.
//!
//! Only whole sealed segments are removed. Records before the log start offset may remain in the
//! first segment, but are not served. The new start is durable before any file is removed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::places::Places;
use super::{Log, LogStart};
use crate::error::StorageError;
use crate::ids::RaftIndex;
use crate::segment::{NO_TIMESTAMP, Segment};

impl Log {
    /// If on, a segment past `retention.ms` is kept until the log also has a timestamp more than
    /// `retention.ms` after the segment's. So nothing is deleted while event time does not advance.
    pub fn age_by_newest_record(&mut self, is_on: bool) {
        let flag = &self.shared.ages_by_newest_record;
        flag.store(is_on, Ordering::Relaxed);
    }

    /// Raises the log start offset to `offset`, which must be committed, in the remote log too. A
    /// lower offset is ignored.
    pub fn set_log_start_offset(&mut self, offset: i64) -> Result<(), StorageError> {
        if offset <= self.reader().earliest_offset() {
            return Ok(());
        }
        let mut remote = self.remote();
        if let Some(remote) = remote.as_mut().map(Arc::make_mut) {
            remote.start_offset = remote.start_offset.max(offset);
        }
        self.move_starts(offset, remote)
    }

    /// Removes the segments that have expired (`UnifiedLog.deleteOldSegments`) and returns their
    /// base offsets. Nothing at or above `offset_limit` is removed. A segment that ends in entries
    /// without records stays if `offset_limit` does not prove that these are committed: see
    /// [`Self::expire_committed`].
    pub fn expire(&mut self, now_ms: i64, offset_limit: i64) -> Result<Vec<i64>, StorageError> {
        let committed = self.committed_by_offset(offset_limit)?;
        self.expire_committed(now_ms, offset_limit, committed)
    }

    /// The last Raft entry that must be committed, given that all offsets below `offset_limit` are.
    fn committed_by_offset(&self, offset_limit: i64) -> Result<RaftIndex, StorageError> {
        let mut committed = self.start.index;
        for segment in self.shared.segments.load().iter() {
            if segment.next_offset() > offset_limit {
                break;
            }
            let count = self.entry_count_of(segment) as u64;
            let mut last = RaftIndex((segment.first_index().0 + count).saturating_sub(1));
            if segment.next_offset() == offset_limit {
                let mut places = Places::new(self);
                while last > committed && self.is_internal(last, &mut places)? {
                    last.0 -= 1;
                }
            }
            committed = committed.max(last);
        }
        Ok(committed)
    }

    pub(super) fn entry_count_of(&self, segment: &Arc<Segment>) -> usize {
        match Arc::ptr_eq(segment, &self.active) {
            true => self.active_entries(),
            false => segment.entry_count(),
        }
    }

    /// Like [`Self::expire`], for an owner that knows the last committed entry: segments that end
    /// in committed entries without records are removed, too.
    pub fn expire_committed(
        &mut self,
        now_ms: i64,
        offset_limit: i64,
        committed: RaftIndex,
    ) -> Result<Vec<i64>, StorageError> {
        let mut count = self.expired_count(now_ms, offset_limit, committed);
        if count == self.shared.segments.load().len() {
            if self.next_offset() == self.active.base_offset() {
                // The active segment has only internal frames, so there is nothing to gain by
                // rolling.
                count -= 1;
            } else {
                self.roll(now_ms)?;
            }
        }
        self.remove_first(count)
    }

    /// Whether [`Self::expire_committed`] has anything to do.
    pub fn has_expired(&self, now_ms: i64, offset_limit: i64, committed: RaftIndex) -> bool {
        (self.has_records() || self.shared.segments.load().len() > 1)
            && self.expired_count(now_ms, offset_limit, committed) > 0
    }

    /// How many of the first segments [`Self::expire_committed`] would remove.
    pub fn expired_count(&self, now_ms: i64, offset_limit: i64, committed: RaftIndex) -> usize {
        let offset_limit = offset_limit.min(self.first_unsaved_offset());
        let segments = self.shared.segments.load();
        // Compaction can leave segments without a timestamp, whose age is unknown. They are older
        // than the next segment, so they expire together with it.
        let (mut timeless, mut timeless_bytes) = (0, 0);
        let mut count = 0;
        let mut excess = self.excess_bytes(&segments);
        for segment in segments.iter() {
            let bytes = i64::try_from(segment.end()).unwrap_or(i64::MAX);
            let expired = segment.next_offset() <= self.log_start_offset()
                || self.is_too_old(segment, now_ms)
                || (excess >= bytes && bytes > 0);
            let count_in_it = self.entry_count_of(segment) as u64;
            let is_committed = segment.next_offset() <= offset_limit
                && segment.first_index().0 + count_in_it <= committed.0 + 1;
            if !is_committed || segment.end() == 0 {
                break;
            }
            if !expired {
                if !self.config.delete || self.shared.newest_time(segment) != NO_TIMESTAMP {
                    break;
                }
                timeless += 1;
                timeless_bytes += bytes;
                continue;
            }
            excess -= bytes + timeless_bytes;
            count += timeless + 1;
            (timeless, timeless_bytes) = (0, 0);
        }
        count
    }

    fn is_too_old(&self, segment: &Segment, now_ms: i64) -> bool {
        let time_ms = self.shared.newest_time(segment);
        self.config.delete
            && self.config.retention_ms >= 0
            && time_ms != NO_TIMESTAMP
            && now_ms.saturating_sub(time_ms) > self.config.retention_ms
            && !self.is_near_newest_record(segment)
    }

    /// Whether [`Self::age_by_newest_record`] keeps this segment from expiring.
    fn is_near_newest_record(&self, segment: &Segment) -> bool {
        let is_near = |other: &Arc<Segment>| {
            let [own_ms, other_ms] = [segment, &**other].map(|it| it.max_timestamp().0);
            other_ms.saturating_sub(own_ms) <= self.config.retention_ms
        };
        self.shared.ages_by_newest_record.load(Ordering::Relaxed)
            && self.shared.segments.load().iter().rev().all(is_near)
    }

    fn excess_bytes(&self, segments: &[Arc<Segment>]) -> i64 {
        if !self.config.delete || self.config.retention_bytes < 0 {
            return 0;
        }
        let total: u64 = segments.iter().map(|segment| segment.end()).sum();
        i64::try_from(total).unwrap_or(i64::MAX) - self.config.retention_bytes
    }

    fn remove_first(&mut self, count: usize) -> Result<Vec<i64>, StorageError> {
        let segments = self.shared.segments.load_full();
        let (removed, kept) = segments.split_at_checked(count).unwrap_or((&[], &segments));
        let (Some(_), Some(first)) = (removed.first(), kept.first()) else {
            return Ok(Vec::new());
        };
        let index = RaftIndex(first.first_index().0 - 1);
        let start = LogStart {
            index,
            term: self.term(index).unwrap_or(self.start.term),
            offset: first.base_offset(),
        };
        let log_start_offset = self.log_start_offset().max(start.offset);
        self.write_start(start, log_start_offset)?;
        self.start = start;
        self.epochs.truncate_before(start.index);
        self.shared
            .log_start_offset
            .store(log_start_offset, Ordering::Release);
        self.publish_segments(kept.to_vec());
        self.dirty_directories.push(self.directory.clone());
        for segment in removed {
            if Arc::strong_count(segment) > 1 {
                // Pin it, since a snapshot reader may hold it. If pinning fails, that reader's
                // reads fail.
                drop(segment.pin(""));
            }
            segment
                .remove_files()
                .map_err(|error| self.io_error("remove a segment of", error))?;
        }
        Ok(removed
            .iter()
            .map(|segment| segment.base_offset())
            .collect())
    }
}
