//! Backlog handling: while a job catches up, a result table may skip intermediate row values.
//!
//! Combine marks the batches of a backlog, and aggregates without a window emit their changed rows
//! only after the next unmarked batch. Merge's output thus still depends only on its log.

use streamgauge_aggregates::emission::Emission;

use super::Combiner;

/// The number of unread offsets from which lag counts as a backlog.
const OFFSETS_MIN: u64 = 10_000;
/// The longest time for which results are held back.
const HOLD_MS_MAX: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The number of unread source offsets, as last passed to [`Combiner::note_lag`].
    lag: u64,
    hold: Option<Hold>,
}

/// A period in which results are held back. It ends once the records that were unread at its start
/// have been read, even if more have arrived.
#[derive(Clone, Copy, Debug)]
struct Hold {
    since_ms: i64,
    /// The hold ends when the sum of the source partitions' next offsets reaches this value.
    to_position: i128,
}

impl Combiner {
    /// Sets the number of source offsets that will still be unread after the next flush. That flush
    /// may then hold back the results of a table. A flush without this call releases them.
    pub fn note_lag(&mut self, offsets: u64) {
        self.backlog.lag = offsets;
    }

    /// True if this job marks backlog batches, after which merge holds back its results.
    pub(super) fn marks_backlogs(&self) -> bool {
        !matches!(self.job.emission, Emission::Every(_))
            && self
                .job
                .tree
                .as_ref()
                .is_some_and(|it| it.holds_back_backlogs())
    }

    /// Starts or ends a hold, and returns true if this flush's batches get the backlog mark.
    pub(super) fn is_in_backlog(&mut self, now_ms: i64) -> bool {
        let lag = std::mem::take(&mut self.backlog.lag);
        let offsets = self.sources.values().map(|it| i128::from(it.next_offset));
        let position: i128 = offsets.sum();
        self.backlog.hold = match self.backlog.hold {
            Some(hold) => {
                let is_recent = now_ms.abs_diff(hold.since_ms) < HOLD_MS_MAX;
                (lag > 0 && position < hold.to_position && is_recent).then_some(hold)
            }
            None if lag >= OFFSETS_MIN && self.reports_early && self.marks_backlogs() => {
                Some(Hold {
                    since_ms: now_ms,
                    to_position: position + i128::from(lag),
                })
            }
            None => None,
        };
        self.backlog.hold.is_some()
    }
}
