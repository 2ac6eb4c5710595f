//! A log of the rows of one key and their results, in slices of time. Each slice begins with a
//! checkpoint of the operator's state. The last one is *open*, and is stored with the current
//! state. The others are *sealed*: only a late row reads them, and each is dropped whole below the
//! floor.
//!
//! ```text
//! key      open: key | 0        sealed: key | start i64 | 1
//! cell     timers | end | slice | if open: the rest
//! slice    last time signed | checkpoint, rows, results: each bytes
//! row      position | columns bytes
//! rest     done to signed | starts: count, each signed | size of the state unsigned | state bytes
//! ```

use std::hint::black_box;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_common::codec::{
    CodecError, Reader, put_bytes, put_signed, put_unsigned, put_written,
};
use streamgauge_common::testing::{self, Knob};

use super::Sequence;
use crate::operators::context::Context;
use crate::operators::rows::changes::{Changes, Head};
use crate::operators::rows::packed_rows::put_row;
use crate::state::sst::End;
use crate::state::store::{Cell, Functions, Lifetime, Timers, put_time, read_time};

/// A slice is sealed at this size. Each flush writes the open slices that have changed.
const SLICE_BYTES_MIN: Knob<usize> = Knob {
    production: 1 << 10,
    test: 48,
};
/// The growth of the slice size with each sealed slice of a key, which keeps slices few.
const SLICE_BYTES_STEP: Knob<usize> = Knob {
    production: 32,
    test: 1,
};
/// Expiries are rounded more coarsely the further they are from the floor, up to this distance.
const ROUNDED_WITHIN_MS: i64 = 1 << 20;

/// One slice of a key's log.
#[derive(Debug, Default)]
pub(crate) struct Log<S> {
    pub(super) slice: Slice,
    open: Option<Box<Open<S>>>,
    timers: Timers,
    /// The floor at which the whole cell has expired.
    end: Option<i64>,
}

#[derive(Clone, Debug)]
pub(super) struct Slice {
    /// The operator's state at the start of the slice; empty if it had none.
    pub checkpoint: Vec<u8>,
    pub rows: Vec<u8>,
    pub results: Vec<u8>,
    /// The latest event time of its rows and results.
    pub last_time: i64,
}

#[derive(Debug, Default)]
struct Open<S> {
    /// The time of the latest processed row or timer. Only a later row counts as in order.
    done_to: i64,
    /// The start times of the key's slices, ending with this one; empty if it is the only one.
    starts: Vec<i64>,
    state: S,
    /// The state as it was stored, until the operator has decoded it.
    encoded: Option<Vec<u8>>,
    state_bytes: usize,
}

/// The [`Lifetime`] of all logs.
#[derive(Debug)]
pub struct Expiry;

pub(super) fn open_key(key: &[u8], out: &mut Vec<u8>) {
    out.clear();
    put_open_key(key, out);
}

pub(super) fn put_open_key(key: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(key);
    out.push(0);
}

/// The inverse of [`open_key`].
pub(super) fn key_in(open_key: &[u8]) -> &[u8] {
    open_key.split_last().map_or(open_key, |(_, key)| key)
}

pub(super) fn sealed_key(key: &[u8], start: i64) -> Vec<u8> {
    [key, &start.to_be_bytes(), &[1]].concat()
}

fn read_rows(reader: &mut Reader<'_>) -> Result<Vec<u8>, CodecError> {
    let bytes = reader.bytes()?;
    let mut rows = Reader::new("rows of a slice", bytes);
    while !rows.is_empty() {
        Position::decode(&mut rows)?;
        rows.bytes()?;
    }
    Ok(bytes.to_vec())
}

pub(super) fn checkpoint_of(state: &impl Cell) -> Vec<u8> {
    let mut bytes = Vec::new();
    if state.timers().is_some() {
        state.encode(&mut bytes);
    }
    bytes
}

pub(super) fn restore<O: Sequence>(
    operator: &O,
    checkpoint: &[u8],
    context: &mut Context<'_>,
) -> O::State {
    if checkpoint.is_empty() {
        return O::State::default();
    }
    let mut reader = Reader::new("checkpoint of a key", checkpoint);
    O::State::decode(operator.decoding(context.node), &mut reader).unwrap_or_else(|error| {
        context.reporter.failed(1, &error.to_string());
        O::State::default()
    })
}

impl Default for Slice {
    fn default() -> Slice {
        Slice::new(Vec::new())
    }
}

