//! The exchange between the [stages](streamgauge_physical_plan::tree::Stages) of a job.
//!
//! A sender numbers its items for each receiver, and they depend only on the sender's log. The
//! receiver accepts each number once, so a replay simply sends them again. A sender's checkpoint is
//! valid only once everything that it sent before is committed.
//!
//! Each time a sender emits results, it ends them with a barrier to all its receivers, which
//! carries the times of that emission. `inbox` aligns the senders by these barriers, so each stage
//! emits as a single partition would. [Peers](Stages::peers) send each other no barriers: their
//! items cause an emission of their own, unless a round awaits them (`turns.rs`).

mod inbox;
mod turns;
mod windows;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::partial::{
    Event, Marks, OffsetRange, OutOfOrderEvent, Partial, RowBytes, decode_partial,
    encode_late_candidate, put_source_record, read_source_record,
};
use streamgauge_common::codec::{CodecError, Reader, put_unsigned};
use streamgauge_physical_plan::events::split_source;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::Stages;
use streamgauge_protocol::batch::BatchRecords;

use super::budget::Amount;
use super::floor::FLOOR_RECORD;
use super::steps::{self, Step};
use super::{MergeError, Merger, Outputs};
pub(crate) use crate::operators::exchange::format::{Barrier, Item, Record, Row, items};
use crate::operators::exchange::labels::Labels;
pub use crate::operators::exchange::outbox::ExchangeBatch;
pub(crate) use crate::operators::exchange::outbox::Outbox;
use crate::operators::operator::Due;
use inbox::{Inbox, Round};
use turns::Turns;
pub(super) use windows::WindowResult;

/// A merger's state for exchanging rows. Only jobs with several stages, or with peers, have it.
#[derive(Debug)]
pub(super) struct Exchange {
    stages: Arc<Stages>,
    pub outbox: Outbox,
    inbox: Inbox,
    /// Set if this task must wait for rows that its peers move to it after a primary key change.
    turns: Option<Turns>,
    /// The last barrier sent, with the fields that apply only to that one emission reset.
    reached: Barrier,
    /// For each scan: the later-stage partition to which this task forwards its input, if any.
    forwards: Vec<Option<i32>>,
    is_first: bool,
}

impl Exchange {
    pub fn new(job: &Plan, partition: i32) -> Option<Box<Exchange>> {
        let has_peers = |stages: &Stages| !stages.peers(partition).is_empty();
        let stages =
            (job.stages.as_ref()).filter(|it| it.layout.stages.len() > 1 || has_peers(it))?;
        let is_first = partition < stages.layout.sources();
        let forward = |node: usize| {
            let start = stages.range_of(node).start;
            (is_first && start > 0).then_some(start + partition)
        };
        let is_own = |at: usize| stages.normalized[at].is_some() || stages.sequenced[at].is_some();
        let scans = stages.tree.scans.iter().enumerate();
        let forwards = scans.map(|(at, it)| forward(it.parent.node).filter(|_| !is_own(at)));
        Some(Box::new(Exchange {
            outbox: Outbox::new(stages, partition),
            inbox: Inbox::new(stages, partition),
            turns: Turns::new(stages, partition),
            reached: Barrier::START,
            forwards: forwards.collect(),
            is_first,
            stages: Arc::clone(stages),
        }))
    }

    /// Switches to the stages of a plan that was changed in place. They must have the same layout.
    pub fn change_stages(&mut self, stages: &Arc<Stages>) {
        self.outbox.labels = Labels::of(&stages.tree);
        self.stages = Arc::clone(stages);
    }

    /// Forwards an event to the later stage that consumes it. Returns false if it is for this
    /// stage.
    #[inline]
    pub fn forward_event(&mut self, event: &Event<'_>) -> bool {
        let Some(receiver) = self.receiver_of(event.position.partition) else {
            return false;
        };
        self.outbox.note_input(event.position.event_time);
        self.outbox.send(receiver, &Item::Event(*event));
        true
    }

