//! History: the records that already exist when a job starts. If the job declares no bound on
//! out-of-orderness, none of them is late.
//!
//! While a partition has unread history, its watermark stays below that history's least event time.
//! At first those times are unknown, so the watermark does not advance at all. The only cost is the
//! state of the windows that stay open. Before a flush would make that state large, the runtime
//! runs a [time scan](super::time_scan) of the unread history. From then on the watermark advances
//! as usual, but stays below each out-of-order record until that record is read.
//!
//! Merge is not involved: it only receives the watermarks in the offset ranges.

use std::collections::VecDeque;
use std::ops::Range;

use streamgauge_aggregates::watermark::{SourceWatermark, UNORDERED, WATERMARK_MIN};
use streamgauge_logical_plan::declaration::Limits;
use streamgauge_physical_plan::events::split_source;

use super::pending::PendingRows;
use super::time_scan::{TimeScan, WatermarkHold};
use super::{Combiner, Source};

/// Beyond this much state, keeping windows open takes longer than a time scan.
const HELD_BYTES_MAX: usize = 128 << 20;
/// An upper bound on merge's memory for a group in a pane, without its key and accumulators.
const ROW_BYTES: usize = 256;
/// State held open for history may use up to `1 / LIMIT_PARTS` of each job limit.
const LIMIT_PARTS: usize = 4;
/// A further divisor for nested queries, where windows that close together pass all their rows to
/// the operators above at once.
const NESTED_PARTS: usize = 8;
/// With large history, a job with a floor holds this many windows open, and revises earlier ones.
const HELD_WINDOWS_MAX: i64 = 4;

#[derive(Debug, Default)]
pub(super) struct History {
    /// The sum of [`Combiner::pending_bytes`] over all flushes.
    pub flushed_bytes: usize,
    /// True to suppress early results of open windows while history holds the watermark back.
    /// Downstream jobs would otherwise treat the results of earlier windows as late.
    defers_reports: bool,
}

/// The unread history of a source partition.
#[derive(Debug)]
pub(super) struct Hold {
    pub to_offset: i64,
    /// The watermark that the partition would have if its history did not hold it back.
    watermark: i64,
    /// The watermark limits that the time scan has found, in offset order. `None` before the scan.
    watermark_holds: Option<VecDeque<WatermarkHold>>,
}

impl Source {
    /// The watermark derived from the records read, ignoring any hold for unread history.
    pub(super) fn own_watermark(&self) -> i64 {
        let hold = self.hold.as_ref();
        hold.map_or(self.state.watermark, |hold| hold.watermark)
    }

    /// The greatest watermark at which no unread history is late.
    pub(super) fn ceiling(&self) -> i64 {
        match self.hold.as_ref().map(|hold| &hold.watermark_holds) {
            None => i64::MAX,
            Some(None) => WATERMARK_MIN,
            Some(Some(watermark_holds)) => watermark_holds
                .front()
                .map_or(i64::MAX, |it| it.watermark_max),
        }
    }

    /// Raises the watermark, as far as the history allows.
    pub(super) fn raise(&mut self, at_least: i64) {
        if let Some(hold) = &mut self.hold {
            hold.watermark = hold.watermark.max(at_least);
        }
        self.state.raise(at_least.min(self.ceiling()));
    }
}

impl Combiner {
    /// Releases the watermark holds of the history before `offset`, all of which has been read.
    pub(super) fn pass_history(&mut self, source_partition: i32, offset: i64) {
        let Some(source) = self.sources.get_mut(&source_partition) else {
            return;
        };
        let Some(hold) = &mut source.hold else {
            return;
        };
        if let Some(watermark_holds) = &mut hold.watermark_holds {
            while watermark_holds
                .pop_front_if(|it| it.to_offset <= offset)
                .is_some()
            {}
        }
        let watermark = hold.watermark;
        source.hold.take_if(|hold| hold.to_offset <= offset);
        source.raise(watermark);
        self.advance_watermark_of_job();
    }

    /// Releases all of a partition's watermark holds, for example if its log ends before its
    /// history.
    pub fn end_history(&mut self, source_partition: i32) {
        self.pass_history(source_partition, i64::MAX);
    }

    /// The offsets of a partition's history that are still to be read, if there are any.
    pub fn unread_history(&self, source_partition: i32) -> Option<Range<i64>> {
        let source = self.sources.get(&source_partition)?;
        Some(source.next_offset..source.hold.as_ref()?.to_offset)
    }

    /// The latest event time that this combiner has folded of a partition.
    pub fn newest_ms(&self, source_partition: i32) -> i64 {
        let source = self.sources.get(&source_partition);
        source.map_or(WATERMARK_MIN, |source| source.newest_ms)
    }

    /// True while early results of open windows are suppressed because of unread history.
    pub(super) fn defers_reports(&self) -> bool {
        self.history.defers_reports && self.sources.values().any(|it| it.ceiling() < i64::MAX)
    }
}

