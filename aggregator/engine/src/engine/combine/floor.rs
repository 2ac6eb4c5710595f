//! Combine's side of the floor; `merge/floor.rs` explains it.
//!
//! The floor changes only right after a flush, so all records of a batch meet the same one.

use super::Combiner;

impl Combiner {
    /// `None` unless the job [has one](crate::compiled::plan::Plan::has_floor).
    pub fn floor(&self) -> Option<i64> {
        self.floor
    }

    /// Takes the floor of a merge task. Call this for each, before any record is read.
    pub fn restore_floor(&mut self, floor: i64) {
        self.floor = self.floor.map(|known| known.max(floor));
    }

    /// Raises the floor to this time, as soon as the watermark allows.
    pub fn raise_floor(&mut self, time_ms: i64) {
        self.wanted_floor = self.wanted_floor.max(time_ms);
    }

    /// Takes the watermark of the job that writes the source, and returns the greatest time that
    /// may be passed on. Rules that follow a fast clock would take all other groups for silent.
    pub fn note_source_watermark(&mut self, source: i32, watermark: i64, now_ms: i64) -> i64 {
        // Behind such a watermark all results are revisions, which are written once a second.
        const REVISION_DELAY_MS: i64 = 2_000;
        if !self.has_group_time {
            return i64::MAX;
        }
        self.source_watermarks.insert(source, watermark);
        if self.pending_bytes() == 0 {
            self.pass_source_watermark();
        }
        if watermark > now_ms {
            now_ms - REVISION_DELAY_MS
        } else {
            now_ms
        }
    }

    /// Call this when all results that were read have been flushed.
    pub(super) fn pass_source_watermark(&mut self) {
        let known = self
            .sources
            .keys()
            .map(|it| self.source_watermarks.get(it).copied());
        self.flushed_source_ms = known.min().flatten().unwrap_or(i64::MIN);
    }

    /// Records of the windows that are closed at the returned time are late.
    #[inline]
    pub(super) fn late_at(&self, watermark: i64) -> i64 {
        match self.floor {
            Some(floor) => floor.min(watermark),
            None if self.has_group_time => i64::MIN,
            None => self.job.late_at(watermark),
        }
    }

    pub(super) fn advance_floor(&mut self) {
        // The version lacks the state of earlier windows, so it could only replace them by a part.
        let before_scope = self.scope.times.start.saturating_sub(1);
        let wanted = match self.job.keeps_closed_windows() {
            true => self.wanted_floor.max(before_scope),
            false => i64::MAX,
        };
        let watermark = self.watermark.max(self.internal_watermark_max);
        self.restore_floor(wanted.min(watermark));
    }
}