    /// Forwards a partial to the later stage that consumes it. Returns false if it is for this
    /// stage.
    pub fn forward_partial(&mut self, row: &RowBytes<'_>) -> bool {
        let (stages, tag) = (&*self.stages, row.accumulators.first());
        let node = tag.and_then(|tag| stages.tree.tagged.get(usize::from(*tag)));
        let place = node.map(|node| &stages.places[*node]);
        let place = place.filter(|it| self.is_first && it.stage > 0);
        let Some((stage, route)) = place.and_then(|it| Some((it.stage, it.of_groups.as_ref()?)))
        else {
            return false;
        };
        let number = route.partition(&stages.tree, Position::default(), row.group);
        let receiver = stages.layout.range(stage).start + number;
        self.outbox.note_input(row.pane.start());
        let untagged = RowBytes {
            accumulators: row.accumulators.get(1..).unwrap_or_default(),
            ..*row
        };
        if !node.is_some_and(|node| self.outbox.send_labelled(receiver, *node, &untagged)) {
            self.outbox.send(receiver, &Item::Partial(None, *row));
        }
        true
    }

    /// Forwards a possibly late record to the later stage that classifies it. Returns false for any
    /// other step.
    pub fn forward_step(&mut self, step: &Step) -> bool {
        let (Step::OutOfOrderEvent(OutOfOrderEvent { record, .. })
        | Step::Candidate { record, .. }) = step
        else {
            return false;
        };
        let Some(receiver) = self.receiver_of(record.source_partition) else {
            return false;
        };
        let encoded = match step {
            Step::Candidate {
                row, event_time, ..
            } => {
                let row = row.bytes();
                let accumulators = |out: &mut Vec<u8>| out.extend_from_slice(row.accumulators);
                encode_late_candidate(0, 0, *event_time, row.pane, row.group, accumulators, record)
            }
            Step::OutOfOrderEvent(out_of_order) => out_of_order.encode(),
            _ => return false,
        };
        self.outbox.send(receiver, &Item::Whole(&encoded));
        true
    }

    #[inline]
    fn receiver_of(&self, source: i32) -> Option<i32> {
        *(self.forwards.get(split_source(source).0)).filter(|_| source >= 0)?
    }

    /// The tasks of earlier stages that send to this one.
    pub fn senders(&self) -> impl Iterator<Item = i32> {
        let all = self.inbox.counts().map(|(sender, _)| sender);
        all.filter(|sender| !self.inbox.is_peer(*sender))
    }

    /// True if this stage passes only barriers that all senders have sent. See [`Stages::aligns`].
    pub fn aligns(&self) -> bool {
        self.inbox.aligns
    }

    /// The barrier to send after results that are emitted in the middle of a batch.
    pub fn next_barrier(&self) -> Barrier {
        self.reached
    }

    pub fn send_barrier(&mut self, barrier: Barrier, watermark: i64) {
        let barrier = Barrier {
            watermark,
            ..barrier
        };
        self.outbox.send_barrier(barrier);
        self.reached = Barrier {
            due: Barrier::START.due,
            first_time: Barrier::START.first_time,
            ends_batch: false,
            flush: barrier
                .flush
                .filter(|_| self.is_first && !barrier.ends_batch),
            ..barrier
        };
    }
}

impl Merger {
    /// Takes the batches produced for later stages. Call this after each portion of work.
    pub fn take_exchanged(&mut self) -> Vec<ExchangeBatch> {
        (self.exchange.as_mut()).map_or_else(Vec::new, |it| it.outbox.take())
    }

    /// A sender whose last record was ignored because of a gap, and the item number expected from
    /// it.
    pub fn exchange_gap(&self) -> Option<(i32, u64)> {
        self.exchange.as_ref()?.inbox.gap()
    }

    /// The number of items produced so far for each receiver.
    pub fn exchange_sent(&self) -> Vec<(i32, u64)> {
        Vec::from_iter(self.exchange.iter().flat_map(|it| it.outbox.counts()))
    }

    /// The bytes of the items that are buffered while waiting for slower senders.
    pub fn exchange_bytes(&self) -> usize {
        let of_turns = |it: &Exchange| it.turns.as_ref().map_or(0, Turns::bytes);
        (self.exchange.as_deref()).map_or(0, |it| it.inbox.bytes() + of_turns(it))
    }