impl Slice {
    pub fn new(checkpoint: Vec<u8>) -> Slice {
        Slice {
            checkpoint,
            rows: Vec::new(),
            results: Vec::new(),
            last_time: i64::MIN,
        }
    }

    /// Moves all rows from `results` into the slice, and also copies them to `out`, if given.
    pub fn add_results(&mut self, results: &mut Changes, mut out: Option<&mut Changes>) {
        let mut count = 0;
        for (Head { position, .. }, row) in results.iter() {
            put_row(&mut self.results, (position, row));
            (count, self.last_time) = (count + 1, self.last_time.max(position.event_time));
            if let Some(out) = &mut out {
                out.push(Head::insert(position), &[row]);
            }
        }
        results.discard(count);
    }

    /// True if a row at `time` should start a new slice, because this one has `times` times its
    /// target size. The target is at least the size of the state, which bounds the cost of
    /// checkpoints.
    pub fn is_full(&self, times: usize, state: &impl Cell, slices: usize, time: i64) -> bool {
        let bytes = (self.rows.len() + self.results.len()) / times;
        bytes >= SLICE_BYTES_MIN.get() + slices * SLICE_BYTES_STEP.get()
            && self.last_time < time
            && (testing::is_enabled() || bytes >= state.bytes())
    }
}

impl<S: Cell> Log<S> {
    /// Creates the cell of a sealed slice. `end` is the start of the next slice.
    pub(super) fn sealed(slice: Slice, end: i64) -> Log<S> {
        let expiry = Some(end.saturating_sub(1));
        Log {
            slice,
            open: None,
            timers: Timers {
                deadline: None,
                expiry,
            },
            end: expiry,
        }
    }

    /// Prefetches into the CPU cache the memory to which the next row is written.
    #[inline]
    pub(super) fn fetch_open(&self) {
        let Slice { rows, results, .. } = &self.slice;
        black_box((rows.last().copied(), results.last().copied()));
        black_box(self.open.as_ref().map(|it| (it.done_to, it.starts.len())));
    }

    /// Prefetches the operator's state into the CPU cache.
    #[inline]
    pub(super) fn fetch_state(&self) {
        self.open.iter().for_each(|it| it.state.fetch_heap());
    }

    pub(super) fn done_to(&self) -> Option<i64> {
        Some(self.open.as_ref()?.done_to)
    }

    /// The starts of the slice that contains `time` and of the next slice.
    pub(super) fn slice_around(&self, time: i64) -> (i64, Option<i64>) {
        let starts = self.open.as_ref().map_or(&[][..], |it| &it.starts);
        let next = starts.partition_point(|start| *start <= time).max(1);
        let start = starts.get(next - 1).copied();
        (start.unwrap_or(i64::MIN), starts.get(next).copied())
    }

    /// The current state and the open slice. Call [`Log::settle`] after changing them.
    pub(super) fn open(
        &mut self,
        operator: &impl Sequence<State = S>,
        context: &mut Context<'_>,
    ) -> (&mut S, &mut Slice) {
        let open = self.open.get_or_insert_with(Open::new);
        if let Some(encoded) = open.encoded.take() {
            open.state = restore(operator, &encoded, context);
        }
        (&mut open.state, &mut self.slice)
    }

    /// If the open slice is full, seals it and opens one at `time`. Returns the sealed one and its
    /// start.
    pub(super) fn seal_before(
        &mut self,
        operator: &impl Sequence<State = S>,
        time: i64,
        context: &mut Context<'_>,
    ) -> Option<(i64, Log<S>)> {
        self.open(operator, context);
        let Open { starts, state, .. } = &mut **self.open.as_mut()?;
        if !self.slice.is_full(1, state, starts.len(), time) {
            return None;
        }
        if starts.is_empty() {
            starts.push(i64::MIN);
        }
        let start = *starts.last()?;
        let below = starts.partition_point(|start| *start <= context.clock.closed_at);
        starts.drain(..below.saturating_sub(1));
        starts.push(time);
        let full = std::mem::replace(&mut self.slice, Slice::new(checkpoint_of(state)));
        Some((start, Log::sealed(full, time)))
    }

    /// Replaces the open slice and the state. `sealed` are the starts of the slices split off it.
    pub(super) fn reopen(&mut self, (start, slice): (i64, Slice), state: S, sealed: &[i64]) {
        let open = self.open.get_or_insert_with(Open::new);
        (open.state, open.encoded, self.slice) = (state, None, slice);
        if !sealed.is_empty() {
            self.add_starts(&[sealed, &[start]].concat());
        }
    }

