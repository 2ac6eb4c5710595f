//! The remaining work of a batch, as a queue of steps.
//!
//! One batch can end very many windows: after a pause in the stream, or if the windows overlap. So
//! a batch's results are produced in portions, between which other work can run. The remaining
//! steps are queued in the meantime.

use std::collections::{BTreeMap, VecDeque};

use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::partial::{
    Event, Events, LateCandidate, OutOfOrderEvent, RowBytes, RowTime, SourceRecord,
};
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_aggregates::window::{Window, WindowAssigner};
use streamgauge_common::codec::CodecError;
use streamgauge_physical_plan::scope::Scope;

use super::conversion::Conversion;
use super::exchange::WindowResult;
use super::{LateRecord, MergeError, Merger, Outputs};
use crate::operators::exchange::format::Barrier;
use crate::operators::operator::{Added, Due};

#[derive(Debug)]
pub enum Step {
    /// Raises the watermark, and emits the windows that have then ended.
    Advance(i64),
    Report(Due),
    /// Processes the next round of input from earlier stages, up to the point all have reached.
    Round,
    /// Raises the watermark for the report of a round.
    Reach(i64),
    /// Raises the floor for the next report.
    Floor(i64),
    /// Sends a barrier to the later stages, to mark the end of a report.
    Barrier(Barrier),
    /// Writes a window result received from the previous stage.
    Result(WindowResult),
    /// Continues an unfinished change of the alert rules.
    Rules,
    Convert(Box<Conversion>),
    Scope(Box<Scope>),
    Row(Row),
    /// An event that is stored once for each of its windows.
    Event(Position, Box<[u8]>),
    OutOfOrderEvent(OutOfOrderEvent),
    Candidate {
        row: Row,
        event_time: i64,
        record: SourceRecord,
    },
}

/// An owned copy of a partial row, which can outlive its batch.
#[derive(Debug)]
pub struct Row {
    pane: Window,
    group: Box<[u8]>,
    accumulators: Box<[u8]>,
}

impl Row {
    pub fn new(row: &RowBytes<'_>) -> Row {
        Row {
            pane: row.pane,
            group: row.group.into(),
            accumulators: row.accumulators.into(),
        }
    }

    pub fn bytes(&self) -> RowBytes<'_> {
        RowBytes {
            time: RowTime::First,
            order: 0,
            pane: self.pane,
            group: &self.group,
            accumulators: &self.accumulators,
        }
    }
}

impl Step {
    /// A generous estimate of the state size that this step's row will take.
    pub fn bytes(&self) -> usize {
        let encoded = match self {
            Step::Row(row) | Step::Candidate { row, .. } => {
                row.group.len() + row.accumulators.len()
            }
            Step::OutOfOrderEvent(out_of_order) => out_of_order.payload.len(),
            _ => 0,
        };
        512 + 2 * encoded
    }

    pub fn candidate(candidate: LateCandidate<'_>) -> Step {
        Step::Candidate {
            row: Row::new(&candidate.row),
            event_time: candidate.event_time,
            record: candidate.record,
        }
    }
}

impl Merger {
    /// True if all applied batches have produced all their outputs. Otherwise call
    /// [`Merger::go_on`] before applying another.
    pub fn is_done(&self) -> bool {
        self.steps.is_empty()
    }

    /// Makes the next outputs of the last batch. Fails with [`MergeError::StateFull`] if the batch
    /// has made the state too large.
    pub fn go_on(&mut self) -> Result<Outputs, MergeError> {
        let mut outputs = Outputs::default();
        self.take_steps(&mut outputs)?;
        Ok(outputs)
    }

    pub(super) fn take_steps(&mut self, outputs: &mut Outputs) -> Result<(), MergeError> {
        let taken = self.take_portion(outputs);
        self.end_portion().and(taken)
    }