    /// True for a batch of the internal log that a task of the same stage has sent.
    pub fn is_from_peer(&self, batch: &Bytes) -> bool {
        let Ok(records) = BatchRecords::open(batch, self.config.decompressed_bytes_max) else {
            return false;
        };
        let first = records.iter().next().and_then(|it| it.ok()?.value);
        let sender = first.and_then(|value| Some(Record::decode(value).ok()?.sender));
        (self.exchange.as_ref().zip(sender)).is_some_and(|(it, sender)| it.inbox.is_peer(sender))
    }

    /// The sum of the source partitions' offsets up to which all outputs have been produced.
    pub fn source_position(&self) -> u64 {
        (self.exchange.as_ref()).map_or_else(|| self.covered(), |it| it.reached.position)
    }

    /// True if all source partitions are idle, according to the input that this stage has received.
    pub fn are_sources_idle(&self) -> bool {
        (self.exchange.as_ref()).map_or_else(|| self.has_idle_ranges(), |it| it.reached.is_idle)
    }

    fn covered(&self) -> u64 {
        let offsets = self.sources.values().map(|it| it.to_offset.unsigned_abs());
        offsets.fold(0, u64::saturating_add)
    }

    fn has_idle_ranges(&self) -> bool {
        !self.sources.is_empty() && self.sources.values().all(|it| it.state.idle)
    }

    /// Queues the barrier that ends a batch from combine, as the batch's last step.
    pub(super) fn end_with_barrier(&mut self, due: Due, marks: &Marks) {
        let (position, is_idle) = (self.covered(), self.has_idle_ranges());
        if let Some(exchange) = &mut self.exchange {
            exchange.reached.is_backlog = marks.is_backlog;
            exchange.reached.flush = marks.flush.as_ref().map(|flush| flush.id);
            self.steps.push_back(Step::Barrier(Barrier {
                position,
                due,
                is_idle,
                ends_batch: true,
                ..exchange.reached
            }));
        }
    }

    /// Applies a batch of exchange records from an earlier stage.
    pub(super) fn apply_exchanged(
        &mut self,
        offsets: std::ops::Range<i64>,
        values: &[&[u8]],
    ) -> Result<Outputs, MergeError> {
        let internal_partition = self.internal_partition;
        let corrupt = |error| MergeError::Corrupt {
            internal_partition,
            offset: offsets.start,
            error,
        };
        let records = values.iter().map(|value| Record::decode(value));
        let records = records.collect::<Result<Vec<_>, _>>().map_err(corrupt)?;
        let ahead = BTreeMap::from_iter(records.iter().map(|it| (it.sender, it.watermark)));
        let Some(exchange) = &self.exchange else {
            let error = Reader::new("exchange record", &[]).invalid("the job has one stage");
            return Err(corrupt(error));
        };
        let watermark_after = (exchange.inbox).watermark_after(|it| ahead.get(&it).copied());
        let mut all = records.iter().flat_map(|record| items(record.items));
        let has_rows = all.any(|item| !item.is_ok_and(Item::is_barrier));
        self.check_state_bytes(has_rows, watermark_after.max(self.watermark))?;
        let mut is_whole = true;
        if let Some(exchange) = &mut self.exchange {
            for record in &records {
                is_whole &= exchange.inbox.add(record).map_err(corrupt)?;
            }
        }
        self.counters.batches += u64::from(is_whole);
        self.counters.batches_refused += u64::from(!is_whole);
        self.next_offset = offsets.end;
        self.begin_steps(self.operator.size(), Amount::default());
        self.steps.push_back(Step::Round);
        let mut outputs = Outputs::default();
        self.take_steps(&mut outputs)?;
        Ok(outputs)
    }

