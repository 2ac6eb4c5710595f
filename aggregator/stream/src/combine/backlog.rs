//! Backlogs: a table need not show each of the values that its rows pass through on the way.
//!
//! Combine marks the batches of a backlog, and aggregates without a window emit their changed rows
//! only after the next batch without the mark. So merge still depends on its log alone.

use streamgauge_aggregates::emission::Emission;

use super::Combiner;

/// Fewer unread offsets are the usual lag of a live stream.
const OFFSETS_MIN: u64 = 10_000;
/// The longest time for which results are held back.
const HOLD_MS_MAX: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// See [`Combiner::note_lag`].
    lag: u64,
    hold: Option<Hold>,
}

/// A hold ends with the records that were unread at its start, however many have followed them.
#[derive(Clone, Copy, Debug)]
struct Hold {
    since_ms: i64,
    /// The sum of the source partitions' offsets at which it ends.
    to_position: i128,
}

impl Combiner {
    /// Says how many offsets of the sources are ready to be read right after the next flush. That
    /// flush may then hold back the results of a table. A flush without this call releases them.
    pub fn note_lag(&mut self, offsets: u64) {
        self.backlog.lag = offsets;
    }

    /// True if merge holds back results after a marked batch.
    pub(super) fn marks_backlogs(&self) -> bool {
        !matches!(self.job.emission, Emission::Every(_))
            && self
                .job
                .tree
                .as_ref()
                .is_some_and(|it| it.holds_back_backlogs())
    }

    /// Decides whether the batches of this flush are marked.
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
