//! The rows of one group, which are kept until their windows close, and the results made of them.
//!
//! ```text
//! cell   deadline, expiry, long until signed (the greatest number for none)
//!        | changed, expected: count, each: first signed, last signed
//!        | rows: count, each: position | index unsigned | accumulators bytes
//!        | reported: count, each: window | results unsigned | is shown u8
//!        | the last readings of counters, if there are any
//! ```

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};

use streamgauge_aggregates::accumulator::counter::{LastReadings, successors};
use streamgauge_aggregates::accumulator::{
    Accumulator, AggregateFunction, Position, decode_all, encode_all,
};
use streamgauge_aggregates::partial::{put_window, read_window};
use streamgauge_aggregates::window::{Window, WindowAssigner};
use streamgauge_common::codec::{
    CodecError, Reader, put_bool, put_bytes, put_signed, put_unsigned,
};

use super::spans::Spans;
use crate::operators::operator::{Report, Reported, Reporter};
use crate::state::store::{Cell, Functions, Timers};

/// The memory of a row or a window in a B-tree that is two thirds full, with its allocation.
const ENTRY_BYTES: usize = 96;

/// Identifies a row. Ids sort by event time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowId {
    pub position: Position,
    /// Distinguishes rows with the same position.
    pub index: u64,
}

impl RowId {
    /// An id that sorts before all rows of this time.
    pub fn first_at(event_time: i64) -> RowId {
        let position = Position {
            event_time,
            partition: i32::MIN,
            offset: i64::MIN,
        };
        RowId { position, index: 0 }
    }
}

/// The parts of the job that all groups share.
#[derive(Debug)]
pub struct Rules {
    pub windows: WindowAssigner,
    pub functions: Vec<AggregateFunction>,
    /// See [`streamgauge_physical_plan::plan::Plan::forget_after_ms`].
    pub forget_after_ms: Option<i64>,
}

impl Rules {
    pub fn has_counters(&self) -> bool {
        self.functions.iter().any(|it| it.is_counter())
    }

    /// The accumulators of a row, if there are counters among them.
    fn counters_of(&self, row: &[u8]) -> Option<Vec<Accumulator>> {
        self.has_counters()
            .then(|| total_of(self, std::iter::once(row)))?
    }
}

#[derive(Debug, Default)]
pub(super) struct GroupRows {
    /// The encoded accumulators of each row alone.
    rows: BTreeMap<RowId, Box<[u8]>>,
    /// The total size of the encoded accumulators in `rows`.
    row_bytes: usize,
    /// For overlapping windows: a cache of the encoded totals of unchanged panes, by pane start. It
    /// is not in snapshots, and not counted in the state size, which must not depend on eviction.
    panes: BTreeMap<i64, Box<[u8]>>,
    /// The results of windows that are not closed.
    pub reported: BTreeMap<Window, Reported>,
    /// The last instants of the windows that have changed since their report. For sessions: an
    /// instant within each.
    pub changed: Spans,
    /// With `empty: zero`: the last instants of the windows that need a result even without rows.
    pub expected: Spans,
    /// A session that begins at or before this time continues a long session that was cut.
    pub long_until: Option<i64>,
    pub timers: Timers,
    last_readings: LastReadings,
}

/// The destination for the results of one group.
pub(super) struct Output<'a> {
    pub reporter: &'a mut dyn Reporter,
    pub group: &'a [u8],
    pub group_key: &'a str,
}

impl GroupRows {
    pub fn insert(&mut self, id: RowId, accumulators: &[u8]) {
        self.forget_pane(id.position.event_time);
        self.row_bytes += accumulators.len();
        self.rows.insert(id, accumulators.into());
    }

    /// Removes a row. Returns false if it was already gone.
    pub fn remove(&mut self, id: RowId) -> bool {
        self.forget_pane(id.position.event_time);
        let removed = self.rows.remove(&id);
        self.row_bytes -= removed.as_ref().map_or(0, |row| row.len());
        removed.is_some()
    }

    /// Drops the cached total of the last pane that starts at or before `time`. If `time` is in a
    /// later pane, this only costs a recomputation.
    fn forget_pane(&mut self, time: i64) {
        let start = self
            .panes
            .range(..=time)
            .next_back()
            .map(|(start, _)| *start);
        if let Some(start) = start {
            self.panes.remove(&start);
        }
    }

