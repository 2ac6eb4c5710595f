//! Decides when to roll the active segment, by the rules of Kafka's `LogSegment.shouldRoll`.
//!
//! A roll blocks on the disk, so the owner can check beforehand whether an append will cause one.

use std::sync::atomic::Ordering;

use streamgauge_protocol::batch::BatchHeader;

use super::Log;
use super::append::{ENTRIES_MAX, RELATIVE_OFFSET_MAX};
use crate::error::StorageError;
use crate::segment::NO_TIMESTAMP;
use crate::segment_index::{OFFSET_ENTRY_BYTES, TIME_ENTRY_BYTES};

/// The minimum age and size of a segment that is rolled [early](Log::roll_early).
const EARLY_MS: i64 = 30_000;
const EARLY_BYTES: u64 = 64 << 10;
/// The minimum size of a segment that is rolled because the log start offset lies inside it.
const PARTLY_DELETED_BYTES: u64 = 1 << 20;

/// The reason for rolling a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Roll {
    Full,
    /// The segment is old enough to roll. This roll can be delayed with [`Log::postpone_roll`].
    Old,
}

/// The base offset of the segment whose time-based roll is postponed, if any.
pub(super) type Postponement = Option<i64>;

impl Log {
    /// If on, also rolls the active segment once it is larger than all others together, so that a
    /// small table is compacted soon. Each such segment doubles the log, so a large table gets few.
    pub fn roll_early(&mut self, is_on: bool) {
        self.shared.rolls_early.store(is_on, Ordering::Relaxed);
    }

    /// Predicts whether, and why, appending `bytes` with this largest `timestamp` will cause a
    /// roll.
    pub fn roll_ahead(&self, bytes: u64, timestamp: i64, now_ms: i64) -> Option<Roll> {
        if self.is_full_at(self.active.end() + bytes) {
            return Some(Roll::Full);
        }
        (self.has_records() && self.is_old_for(timestamp, now_ms)).then_some(Roll::Old)
    }

    /// Suspends time-based rolling of the active segment until [`Self::roll_if_postponed`].
    pub fn postpone_roll(&mut self) {
        self.postponement = Some(self.active.base_offset());
    }

    pub fn has_postponed_roll(&self) -> bool {
        self.postponement == Some(self.active.base_offset())
    }

    pub fn roll_if_postponed(&mut self, now_ms: i64) -> Result<(), StorageError> {
        let is_due = self.has_postponed_roll() && !self.failed && self.has_records();
        self.postponement = None;
        match is_due {
            true => self.roll(now_ms),
            false => Ok(()),
        }
    }

    /// Whether the active segment has records and is older than `segment.ms` by the wall clock.
    /// Appends check record timestamps instead, which do not advance in an idle log.
    pub fn is_old(&self, now_ms: i64) -> bool {
        self.has_records() && self.is_old_for(NO_TIMESTAMP, now_ms)
    }

    /// Rolls the active segment if [`Self::is_old`] is true.
    pub fn roll_if_old(&mut self, now_ms: i64) -> Result<(), StorageError> {
        match self.is_old(now_ms) && !self.failed {
            true => self.roll(now_ms),
            false => Ok(()),
        }
    }

    /// Whether the next entry needs a new segment.
    pub(super) fn must_roll(&self, position: u64, header: &BatchHeader, now_ms: i64) -> bool {
        // Never roll a segment that has no records: segments are named by base offset, so the next
        // one would get the same name.
        if header.base_offset == self.active.base_offset() {
            return false;
        }
        self.is_full_at(position + header.size_in_bytes() as u64)
            || self.is_old_for(header.max_timestamp, now_ms)
            || header.next_offset() - self.active.base_offset() > RELATIVE_OFFSET_MAX
            || self.active_entries() as u64 + u64::from(header.entry_count()) > ENTRIES_MAX
    }

    pub(super) fn has_records(&self) -> bool {
        self.next_offset() > self.active.base_offset()
    }

    fn is_full_at(&self, end: u64) -> bool {
        let index_full = self.active.with_index(|index| {
            let bytes_max = self.config.segment_index_bytes as usize;
            (index.offset_entries() + 1) * OFFSET_ENTRY_BYTES > bytes_max
                || (index.time_entries() + 2) * TIME_ENTRY_BYTES > bytes_max
        });
        end > self.config.segment_bytes || end > i32::MAX as u64 || index_full
    }

    fn is_old_for(&self, timestamp: i64, now_ms: i64) -> bool {
        let waited_ms = match self.first_timestamp {
            _ if self.shared.ages_by_write_time() => {
                now_ms.saturating_sub(self.first_write_ms().unwrap_or(now_ms))
            }
            Some(first) if first != NO_TIMESTAMP && timestamp != NO_TIMESTAMP => {
                timestamp.saturating_sub(first)
            }
            _ => now_ms.saturating_sub(self.active_since_ms),
        };
        let is_old = waited_ms > self.config.segment_ms - self.jitter_ms()
            || waited_ms > EARLY_MS && (self.has_doubled() || self.is_partly_deleted());
        is_old && !self.has_postponed_roll()
    }

    /// Whether the log start lies inside a large enough active segment. It is then rolled early,
    /// since only whole segments are removed and the deleted records would otherwise stay until it
    /// is full.
    fn is_partly_deleted(&self) -> bool {
        self.active.end() >= PARTLY_DELETED_BYTES
            && self.log_start_offset() > self.active.base_offset()
    }

    /// Whether [`Self::roll_early`] is on and the active segment exceeds all others together in
    /// size.
    fn has_doubled(&self) -> bool {
        let bytes = self.active.end();
        if bytes < EARLY_BYTES || !self.shared.rolls_early.load(Ordering::Relaxed) {
            return false;
        }
        let segments = self.shared.segments.load();
        let mut sizes = segments.iter().map(|segment| segment.end());
        sizes.try_fold(2 * bytes, u64::checked_sub) > Some(0)
    }

    /// The jitter to subtract from `segment.ms` for the active segment. It is a hash rather than
    /// random: partitions created together still roll at different times, and simulations are
    /// repeatable.
    fn jitter_ms(&self) -> i64 {
        let jitter_max = self.config.segment_jitter_ms.min(self.config.segment_ms);
        if jitter_max <= 0 {
            return 0;
        }
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(self.directory.as_os_str().as_encoded_bytes());
        hasher.update(&self.active.base_offset().to_be_bytes());
        // As in Kafka, the result is strictly less than the configured jitter.
        i64::from(hasher.finalize()) % jitter_max
    }
}
