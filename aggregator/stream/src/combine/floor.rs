//! Combine's side of the floor; `merge/floor.rs` explains it.
//!
//! The floor changes only right after a flush, so all records of a batch meet the same one.

use super::Combiner;

impl Combiner {
    /// `None` unless the job [has one](streamgauge_physical_plan::plan::Plan::has_floor).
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

    /// The greatest time that the job which writes the source may pass on. Rules that follow a
    /// fast clock would take all other groups for silent.
    pub fn source_time_max(&self, now_ms: i64) -> i64 {
        if self.has_group_time {
            now_ms
        } else {
            i64::MAX
        }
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
