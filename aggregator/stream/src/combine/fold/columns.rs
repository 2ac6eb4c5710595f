//! Folds records that are [already decoded](streamgauge_formats::decode::columns) into columns.
//!
//! This fast path handles only on-time records without any special case. All others go through
//! `add_record`, in offset order. So the partials equal those from undecoded batches, except during
//! a [bypass](super::bypass).

use std::ops::Range;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::summary::Summary;
use streamgauge_aggregates::accumulator::{Accumulator, Position};
use streamgauge_aggregates::partial::RowTime;
use streamgauge_aggregates::window::{Pane, SessionWindows};
use streamgauge_common::testing::Knob;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::cell::{Cell, TEXT_BYTES_MAX};
use streamgauge_formats::decode::columns::{Columns, Outcome};
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::observed::Sample;
use streamgauge_physical_plan::plan::{Folding, Readings};

use super::known_rows::ROOT;
use super::{EVENT_TIMES, Fold, may_meet_closed_session};
use crate::combine::pending::RowIndex;
use crate::combine::{Added, CombineError, Combiner};

/// The number of records evaluated together, small enough for their columns to stay in L1 cache.
pub(super) const BLOCK_RECORDS: Knob<usize> = Knob {
    production: 512,
    test: 16,
};

/// The unfiltered records of a consecutive run. Each folding step is a short loop over them all.
#[derive(Default)]
struct Run {
    /// For each record: its index in the block, and its `KnownRows` node, which ends as its row.
    records: Vec<(u32, u32)>,
    group: Vec<u8>,
}

impl Fold {
    /// Updates the disorder meter for a run within one pane. Records are counted individually only
    /// if the pane has already ended, since only then can they be late.
    #[inline]
    fn measure(&mut self, readings: &Readings<'_>, run: Range<usize>, pane: &Pane, latest: i64) {
        let (times, block) = (&readings.times, &readings.block);
        if pane.span.end() <= self.meter.newest_ms {
            let counting = run.filter(|at| block.outcomes[*at] == Outcome::Counts);
            return counting.for_each(|at| self.meter.count(times[at]));
        }
        self.meter.advance(latest, || {
            let at = run.clone().find(|at| times[*at] == latest);
            block.heads[at.unwrap_or(run.start)].offset
        });
    }
}

impl Combiner {
    /// Like [`Combiner::add_batch`], for all batches before [`Columns::rest`]. `places` is what
    /// [`streamgauge_formats::decode::columns::Wanted::columns_of`] gives for this input of the
    /// job.
    pub fn add_columns(
        &mut self,
        source_partition: i32,
        columns: &Columns,
        places: &[usize],
        now_ms: i64,
    ) -> Result<Added, CombineError> {
        // Fold the history first, since the watermark is no longer held back after its end.
        if let Some(history) = self.unread_history(source_partition)
            && history.end < columns.end_offset
        {
            let added =
                self.add_columns_to(history.end, source_partition, columns, places, now_ms)?;
            if !added.complete {
                return Ok(added);
            }
        }
        self.add_columns_to(i64::MAX, source_partition, columns, places, now_ms)
    }

    fn add_columns_to(
        &mut self,
        end_offset: i64,
        source_partition: i32,
        columns: &Columns,
        places: &[usize],
        now_ms: i64,
    ) -> Result<Added, CombineError> {
        let mut fold = self
            .begin_fold(source_partition, now_ms)
            .ok_or(CombineError::NotAssigned(source_partition))?;
        fold.end_offset = fold.end_offset.min(end_offset);
        if let Some((_, records)) = columns.batches.last() {
            self.sample(&fold, records, now_ms);
        }
        let plan = Arc::clone(&self.job);
        let complete = match plan.folding(split_source(source_partition).0) {
            Some(folding) => self.add_blocks(&mut fold, &folding, columns, places),
            None => self.add_event_blocks(&mut fold, columns, places),
        };
        if complete {
            fold.next_offset = fold
                .next_offset
                .max(columns.end_offset.min(fold.end_offset));
        }
        for (_, records) in &columns.batches {
            self.note_results(source_partition, records, fold.next_offset);
        }
        self.end_fold(&fold, now_ms);
        Ok(Added {
            next_offset: fold.next_offset,
            complete,
        })
    }

