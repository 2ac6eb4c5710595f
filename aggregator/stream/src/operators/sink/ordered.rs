//! A sink whose keys' changes come from several senders. An update can move a row from one sender
//! to another, so its insert may arrive before its retraction, which must not delete the key then.
//! (Flink's `SinkUpsertMaterializer` does the same.)
//!
//! Under a declared key, several rows may be valid at once. The result is then the latest row by
//! position, so it does not depend on arrival order. Each row is kept while it can be retracted.
//!
//! ```text
//! key   timers | rows: count, each: position | since signed | columns bytes
//! ```

use std::cmp::Reverse;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_signed, put_unsigned};
use streamgauge_physical_plan::tree::{Loaded, Tree};

use super::Sink;
use crate::operators::context::Context;
use crate::operators::executor::{Executor, UNSLICED_BYTES_MAX, state_in};
use crate::operators::rows::changes::Head;
use crate::state::store::{Cell, Functions, Store, Timers};

/// The maximum number of times that a key is scanned for expired rows within `kept_ms`.
const SWEEPS: i64 = 8;

#[derive(Debug)]
pub(in crate::operators) struct OrderedSink {
    sink: Sink,
    keys: Store<Rows>,
    /// How long after its time a row can still be retracted. `None` means no limit.
    kept_ms: Option<i64>,
    /// True if a key's result is its latest row by position, false if by arrival order.
    is_by_position: bool,
    /// See [`Tree::has_revised_rows`].
    has_revised_rows: bool,
}

/// The rows of a key that have not been retracted. The last one is the result.
#[derive(Debug, Default)]
struct Rows {
    rows: Vec<Row>,
    timers: Timers,
    bytes: usize,
}

#[derive(Clone, Debug)]
struct Row {
    position: Position,
    /// The row's event time, or the watermark at its arrival if that is later.
    since: i64,
    columns: Box<[u8]>,
}

/// The effect of a change on the result of its key.
enum Effect {
    None,
    /// The change itself is written.
    Own,
    /// The insert replaces this row as the result.
    Hides(Row),
    /// The retraction makes this earlier row the result again.
    Restores(Row),
}

impl OrderedSink {
    pub fn new(tree: &Tree, is_by_position: bool) -> OrderedSink {
        OrderedSink {
            sink: Sink::new(true, tree),
            keys: Store::default(),
            kept_ms: tree.retracted_within_ms(),
            is_by_position,
            has_revised_rows: is_by_position && tree.has_revised_rows(),
        }
    }
}

impl Executor for OrderedSink {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let since = head.time().max(context.clock.closed_at.saturating_add(1));
        let (kept_ms, is_by_position) = (self.kept_ms, self.is_by_position);
        let effect = self.keys.update(row.encoded(1), |known| {
            let end = match is_by_position {
                true => known.count_up_to(head.position, row.bytes),
                false => known.rows.len(),
            };
            if head.is_retraction() {
                return known.remove(end, row.bytes);
            }
            let row = Row {
                position: head.position,
                since,
                columns: row.bytes.into(),
            };
            let expiries = known.timers.expiry.into_iter().chain(row.expiry(kept_ms));
            known.timers.expiry = expiries.min();
            known.insert(end, row)
        });
        let sink = &mut self.sink;
        let mut write = |head: Head, columns: &[u8], context: &mut Context<'_>| {
            let mut loaded = context.loaded();
            loaded.load(&context.node.slots[0], columns);
            sink.take(head, &loaded, context)
        };
        // Retract each replaced result, so that the sink can track what the topic contains.
        match effect {
            Effect::None => Ok(()),
            Effect::Own => write(head, row.bytes, context),
            Effect::Hides(old) => {
                let retraction = Head::retraction(old.position, head.time());
                write(retraction, &old.columns, context)?;
                write(head, row.bytes, context)
            }
            Effect::Restores(old) => {
                write(head, row.bytes, context)?;
                write(Head::insert(old.position), &old.columns, context)
            }
        }
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        self.sink.fire(context);
        let (late_at, kept_ms) = (context.clock.late_at, self.kept_ms);
        context.is_paused = !(self.keys).expire_some(late_at, |_, it| {
            it.expire(late_at, kept_ms, self.has_revised_rows)
        });
        context.is_paused
    }

    /// Limits state with revised rows: a key's cell holds all its rows down to the floor, and each
    /// flush rewrites the whole cell.
    fn closed_bytes_max(&self) -> Option<usize> {
        self.has_revised_rows.then_some(UNSLICED_BYTES_MAX)
    }

    state_in!(Store, keys);
}