    fn take_portion(&mut self, outputs: &mut Outputs) -> Result<(), MergeError> {
        if !self.is_done() {
            self.begin_portion()?;
        }
        while !outputs.is_full(self.config.results_max)
            && self.budget.room.holds(self.operator.size())
            && let Some(step) = self.steps.pop_front()
        {
            if (self.exchange.as_mut()).is_some_and(|it| it.forward_step(&step)) {
                continue;
            }
            let taken = match step {
                Step::Advance(watermark) if watermark <= self.watermark => Ok(()),
                Step::Advance(watermark) => {
                    self.watermark = watermark;
                    if let Some(exchange) = &self.exchange {
                        (self.steps).push_front(Step::Barrier(exchange.next_barrier()));
                    }
                    self.steps.push_front(Step::Report(Due {
                        over_at: WATERMARK_MIN,
                        and_open: false,
                    }));
                    Ok(())
                }
                Step::Report(due) => {
                    if !self.report(due, outputs) {
                        self.steps.push_front(Step::Report(due));
                        return Ok(());
                    }
                    Ok(())
                }
                Step::Round => self.take_round(outputs),
                Step::Reach(watermark) => {
                    self.watermark = self.watermark.max(watermark);
                    Ok(())
                }
                Step::Floor(time) => {
                    self.raise_floor(time);
                    Ok(())
                }
                Step::Barrier(barrier) => {
                    self.send_floor();
                    if let Some(exchange) = &mut self.exchange {
                        exchange.send_barrier(barrier, self.watermark);
                    }
                    if barrier.flush.is_some() {
                        self.undecided.clear();
                    }
                    Ok(())
                }
                Step::Result(it) => {
                    let (_, mut results) = self.reporting(outputs);
                    results.write_own(&it.group_key, it.key, it.timestamp, it.value, it.counts);
                    Ok(())
                }
                Step::Rules => {
                    let (operator, mut results) = self.reporting(outputs);
                    if !operator.finish_rules(&mut results) {
                        self.steps.push_front(Step::Rules);
                    }
                    Ok(())
                }
                Step::Convert(mut conversion) => match self.convert(&mut conversion) {
                    Ok(false) => {
                        self.steps.push_front(Step::Convert(conversion));
                        return Ok(());
                    }
                    converted => converted.map(drop),
                },
                Step::Scope(scope) => {
                    self.scope = *scope;
                    Ok(())
                }
                Step::Row(row) => self.add_rows(&[row.bytes()]),
                Step::Event(position, payload) => {
                    let event = Event {
                        position,
                        follows_gap: false,
                        payload: &payload,
                    };
                    self.add_on_time(&event, outputs)
                }
                Step::Candidate {
                    row,
                    event_time,
                    record,
                } => {
                    // A record before the scope is late, except in a tree, which applies the scope
                    // to its results instead.
                    let is_earlier = event_time < self.scope.times.start;
                    let added = match is_earlier && !self.job.sends_events() {
                        true => Ok(Added::Late(row.pane)),
                        false => self.operator.add(&row.bytes(), self.late_at()),
                    };
                    added.map(|added| self.note_if_late(added, event_time, record, outputs))
                }
                Step::OutOfOrderEvent(out_of_order) => {
                    let position = out_of_order.event().position;
                    let added = self.add_event(&out_of_order.event(), outputs);
                    let defers = self
                        .job
                        .tree
                        .as_ref()
                        .is_some_and(|tree| tree.defers_lateness());
                    added.map(|added| match added {
                        Added::Counted if defers => {
                            self.undecided.insert(position, out_of_order.record);
                        }
                        _ => self.note_if_late(
                            added,
                            position.event_time,
                            out_of_order.record,
                            outputs,
                        ),
                    })
                }
            };
            taken.map_err(|error| MergeError::Corrupt {
                internal_partition: self.internal_partition,
                offset: self.next_offset,
                error,
            })?;
        }
        Ok(())
    }