impl Combiner {
    /// Marks a partition's records before `to_offset` as history. Call this before reading the
    /// partition, and after [`Combiner::set_disorder`]. It has no effect unless the plan [holds its
    /// history](Plan::holds_history).
    pub fn set_history(&mut self, source_partition: i32, to_offset: i64) {
        let (plan, to_offset) = (&self.job, to_offset.min(self.end_offset(source_partition)));
        let inputs = plan.inputs();
        let input = inputs.get(split_source(source_partition).0);
        let time = input.and_then(|(_, time)| *time);
        if let Some(source) = self.sources.get_mut(&source_partition)
            && source.next_offset < to_offset
            && source.disorder_ms != UNORDERED
            && time.is_some_and(|time| !time.follows_clock())
            && plan.holds_history()
        {
            source.hold = Some(Hold {
                to_offset,
                watermark: source.state.watermark,
                watermark_holds: None,
            });
            self.history.defers_reports = !plan.writes_rows();
        }
    }

    /// The partitions whose unread history has not had a time scan yet.
    pub fn unscanned(&self) -> Vec<i32> {
        let lacks_time_scan = |it: &Source| {
            it.hold
                .as_ref()
                .is_some_and(|it| it.watermark_holds.is_none())
        };
        let sources = self.sources.iter().filter(|(_, it)| lacks_time_scan(it));
        sources.map(|(partition, _)| *partition).collect()
    }

    /// True if, without a time scan, the next flush could bring the state close to `limits`.
    /// `is_resumed` means that an earlier combiner has already sent part of the history.
    pub fn needs_time_scan(&self, limits: Limits, is_resumed: bool) -> bool {
        let plan = &self.job;
        plan.frees_state_by_watermark()
            && (is_resumed || !plan.keeps_only_partials() || self.may_not_fit(limits))
    }

    /// Releases the watermark holds of history that is far out of order, if its state may exceed
    /// `limits` and the job can revise windows instead. Call this after the time scans, before a
    /// flush.
    pub fn release_history(&mut self, limits: Limits) {
        let Some(windows) = self
            .job
            .tree
            .as_ref()
            .and_then(|tree| tree.outermost_windows())
        else {
            return;
        };
        if !self.job.keeps_closed_windows() || !self.may_not_fit(limits) {
            return;
        }
        let held_ms_max = windows.reach_ms().saturating_mul(HELD_WINDOWS_MAX);
        let is_far = |it: &Source| it.own_watermark().saturating_sub(it.ceiling()) > held_ms_max;
        let far = self.sources.iter().filter(|(_, source)| is_far(source));
        for partition in Vec::from_iter(far.map(|(partition, _)| *partition)) {
            self.end_history(partition);
        }
    }

    /// True if the estimated state size is close to a limit, assuming that no window has closed.
    fn may_not_fit(&self, limits: Limits) -> bool {
        let pending: usize = self.all_pending().map(PendingRows::len).sum();
        let rows = pending.saturating_add(self.counters.rows_out as usize);
        let bytes = (self.history.flushed_bytes).saturating_add(self.pending_bytes());
        let bytes = (bytes.saturating_mul(2)).saturating_add(rows.saturating_mul(ROW_BYTES));
        let part = |limit: Option<usize>| limit.map_or(usize::MAX, |limit| limit / LIMIT_PARTS);
        let parts = if self.job.sends_events() {
            NESTED_PARTS
        } else {
            1
        };
        bytes > part(limits.state_bytes).min(HELD_BYTES_MAX) / parts
            || rows > part(limits.groups) / parts
    }

    /// Begins the time scan of a partition's unread history.
    pub fn begin_time_scan(&self, source_partition: i32) -> TimeScan {
        let source = self.sources.get(&source_partition);
        let watermark = source.map_or(WATERMARK_MIN, Source::own_watermark);
        TimeScan::new(&self.job, watermark.saturating_add(1))
    }

    /// Applies a completed time scan, which must cover all of the partition's unread history.
    pub fn end_time_scan(&mut self, source_partition: i32, time_scan: TimeScan) {
        if let Some(source) = self.sources.get_mut(&source_partition)
            && let Some(hold) = &mut source.hold
        {
            hold.watermark_holds = Some(time_scan.watermark_holds);
            let offset = source.next_offset;
            self.pass_history(source_partition, offset);
        }
    }

    /// Raises a partition's watermark from a time scan of the history that earlier combiners have
    /// read, since their offset ranges do not show its latest event time.
    pub fn recall(&mut self, source_partition: i32, time_scan: &TimeScan) {
        if let Some(source) = self.sources.get_mut(&source_partition) {
            let mut state = SourceWatermark::NEW;
            let latest_ms = time_scan.latest_usable_ms.min(source.active_at_ms);
            state.observe(latest_ms, source.disorder_ms);
            source.raise(state.watermark);
            self.grace.raise(state.watermark);
        }
    }
}