    /// The rows between two ids, with their encoded accumulators.
    pub fn between(
        &self,
        ids: RangeInclusive<RowId>,
    ) -> impl DoubleEndedIterator<Item = (RowId, &[u8])> {
        self.rows.range(ids).map(|(id, row)| (*id, &**row))
    }

    pub fn contains(&self, id: RowId) -> bool {
        self.rows.contains_key(&id)
    }

    /// The event times of the rows, in order, from `start` on.
    pub fn times_from(&self, start: i64) -> impl Iterator<Item = i64> {
        let rows = self.rows.range(RowId::first_at(start)..);
        rows.map(|(id, _)| id.position.event_time)
    }

    /// Drops the oldest rows while `is_needless` holds for their times, keeping their counter
    /// readings.
    pub fn remove_first(&mut self, rules: &Rules, is_needless: impl Fn(i64) -> bool) {
        while let Some((&id, row)) = self.rows.first_key_value()
            && is_needless(id.position.event_time)
        {
            if let Some(row) = rules.counters_of(row) {
                self.last_readings.keep(&row, &rules.windows);
            }
            self.remove(id);
        }
    }

    /// If the group has no expiry left, keeps it alive until its last counter readings expire, or
    /// drops those if they have expired at `late_at`. Call this after setting the expiry from the
    /// rows.
    pub fn keep_last_readings(&mut self, rules: &Rules, late_at: i64) {
        if self.timers.expiry.is_some() || self.last_readings.is_empty() {
            return;
        }
        let expiry = self.last_readings.expiry(&rules.windows);
        (self.timers.expiry, self.long_until) = (expiry.filter(|time| *time > late_at), None);
        if self.timers.expiry.is_none() {
            self.last_readings = LastReadings::default();
        }
    }

    /// The times of the later rows, in reported windows, whose counter increments depend on this
    /// row.
    pub fn successors(&self, rules: &Rules, id: RowId) -> Vec<i64> {
        let end = self.reported.last_key_value().map(|(last, _)| last.end());
        let later = self.rows.range(id..);
        let later = later.take_while(|(id, _)| Some(id.position.event_time) < end);
        let mut later =
            later.map_while(|(id, row)| Some((id.position.event_time, rules.counters_of(row)?)));
        match later.next().filter(|_| self.contains(id)) {
            Some((_, row)) => {
                let mut times = successors(&row, later);
                if rules.forget_after_ms.is_some()
                    && rules.functions.iter().any(|it| it.holds_readings())
                {
                    // Also include later windows without rows, into which a reading carries over.
                    let is_empty = |it: &&Window| {
                        let mut rows = self
                            .rows
                            .range(RowId::first_at(it.start())..RowId::first_at(it.end()));
                        it.start() > id.position.event_time && rows.next().is_none()
                    };
                    times.extend(self.reported.keys().filter(is_empty).map(|it| it.start()));
                }
                times
            }
            None => Vec::new(),
        }
    }

    /// The aggregates of the rows in a window; `None` if it has none.
    pub fn aggregates(&mut self, rules: &Rules, window: Window) -> Option<Vec<Accumulator>> {
        let total = self.total(rules, window)?;
        Some(self.linked(rules, window, total))
    }

    /// Links a window's aggregates to the last counter readings before it.
    pub fn linked(
        &self,
        rules: &Rules,
        window: Window,
        mut total: Vec<Accumulator>,
    ) -> Vec<Accumulator> {
        let earlier = self.rows.range(..RowId::first_at(window.start())).rev();
        let earlier = earlier.map_while(|(_, row)| rules.counters_of(row));
        self.last_readings
            .link((window, &mut total), earlier, &rules.windows, None);
        total
    }

    fn total(&mut self, rules: &Rules, window: Window) -> Option<Vec<Accumulator>> {
        if matches!(rules.windows, WindowAssigner::Session(_)) || !rules.windows.has_overlaps() {
            return total_of(rules, self.rows_in(window));
        }
        let mut start = window.start();
        loop {
            let next = self
                .times_from(start)
                .next()
                .filter(|time| window.contains(*time));
            let Some(pane) = next.and_then(|time| rules.windows.pane_at(time)) else {
                break;
            };
            if !self.panes.contains_key(&pane.span.start()) {
                let mut encoded = Vec::new();
                encode_all(&total_of(rules, self.rows_in(pane.span))?, &mut encoded);
                self.panes.insert(pane.span.start(), encoded.into());
            }
            start = pane.span.end();
        }
        let panes = self.panes.range(window.start()..window.end());
        total_of(rules, panes.map(|(_, total)| &**total))
    }

