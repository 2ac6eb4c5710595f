//! OVER on a stream, for the functions that need only the rows so far.
//!
//! ```text
//! partition   latest signed | expiry | each call
//! call        flags u8 (1 running, 2 sliding, 4 exact) | accumulator, if running | retractable |
//!             count signed | rank signed | rows: count, each: value | second value | position |
//!             if exact: the nanoseconds of the latest row, and then of each row, unsigned
//! ```

use std::cmp::Ordering::Equal;
use std::collections::VecDeque;
use std::hint::black_box;
use std::sync::Arc;

use smallvec::SmallVec;
use streamgauge_aggregates::accumulator::retractable::{Retractable, read_value};
use streamgauge_aggregates::accumulator::sliding::{Outcome, Running, Sliding};
use streamgauge_aggregates::accumulator::{AggregateFunction, Position};
use streamgauge_common::codec::{
    CodecError, Reader, put_bytes, put_signed, put_unsigned, put_written,
};
use streamgauge_common::value::Value;
use streamgauge_logical_plan::logical::{Firing, FrameUnit, RankFunction, Trailing};
use streamgauge_physical_plan::tree::{Loaded, Node, Output, Over, OverCall};

use super::{Arguments, Doubts};
use crate::operators::context::Context;
use crate::operators::executor::{Executor, State, StateMut};
use crate::operators::replay::{KeyedSequence, Sequence};
use crate::operators::rows::changes::{Changes, Head};
use crate::operators::rows::packed_rows::Row;
use crate::operators::rows::prefetch;
use crate::state::store::{Cell, Functions, Store, Timers, put_time, read_time};

const IS_RUNNING: u8 = 1;
const IS_SLIDING: u8 = 2;
const IS_EXACT: u8 = 4;

#[derive(Debug)]
pub(super) struct StreamExecutor {
    over: Arc<Over>,
    partitions: Store<Partition>,
    /// The rows of the latest time, whose RANGE frames may still grow. Each has its key, its
    /// columns, and the results that it has so far, all length-prefixed.
    peers: Changes,
    nanos_of_peers: u32,
    /// The latest time of the rows that this task has emitted.
    emitted_to: i64,
    /// How long a partition is kept after its latest row; `None` means for ever.
    kept_ms: Option<i64>,
    key: Vec<u8>,
    /// A reusable buffer for the arguments of a row.
    arguments: Vec<Arguments>,
    doubts: Doubts,
}

#[derive(Debug, Default)]
pub struct Partition {
    /// The state of each window function call.
    calls: Vec<CallState>,
    latest: i64,
    expiry: Option<i64>,
}

/// The state of one window function call. Each kind of call uses only some of the fields.
#[derive(Debug, Default)]
struct CallState {
    /// The aggregate of a frame with an unbounded start.
    running: Option<Running>,
    /// The aggregate of a frame with a bounded start. The legacy planner uses only `retractable`,
    /// whose ties and estimates a replay must reproduce.
    sliding: Option<Box<Sliding>>,
    retractable: Retractable,
    /// The rows that have yet to leave the frame or to enter it, or that LAG may still return.
    rows: VecDeque<Arguments>,
    /// For a rank, the row count so far. For an aggregate, how many of the last `rows` are not yet
    /// in the frame.
    count: i64,
    rank: i64,
    /// The nanoseconds of the latest row.
    nanos: u32,
    bytes: usize,
}

impl StreamExecutor {
    pub fn new(over: &Arc<Over>) -> StreamExecutor {
        StreamExecutor {
            kept_ms: over.kept_ms(),
            over: Arc::clone(over),
            partitions: Store::default(),
            peers: Changes::default(),
            nanos_of_peers: 0,
            emitted_to: i64::MIN,
            key: Vec::new(),
            arguments: Vec::new(),
            doubts: Doubts::default(),
        }
    }