    /// The watermark after applying an upcoming batch from an earlier stage; `None` for any other
    /// batch. `ahead` holds each sender's watermark in the batches in between, and is updated from
    /// this one.
    pub(super) fn watermark_after_exchanged<'v>(
        &self,
        values: impl Iterator<Item = Option<&'v [u8]>>,
        ahead: &mut BTreeMap<i32, OffsetRange>,
    ) -> Option<i64> {
        let exchange = self.exchange.as_ref()?;
        for value in values {
            let record = Record::decode(value?).ok()?;
            if exchange.inbox.is_peer(record.sender) {
                continue;
            }
            let offset_range = ahead.entry(record.sender).or_insert(OffsetRange {
                source_partition: record.sender,
                leader_epoch: 0,
                from_offset: 0,
                to_offset: 0,
                watermark: record.watermark,
                idle: false,
                initial: false,
            });
            offset_range.watermark = offset_range.watermark.max(record.watermark);
        }
        let watermark = (exchange.inbox).watermark_after(|it| Some(ahead.get(&it)?.watermark));
        Some(watermark.max(self.watermark))
    }

    /// Applies the items of the next round, if any, and queues its emission ahead of the other
    /// steps.
    pub(super) fn take_round(&mut self, outputs: &mut Outputs) -> Result<(), CodecError> {
        let Some(exchange) = &mut self.exchange else {
            return Ok(());
        };
        // Emit the results of peers' items at once: combine is unaware of them, so it may never
        // request it.
        let mut after_peers = exchange.reached;
        after_peers.ends_batch = true;
        after_peers.due.and_open = matches!(self.job.emission, Emission::Every(_));
        let inbox = &mut exchange.inbox;
        let round = match &mut exchange.turns {
            Some(turns) => turns.next_round(inbox)?,
            None => (inbox.round_of_peers(after_peers)).or_else(|| inbox.next_round()),
        };
        let Some(Round { segments, barrier }) = round else {
            return Ok(());
        };
        let awaits_peers = exchange.turns.as_ref().is_some_and(Turns::is_waiting);
        let has_results = exchange.stages.gathered_windows().is_some();
        let barrier = barrier.unwrap_or(exchange.reached);
        let is_last = exchange.stages.layout.writers().start <= self.internal_partition;
        let gather = exchange.stages.gather.filter(|_| is_last);
        let (before, mut steps) = (self.operator.size(), Vec::new());
        self.operator.set_backlog(barrier.is_backlog);
        let flush = barrier.flush.filter(|_| !awaits_peers);
        (self.operator).add_exchanged(&Item::Barrier(Barrier { flush, ..barrier }))?;
        if let Some(gather) = gather {
            let (others, rows) = gathered(&segments, gather.is_by_offset)?;
            for item in others {
                self.add_item(item, &mut steps, outputs)?;
            }
            for row in rows {
                match has_results {
                    true => steps.push(Step::Result(WindowResult::decode(&row)?)),
                    false => self.add_item(Item::Row(row), &mut steps, outputs)?,
                }
            }
        } else {
            for item in segments.iter().flat_map(|segment| items(segment)) {
                self.add_item(Item::decode(item?)?, &mut steps, outputs)?;
            }
        }
        let waiting = Amount {
            bytes: steps.iter().map(Step::bytes).sum(),
            groups: steps.len(),
        };
        self.begin_steps(before, waiting);
        match awaits_peers {
            true => steps.push(Step::Report(Barrier::START.due)),
            false => steps.extend([
                Step::Reach(barrier.watermark),
                Step::Floor(self.floor_of_senders()),
                Step::Report(barrier.due),
                Step::Barrier(barrier),
            ]),
        }
        steps.push(Step::Round);
        for step in steps.into_iter().rev() {
            self.steps.push_front(step);
        }
        Ok(())
    }

    #[inline]
    fn add_item(
        &mut self,
        item: Item<'_>,
        steps: &mut Vec<Step>,
        outputs: &mut Outputs,
    ) -> Result<(), CodecError> {
        self.counters.rows += u64::from(!matches!(item, Item::Source(..)));
        match item {
            // Queue the row behind earlier steps, to keep a session's rows and late candidates in
            // order.
            Item::Partial(None, row) if !steps.is_empty() => {
                steps.push(Step::Row(steps::Row::new(&row)))
            }
            Item::Partial(None, row) => self.add_rows(&[row])?,
            Item::Labelled(row) => self.add_labelled(&row)?,
            Item::Event(event) => self.add_on_time(&event, outputs)?,
            Item::Source(position, record) => {
                let mut reader = Reader::new("exchanged item", record);
                (self.undecided).insert(position, read_source_record(&mut reader)?);
            }
            Item::Whole([FLOOR_RECORD, rest @ ..]) => self.receive_floor(rest)?,
            Item::Whole(record) => steps.push(match decode_partial(record)? {
                Partial::OutOfOrderEvent(out_of_order) => Step::OutOfOrderEvent(out_of_order),
                Partial::LateCandidate(candidate) => Step::candidate(candidate),
                _ => return Err(Reader::new("exchanged item", &[]).invalid("not a record")),
            }),
            item => self.operator.add_exchanged(&item)?,
        }
        Ok(())
    }

    fn add_labelled(&mut self, row: &RowBytes<'_>) -> Result<(), CodecError> {
        let Some(Outbox {
            labels: Some(labels),
            accumulators,
            ..
        }) = self.exchange.as_mut().map(|it| &mut it.outbox)
        else {
            return Err(Reader::new("exchanged item", &[]).invalid("the job has no running total"));
        };
        accumulators.clear();
        labels.remove(row.accumulators, accumulators)?;
        let accumulators = &accumulators[..];
        let partial = Item::Partial(
            Some(labels.node),
            RowBytes {
                accumulators,
                ..*row
            },
        );
        self.operator.add_exchanged(&partial)
    }

    /// Appends the exchange's part of a snapshot's head.
    pub(crate) fn encode_exchange(&self, out: &mut Vec<u8>) {
        if let Some(exchange) = &self.exchange {
            exchange.reached.encode(out);
            exchange.outbox.encode(out);
            exchange.inbox.encode(out);
            exchange.turns.iter().for_each(|turns| turns.encode(out));
            put_unsigned(out, self.undecided.len() as u64);
            for (position, record) in &self.undecided {
                position.encode(out);
                put_source_record(out, record);
            }
        }
    }

    pub(crate) fn restore_exchange(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError> {
        let Some(exchange) = &mut self.exchange else {
            return Ok(());
        };
        exchange.reached = Barrier::decode(reader)?;
        exchange.outbox.restore(reader)?;
        exchange.inbox.restore(reader)?;
        (exchange.turns.iter_mut()).try_for_each(|turns| turns.restore(reader))?;
        self.undecided.clear();
        for _ in 0..reader.count()? {
            (self.undecided).insert(Position::decode(reader)?, read_source_record(reader)?);
        }
        Ok(())
    }
}

