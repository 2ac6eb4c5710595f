//! Tuples that wait for the watermark, so that they go on in the order of their times.

use smallvec::SmallVec;

use crate::compiled::flow::Flow;
use crate::compiled::flow::tuple::Tuple;
use crate::engine::merge::store::{Cell, Store, Timers};
use crate::types::codec::{CodecError, Reader, put_signed, put_unsigned};

/// The tuples that are due in the same millisecond.
#[derive(Debug, Default)]
pub(super) struct Moment {
    due: i64,
    tuples: SmallVec<[Tuple; 1]>,
    bytes: usize,
}

impl Store<Moment> {
    pub fn push(&mut self, due: i64, tuple: Tuple) {
        self.update(&due.to_le_bytes(), |moment| {
            moment.due = due;
            moment.add(tuple);
        });
    }

    /// Takes out the tuples that are due first, in the order of their positions.
    pub fn pop(&mut self) -> impl Iterator<Item = Tuple> + use<> {
        let mut moment = self
            .fire(|_, moment| std::mem::take(moment))
            .unwrap_or_default();
        moment.tuples.sort_by_key(|tuple| tuple.position);
        moment.tuples.into_iter()
    }
}

impl Moment {
    fn add(&mut self, tuple: Tuple) {
        self.bytes += tuple.bytes();
        self.tuples.push(tuple);
    }
}

impl Cell for Moment {
    type Context = Flow;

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

    fn decode(_: &Flow, reader: &mut Reader<'_>) -> Result<Moment, CodecError> {
        let mut moment = Moment {
            due: reader.signed()?,
            ..Moment::default()
        };
        for _ in 0..reader.count()? {
            moment.add(Tuple::decode(reader)?);
        }
        Ok(moment)
    }
}