    /// Emits the rows of the latest time.
    fn emit_peers(&mut self, out: &mut Changes) {
        let mut count = 0;
        for (head, parts) in self.peers.iter() {
            let mut parts = Reader::new("peer", parts);
            let partition = self.partitions.get(parts.bytes().unwrap_or_default());
            let states = partition.map_or(&[][..], |it| &it.calls);
            out.write(head, |out| {
                put_results(&self.over, states, parts, &mut self.doubts, out);
            });
            (count, self.emitted_to) = (count + 1, self.emitted_to.max(head.time()));
        }
        self.peers.discard(count);
    }

    /// True if a RANGE frame for `time` may already have been emitted, and so lacks a new peer row.
    fn has_emitted_peer(&self, time: i64) -> bool {
        let is_range = |call: &OverCall| matches!(call, OverCall::Aggregate { frame, .. } if frame.unit == FrameUnit::Range);
        let is_own = |(_, parts)| {
            Reader::new("peer", parts)
                .bytes()
                .is_ok_and(|key| key == self.key)
        };
        (self.peers.is_empty() || time <= self.emitted_to)
            && self.over.calls.iter().any(is_range)
            && !self.peers.iter().any(is_own)
    }
}

impl Executor for StreamExecutor {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let nanos = context.node.nanos(0, head.time(), row.bytes);
        let has_same_nanos = std::mem::replace(&mut self.nanos_of_peers, nanos) == nanos;
        if (self.peers.iter().next())
            .is_some_and(|(peer, _)| peer.time() != head.time() || !has_same_nanos)
        {
            self.emit_peers(context.out);
        }
        let over = &*self.over;
        Output::encode_key(&over.partition_by, row, head.position, &mut self.key)?;
        self.arguments.clear();
        for call in &over.calls {
            self.arguments.push(Arguments {
                nanos,
                ..Arguments::of(call, row, head.position)?
            });
        }
        let follows_peer = self.has_emitted_peer(head.time());
        self.partitions.update(&self.key, |partition| {
            let (is_peer, is_behind) = partition.begin(over, head.time(), context);
            let has_nanos = partition.calls.first().is_some_and(|it| it.nanos == nanos);
            if (is_behind || is_peer && has_nanos && follows_peer) && over.has_sorted_input {
                context.reporter.dropped(head.time(), 1);
            }
            partition.expiry = (self.kept_ms).map(|ms| partition.latest.saturating_add(ms));
            self.peers.write(head, |out| {
                put_bytes(out, &self.key);
                put_bytes(out, row.bytes);
                let arguments = self.arguments.drain(..);
                partition.add(over, arguments, is_peer, &mut self.doubts, out);
            });
        });
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        self.emit_peers(context.out);
        self.doubts.report(context);
        let expire = |_: &[u8], partition: &mut Partition| partition.calls.clear();
        context.is_paused = !self.partitions.expire_some(context.clock.late_at, expire);
        context.is_paused
    }

    fn prefetch(&self, node: &Node, inbox: &Changes) {
        let partitions = prefetch::cells(&self.partitions, &self.over.partition_by, node, inbox);
        partitions.into_iter().for_each(Cell::fetch_heap);
    }

    fn firing(&self) -> Firing {
        Firing::Continuous
    }

    fn state(&self) -> State<'_> {
        State::Store(&self.partitions)
    }

    fn state_mut(&mut self) -> StateMut<'_> {
        StateMut::Store(&mut self.partitions)
    }
}

/// OVER as an operator for [`crate::operators::replay`].
#[derive(Debug)]
pub(super) struct Frames(pub Arc<Over>);

impl Sequence for Frames {
    type State = Partition;

    fn decoding<'s>(&'s self, node: &'s Node) -> &'s Functions {
        &node.functions
    }

    fn kept_ms(&self) -> Option<i64> {
        self.0.kept_ms()
    }

