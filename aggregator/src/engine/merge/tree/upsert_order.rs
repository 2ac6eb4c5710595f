//! A sink whose keys' changes come from several senders. An update can move a row from one sender
//! to another, so its insert may arrive before its retraction, which must not delete the key then.
//! (Flink's `SinkUpsertMaterializer` does the same.)

use super::changes::Head;
use super::sink::Sink;
use super::{Context, Functions, Stage, state_in};
use crate::compiled::tree::Loaded;
use crate::engine::merge::store::{Cell, Store, Timers};
use crate::types::codec::{CodecError, Reader, put_bytes, put_unsigned};
use crate::windowing::accumulator::Position;

#[derive(Debug)]
pub(super) struct OrderedSink {
    sink: Sink,
    keys: Store<Rows>,
    /// How long after its time a row can be retracted; `None` for ever.
    kept_ms: Option<i64>,
}

/// The rows of a key that have not been retracted, in the order of their arrival.
#[derive(Debug, Default)]
struct Rows {
    rows: Vec<(Position, Box<[u8]>)>,
    timers: Timers,
}

impl OrderedSink {
    pub fn new(kept_ms: Option<i64>, rewrite_ms: Option<i64>) -> OrderedSink {
        OrderedSink {
            sink: Sink::new(true, rewrite_ms),
            keys: Store::default(),
            kept_ms,
        }
    }
}

impl Stage for OrderedSink {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let time = head.time().max(context.clock.closed_at.saturating_add(1));
        let expiry = self.kept_ms.map(|kept_ms| time.saturating_add(kept_ms));
        let remaining = self.keys.update(row.encoded(1), |known| {
            if !head.is_retraction() {
                known.rows.push((head.position, row.bytes.into()));
                known.timers.expiry = known.timers.expiry.max(expiry);
                return None;
            }
            let at = known.rows.iter().position(|it| *it.1 == *row.bytes);
            let was_last = at.is_some_and(|at| at + 1 == known.rows.len());
            _ = at.map(|at| known.rows.remove(at));
            (known.rows.last()).map(|last| was_last.then(|| last.clone()))
        });
        match remaining {
            None => self.sink.take(head, row, context),
            Some(None) => Ok(()),
            Some(Some((position, bytes))) => {
                let mut earlier = context.loaded();
                earlier.load(&context.node.slots[0], &bytes);
                self.sink.take(Head::insert(position), &earlier, context)
            }
        }
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        self.sink.fire(context);
        let late_at = context.clock.late_at;
        context.is_paused = !(self.keys).expire_some(late_at, |_, it| *it = Rows::default());
        context.is_paused
    }

    state_in!(Store, keys);
}

impl Cell for Rows {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        (!self.rows.is_empty()).then_some(self.timers)
    }

    fn bytes(&self) -> usize {
        let rows = self.rows.iter();
        rows.map(|it| size_of_val(it) + it.1.len()).sum()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.timers.encode(out);
        put_unsigned(out, self.rows.len() as u64);
        for (position, row) in &self.rows {
            position.encode(out);
            put_bytes(out, row);
        }
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Rows, CodecError> {
        let (timers, mut rows) = (Timers::decode(reader)?, Vec::new());
        for _ in 0..reader.count()? {
            rows.push((Position::decode(reader)?, reader.bytes()?.into()));
        }
        Ok(Rows { rows, timers })
    }
}