    pub(super) fn add_starts(&mut self, starts: &[i64]) {
        if let Some(open) = &mut self.open {
            open.starts.extend(starts);
            open.starts.sort_unstable();
            open.starts.dedup();
        }
    }

    /// Sets the timers after the operator has processed a row or a timer at `time`. The expiry is
    /// rounded up to the end of a time slice, so that most rows of a busy key move no timer.
    pub(super) fn settle(&mut self, operator: &impl Sequence<State = S>, time: i64, floor: i64) {
        let Some(open) = &mut self.open else { return };
        open.done_to = open.done_to.max(time);
        let kept_ms = match open.state.timers() {
            Some(_) => operator.kept_ms(),
            None => {
                open.state = S::default();
                Some(0)
            }
        };
        open.state_bytes = open.state.bytes();
        let last_time = open.done_to.max(self.slice.last_time);
        let end = kept_ms.map(|ms| last_time.max(open.done_to.saturating_add(ms)));
        let rounded = |time: i64| match floor {
            WATERMARK_MIN => time,
            _ => End::new(time, floor.max(time.saturating_sub(ROUNDED_WITHIN_MS))).slice(),
        };
        self.end = end.map(rounded);
        self.timers = Timers {
            deadline: operator.deadline(&open.state),
            expiry: self.end.or_else(|| Some(rounded(last_time))),
        };
    }
}

impl<S: Cell> Open<S> {
    fn new() -> Box<Open<S>> {
        Box::new(Open {
            done_to: i64::MIN,
            ..Open::default()
        })
    }
}

impl<S: Cell> Lifetime<Log<S>> for Expiry {
    fn end(&self, log: &Log<S>) -> Option<i64> {
        log.end
    }

    /// Drops the log. If the key's state never expires, keeps only that state.
    fn expire(&self, log: &mut Log<S>, _: i64) {
        let Some(open) = log.open.as_mut().filter(|_| log.end.is_none()) else {
            return *log = Log::default();
        };
        let encoded = open.encoded.clone();
        log.slice = Slice::new(encoded.unwrap_or_else(|| checkpoint_of(&open.state)));
        (open.starts, log.timers.expiry) = (Vec::new(), None);
    }
}

impl<S: Cell> Cell for Log<S> {
    type Context = Functions;

    fn timers(&self) -> Option<Timers> {
        (self.open.is_some() || self.end.is_some()).then_some(self.timers)
    }

    fn bytes(&self) -> usize {
        let of_open = |it: &Open<S>| size_of_val(it) + size_of_val(&*it.starts) + it.state_bytes;
        let slice = &self.slice;
        let of_slice = slice.checkpoint.len() + slice.rows.len() + slice.results.len();
        of_slice + self.open.as_deref().map_or(0, of_open)
    }

    #[inline]
    fn fetch(&self) {
        black_box((self.slice.rows.len(), self.slice.last_time, self.end));
    }

    #[inline]
    fn fetch_heap(&self) {
        black_box([&self.slice.rows, &self.slice.results].map(|it| it.first().copied()));
        black_box(self.done_to());
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.timers.encode(out);
        put_time(out, self.end);
        put_signed(out, self.slice.last_time);
        for part in [
            &self.slice.checkpoint,
            &self.slice.rows,
            &self.slice.results,
        ] {
            put_bytes(out, part);
        }
        let Some(open) = &self.open else { return };
        put_signed(out, open.done_to);
        put_unsigned(out, open.starts.len() as u64);
        open.starts.iter().for_each(|it| put_signed(out, *it));
        put_unsigned(out, open.state_bytes as u64);
        put_written(out, |out| match &open.encoded {
            Some(encoded) => out.extend_from_slice(encoded),
            None if open.state.timers().is_some() => open.state.encode(out),
            None => {}
        });
    }

    fn decode(_: &Functions, reader: &mut Reader<'_>) -> Result<Log<S>, CodecError> {
        let (timers, end) = (Timers::decode(reader)?, read_time(reader)?);
        let slice = Slice {
            last_time: reader.signed()?,
            checkpoint: reader.bytes()?.to_vec(),
            rows: read_rows(reader)?,
            results: read_rows(reader)?,
        };
        let mut open = (!reader.is_empty()).then(Open::new);
        if let Some(open) = &mut open {
            open.done_to = reader.signed()?;
            for _ in 0..reader.count()? {
                open.starts.push(reader.signed()?);
            }
            open.state_bytes = reader.unsigned()? as usize;
            open.encoded = Some(reader.bytes()?.to_vec());
        }
        Ok(Log {
            slice,
            open,
            timers,
            end,
        })
    }
}
