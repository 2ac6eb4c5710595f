//! Tuples that wait for the watermark, so that they are released in event-time order.

use smallvec::SmallVec;
use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{CodecError, Reader, put_signed, put_unsigned};
use streamgauge_physical_plan::events::tuple::Tuple;

use super::search::Setting;
use crate::state::queue::{Moment, Queue};
use crate::state::store::{Cell, Timers};

/// The tuples that are due in the same millisecond.
#[derive(Debug, Default)]
pub(in crate::operators) struct Waiting {
    due: i64,
    tuples: SmallVec<Tuple, 1>,
    bytes: usize,
}

impl Queue<Waiting> {
    pub fn push(&mut self, due: i64, tuple: Tuple) {
        self.update(due, |moment| {
            moment.due = due;
            moment.add(tuple);
        });
    }

    /// Like [`Queue::pop_tuples`], for tuples of one record each.
    pub fn pop_rows(&mut self, mut take: impl FnMut(Position, &[u8])) {
        if let Some(mut moment) = self.pop(&mut take) {
            moment.tuples.sort_by_key(|tuple| tuple.position);
            let tuples = moment.tuples.iter();
            tuples.for_each(|tuple| take(tuple.position, tuple.last_part()));
        }
    }

    /// Takes out the tuples that are due first, in the order of their positions.
    pub fn pop_tuples(&mut self, mut take: impl FnMut(Tuple)) {
        if let Some(mut moment) = self.pop(|position, row| take(tuple_of(position, row))) {
            moment.tuples.sort_by_key(|tuple| tuple.position);
            moment.tuples.into_iter().for_each(take);
        }
    }
}

#[inline]
fn tuple_of(position: Position, columns: &[u8]) -> Tuple {
    Tuple::new(position, columns.into())
}

impl Waiting {
    fn add(&mut self, tuple: Tuple) {
        self.bytes += tuple.bytes();
        self.tuples.push(tuple);
    }
}

impl Moment for Waiting {
    const ROW_BYTES: usize = Tuple::SINGLE_BYTES;

    fn add_plain(&mut self, position: Position, row: &[u8]) {
        self.due = position.event_time;
        self.add(tuple_of(position, row));
    }
}

impl Cell for Waiting {
    type Context = Setting;

    fn timers(&self) -> Option<Timers> {
        (!self.tuples.is_empty()).then_some(Timers {
            deadline: Some(self.due),
            expiry: None,
        })
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.due);
        put_unsigned(out, self.tuples.len() as u64);
        for tuple in &self.tuples {
            tuple.encode(out);
        }
    }

    fn decode(_: &Setting, reader: &mut Reader<'_>) -> Result<Waiting, CodecError> {
        let mut moment = Waiting {
            due: reader.signed()?,
            ..Waiting::default()
        };
        for _ in 0..reader.count()? {
            moment.add(Tuple::decode(reader)?);
        }
        Ok(moment)
    }
}
