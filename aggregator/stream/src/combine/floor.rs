//! Combine's handling of the floor, the time up to which results are final. See `merge/floor.rs`.
//!
//! The floor changes only right after a flush, so the same floor applies to a whole batch.

use super::Combiner;

impl Combiner {
    /// The current floor; `None` unless the job [has
    /// one](streamgauge_physical_plan::plan::Plan::has_floor).
    pub fn floor(&self) -> Option<i64> {
        self.floor
    }

    /// Raises the floor to a merge task's floor. Call this for each task before reading any record.
    pub fn restore_floor(&mut self, floor: i64) {
        self.floor = self.floor.map(|known| known.max(floor));
    }

    /// Raises the floor to this time, as soon as the watermark allows.
    pub fn raise_floor(&mut self, time_ms: i64) {
        self.wanted_floor = self.wanted_floor.max(time_ms);
    }

    /// The upper limit on watermarks accepted from the job that writes the source. Alert rules with
    /// per-group time would treat all other groups as silent if they followed a fast clock.
    pub fn source_time_max(&self, now_ms: i64) -> i64 {
        if self.has_group_time {
            now_ms
        } else {
            i64::MAX
        }
    }

    /// The lateness threshold at `watermark`: records are late if their window is closed by then.
    #[inline]
    pub(super) fn late_at(&self, watermark: i64) -> i64 {
        match self.floor {
            Some(floor) => floor.min(watermark),
            None if self.has_group_time => i64::MIN,
            None => self.job.late_at(watermark),
        }
    }

    pub(super) fn advance_floor(&mut self) {
        // Keep the floor above the windows before this version's scope. It lacks their state, so
        // revising them would replace their results by partial ones.
        let before_scope = self.scope.times.start.saturating_sub(1);
        let wanted = match self.job.keeps_closed_windows() {
            true => self.wanted_floor.max(before_scope),
            false => i64::MAX,
        };
        let watermark = self.watermark.max(self.internal_watermark_max);
        self.restore_floor(wanted.min(watermark));
    }
}