    pub(super) fn add_rows(&mut self, rows: &[RowBytes<'_>]) -> Result<(), CodecError> {
        let own: Vec<_>;
        let rows = match &mut self.exchange {
            None => rows,
            Some(exchange) => {
                let rows = rows.iter().filter(|row| !exchange.forward_partial(row));
                own = rows.copied().collect();
                &own
            }
        };
        self.counters.rows_for_closed_windows += self.operator.add_all(rows, self.late_at())?;
        Ok(())
    }

    /// Adds events that combine has found to be on time.
    pub(super) fn add_events(
        &mut self,
        events: &Events<'_>,
        outputs: &mut Outputs,
    ) -> Result<(), CodecError> {
        // A join in overlapping windows stores each record once per window, so queue those as
        // steps.
        let overlapping = self.job.flow.as_ref().filter(|flow| {
            let windows = flow.join_windows.as_ref();
            windows.is_some_and(WindowAssigner::has_overlaps)
        });
        let (overlapping, late_at) = (overlapping.cloned(), self.late_at());
        let (mut count, mut late, mut steps) = (0, 0, Vec::new());
        let (operator, mut results) = self.reporting(outputs);
        for event in events.iter() {
            let event = event?;
            count += 1;
            match &overlapping {
                _ if results.forward(&event) => {}
                Some(flow) if !flow.is_table(event.position.partition) => {
                    steps.push(Step::Event(event.position, event.payload.into()))
                }
                _ => {
                    let added = operator.add_event(&event, late_at, &mut results)?;
                    late += u64::from(added != Added::Counted);
                }
            }
        }
        self.steps.extend(steps);
        self.counters.rows += count;
        self.counters.rows_for_closed_windows += late;
        Ok(())
    }

    /// Adds an event that combine has found to be on time.
    pub(super) fn add_on_time(
        &mut self,
        event: &Event<'_>,
        outputs: &mut Outputs,
    ) -> Result<(), CodecError> {
        let added = self.add_event(event, outputs)?;
        self.counters.rows_for_closed_windows += u64::from(added != Added::Counted);
        Ok(())
    }

    fn add_event(&mut self, event: &Event<'_>, outputs: &mut Outputs) -> Result<Added, CodecError> {
        let late_at = self.late_at();
        let (operator, mut results) = self.reporting(outputs);
        operator.add_event(event, late_at, &mut results)
    }

    fn note_if_late(
        &mut self,
        added: Added,
        event_time: i64,
        record: SourceRecord,
        outputs: &mut Outputs,
    ) {
        if let Added::Late(window) = added
            && self
                .scope
                .answers_for_late(event_time, record.source_partition, record.offset)
        {
            outputs.late.push(LateRecord {
                record,
                event_time,
                window,
                watermark: self.watermark,
                sequence: self.counters.late,
            });
            self.counters.late += 1;
        }
    }

    /// Emits the changed groups of the windows that have ended by the watermark, or by
    /// `due.over_at` if that is later. Returns false if there is more to emit.
    fn report(&mut self, due: Due, outputs: &mut Outputs) -> bool {
        self.operator.set_watermark(self.watermark);
        let late_at = self.late_at();
        let due = Due {
            over_at: self.watermark.max(due.over_at),
            ..due
        };
        let (operator, mut results) = self.reporting(outputs);
        let is_done = operator.report(due, late_at, &mut results);
        if is_done {
            self.reported_to = self.reported_to.max(due.over_at);
            // Keep the records if barriers are aligned: the rows of an incomplete round may still
            // be waiting to be sorted.
            if !self.exchange.as_ref().is_some_and(|it| it.aligns()) {
                self.undecided.clear();
            }
        }
        is_done
    }
}

pub(super) type Steps = VecDeque<Step>;

/// The source records of out-of-order events that an operator may find late in its next report.
pub(super) type Undecided = BTreeMap<Position, SourceRecord>;
