//! Decides when the active segment ends, by the rules of Kafka's `LogSegment.shouldRoll`.
//!
//! A roll waits for the disk, so the owner can ask beforehand whether an append brings one.

use std::sync::atomic::Ordering;

use streamgauge_protocol::batch::BatchHeader;

use super::Log;
use super::append::{ENTRIES_MAX, RELATIVE_OFFSET_MAX};
use crate::error::StorageError;
use crate::segment::NO_TIMESTAMP;
use crate::segment_index::{OFFSET_ENTRY_BYTES, TIME_ENTRY_BYTES};

/// The least age and size of a segment that ends [early](Log::roll_early).
const EARLY_MS: i64 = 30_000;
const EARLY_BYTES: u64 = 64 << 10;
/// The least size of a segment that ends because the log starts inside it.
const PARTLY_DELETED_BYTES: u64 = 1 << 20;

/// Why a segment ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Roll {
    Full,
    /// See [`Log::postpone_roll`].
    Old,
}

/// The base offset of a segment that takes appends although it is too old.
pub(super) type Postponement = Option<i64>;

impl Log {
    /// Also ends the active segment once it is larger than all others together, so that a small
    /// table is compacted soon. Each such segment doubles the log, so a large table gets few.
    pub fn roll_early(&mut self, is_on: bool) {
        self.shared.rolls_early.store(is_on, Ordering::Relaxed);
    }

    /// Whether an append of so many bytes, with this largest timestamp, is likely to roll.
    pub fn roll_ahead(&self, bytes: u64, timestamp: i64, now_ms: i64) -> Option<Roll> {
        if self.is_full_at(self.active.end() + bytes) {
            return Some(Roll::Full);
        }
        (self.has_records() && self.is_old_for(timestamp, now_ms)).then_some(Roll::Old)
    }

    /// Lets the active segment take appends whatever its age, until [`Self::roll_if_postponed`].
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

    /// Whether the active segment has records and is older than `segment.ms` by the clock. Appends
    /// go by the records' times, which stand still in a quiet log.
    pub fn is_old(&self, now_ms: i64) -> bool {
        self.has_records() && self.is_old_for(NO_TIMESTAMP, now_ms)
    }

    /// Seals the active segment if it [`Self::is_old`].
    pub fn roll_if_old(&mut self, now_ms: i64) -> Result<(), StorageError> {
        match self.is_old(now_ms) && !self.failed {
            true => self.roll(now_ms),
            false => Ok(()),
        }
    }

    /// Whether the next entry needs a new segment.
    pub(super) fn must_roll(&self, position: u64, header: &BatchHeader, now_ms: i64) -> bool {
        // A segment is named by its base offset, so the next one needs another. A segment that
        // holds only entries without records is therefore not rolled.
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

    /// Only whole segments are removed, so deleted records would stay until the segment is full.
    fn is_partly_deleted(&self) -> bool {
        self.active.end() >= PARTLY_DELETED_BYTES
            && self.log_start_offset() > self.active.base_offset()
    }

    /// See [`Self::roll_early`].
    fn has_doubled(&self) -> bool {
        let bytes = self.active.end();
        if bytes < EARLY_BYTES || !self.shared.rolls_early.load(Ordering::Relaxed) {
            return false;
        }
        let segments = self.shared.segments.load();
        let mut sizes = segments.iter().map(|segment| segment.end());
        sizes.try_fold(2 * bytes, u64::checked_sub) > Some(0)
    }

    /// By how much `segment.ms` is shorter for the active segment. A hash instead of a random
    /// number: partitions that were created together still roll apart, and a simulation can be
    /// repeated.
    fn jitter_ms(&self) -> i64 {
        let jitter_max = self.config.segment_jitter_ms.min(self.config.segment_ms);
        if jitter_max <= 0 {
            return 0;
        }
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(self.directory.as_os_str().as_encoded_bytes());
        hasher.update(&self.active.base_offset().to_be_bytes());
        // Kafka's bound: less than the jitter itself.
        i64::from(hasher.finalize()) % jitter_max
    }
}
