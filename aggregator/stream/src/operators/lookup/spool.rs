//! The left rows of a lookup that wait, within one report, until the table has all its changes. A
//! jump of the watermark can release more of them than fit into memory.
//!
//! ```text
//! segment   as bytes, rows, each: position | time of the retraction, if any | columns bytes
//! ```

use std::ops::Range;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{CodecError, Reader, put_bytes};
use streamgauge_common::testing::Knob;

use crate::operators::rows::changes::{Changes, Head};
use crate::state::forward::forward;
use crate::state::size::{Extent, StateSize};
use crate::state::store::{
    AnyStore, Backing, Cache, Cached, Cell, Functions, Store, Timers, put_time, read_time,
};

/// The size up to which the first waiting rows are kept in `front`, unencoded.
const FRONT_BYTES: Knob<usize> = Knob {
    production: 256 << 10,
    test: 1,
};
const SEGMENT_BYTES: Knob<usize> = Knob {
    production: 64 << 10,
    test: 32,
};

/// The numbers that identify the two stores in runs.
const TABLE: u8 = 0;
const SEGMENTS: u8 = 1;

/// A table with the rows that wait for it. Snapshots have only the table.
#[derive(Debug)]
pub(in crate::operators) struct Spooled<T> {
    pub table: T,
    pub waiting: Spool,
}

/// A FIFO queue of rows: first `front`, then the stored segments, then `back`.
#[derive(Debug, Default)]
pub struct Spool {
    pub front: Changes,
    segments: Store<Segment>,
    /// The keys of the segments.
    numbers: Range<u64>,
    back: Segment,
}

#[derive(Debug, Default)]
struct Segment(Vec<u8>);

impl<T> Spooled<T> {
    pub fn new(table: T) -> Spooled<T> {
        let waiting = Spool::default();
        Spooled { table, waiting }
    }
}

impl Spool {
    pub fn push(&mut self, head: Head, row: &[u8]) {
        let back = &mut self.back.0;
        if self.numbers.is_empty() && back.is_empty() && self.front.bytes() < FRONT_BYTES.get() {
            return self.front.push(head, &[row]);
        }
        head.position.encode(back);
        put_time(back, head.retracted_at);
        put_bytes(back, row);
        if back.len() >= SEGMENT_BYTES.get() {
            back.shrink_to_fit();
            let key = self.numbers.end.to_le_bytes();
            (self.segments).update(&key, |it| std::mem::swap(it, &mut self.back));
            self.numbers.end += 1;
        }
    }

    /// Puts the next rows into `front` if that is empty. Returns false if none are left.
    pub fn refill(&mut self) -> bool {
        if self.front.is_empty() {
            let Segment(rows) = match self.numbers.next() {
                Some(number) => self.segments.update(&number.to_le_bytes(), std::mem::take),
                None => std::mem::take(&mut self.back),
            };
            let mut reader = Reader::new("waiting rows", &rows);
            while !reader.is_empty()
                && let Ok((head, row)) = read_row(&mut reader)
            {
                self.front.push(head, &[row]);
            }
        }
        !self.front.is_empty()
    }

    /// The memory used outside the stored segments.
    pub fn held_bytes(&self) -> usize {
        self.front.bytes() + self.back.0.len()
    }
}

fn read_row<'r>(reader: &mut Reader<'r>) -> Result<(Head, &'r [u8]), CodecError> {
    let mut head = Head::insert(Position::decode(reader)?);
    head.retracted_at = read_time(reader)?;
    Ok((head, reader.bytes()?))
}

impl<T: AnyStore<Functions>> AnyStore<Functions> for Spooled<T> {
    forward!(table: deadline, expiry, reserved_bytes, knows_changes, early_bytes);
    forward!(table: save, finish_restore);

    fn size(&self) -> StateSize {
        let mut size = self.table.size();
        size.bytes += self.waiting.segments.size().bytes;
        size
    }

    fn begin_save(&mut self, extent: Extent) {
        self.table.begin_save(extent);
    }

    fn restore(&mut self, functions: &Functions, item: &[u8]) -> Result<(), CodecError> {
        self.table.restore(functions, item)
    }

    fn attach(&mut self, functions: &Functions, backing: &Backing) {
        self.table.attach(functions, &backing.child(TABLE));
        self.waiting.segments.attach(&(), &backing.child(SEGMENTS));
    }

    fn cached(&self) -> Cached {
        self.table.cached() + self.waiting.segments.cached()
    }

    fn caches(&mut self, visit: &mut dyn FnMut(&mut dyn Cache)) {
        self.table.caches(visit);
        self.waiting.segments.caches(visit);
    }
}

impl Cell for Segment {
    type Context = ();

    fn timers(&self) -> Option<Timers> {
        (!self.0.is_empty()).then(Timers::default)
    }

    fn bytes(&self) -> usize {
        self.0.len()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.0);
    }

    fn decode(_: &(), reader: &mut Reader<'_>) -> Result<Segment, CodecError> {
        Ok(Segment(reader.bytes()?.to_vec()))
    }
}