    fn add(&self, state: &mut Partition, _: &[u8], rows: &[Row<'_>], context: &mut Context<'_>) {
        let (over, node, mut doubts) = (&*self.0, context.node, Doubts::default());
        let nanos_of = |(position, row): &Row<'_>| node.nanos(0, position.event_time, row);
        for peers in rows.chunk_by(|one, next| nanos_of(one) == nanos_of(next)) {
            let (nanos, mut parts) = (nanos_of(&peers[0]), SmallVec::<_, 1>::new());
            context.each_row(peers, |position, row, context| {
                let calls = over.calls.iter().map(|it| Arguments::of(it, row, position));
                let arguments: SmallVec<_, 2> = calls.collect::<Result<_, _>>()?;
                let arguments = arguments.into_iter().map(|it| Arguments { nanos, ..it });
                let (is_peer, _) = state.begin(over, position.event_time, context);
                let mut own = Vec::with_capacity(row.bytes.len() + 32);
                put_bytes(&mut own, row.bytes);
                state.add(over, arguments, is_peer, &mut doubts, &mut own);
                state.expiry = self.kept_ms().map(|ms| state.latest.saturating_add(ms));
                parts.push((position, own));
                Ok(())
            });
            for (position, parts) in parts {
                context.out.write(Head::insert(position), |out| {
                    let parts = Reader::new("peer", &parts);
                    put_results(over, &state.calls, parts, &mut doubts, out);
                });
            }
        }
        doubts.report(context);
    }
}

impl KeyedSequence for Frames {
    fn key(&self, head: Head, row: &Loaded<'_>, key: &mut Vec<u8>) -> Result<(), String> {
        Output::encode_key(&self.0.partition_by, row, head.position, key)
    }
}

/// Appends a row's columns and results. `parts` holds them length-prefixed, except for the results
/// of RANGE frames, which are read from `states` so that they include later peers.
fn put_results(
    over: &Over,
    states: &[CallState],
    mut parts: Reader<'_>,
    doubts: &mut Doubts,
    out: &mut Vec<u8>,
) {
    let mut next = || parts.bytes().unwrap_or_default();
    out.extend_from_slice(next());
    for (call, state) in over.calls.iter().zip(states) {
        match call {
            OverCall::Aggregate {
                function, frame, ..
            } if frame.unit == FrameUnit::Range => doubts.put(&state.outcome(*function), out),
            _ => out.extend_from_slice(next()),
        }
    }
}

impl Partition {
    /// Prepares for a row at `time`. Returns whether the latest row so far has the same time, and
    /// whether it has a later one.
    #[inline]
    fn begin(&mut self, over: &Over, time: i64, context: &Context<'_>) -> (bool, bool) {
        // Check the expiry here too: the watermark may not have advanced between the two rows.
        if self.calls.is_empty() || self.expiry.is_some_and(|expiry| time > expiry) {
            let new = |call| CallState::new(call, context.has_legacy_planner);
            (self.calls, self.latest) = (over.calls.iter().map(new).collect(), time);
            return (false, false);
        }
        let latest = self.latest;
        self.latest = latest.max(time);
        (latest == time, latest > time)
    }

    /// Adds a row's arguments, and appends those of its results that later peers cannot change.
    #[inline]
    fn add(
        &mut self,
        over: &Over,
        arguments: impl Iterator<Item = Arguments>,
        is_peer: bool,
        doubts: &mut Doubts,
        out: &mut Vec<u8>,
    ) {
        for ((call, state), arguments) in over.calls.iter().zip(&mut self.calls).zip(arguments) {
            let has_nanos = std::mem::replace(&mut state.nanos, arguments.nanos) == arguments.nanos;
            state.add(call, arguments, is_peer && has_nanos, doubts, out);
        }
    }
}

impl CallState {
    fn new(call: &OverCall, has_legacy_planner: bool) -> CallState {
        let mut state = CallState::default();
        if let OverCall::Aggregate {
            function, frame, ..
        } = call
        {
            match frame.start {
                None => state.running = Some(Running::new(*function)),
                Some(_) if has_legacy_planner || Retractable::is_quick(*function) => {}
                Some(_) => state.sliding = Some(Box::new(Sliding::new(*function))),
            }
        }
        state
    }