    fn rows_in(&self, span: Window) -> impl Iterator<Item = &[u8]> {
        let bounds = RowId::first_at(span.start())..RowId::first_at(span.end());
        self.rows.range(bounds).map(|(_, row)| &**row)
    }

    /// Writes the result of a window. If `aggregates` is `None`, retracts its current result
    /// instead.
    pub fn report(
        &self,
        window: Window,
        aggregates: Option<&[Accumulator]>,
        before: Reported,
        output: &mut Output<'_>,
    ) -> Reported {
        let mut later = self
            .reported
            .range((Bound::Excluded(window), Bound::Unbounded));
        if output.reporter.keeps_latest_only() && later.any(|(_, later)| later.is_shown) {
            output.reporter.withhold(window);
            return before;
        }
        match aggregates {
            Some(accumulators) => output.reporter.report(Report {
                group: output.group,
                group_key: output.group_key,
                window,
                accumulators,
                before,
            }),
            None if before.is_shown => {
                output.reporter.retract(output.group_key, window);
                Reported {
                    results: before.results.saturating_add(1),
                    is_shown: false,
                }
            }
            None => before,
        }
    }
}

/// Merges encoded accumulators; `None` if there are none. Each was decoded once before it was kept.
pub(super) fn total_of<'r>(
    rules: &Rules,
    mut rows: impl Iterator<Item = &'r [u8]>,
) -> Option<Vec<Accumulator>> {
    let (mut total, mut next) = (Vec::new(), Vec::new());
    decode_all(&rules.functions, rows.next()?, &mut total).ok()?;
    for row in rows {
        decode_all(&rules.functions, row, &mut next).ok()?;
        for (total, next) in total.iter_mut().zip(next.drain(..)) {
            total.merge(next).then_some(())?;
        }
    }
    Some(total)
}

impl Cell for GroupRows {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        let Timers { deadline, expiry } = self.timers;
        deadline.or(expiry).map(|_| self.timers)
    }

    fn bytes(&self) -> usize {
        let spans = self.changed.len() + self.expected.len();
        let entries = self.rows.len() + self.reported.len() + spans;
        self.row_bytes + entries * ENTRY_BYTES + self.last_readings.bytes()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        for time in [self.timers.deadline, self.timers.expiry, self.long_until] {
            put_signed(out, time.unwrap_or(i64::MAX));
        }
        self.changed.encode(out);
        self.expected.encode(out);
        put_unsigned(out, self.rows.len() as u64);
        for (id, accumulators) in &self.rows {
            id.position.encode(out);
            put_unsigned(out, id.index);
            put_bytes(out, accumulators);
        }
        put_unsigned(out, self.reported.len() as u64);
        for (window, reported) in &self.reported {
            put_window(out, *window);
            put_unsigned(out, reported.results.into());
            put_bool(out, reported.is_shown);
        }
        self.last_readings.encode(out);
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<GroupRows, CodecError> {
        let mut time = || Ok::<_, CodecError>(Some(reader.signed()?).filter(|at| *at < i64::MAX));
        let mut group = GroupRows {
            timers: Timers {
                deadline: time()?,
                expiry: time()?,
            },
            long_until: time()?,
            changed: Spans::decode(reader)?,
            expected: Spans::decode(reader)?,
            ..GroupRows::default()
        };
        for _ in 0..reader.count()? {
            let id = RowId {
                position: Position::decode(reader)?,
                index: reader.unsigned()?,
            };
            group.insert(id, reader.bytes()?);
        }
        for _ in 0..reader.count()? {
            let window = read_window(reader)?;
            let reported = Reported {
                results: reader.unsigned32()?,
                is_shown: reader.bool()?,
            };
            group.reported.insert(window, reported);
        }
        group.last_readings = LastReadings::decode(reader)?;
        Ok(group)
    }
}
