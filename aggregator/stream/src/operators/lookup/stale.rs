//! Marks the results of lookups that were made before their version of the table arrived.

use std::ops::Range;

use crate::operators::operator::Reporter;
use crate::operators::recent_times::{Latest, RecentTimes, mark};

/// The latest event time at which each value has been looked up.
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

    /// Marks the results of a key's lookups within `times`, a new version's validity, as
    /// incomplete. With `is_exact`, each of those lookups would have found that version.
    pub fn mark(
        &self,
        key: &[u8],
        is_exact: bool,
        times: &Range<i64>,
        reporter: &mut dyn Reporter,
    ) {
        let Latest { known, possible } = self.by_value.latest(key);
        let up_to = |time: i64| times.start..times.end.min(time.saturating_add(1));
        mark(up_to(known), is_exact && times.contains(&known), reporter);
        mark(up_to(possible), false, reporter);
    }
}
