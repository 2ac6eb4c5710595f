//! OVER: adds to each row what the earlier rows of its partition amount to. The rows come in order.

use std::collections::VecDeque;
use std::hint::black_box;
use std::sync::Arc;

use super::changes::{Changes, Head};
use super::{Context, Functions, Stage, prefetch, state_in};
use crate::compiled::flow::failed_in;
use crate::compiled::tree::{Loaded, Node, Output, Over, OverCall};
use crate::engine::merge::store::{Cell, Store, Timers, put_time, read_time};
use crate::query::expression::Expression;
use crate::query::logical::{Firing, Frame, RankFunction};
use crate::types::codec::{
    CodecError, Reader, put_bool, put_bytes, put_signed, put_unsigned, put_written,
};
use crate::types::value::Value;
use crate::windowing::accumulator::retractable::{Operands, Retractable, read_value};
use crate::windowing::accumulator::{Accumulator, AggregateFunction, Position};

#[derive(Debug)]
pub(super) struct OverStage {
    over: Arc<Over>,
    partitions: Store<Partition>,
    /// The rows of the latest time, whose RANGE frames may still grow. Each has its key, its
    /// columns, and the results that it has so far, all length-prefixed.
    peers: Changes,
    /// How long a partition is needed after its latest row; `None` for ever.
    kept_ms: Option<i64>,
    key: Vec<u8>,
    /// Memory for the arguments of a row.
    arguments: Vec<Kept>,
    doubts: Doubts,
}

/// The results that have not been reported to the job's warnings yet.
#[derive(Debug, Default)]
struct Doubts {
    /// Those that are NULL because their frames have too many values.
    overflows: u64,
    /// The number of results whose counter seems to be several series.
    mixed_series: u64,
}

#[derive(Debug, Default)]
struct Partition {
    /// One for each call.
    calls: Vec<CallState>,
    latest: i64,
    expiry: Option<i64>,
}

/// Each kind of call uses its own part of this.
#[derive(Debug, Default)]
struct CallState {
    /// Of a frame without a start.
    running: Option<Accumulator>,
    /// The rows in a frame that slides, or those that LAG can still ask for.
    rows: VecDeque<Kept>,
    sliding: Retractable,
    count: i64,
    rank: i64,
    bytes: usize,
}

#[derive(Debug)]
struct Kept {
    /// For LAG, `by` is the default.
    value: Value<'static>,
    by: Value<'static>,
    position: Position,
}

impl OverStage {
    pub fn new(over: &Arc<Over>) -> OverStage {
        OverStage {
            kept_ms: over.kept_ms(),
            over: Arc::clone(over),
            partitions: Store::default(),
            peers: Changes::default(),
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
            let mut next = || parts.bytes().unwrap_or_default();
            let states = self.partitions.get(next()).map_or(&[][..], |it| &it.calls);
            out.write(head, |out| {
                out.extend_from_slice(next());
                for (call, state) in self.over.calls.iter().zip(states) {
                    match call {
                        OverCall::Aggregate {
                            function,
                            frame: Frame::Range(_),
                            ..
                        } => state.put_result(*function, &mut self.doubts, out),
                        _ => out.extend_from_slice(next()),
                    }
                }
            });
            count += 1;
        }
        self.peers.discard(count);
    }
}

impl Stage for OverStage {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        if self
            .peers
            .iter()
            .next()
            .is_some_and(|(peer, _)| peer.time() != head.time())
        {
            self.emit_peers(context.out);
        }
        let over = &*self.over;
        Output::encode_key(&over.partition_by, row, head.position, &mut self.key)?;
        self.arguments.clear();
        for call in &over.calls {
            self.arguments.push(arguments_of(call, row, head.position)?);
        }
        self.partitions.update(&self.key, |partition| {
            // The watermark may not have come between the two rows.
            if partition.expiry.is_some_and(|expiry| head.time() > expiry) {
                partition.calls.clear();
            }
            let is_new = partition.calls.is_empty();
            let is_peer = !is_new && partition.latest == head.time();
            partition
                .calls
                .resize_with(over.calls.len(), CallState::default);
            partition.latest = if is_new {
                head.time()
            } else {
                partition.latest.max(head.time())
            };
            partition.expiry = self
                .kept_ms
                .map(|kept_ms| partition.latest.saturating_add(kept_ms));
            self.peers.write(head, |out| {
                put_bytes(out, &self.key);
                put_bytes(out, row.bytes);
                for ((call, state), kept) in over
                    .calls
                    .iter()
                    .zip(&mut partition.calls)
                    .zip(self.arguments.drain(..))
                {
                    state.add(call, kept, is_peer, &mut self.doubts, out);
                }
            });
        });
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        self.emit_peers(context.out);
        let doubts = std::mem::take(&mut self.doubts);
        (0..doubts.mixed_series).for_each(|_| context.reporter.mixed_series());
        if let count @ 1.. = doubts.overflows {
            (context.reporter).failed(count, "OVER: the frame has too many values");
        }
        let expire = |_: &[u8], partition: &mut Partition| partition.calls.clear();
        context.is_paused = !self.partitions.expire_some(context.clock.late_at, expire);
        context.is_paused
    }

    fn prefetch(&self, node: &Node, inbox: &Changes) {
        for partition in prefetch::cells(&self.partitions, &self.over.partition_by, node, inbox) {
            black_box(partition.calls.first().map(|call| call.running.is_some()));
        }
    }

    fn firing(&self) -> Firing {
        Firing::Continuous
    }

    state_in!(Store, partitions);
}