    fn add_blocks(
        &mut self,
        fold: &mut Fold,
        folding: &Folding<'_>,
        columns: &Columns,
        places: &[usize],
    ) -> bool {
        let (input, partition) = split_source(fold.source_partition);
        let (mut run, mut scratch) = (Run::default(), None);
        let mut record_at = columns.cursor();
        let mut is_complete = true;
        let Range { start: first, end } = columns.positions(fold.next_offset..fold.end_offset);
        'blocks: for start in (first..end).step_by(BLOCK_RECORDS.get()) {
            let records = start..end.min(start + BLOCK_RECORDS.get());
            let block = columns.block(folding.topic, partition, places, records);
            let mut readings = folding.read_block(block);
            (self.counters.observed).leave_unclear(input, &mut readings.block);
            (self.counters.observed.exemplars).classify_block(input, &readings.block, |at| {
                Sample::of(fold.source_partition, &columns.cursor()(start + at))
            });
            let mut at = 0;
            while let Some(head) = readings.block.heads.get(at) {
                if self.is_full() {
                    is_complete = false;
                    break 'blocks;
                }
                let taken = self.add_usual(fold, &mut readings, at, &mut run);
                if taken > 0 {
                    at += taken;
                    continue;
                }
                let record = record_at(start + at);
                let scratch =
                    scratch.get_or_insert_with(|| std::mem::take(&mut self.scratch).reuse());
                run.group.clear();
                self.add_record(fold, &record, scratch, &mut run.group);
                if self.missing_schema.is_some() {
                    is_complete = false;
                    break 'blocks;
                }
                self.pass(fold, head.offset);
                at += 1;
            }
        }
        if let Some(scratch) = scratch {
            self.scratch = scratch.reuse();
        }
        is_complete
    }

    /// Folds records from `from` up to the first that needs the slow path, and returns their
    /// number.
    fn add_usual(
        &mut self,
        fold: &mut Fold,
        readings: &mut Readings<'_>,
        from: usize,
        run: &mut Run,
    ) -> usize {
        let heads = readings.block.heads;
        // Use the slow path if merge may already have these records, as after a restart.
        if fold.always_whole || fold.next_offset < fold.covered_max {
            return 0;
        }
        // Limit the run to the remaining memory: the row, each group column and each argument may
        // retain one cell per record.
        let keepers = 1 + readings.groups.len() + readings.arguments.count();
        let room =
            (self.config.pending_bytes_max - self.pending_bytes()) / (keepers * TEXT_BYTES_MAX);
        let records = from..heads.len().min(from + room.max(1));
        run.records.clear();
        let end = match fold.sessions {
            Some(sessions) => self.find_sessions(fold, &sessions, readings, records, run),
            None => {
                self.known_rows.keep_bounds();
                self.find_panes(fold, readings, records, run)
            }
        };
        self.counters.records_in += (end - from) as u64;
        let (input, _) = split_source(fold.source_partition);
        (self.counters.observed).note_columns(input, &readings.block.fields, from..end);
        self.counters.filtered += (end - from - run.records.len()) as u64;
        if fold.sessions.is_none() {
            self.bypass(fold, readings, &mut run.records, &mut run.group);
            self.find_rows(fold, readings, run);
        }
        self.add_values(fold.source_partition, readings, &run.records);
        if let Some(last) = heads[from..end].last() {
            fold.next_offset = last.offset + 1;
            fold.note_skew(readings.times[end - 1], last.timestamp);
        }
        end - from
    }

    /// Advances the watermarks up to the first record that needs the slow path, and returns its
    /// index. Adds each unfiltered record to `run`, with the node of its pane.
    #[inline(never)]
    fn find_panes(
        &mut self,
        fold: &mut Fold,
        readings: &mut Readings<'_>,
        mut records: Range<usize>,
        run: &mut Run,
    ) -> usize {
        while !records.is_empty()
            && let Some(mut latest) = fold.usual_time(readings, records.start)
            && let Some(pane) = fold.pane_at(latest)
        {
            // Any record raises the watermark this far, and no record can close its own window.
            let watermark = self.watermark.max(fold.state.watermark.min(fold.others));
            if pane
                .first
                .is_closed_at(self.late_at(watermark.max(self.internal_watermark_max)))
            {
                break;
            }
            let (start, heaps) = (Cell::of_number(pane.span.start(), 0), &readings.block.heaps);
            let node = self.known_rows.node(ROOT, &start, heaps);
            let usual = fold.usual_times();
            let span = usual.start.max(pane.span.start())..usual.end.min(pane.span.end());
            let (follows_clock, mut state) = (fold.job.event_time.follows_clock(), fold.state);
            let outcomes = &readings.block.outcomes[records.clone()];
            let times = &mut readings.times[records.clone()];
            let mut count = match follows_clock {
                true => 0,
                false => whole_strides(times, outcomes, &span, &mut latest),
            };
            for (time, outcome) in times.iter_mut().zip(outcomes).skip(count) {
                if follows_clock {
                    *time = state.watermark.saturating_add(1).max(*time);
                    state.observe(*time, fold.bound_ms);
                }
                if *outcome == Outcome::Undecided || !span.contains(time) {
                    break;
                }
                latest = latest.max(*time);
                count += 1;
            }
            self.observe(fold, latest);
            fold.measure(
                readings,
                records.start..records.start + count,
                &pane,
                latest,
            );
            if self.leftovers.is_some() && pane.span.start() < fold.earliest_ms {
                let times = readings.times[records.clone()]
                    .iter()
                    .zip(&outcomes[..count]);
                let counting = times.filter(|(_, outcome)| **outcome == Outcome::Counts);
                fold.earliest_ms = counting.fold(fold.earliest_ms, |it, (time, _)| it.min(*time));
            }
            let before = run.records.len();
            run.add(records.start as u32, &outcomes[..count], node);
            let times = &readings.times[records.start..records.start + count];
            self.count_run(times, outcomes, (run.records.len() - before) as u64);
            records.start += count;
        }
        records.start
    }

    /// Adds consecutive records to the per-pane counts. `kept` of them have passed the filter.
    #[inline]
    pub(super) fn count_run(&mut self, times: &[i64], outcomes: &[Outcome], kept: u64) {
        let panes = &mut self.counting.panes;
        match times.first().filter(|_| panes.is_current(times)) {
            Some(time) => panes.count(*time, kept, times.len() as u64 - kept),
            None => {
                for (time, outcome) in times.iter().zip(outcomes) {
                    panes.count_one(*time, *outcome == Outcome::Counts);
                }
            }
        }
    }

    /// Replaces each record's pane node in `run` by the index of its pending row.
    #[inline(never)]
    fn find_rows(&mut self, fold: &mut Fold, readings: &Readings<'_>, run: &mut Run) {
        let (Run { records, group }, heaps) = (run, &readings.block.heaps);
        if !self.known_rows.is_of_use(records.len()) {
            for (at, node) in records {
                *node = self.row_by_bytes(fold, readings, *at as usize, group);
            }
            return;
        }
        let (last, leading) = match readings.groups.split_last() {
            Some((last, leading)) => (&last[..], leading),
            None => (&[Cell::NULL; BLOCK_RECORDS.production][..], &[][..]),
        };
        for cells in leading {
            for (at, node) in records.iter_mut() {
                *node = self.known_rows.node(*node, &cells[*at as usize], heaps);
            }
        }
        let mut rest = &mut records[..];
        while let [(at, node), others @ ..] = self.known_rows.follow(rest, last, heaps) {
            let row = self.row_by_bytes(fold, readings, *at as usize, group);
            self.known_rows
                .insert(*node, &last[*at as usize], heaps, row);
            (*node, rest) = (row, others);
        }
    }

    #[inline(never)]
    fn row_by_bytes(
        &mut self,
        fold: &mut Fold,
        readings: &Readings<'_>,
        at: usize,
        group: &mut Vec<u8>,
    ) -> u32 {
        readings.encode_group(at, group);
        let (pane, offset) = (
            fold.pane_at(readings.times[at]),
            readings.block.heads[at].offset,
        );
        match pane.and_then(|pane| self.row(fold, offset, &pane, RowTime::First, group)) {
            Some(RowIndex(row)) => row,
            None => unreachable!("record {offset} is in a run, so it has a pane and no cover"),
        }
    }

    /// The equivalent of `find_panes` and `find_rows` for session windows.
    fn find_sessions(
        &mut self,
        fold: &mut Fold,
        sessions: &SessionWindows,
        readings: &mut Readings<'_>,
        records: Range<usize>,
        run: &mut Run,
    ) -> usize {
        let mut take = |at| {
            let time = fold.usual_time(readings, at)?;
            if readings.block.outcomes[at] == Outcome::Counts {
                let pane = fold.assigner.pane_at(time)?;
                let late_at = self.late_at(self.watermark.max(self.internal_watermark_max));
                let is_late = may_meet_closed_session(&pane, late_at);
                readings.encode_group(at, &mut run.group);
                let row = match self
                    .pending
                    .session(sessions, pane.span, &run.group, late_at, is_late)
                {
                    Some(row) => row,
                    None if is_late => return None,
                    None => self.row(
                        fold,
                        readings.block.heads[at].offset,
                        &pane,
                        RowTime::First,
                        &run.group,
                    )?,
                };
                self.pending.extend_session(row, pane.span);
                fold.meter.count(time);
                fold.earliest_ms = fold.earliest_ms.min(time);
                run.records.push((at as u32, row.0));
            }
            self.counting
                .panes
                .count_one(time, readings.block.outcomes[at] == Outcome::Counts);
            self.observe(fold, time);
            fold.meter.advance(time, || readings.block.heads[at].offset);
            Some(())
        };
        records
            .clone()
            .find(|at| take(*at).is_none())
            .unwrap_or(records.end)
    }

    #[inline(never)]
    pub(super) fn add_values(
        &mut self,
        partition: i32,
        readings: &Readings<'_>,
        records: &[(u32, u32)],
    ) {
        let (arguments, block) = (&readings.arguments, &readings.block);
        let value = |cell| block.heaps.value(cell).unwrap_or(Value::Null);
        let records = records
            .iter()
            .map(|(at, row)| (*at as usize, RowIndex(*row)));
        self.pending.count(records.clone().map(|(_, row)| row));
        let times = records.clone().map(|(at, row)| (row, readings.times[at]));
        self.pending.note_times(times);
        for (summary, cells) in arguments.summarised.iter().enumerate() {
            let (cells, mut records) = (&cells[..], records.clone());
            let add = |at: usize, summary: &mut Summary| match cells[at].number() {
                Some((number, scale)) => summary.add_number(number, scale),
                None => cells[at] == Cell::NULL,
            };
            while let Some((at, row)) = self.pending.summarise(summary, &mut records, add) {
                self.pending.change(row, false, |row| {
                    row.summarise_by(
                        summary,
                        &value(&cells[at]),
                        arguments.by_of_summaries[summary],
                    )
                });
            }
        }
        for (own, (cells, by)) in arguments.own.iter().enumerate() {
            for (at, row) in records.clone() {
                let (head, cell) = (&block.heads[at], &cells[at]);
                let add = |accumulator: &mut Accumulator| {
                    if let Accumulator::Tally(tally) = accumulator
                        && let Some(short) = cell.encode_short()
                        && tally.add_short(short, cell.number().is_some())
                    {
                        return;
                    }
                    let position = Position {
                        event_time: readings.times[at],
                        partition,
                        offset: head.offset,
                    };
                    let by = if by[at] == Cell::NULL {
                        &Value::Null
                    } else {
                        &value(&by[at])
                    };
                    accumulator.add_at(&value(cell), by, position);
                };
                self.pending.change_own((row, own), head.is_large, add);
            }
        }
    }
}