    /// Adds a row, and appends its length-prefixed result unless later rows may change it.
    fn add(
        &mut self,
        call: &OverCall,
        mut row: Arguments,
        is_peer: bool,
        doubts: &mut Doubts,
        out: &mut Vec<u8>,
    ) {
        match call {
            OverCall::Aggregate {
                function, frame, ..
            } => {
                if let Some(frame) = frame.trailing() {
                    self.slide(*function, frame, row);
                }
                if frame.unit != FrameUnit::Range {
                    put_written(out, |out| doubts.put(&self.outcome(*function), out));
                }
            }
            OverCall::Lag {
                offset: offset @ 1..,
                skips_nulls: true,
                ..
            } if row.value.is_null() => {
                let earlier = (self.rows.front()).filter(|_| self.rows.len() as i64 == *offset);
                let value = earlier.map_or(&row.by, |it| &it.value);
                put_written(out, |out| value.encode_typed(out));
            }
            OverCall::Lag { offset, .. } => {
                let default = std::mem::replace(&mut row.by, Value::Null);
                self.push(row);
                let is_due = self.rows.len() as i64 > *offset;
                let earlier = is_due.then(|| self.pop()).flatten();
                put_written(out, |out| {
                    earlier.map_or(default, |it| it.value).encode_typed(out)
                });
            }
            OverCall::Number(function) => {
                self.count += 1;
                self.rank = match function {
                    RankFunction::Rank | RankFunction::DenseRank if is_peer => self.rank,
                    RankFunction::DenseRank => self.rank + 1,
                    RankFunction::Rank | RankFunction::RowNumber => self.count,
                };
                put_written(out, |out| Value::Int(self.rank).encode(out));
            }
            OverCall::Distribution(_) | OverCall::Nth(..) | OverCall::Interpolate(_) => {
                unreachable!("the planner refuses {call:?} on a stream")
            }
        }
    }

    fn slide(&mut self, function: AggregateFunction, frame: Trailing, row: Arguments) {
        if let (Some(running), 0) = (&mut self.running, frame.to) {
            return running.add(row.operands());
        }
        let (now, nanos) = (row.position.event_time, row.nanos);
        self.push(row);
        self.count += 1;
        // A row's distance from the current one, and how their sub-millisecond parts compare.
        let age = |rows: &VecDeque<Arguments>, at: usize| match frame.is_range {
            true => (
                now.saturating_sub(rows[at].position.event_time),
                nanos.cmp(&rows[at].nanos),
            ),
            false => ((rows.len() - 1 - at) as i64, Equal),
        };
        while self.count > 0
            && (frame.to == 0 || age(&self.rows, self.entered()) >= (frame.to, Equal))
        {
            self.change(function, self.entered(), false);
            self.count -= 1;
        }
        let has_left =
            |rows: &VecDeque<Arguments>| frame.from.is_none_or(|it| age(rows, 0) > (it, Equal));
        while self.entered() > 0 && has_left(&self.rows) {
            self.change(function, 0, true);
            self.pop();
        }
    }

    /// The number of `rows` that are in the frame.
    fn entered(&self) -> usize {
        self.rows.len().saturating_sub(self.count as usize)
    }

    fn change(&mut self, function: AggregateFunction, at: usize, is_removal: bool) {
        let operands = self.rows[at].operands();
        match (&mut self.running, &mut self.sliding) {
            (Some(_), _) if is_removal => {}
            (Some(running), _) => running.add(operands),
            (_, Some(sliding)) => sliding.change(0, operands, is_removal),
            _ => self.retractable.change(function, operands, is_removal),
        }
    }

