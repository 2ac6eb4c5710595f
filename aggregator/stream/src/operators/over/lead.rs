//! LEAD on a stream. A row waits for its successors, or for the end of its partition's TTL.
//!
//! The row is then emitted with the time of that event, so that it is never behind the watermark.
//!
//! ```text
//! partition   latest signed | expiry | rows: count, each: position | columns bytes |
//!             for each call: value | default
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::accumulator::retractable::read_value;
use streamgauge_aggregates::watermark::END_OF_TIME;
use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_signed, put_unsigned};
use streamgauge_logical_plan::logical::Firing;
use streamgauge_physical_plan::tree::{Loaded, Node, Output, Over, OverCall};

use super::Arguments;
use crate::operators::context::Context;
use crate::operators::executor::{Executor, State, StateMut};
use crate::operators::replay::{KeyedSequence, Sequence};
use crate::operators::rows::changes::{Changes, Head};
use crate::operators::rows::packed_rows::Row;
use crate::operators::rows::prefetch;
use crate::state::store::{Cell, Functions, Store, Timers, put_time, read_time};

/// The expiry of a partition without a TTL. Only a dry run reaches it, at the end of its records.
const END_OF_INPUT: i64 = END_OF_TIME / 2 + 1;

#[derive(Debug)]
pub(super) struct LeadExecutor {
    over: Arc<Over>,
    partitions: Store<Partition>,
    key: Vec<u8>,
}

#[derive(Debug, Default)]
pub struct Partition {
    rows: VecDeque<Waiting>,
    latest: i64,
    expiry: Option<i64>,
    bytes: usize,
}

#[derive(Debug)]
struct Waiting {
    position: Position,
    columns: Box<[u8]>,
    /// The arguments of each window function call.
    arguments: Vec<Arguments>,
}

impl LeadExecutor {
    pub fn new(over: &Arc<Over>) -> LeadExecutor {
        LeadExecutor {
            over: Arc::clone(over),
            partitions: Store::default(),
            key: Vec::new(),
        }
    }
}

impl Executor for LeadExecutor {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let (over, position) = (&*self.over, head.position);
        Output::encode_key(&over.partition_by, row, position, &mut self.key)?;
        let waiting = Waiting::new(over, position, row)?;
        (self.partitions).update(&self.key, |partition| partition.add(over, waiting, context));
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        let late_at = context.clock.late_at;
        (self.partitions).expire_first(late_at, |_, it| it.end(&self.over, context.out))
    }

    fn prefetch(&self, node: &Node, inbox: &Changes) {
        prefetch::cells(&self.partitions, &self.over.partition_by, node, inbox);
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

/// LEAD as an operator for [`crate::operators::replay`].
#[derive(Debug)]
pub(super) struct Successors(pub Arc<Over>);

impl Sequence for Successors {
    type State = Partition;

    fn decoding<'s>(&'s self, node: &'s Node) -> &'s Functions {
        &node.functions
    }

    fn kept_ms(&self) -> Option<i64> {
        self.0.time_to_live_ms
    }

    fn add(&self, state: &mut Partition, _: &[u8], rows: &[Row<'_>], context: &mut Context<'_>) {
        context.each_row(rows, |position, row, context| {
            state.add(&self.0, Waiting::new(&self.0, position, row)?, context);
            Ok(())
        });
    }

    fn deadline(&self, state: &Partition) -> Option<i64> {
        state.timers()?.expiry
    }

    fn fire(&self, state: &mut Partition, _: &[u8], context: &mut Context<'_>) {
        state.end(&self.0, context.out);
    }
}

impl KeyedSequence for Successors {
    fn key(&self, head: Head, row: &Loaded<'_>, key: &mut Vec<u8>) -> Result<(), String> {
        Output::encode_key(&self.0.partition_by, row, head.position, key)
    }
}

impl Partition {
    fn add(&mut self, over: &Over, row: Waiting, context: &mut Context<'_>) {
        let time = row.position.event_time;
        // Check the expiry here too: the watermark may not have advanced between the two rows.
        if self.expiry.is_some_and(|expiry| time > expiry) {
            self.end(over, context.out);
        }
        self.latest = match self.rows.is_empty() {
            true => time,
            false => self.latest.max(time),
        };
        if time < self.latest && over.has_sorted_input {
            context.reporter.dropped(time, 1);
        }
        self.expiry = (over.time_to_live_ms).map(|ms| self.latest.saturating_add(ms));
        self.push(row);
        if self.rows.len() > over.successors() {
            self.emit_first(over, self.latest, context.out);
        }
    }

    fn push(&mut self, row: Waiting) {
        self.bytes += row.bytes();
        self.rows.push_back(row);
    }

    /// Emits all rows, with defaults for the successors that they lack.
    fn end(&mut self, over: &Over, out: &mut Changes) {
        while !self.rows.is_empty() {
            self.emit_first(over, self.expiry.unwrap_or(self.latest), out);
        }
    }

    fn emit_first(&mut self, over: &Over, event_time: i64, out: &mut Changes) {
        let Some(first) = self.rows.front() else {
            return;
        };
        let position = Position {
            event_time,
            ..first.position
        };
        out.write(Head::insert(position), |out| {
            out.extend_from_slice(&first.columns);
            for (at, (call, own)) in over.calls.iter().zip(&first.arguments).enumerate() {
                let later = match call {
                    OverCall::Lag { offset, .. } => self.rows.get(offset.unsigned_abs() as usize),
                    _ => None,
                };
                let value = later.map_or(&own.by, |row| &row.arguments[at].value);
                value.encode_typed(out);
            }
        });
        self.bytes -= first.bytes();
        self.rows.pop_front();
    }
}

impl Waiting {
    fn new(over: &Over, position: Position, row: &Loaded<'_>) -> Result<Waiting, String> {
        let arguments = over.calls.iter().map(|it| Arguments::of(it, row, position));
        Ok(Waiting {
            position,
            columns: row.bytes.into(),
            arguments: arguments.collect::<Result<_, _>>()?,
        })
    }

    fn bytes(&self) -> usize {
        let of_calls: usize = self.arguments.iter().map(Arguments::bytes).sum();
        4 * size_of::<Waiting>() + self.columns.len() + of_calls
    }
}

impl Cell for Partition {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        (!self.rows.is_empty()).then_some(Timers {
            deadline: None,
            expiry: self.expiry.or(Some(END_OF_INPUT)),
        })
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.latest);
        put_time(out, self.expiry);
        put_unsigned(out, self.rows.len() as u64);
        for row in &self.rows {
            row.position.encode(out);
            put_bytes(out, &row.columns);
            for arguments in &row.arguments {
                arguments.value.encode_typed(out);
                arguments.by.encode_typed(out);
            }
        }
    }

    fn decode(functions: &Functions, reader: &mut Reader<'_>) -> Result<Partition, CodecError> {
        let mut partition = Partition {
            latest: reader.signed()?,
            expiry: read_time(reader)?,
            ..Partition::default()
        };
        for _ in 0..reader.count()? {
            let position = Position::decode(reader)?;
            let mut row = Waiting {
                position,
                columns: reader.bytes()?.into(),
                arguments: Vec::with_capacity(functions.len()),
            };
            for _ in functions {
                row.arguments.push(Arguments {
                    nanos: 0,
                    value: read_value(reader)?,
                    by: read_value(reader)?,
                    position,
                });
            }
            partition.push(row);
        }
        Ok(partition)
    }
}