/// Counts the leading records that are decided and in `span`, in strides that need no branch for
/// each record. Raises `latest` to their times.
#[inline]
fn whole_strides(
    times: &[i64],
    outcomes: &[Outcome],
    span: &Range<i64>,
    latest: &mut i64,
) -> usize {
    const STRIDE: usize = if cfg!(test) { 2 } else { 16 };
    let (length, mut count) = (span.end.saturating_sub(span.start).max(0) as u64, 0);
    let (times, outcomes) = (
        times.as_chunks::<STRIDE>().0,
        outcomes.as_chunks::<STRIDE>().0,
    );
    for (times, outcomes) in times.iter().zip(outcomes) {
        // A time before the span wraps around to a huge distance, so one comparison suffices.
        let distances = times.iter().map(|it| it.wrapping_sub(span.start) as u64);
        let furthest = distances.fold(0, u64::max);
        let undecided = outcomes.iter().map(|it| *it == Outcome::Undecided);
        if furthest >= length || undecided.fold(false, |any, it| any | it) {
            break;
        }
        *latest = (*latest).max(span.start + furthest as i64);
        count += STRIDE;
    }
    count
}

impl Run {
    /// Appends the unfiltered records. The loop is branch-free, to avoid mispredictions.
    fn add(&mut self, first: u32, outcomes: &[Outcome], node: u32) {
        let mut length = self.records.len();
        self.records.resize(length + outcomes.len(), (0, node));
        let records = &mut self.records[..];
        for (at, outcome) in (first..).zip(outcomes) {
            records[length].0 = at;
            length += usize::from(*outcome == Outcome::Counts);
        }
        self.records.truncate(length);
    }
}

impl Fold {
    pub(super) fn usual_times(&self) -> Range<i64> {
        self.times.start.max(EVENT_TIMES.start)
            ..self.times.end.min(EVENT_TIMES.end).min(self.latest_ms)
    }

    /// Returns a record's event time, raised above the watermark if it follows the clock. `None` if
    /// the record is undecided or its time is out of range.
    #[inline]
    fn usual_time(&self, readings: &mut Readings<'_>, at: usize) -> Option<i64> {
        let time = &mut readings.times[at];
        if self.job.event_time.follows_clock() {
            *time = self.state.watermark.saturating_add(1).max(*time);
        }
        let is_usual =
            readings.block.outcomes[at] != Outcome::Undecided && self.usual_times().contains(time);
        is_usual.then_some(*time)
    }

    #[inline]
    pub(super) fn pane_at(&mut self, time: i64) -> Option<Pane> {
        if !self.pane.is_some_and(|pane| pane.span.contains(time)) {
            self.pane = self.assigner.pane_at(time);
        }
        self.pane.filter(|pane| pane.span.contains(time))
    }
}