    fn outcome(&self, function: AggregateFunction) -> Outcome {
        match (&self.running, &self.sliding) {
            (Some(running), _) => running.outcome(),
            (_, Some(sliding)) => sliding.outcome(),
            _ => Outcome::of(&self.retractable.accumulator(function)),
        }
    }

    fn push(&mut self, row: Arguments) {
        self.bytes += row.bytes();
        self.rows.push_back(row);
    }

    fn pop(&mut self) -> Option<Arguments> {
        (self.rows.pop_front()).inspect(|row| self.bytes -= row.bytes())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let nanos = || std::iter::once(self.nanos).chain(self.rows.iter().map(|it| it.nanos));
        let is_exact = nanos().any(|it| it > 0);
        let kind = match (&self.running, &self.sliding) {
            (Some(_), _) => IS_RUNNING,
            (_, Some(_)) => IS_SLIDING,
            _ => 0,
        };
        out.push(kind | (u8::from(is_exact) * IS_EXACT));
        self.running.iter().for_each(|running| running.encode(out));
        self.retractable.encode(out);
        put_signed(out, self.count);
        put_signed(out, self.rank);
        put_unsigned(out, self.rows.len() as u64);
        for row in &self.rows {
            row.value.encode_typed(out);
            row.by.encode_typed(out);
            row.position.encode(out);
        }
        if is_exact {
            nanos().for_each(|it| put_unsigned(out, it.into()));
        }
    }

    fn decode(
        function: AggregateFunction,
        reader: &mut Reader<'_>,
    ) -> Result<CallState, CodecError> {
        let mut call = CallState::default();
        let flags = reader.byte()?;
        match flags & !IS_EXACT {
            0 => {}
            IS_RUNNING => call.running = Some(Running::decode(function, reader)?),
            IS_SLIDING => call.sliding = Some(Box::new(Sliding::new(function))),
            other => return Err(reader.unknown(other.into())),
        }
        call.retractable = Retractable::decode(reader)?;
        (call.count, call.rank) = (reader.signed()?, reader.signed()?);
        for _ in 0..reader.count()? {
            call.push(Arguments {
                value: read_value(reader)?,
                by: read_value(reader)?,
                position: Position::decode(reader)?,
                nanos: 0,
            });
        }
        if flags & IS_EXACT != 0 {
            for nanos in
                std::iter::once(&mut call.nanos).chain(call.rows.iter_mut().map(|it| &mut it.nanos))
            {
                *nanos = (reader.unsigned()? % 1_000_000) as u32;
            }
        }
        if call.sliding.is_some() {
            (0..call.entered()).for_each(|at| call.change(function, at, false));
        }
        Ok(call)
    }
}

impl Cell for Partition {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        (!self.calls.is_empty()).then_some(Timers {
            deadline: None,
            expiry: self.expiry,
        })
    }

    fn bytes(&self) -> usize {
        let of_calls = self.calls.iter().map(|call| {
            call.bytes
                + call.retractable.bytes()
                + call.sliding.as_deref().map_or(0, Sliding::bytes)
                + call.running.as_ref().map_or(0, Running::heap_bytes)
        });
        size_of_val(&*self.calls) + of_calls.sum::<usize>()
    }

    #[inline]
    fn fetch_heap(&self) {
        for call in &self.calls {
            black_box((call.running.is_some(), call.rows.len(), call.bytes));
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.latest);
        put_time(out, self.expiry);
        self.calls.iter().for_each(|call| call.encode(out));
    }

    fn decode(functions: &Functions, reader: &mut Reader<'_>) -> Result<Partition, CodecError> {
        let (latest, expiry) = (reader.signed()?, read_time(reader)?);
        let calls = functions.iter().map(|it| CallState::decode(*it, reader));
        Ok(Partition {
            calls: calls.collect::<Result<_, _>>()?,
            latest,
            expiry,
        })
    }
}