impl Rows {
    /// The number of rows that sort at or before the given one. Ties on position sort by descending
    /// columns, so the row with the smallest columns is the result.
    fn count_up_to(&self, position: Position, columns: &[u8]) -> usize {
        let own = (position, Reverse(columns));
        (self.rows).partition_point(|it| (it.position, Reverse(&*it.columns)) <= own)
    }

    fn insert(&mut self, at: usize, row: Row) -> Effect {
        self.bytes += row.bytes();
        let effect = match self.rows.last() {
            None => Effect::Own,
            Some(last) if at == self.rows.len() => Effect::Hides(last.clone()),
            Some(_) => Effect::None,
        };
        self.rows.insert(at, row);
        effect
    }

    /// Removes the last row with these columns that is before `end`.
    fn remove(&mut self, end: usize, columns: &[u8]) -> Effect {
        let mut before = self.rows.iter().take(end);
        let at = before.rposition(|it| *it.columns == *columns);
        if let Some(at) = at {
            self.bytes -= self.rows.remove(at).bytes();
        }
        match self.rows.last() {
            None => Effect::Own,
            Some(last) if at == Some(self.rows.len()) => Effect::Restores(last.clone()),
            Some(_) => Effect::None,
        }
    }

    /// Drops the rows that have expired at `late_at`. The result is kept as long as any other row,
    /// so that no other row is mistaken for it. With `keeps_final`, so is the latest final row,
    /// which may become the result again.
    fn expire(&mut self, late_at: i64, kept_ms: Option<i64>, keeps_final: bool) {
        let is_kept = |row: &Row| row.expiry(kept_ms).is_none_or(|time| time > late_at);
        let first_kept = self.rows.iter().position(is_kept).filter(|_| keeps_final);
        let last = self.rows.pop();
        match first_kept {
            Some(first) => drop(self.rows.drain(..first.saturating_sub(1))),
            None => self.rows.retain(is_kept),
        }
        let has_others = !self.rows.is_empty();
        (self.rows).extend(last.filter(|row| has_others || is_kept(row)));
        let expiries = self.rows.iter().filter_map(|row| row.expiry(kept_ms));
        self.timers.expiry = expiries.filter(|time| *time > late_at).min();
        self.bytes = self.rows.iter().map(Row::bytes).sum();
    }
}

impl Row {
    fn expiry(&self, kept_ms: Option<i64>) -> Option<i64> {
        let (time, step) =
            kept_ms.map(|ms| (self.since.saturating_add(ms), (ms / SWEEPS).max(1)))?;
        Some(time.saturating_add(step - 1 - time.rem_euclid(step)))
    }

    fn bytes(&self) -> usize {
        size_of::<Row>() + self.columns.len()
    }
}

impl Cell for Rows {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        (!self.rows.is_empty()).then_some(self.timers)
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.timers.encode(out);
        put_unsigned(out, self.rows.len() as u64);
        for row in &self.rows {
            row.position.encode(out);
            put_signed(out, row.since);
            put_bytes(out, &row.columns);
        }
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Rows, CodecError> {
        let mut rows = Rows {
            timers: Timers::decode(reader)?,
            ..Rows::default()
        };
        for _ in 0..reader.count()? {
            let row = Row {
                position: Position::decode(reader)?,
                since: reader.signed()?,
                columns: reader.bytes()?.into(),
            };
            rows.bytes += row.bytes();
            rows.rows.push(row);
        }
        Ok(rows)
    }
}