/// Splits a round into its non-row items, such as scan events, and its rows merged by time. Each
/// sender's rows keep their order; with `is_by_offset`, each source partition's rows are in offset
/// order instead.
fn gathered(
    segments: &[Vec<u8>],
    is_by_offset: bool,
) -> Result<(Vec<Item<'_>>, impl Iterator<Item = Row<'_>>), CodecError> {
    // Sort only (position, lane, index) of each row. A lane is a sender or a source partition.
    let (mut others, mut rows, mut order) = (Vec::new(), Vec::new(), Vec::new());
    for (sender, segment) in (0..).zip(segments) {
        for item in items(segment) {
            let item = Item::decode(item?)?;
            let Item::Row(row) = item else {
                others.push(item);
                continue;
            };
            let lane = if is_by_offset {
                row.position.partition
            } else {
                sender
            };
            order.push((row.position, lane, rows.len()));
            rows.push(row);
        }
    }
    if is_by_offset {
        order.sort_by_key(|(position, lane, _)| (*lane, position.offset));
    }
    // Raise each row's sort key to its predecessor's, so that the sort keeps each lane's order.
    let mut before: Option<(Position, i32)> = None;
    for (position, lane, _) in &mut order {
        let of_lane = before.filter(|it| it.1 == *lane);
        *position = of_lane.map_or(*position, |it| it.0.max(*position));
        before = Some((*position, *lane));
    }
    order.sort_by_key(|(position, ..)| *position);
    Ok((others, order.into_iter().map(move |(.., at)| rows[at])))
}
