//! The account of a merge task's losses: the windows that lack records, and the recent late ones.
//!
//! Like the ledger, it follows from the internal log alone and is part of each checkpoint.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use streamgauge_engine::incomplete::Incomplete;

/// Late records are recent for this long, and for the rest of their interval.
const RECENT_MS: i64 = 3_600_000;
const INTERVAL_MS: i64 = 300_000;

/// See the top of this file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Losses {
    pub(super) windows: Incomplete,
    /// See [`streamgauge_engine::merge::Dropped`].
    pub(super) dropped: u64,
    /// By the end of an interval of the broker's clock.
    recent: Vec<(i64, LateShare)>,
}

/// How many of some records were late.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LateShare {
    pub late: u64,
    pub records: u64,
}

impl LateShare {
    fn plus(self, other: LateShare) -> LateShare {
        LateShare {
            late: self.late.saturating_add(other.late),
            records: self.records.saturating_add(other.records),
        }
    }
}

impl Losses {
    pub(super) fn count(&mut self, share: LateShare, at_ms: i64) {
        let end_ms = (at_ms - at_ms.rem_euclid(INTERVAL_MS)).saturating_add(INTERVAL_MS);
        // Intervals in the future are those of a clock that has been set back.
        self.recent
            .retain(|(end, _)| end.abs_diff(end_ms) <= RECENT_MS.unsigned_abs());
        match self.recent.iter_mut().find(|(end, _)| *end == end_ms) {
            Some((_, known)) => *known = known.plus(share),
            None => self.recent.push((end_ms, share)),
        }
    }

    /// The share of the last hour. Each task counts all records, and its own late ones.
    pub(super) fn recent_of(all: &BTreeMap<i32, Losses>, now_ms: i64) -> LateShare {
        let mut total = LateShare::default();
        for losses in all.values() {
            let recent = losses
                .recent
                .iter()
                .filter(|(end, _)| now_ms.saturating_sub(*end) < RECENT_MS);
            let own = recent
                .map(|(_, it)| *it)
                .fold(LateShare::default(), LateShare::plus);
            total.late = total.late.saturating_add(own.late);
            total.records = total.records.max(own.records).max(total.late);
        }
        total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_records_are_recent_for_an_hour() {
        let mut losses = Losses::default();
        for minute in 0..200 {
            losses.count(
                LateShare {
                    late: u64::from(minute == 199),
                    records: 1,
                },
                minute * 60_000,
            );
        }
        assert_eq!(losses.recent.len(), 13);
        let all = BTreeMap::from([(0, losses.clone()), (1, losses)]);
        let at = |minute: i64| Losses::recent_of(&all, minute * 60_000);
        assert_eq!(
            [
                (at(200).late, at(200).records),
                (at(259).late, at(260).late)
            ],
            [(2, 60), (2, 0)]
        );
    }
}
