//! The interface between the exactly-once half of merge and the windows of a job.
//!
//! The merger handles offset ranges, watermarks and sequence numbers. An [`Operator`] computes
//! results from rows. It depends only on the calls that it receives, so a replay gives the same
//! reports.

use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use streamgauge_aggregates::accumulator::tally::Tally;
use streamgauge_aggregates::accumulator::{Accumulator, Position};
use streamgauge_aggregates::incomplete::Loss;
use streamgauge_aggregates::partial::{Event, LossMark, RowBytes, SourceRecord};
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::CodecError;
use streamgauge_physical_plan::alert::{BatchTimes, Coverage, Forecast, Rules};
use streamgauge_physical_plan::events::Written;
use streamgauge_physical_plan::failures::Inaccuracy;
use streamgauge_physical_plan::observed::Observed;

use super::exchange::format::Item;
use super::exchange::outbox::Outbox;
use crate::state::pane_spill::PaneSpill;
use crate::state::size::{Extent, StateSize};
use crate::state::store::{Backing, Cache, Cached};

/// Keeps rows, and reports the groups of windows that are over.
pub trait Operator: Debug + Send {
    /// Adds a row to all its windows that are open at `late_at`.
    fn add(&mut self, row: &RowBytes<'_>, late_at: i64) -> Result<Added, CodecError>;

    /// Adds a few dozen rows, which is faster than one by one. Returns how many were late.
    fn add_all(&mut self, rows: &[RowBytes<'_>], late_at: i64) -> Result<u64, CodecError> {
        rows.iter()
            .map(|row| Ok(u64::from(self.add(row, late_at)? != Added::Counted)))
            .sum()
    }

    /// Adds an event of a flow, unless it is late at `late_at`.
    fn add_event(
        &mut self,
        _event: &Event<'_>,
        _late_at: i64,
        _reporter: &mut dyn Reporter,
    ) -> Result<Added, CodecError> {
        Err(CodecError::Invalid {
            what: "event",
            detail: "the job takes rows".to_owned(),
        })
    }

    /// Adds a row or a partial from an earlier stage, or records the barrier of their round.
    fn add_exchanged(&mut self, _item: &Item<'_>) -> Result<(), CodecError> {
        Err(CodecError::Invalid {
            what: "exchanged item",
            detail: "the job has one stage".to_owned(),
        })
    }

    /// Reports the groups that have changed since their last report, in all windows that are due.
    /// Windows that are closed at `late_at` get no more records, so their state can be dropped.
    /// Reports are in the order of the windows and, within one, of the group keys.
    ///
    /// Returns false if the reporter filled up first. The caller must then repeat the same call.
    fn report(&mut self, due: Due, late_at: i64, reporter: &mut dyn Reporter) -> bool;

    /// Sets the watermark of the next report, or of the state being restored. With a floor, it
    /// cannot be derived from `late_at`.
    fn set_watermark(&mut self, _watermark: i64) {}

    /// Sets the times for the next rows and reports, if alert rules evaluate each group in its own
    /// time.
    fn set_times(&mut self, _times: Option<BatchTimes>) {}

    /// Sets the known data losses, which alert rules use in the next reports.
    fn set_losses(&mut self, _losses: Option<LossMark>) {}

    /// See [`crate::merge::Merger::coverage`].
    fn coverage(&self) -> Vec<Coverage> {
        Vec::new()
    }

    /// The state that only the floor frees.
    fn closed_state(&self) -> crate::state::size::ClosedState {
        Default::default()
    }

    /// Sets the event time from which the job has all records of its sources. A counter that has
    /// started since then counts from zero.
    fn set_read_from(&mut self, _time_ms: i64) {}

    /// Sets whether the next batch is part of a backlog. If so, rows that a following batch may
    /// replace need not be reported yet.
    fn set_backlog(&mut self, _is_backlog: bool) {}

    /// In a tree: the latest event time of the duplicates that combine has dropped, or `i64::MIN`.
    fn duplicates_to(&mut self) -> Option<&mut i64> {
        None
    }

    /// For a bounded query: makes aggregates, ranks and outer joins emit their rows only once, at
    /// the end of the input. So neither the rows nor their order depend on when combine flushes.
    fn defer_to_end(&mut self) {}

    /// Drains each `count(DISTINCT x)` that a deferred total has in memory, and calls `take` with a
    /// name for that count and its values.
    fn take_distinct(&mut self, _take: &mut dyn FnMut(&[u8], Tally)) {}

    /// Sets the result of a count that `take_distinct` has named. `None` if there is no such count.
    fn set_distinct(&mut self, _name: &[u8], _count: u64) -> Option<()> {
        None
    }

    /// For a bounded query: spills the panes to disk, unless some windows were already reported.
    /// `write_key` must be the reporter's `write_group_key`.
    fn spill_panes(
        &mut self,
        _to: &mut PaneSpill,
        _write_key: &dyn Fn(&[u8], &mut String),
    ) -> Result<(), String> {
        Ok(())
    }

    /// True if changed rows wait for the end of a backlog, or for the rest of a report.
    fn holds_back_rows(&self) -> bool {
        false
    }

    /// True if [`Operator::report`] would report or drop something.
    fn has_due(&self, over_at: i64, late_at: i64) -> bool;

    /// The first time at which there may be something to report.
    fn next_due(&self) -> Option<i64>;

    /// The first `late_at` at which there is something to emit or to drop that the broker's clock
    /// cannot trigger, and that [`Operator::next_due`] therefore omits.
    fn next_final(&self) -> Option<i64> {
        None
    }

    /// The panes that hold rows and have windows left to report, in their order.
    fn open_panes(&self) -> Vec<Window>;

    /// See [`crate::merge::Merger::newest_result_ms`].
    fn newest_result_ms(&self) -> Option<i64> {
        None
    }

    /// Adds to `observed` how many rows the operator's conditions have kept and filtered out.
    fn add_observed(&self, _observed: &mut Observed) {}

    fn size(&self) -> StateSize;

    /// The part of [`Operator::size`] that is in the store of a tree's node.
    fn bytes_of_node(&self, _node: usize) -> usize {
        0
    }

    /// For the node with the most keys under a TTL: their number, and how far `late_at` must pass
    /// the time of a key for it to expire.
    fn expiring_keys(&self) -> Option<(usize, i64)> {
        None
    }

    /// The extra memory that a snapshot needs on top of the state, because of large groups.
    fn reserved_bytes(&self) -> usize {
        0
    }

    /// See [`streamgauge_physical_plan::alert::RuleEvaluator::forecast_at`]. `None` for groups that
    /// are not known.
    fn forecast_at(
        &self,
        _group: &[u8],
        _alert: &str,
        _starts_ms: &[i64],
    ) -> Option<Vec<Forecast>> {
        None
    }

    /// Replaces the alert rules, if this operator has any. Call [`Operator::finish_rules`] next.
    fn change_rules(&mut self, _rules: &Arc<Rules>, _reporter: &mut dyn Reporter) {}

    /// Continues a change of the rules. Returns false if the reporter filled up first.
    fn finish_rules(&mut self, _reporter: &mut dyn Reporter) -> bool {
        true
    }

    /// False if the next snapshot must have [`Extent::Everything`].
    fn knows_changes(&self) -> bool {
        true
    }

    /// Begins a snapshot of the current state. The previous snapshot must be complete, unless this
    /// one is a full snapshot.
    fn begin_save(&mut self, extent: Extent);

    /// Appends the next items of the state that is being saved, each as length-prefixed bytes:
    /// about `bytes` of them, and nothing once all are written. The operator may be used between
    /// the calls.
    fn save(&mut self, out: &mut Vec<u8>, bytes: usize);

    /// The size of the snapshot items that were encoded early, because their state changed during
    /// the snapshot.
    fn early_bytes(&self) -> usize;

    /// Restores an item that [`Operator::save`] wrote. Start with an empty operator. Items of
    /// later, incremental snapshots overwrite earlier ones.
    fn restore(&mut self, item: &[u8]) -> Result<(), CodecError>;

    /// A hint about the items that are restored next. It affects only performance.
    fn expect_items(&self, _items: &[&[u8]]) {}

    /// Completes a restore. Call this after the last item, and before any other use.
    fn finish_restore(&mut self);

    /// Makes the operator's stores caches over runs. Their cells are then in no snapshot.
    fn attach(&mut self, _backing: &Backing) {}

    /// The total usage of the stores' caches. The rest of [`Operator::size`] must stay in memory.
    fn cached(&self) -> Cached {
        Cached::default()
    }

    fn caches(&mut self, _visit: &mut dyn FnMut(&mut dyn Cache)) {}
}

/// The windows to report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Due {
    /// Windows that are over at this time.
    pub over_at: i64,
    /// True to also report windows that are still open, if they have records.
    pub and_open: bool,
}

/// The outcome of adding a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Added {
    Counted,
    /// All windows of the row were closed. Holds the last of them.
    Late(Window),
}

