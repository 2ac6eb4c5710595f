//! Tracks a merge task's losses: the windows that lack records, the causes, and recent counts.
//!
//! Like the ledger, this is derived from the internal log alone and is part of each checkpoint.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use streamgauge_aggregates::incomplete::Incomplete;
use streamgauge_stream::loss_meter::LossMeter;

use super::reasons::Reasons;

/// How long after the end of their interval counts are still considered recent.
const RECENT_MS: i64 = 3_600_000;
const INTERVAL_MS: i64 = 300_000;

/// The losses of one merge task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Losses {
    pub(super) windows: Incomplete,
    /// See [`streamgauge_stream::merge::Dropped`].
    pub(super) dropped: u64,
    /// See [`streamgauge_stream::merge::Dropped::session_ms`].
    pub(super) session_ms: i64,
    /// The event time before which the job has no records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) first_ms: Option<i64>,
    /// Unreadable records by reason: this task's own failures, and in the first task also
    /// combine's.
    pub(super) reasons: Reasons,
    pub(super) filtered: Filtered,
    /// The recent counts, by the end of their interval on the broker's clock.
    recent: Vec<(i64, RecentCounts)>,
    /// Computes `windows`. `None` in reports, and in the checkpoints of earlier releases.
    #[serde(skip_serializing_if = "Option::is_none")]
    meter: Option<LossMeter>,
}

/// Counts of the records and results that a job drops on purpose, other than by its `where`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Filtered {
    /// Headers, blank lines, and filtered records without a time.
    pub skipped: u64,
    /// The results that fail `having`, or the WHERE of an outer query.
    pub results: u64,
}

/// A count of late records, with the total number of records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LateShare {
    pub late: u64,
    pub records: u64,
}

/// The record counts of a recent period, including the lost records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RecentCounts {
    /// The records that combine has sent to merge.
    pub records: u64,
    /// The records that merge found late, and those it could not evaluate.
    pub late: u64,
    pub failed: u64,
    /// The records that combine did not send, because they were filtered or unreadable.
    pub filtered: u64,
    pub unreadable: u64,
    /// The unreadable records that have passed the filter.
    pub invalid: u64,
}

impl RecentCounts {
    /// Sums the counts of merge, and joins the counts of combine with `of_combine`.
    fn join(self, other: RecentCounts, of_combine: fn(u64, u64) -> u64) -> RecentCounts {
        RecentCounts {
            records: of_combine(self.records, other.records),
            late: self.late.saturating_add(other.late),
            failed: self.failed.saturating_add(other.failed),
            filtered: of_combine(self.filtered, other.filtered),
            unreadable: of_combine(self.unreadable, other.unreadable),
            invalid: of_combine(self.invalid, other.invalid),
        }
    }

    fn plus(self, other: RecentCounts) -> RecentCounts {
        self.join(other, u64::saturating_add)
    }

    pub fn late_share(self) -> LateShare {
        LateShare {
            late: self.late,
            records: self.records,
        }
    }
}

impl Losses {
    /// A copy with only the fields that the job leader needs.
    pub fn report(&self) -> Losses {
        Losses {
            windows: self.windows.clone(),
            dropped: self.dropped,
            session_ms: self.session_ms,
            first_ms: None,
            reasons: self.reasons.clone(),
            filtered: self.filtered,
            recent: self.recent.clone(),
            meter: None,
        }
    }

    pub(super) fn meter(&mut self) -> &mut LossMeter {
        self.meter
            .get_or_insert_with(|| LossMeter::new(self.windows.clone()))
    }

    pub(super) fn count(&mut self, share: RecentCounts, at_ms: i64) {
        let end_ms = (at_ms - at_ms.rem_euclid(INTERVAL_MS)).saturating_add(INTERVAL_MS);
        // This also drops future intervals, which remain after the clock was set back.
        self.recent
            .retain(|(end, _)| end.abs_diff(end_ms) <= RECENT_MS.unsigned_abs());
        match self.recent.iter_mut().find(|(end, _)| *end == end_ms) {
            Some((_, known)) => *known = known.plus(share),
            None => self.recent.push((end_ms, share)),
        }
    }

    /// The counts for the hour before the job's last record.
    pub(super) fn latest_of(all: &BTreeMap<i32, Losses>) -> RecentCounts {
        let ends = all.values().flat_map(|it| &it.recent).map(|(end, _)| *end);
        Losses::recent_of(all, ends.max().unwrap_or(0))
    }

    /// The counts for the last hour, over all tasks. Each task counts all records, but only its own
    /// late ones.
    pub(super) fn recent_of(all: &BTreeMap<i32, Losses>, now_ms: i64) -> RecentCounts {
        let mut total = RecentCounts::default();
        for losses in all.values() {
            let recent = losses
                .recent
                .iter()
                .filter(|(end, _)| now_ms.saturating_sub(*end) < RECENT_MS);
            let own = recent
                .map(|(_, it)| *it)
                .fold(RecentCounts::default(), RecentCounts::plus);
            total = total.join(own, u64::max);
            total.records = total.records.max(total.late);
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
                RecentCounts {
                    late: u64::from(minute == 199),
                    records: 1,
                    ..RecentCounts::default()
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