fn arguments_of(call: &OverCall, row: &Loaded<'_>, position: Position) -> Result<Kept, String> {
    let evaluate = |expression: &Option<Expression>, otherwise: Value<'static>| match expression {
        Some(it) => it
            .evaluate(&row.row)
            .map(Value::into_owned)
            .map_err(failed_in("OVER")),
        None => Ok(otherwise),
    };
    let (value, by) = match call {
        OverCall::Aggregate {
            function: AggregateFunction::Count,
            argument: Some(it),
            ..
        } => {
            let is_present = it.is_present(&row.row).map_err(failed_in("OVER"))?;
            (
                if is_present {
                    Value::Int(1)
                } else {
                    Value::Null
                },
                Value::Null,
            )
        }
        OverCall::Aggregate {
            function,
            argument,
            by,
            ..
        } => {
            let value = evaluate(argument, Value::Int(1))?;
            let is_unfit =
                function.needs_numbers() && !value.is_null() && value.to_number().is_none();
            if is_unfit {
                let reason = format!("OVER: needs a number, got {}", value.name_as_no_number());
                if !row.row.tolerate(&reason) {
                    return Err(reason);
                }
            }
            (value, evaluate(by, Value::Null)?)
        }
        OverCall::Lag { value, default, .. } => {
            let default = default
                .as_ref()
                .map(|it| it.value(row, position))
                .transpose()?;
            (
                value.value(row, position)?.into_owned(),
                default.map_or(Value::Null, Value::into_owned),
            )
        }
        OverCall::Number(_) => (Value::Null, Value::Null),
    };
    Ok(Kept {
        value,
        by,
        position,
    })
}

impl CallState {
    /// Takes a row. Appends its length-prefixed result, unless later rows may change that.
    fn add(
        &mut self,
        call: &OverCall,
        mut row: Kept,
        is_peer: bool,
        doubts: &mut Doubts,
        out: &mut Vec<u8>,
    ) {
        match call {
            OverCall::Aggregate {
                function, frame, ..
            } => {
                self.slide(*function, *frame, row);
                if let Frame::Rows(_) = frame {
                    put_written(out, |out| self.put_result(*function, doubts, out));
                }
            }
            OverCall::Lag { offset, .. } => {
                let default = std::mem::replace(&mut row.by, Value::Null);
                self.push(row);
                let earlier = (self.rows.len() > *offset).then(|| self.pop()).flatten();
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
        }
    }

    fn slide(&mut self, function: AggregateFunction, frame: Frame, row: Kept) {
        let (rows_max, from) = match frame {
            Frame::Rows(Some(before)) => (before + 1, i64::MIN),
            Frame::Range(Some(ms)) => (usize::MAX, row.position.event_time.saturating_sub(ms)),
            Frame::Rows(None) | Frame::Range(None) => {
                let running = self
                    .running
                    .get_or_insert_with(|| Accumulator::new(function));
                return running.add_at(&row.value, &row.by, row.position);
            }
        };
        self.sliding.change(function, row.operands(), false);
        self.push(row);
        while (self.rows.len() > rows_max
            || self
                .rows
                .front()
                .is_some_and(|first| first.position.event_time < from))
            && let Some(first) = self.pop()
        {
            self.sliding.change(function, first.operands(), true);
        }
    }

    fn put_result(&self, function: AggregateFunction, doubts: &mut Doubts, out: &mut Vec<u8>) {
        let mut put = |accumulator: &Accumulator| {
            doubts.overflows += u64::from(accumulator.has_overflowed());
            doubts.mixed_series += u64::from(accumulator.mixes_series());
            accumulator.value().encode_typed(out);
        };
        match &self.running {
            Some(running) => put(running),
            None => put(&self.sliding.accumulator(function)),
        }
    }

    fn push(&mut self, row: Kept) {
        self.bytes += row.bytes();
        self.rows.push_back(row);
    }

    fn pop(&mut self) -> Option<Kept> {
        self.rows
            .pop_front()
            .inspect(|row| self.bytes -= row.bytes())
    }
}

impl Kept {
    fn operands(&self) -> Operands<'_> {
        Operands {
            value: &self.value,
            by: &self.by,
            position: self.position,
        }
    }

    fn bytes(&self) -> usize {
        2 * size_of::<Kept>() + self.value.payload_bytes() + self.by.payload_bytes()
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
                + call.sliding.bytes()
                + call.running.as_ref().map_or(0, Accumulator::heap_bytes)
        });
        size_of_val(&*self.calls) + of_calls.sum::<usize>()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.latest);
        put_time(out, self.expiry);
        for call in &self.calls {
            put_bool(out, call.running.is_some());
            call.running.iter().for_each(|running| running.encode(out));
            call.sliding.encode(out);
            put_signed(out, call.count);
            put_signed(out, call.rank);
            put_unsigned(out, call.rows.len() as u64);
            for row in &call.rows {
                row.value.encode_typed(out);
                row.by.encode_typed(out);
                row.position.encode(out);
            }
        }
    }

    fn decode(functions: &Functions, reader: &mut Reader<'_>) -> Result<Partition, CodecError> {
        let mut partition = Partition {
            latest: reader.signed()?,
            expiry: read_time(reader)?,
            calls: Vec::new(),
        };
        for function in functions {
            let mut call = CallState {
                running: reader
                    .bool()?
                    .then(|| Accumulator::decode(*function, reader))
                    .transpose()?,
                sliding: Retractable::decode(reader)?,
                count: reader.signed()?,
                rank: reader.signed()?,
                ..CallState::default()
            };
            for _ in 0..reader.count()? {
                call.push(Kept {
                    value: read_value(reader)?,
                    by: read_value(reader)?,
                    position: Position::decode(reader)?,
                });
            }
            partition.calls.push(call);
        }
        Ok(partition)
    }
}
