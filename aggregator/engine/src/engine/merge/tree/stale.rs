//! Marks the results of lookups that were made before their version of the table arrived.

use crate::engine::merge::operator::Reporter;
use crate::engine::merge::recent_times::{Latest, RecentTimes, mark};
use crate::engine::merge::table::Superseded;

/// The event times up to which values have been looked up.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    by_value: RecentTimes,
    latest: Option<i64>,
}

impl Lookups {
    #[inline]
    pub fn note(&mut self, value: &[u8], time: i64) {
        self.by_value.note(value, time);
        self.latest = self.latest.max(Some(time));
    }

    /// Notes that any value may have been looked up until this time.
    pub fn note_unseen(&mut self, time: i64) {
        self.by_value.note_all(time);
        self.latest = self.latest.max(Some(time));
    }

    #[inline]
    pub fn have_reached(&self, time: i64) -> bool {
        self.latest >= Some(time)
    }

    /// `value` finds the new version.
    pub fn mark(&self, value: Option<&[u8]>, superseded: &Superseded, reporter: &mut dyn Reporter) {
        let times = &superseded.times;
        let before = superseded
            .found_by
            .as_deref()
            .filter(|it| Some(*it) != value);
        for value in value.into_iter().chain(before) {
            let Latest { known, possible } = self.by_value.latest(value);
            let up_to = |time: i64| times.start..times.end.min(time.saturating_add(1));
            mark(up_to(known), times.contains(&known), reporter);
            mark(up_to(possible), false, reporter);
        }
    }
}