/// The headers of a result record.
pub type Headers = Vec<(bytes::Bytes, Option<bytes::Bytes>)>;

/// The sink for an operator's results and errors.
pub trait Reporter {
    /// Appends the group as it appears in the key of its results.
    fn write_group_key(&self, group: &[u8], out: &mut String);

    /// True if further reports must wait. `reports` is the number made so far in this call, with or
    /// without results.
    fn is_full(&self, reports: usize) -> bool;

    /// False if the state has grown so much that further reports must wait. An operator whose state
    /// can multiply within a report checks this after each step.
    fn has_room(&self, _size: StateSize) -> bool {
        true
    }

    /// See [`streamgauge_physical_plan::plan::Plan::keeps_latest_only`].
    fn keeps_latest_only(&self) -> bool;

    /// Marks a window as incomplete because its result is withheld: it would replace that of a
    /// later window.
    fn withhold(&mut self, window: Window) {
        self.mark(Loss::Late, window.max_timestamp()..window.end(), 0);
    }

    /// Emits the result of a group in a window.
    fn report(&mut self, report: Report<'_>) -> Reported;

    /// Retracts the result of a window that no longer exists.
    fn retract(&mut self, group_key: &str, window: Window);

    /// Writes a record that a window has caused but that is not its result, such as an alert
    /// change.
    fn write_record(&mut self, key: Vec<u8>, window: Window, value: Vec<u8>);

    /// Writes a record of a flow.
    fn write_single(&mut self, written: Written);

    /// Like [`Reporter::write_single`], with the source record that a dead letter would name.
    fn write_result_of(&mut self, _source: Position, written: Written) {
        self.write_single(written);
    }

    /// Retracts a record that a flow has written.
    ///
    /// Only this crate's operator for upserts calls this, with the merger's own reporter.
    fn write_tombstone(&mut self, _key: &[u8], _timestamp: i64, _headers: Headers) {}

    /// Reports a record for which an expression of a flow could not be evaluated.
    fn unreadable(&mut self, reason: String, record: SourceRecord);

    /// Reports a row that one operator has emitted too late for its parent operator.
    fn late(&mut self, _record: SourceRecord, _window: Window) {}

    /// Reports changes that a closed window has missed; see [`crate::merge::dropped::Dropped`].
    fn dropped(&mut self, time: i64, count: u64) {
        self.mark(Loss::Late, time..time.saturating_add(1), count);
    }

    /// Like [`Reporter::dropped`], for the results of a period.
    fn mark(&mut self, _cause: Loss, _times: Range<i64>, _count: u64) {}

    /// See [`crate::merge::dropped::Dropped::session_ms`].
    fn note_session(&mut self, _session: Window) {}

    /// Reports `count` values that could not be computed and became NULL.
    fn failed(&mut self, _count: u64, _example: &str) {}

    /// Fails a bounded query, because its rows allow no correct result.
    fn fail_query(&mut self, _reason: &str) {}

    /// Reports a result whose counter seems to mix several series.
    fn mixed_series(&mut self) {}

    fn inaccurate(&mut self, _kind: Inaccuracy) {}

    /// The source record of an out-of-order event that an operator may still find late.
    fn undecided(&self, _position: Position) -> Option<SourceRecord> {
        None
    }

    /// The outbox for rows to later stages; `None` if the job has one stage.
    fn outbox(&mut self) -> Option<&mut Outbox> {
        None
    }

    /// The diagnostic counters to increment; `None` if they are not collected.
    fn observed(&mut self) -> Option<&mut MergeObserved> {
        None
    }
}

/// The state of a group in a window that is over.
#[derive(Debug)]
pub struct Report<'a> {
    pub group: &'a [u8],
    /// From [`Reporter::write_group_key`].
    pub group_key: &'a str,
    pub window: Window,
    pub accumulators: &'a [Accumulator],
    pub before: Reported,
}

/// The results that were reported for a group in a window.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reported {
    /// The number of results so far.
    pub results: u32,
    /// False if there was no result, or if the last one was a retraction.
    pub is_shown: bool,
}

/// Reports the aggregates of one result that need a warning.
#[inline]
pub(crate) fn check_accuracy(accumulators: &[Accumulator], reporter: &mut dyn Reporter) {
    if accumulators.iter().any(Accumulator::mixes_series) {
        reporter.mixed_series();
    }
    if accumulators.iter().any(Accumulator::misses_first_reading) {
        reporter.inaccurate(Inaccuracy::MissedFirstReading);
    }
    if accumulators.iter().any(Accumulator::is_truncated) {
        reporter.inaccurate(Inaccuracy::TruncatedArray);
    }
}

/// Counters that explain why a job has no results, or wrong ones. They are not in snapshots: they
/// count from the merger's creation, and include what it has replayed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MergeObserved {
    pub left_out_by_having: u64,
    /// Lookups in tables, and those of them that found no row with the key.
    pub lookups: u64,
    pub lookup_misses: u64,
    /// Values that `bad_values: null` has made NULL after a join or in a pattern.
    pub bad_values: u64,
    /// Evaluations of alert rules that failed.
    pub rule_errors: u64,
}
