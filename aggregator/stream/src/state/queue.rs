//! A queue that holds rows until the watermark reaches them, and releases them in time order.
//!
//! Snapshots contain a [`Store`] with one cell for each millisecond. Most rows leave before the
//! next snapshot, so plain rows wait in a much cheaper write buffer, which is flushed into the
//! store when a snapshot or a run begins. A millisecond is in either the buffer or the store, and
//! has the same size in both, so neither outputs nor the state size depend on when the buffer is
//! flushed.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_common::testing::Knob;

use super::forward::forward;
use super::size::{Extent, StateSize};
use super::store::{AnyStore, Backing, Cache, Cached, Cell, Cold, Flush, Store};

/// The buffer is divided into spans of this length, with one bit for each millisecond.
const SPAN_MS: i64 = u128::BITS as i64;
/// The number of unused row slots that a span may keep before it is shrunk.
const SPARE_ROWS_MAX: Knob<usize> = Knob {
    production: 1024,
    test: 1,
};
/// The number of bytes of released rows that a span may keep before it is compacted.
const SPARE_BYTES_MAX: Knob<usize> = Knob {
    production: 1 << 20,
    test: 64,
};

/// The rows that are due in the same millisecond.
pub(crate) trait Moment: Cell {
    /// The overhead of a plain row in [`Cell::bytes`].
    const ROW_BYTES: usize;

    fn add_plain(&mut self, position: Position, row: &[u8]);
}

#[derive(Debug, Default)]
pub(crate) struct Queue<M> {
    stored: Store<M>,
    /// The write buffer, keyed by time divided by [`SPAN_MS`]. No span is empty.
    spans: BTreeMap<i64, Span>,
    /// The first time in `spans`.
    first_buffered: Option<i64>,
    buffered: StateSize,
}

/// A plain row: it has only its columns, and is due at its event time.
#[derive(Debug)]
struct Buffered {
    position: Position,
    /// The range of the row's columns in [`Span::bytes`].
    row: Range<usize>,
}

#[derive(Debug, Default)]
struct Span {
    /// A bitmap of the milliseconds that have rows.
    occupied: u128,
    rows: VecDeque<Buffered>,
    /// The columns of the rows, including some rows that were already released.
    bytes: Vec<u8>,
    is_unsorted: bool,
    released_bytes: usize,
    /// The time of the row that was released last.
    released_at: Option<i64>,
}

fn place_of(time: i64) -> (i64, u128) {
    (time.div_euclid(SPAN_MS), 1 << time.rem_euclid(SPAN_MS))
}

/// Finds or adds a span. A span that follows the last one is preallocated to that one's size.
#[inline]
fn span_of(spans: &mut BTreeMap<i64, Span>, number: i64) -> &mut Span {
    let (rows, bytes) = match spans.last_key_value() {
        Some((last, span)) if last + 1 == number => (span.rows.len(), span.bytes.len()),
        _ => (1, 0),
    };
    spans.entry(number).or_insert_with(|| Span {
        rows: VecDeque::with_capacity(rows.min(SPARE_ROWS_MAX.get())),
        bytes: Vec::with_capacity((bytes + bytes / 8).min(SPARE_BYTES_MAX.get())),
        ..Span::default()
    })
}

impl<M: Moment> Queue<M> {
    const MOMENT_BYTES: usize = Store::<M>::KEY_BYTES + size_of::<i64>();

    pub fn push_plain(&mut self, position: Position, row: &[u8]) {
        let time = position.event_time;
        let (number, bit) = place_of(time);
        let is_stored = self.stored.deadline().is_some_and(|first| first <= time)
            && (self.spans.get(&number)).is_none_or(|span| span.occupied & bit == 0)
            && self.stored.get(&time.to_le_bytes()).is_some();
        let span = (!is_stored).then(|| span_of(&mut self.spans, number));
        // Put a row that is not after `released_at` in the store, to avoid sorting the span again.
        let Some(span) = span.filter(|span| span.released_at < Some(time)) else {
            return self.update(time, |moment| moment.add_plain(position, row));
        };
        if span.occupied & bit == 0 {
            span.occupied |= bit;
            self.buffered.groups += 1;
            self.buffered.bytes += Self::MOMENT_BYTES;
            self.first_buffered = Some(self.first_buffered.map_or(time, |first| first.min(time)));
        }
        self.buffered.bytes += M::ROW_BYTES + row.len();
        span.is_unsorted |= span.rows.back().is_some_and(|it| it.position > position);
        let start = span.bytes.len();
        span.bytes.extend_from_slice(row);
        let row = start..span.bytes.len();
        span.rows.push_back(Buffered { position, row });
    }

    /// Changes the stored cell of `time`, after moving any buffered rows of that time into it.
    pub fn update(&mut self, time: i64, change: impl FnOnce(&mut M)) {
        let (number, bit) = place_of(time);
        let span = self.spans.get(&number);
        if span.is_some_and(|span| span.occupied & bit != 0) {
            self.store_span(number);
        }
        self.stored.update(&time.to_le_bytes(), change);
    }

    /// Removes the first millisecond. Returns its cell if it was in the store. Otherwise passes its
    /// buffered rows to `plain`, in the order of their positions.
    pub fn pop(&mut self, mut plain: impl FnMut(Position, &[u8])) -> Option<M> {
        let first = self.deadline()?;
        if self.first_buffered != Some(first) {
            return self.stored.fire(|_, moment| std::mem::take(moment));
        }
        self.release(|position, row| {
            let is_due = position.event_time == first;
            if is_due {
                plain(position, row);
            }
            is_due
        });
        None
    }

    /// Removes rows of the first span for as long as `takes` returns true.
    fn release(&mut self, mut takes: impl FnMut(Position, &[u8]) -> bool) {
        let Some(mut entry) = self.spans.first_entry() else {
            return;
        };
        let span = entry.get_mut();
        span.sort();
        while let Some(first) = span.rows.front()
            && takes(first.position, &span.bytes[first.row.clone()])
        {
            let time = first.position.event_time;
            span.released_at = Some(time);
            self.buffered.bytes -= M::ROW_BYTES + first.row.len();
            span.released_bytes += first.row.len();
            span.rows.pop_front();
            if span.rows.front().map(|next| next.position.event_time) != Some(time) {
                span.occupied &= !place_of(time).1;
                self.buffered.groups -= 1;
                self.buffered.bytes -= Self::MOMENT_BYTES;
            }
        }
        if let Some(next) = span.rows.front() {
            self.first_buffered = Some(next.position.event_time);
            span.shrink();
        } else {
            entry.remove();
            self.find_first();
        }
    }

    fn store_all(&mut self) {
        while let Some(time) = self.first_buffered {
            self.store_span(place_of(time).0);
        }
    }

    fn store_span(&mut self, number: i64) {
        let span = self.spans.remove(&number).unwrap_or_default();
        let moments = span.occupied.count_ones() as usize;
        self.buffered.groups -= moments;
        self.buffered.bytes -= moments * Self::MOMENT_BYTES;
        for Buffered { position, row } in span.rows {
            self.buffered.bytes -= M::ROW_BYTES + row.len();
            let key = position.event_time.to_le_bytes();
            self.stored
                .update(&key, |it| it.add_plain(position, &span.bytes[row]));
        }
        self.find_first();
    }

    fn find_first(&mut self) {
        let first = self.spans.first_key_value();
        self.first_buffered = first
            .map(|(number, span)| number * SPAN_MS + i64::from(span.occupied.trailing_zeros()));
    }
}

impl Span {
    fn shrink(&mut self) {
        if self.rows.capacity() > 4 * self.rows.len() + SPARE_ROWS_MAX.get() {
            self.rows.shrink_to_fit();
        }
        let kept_bytes = self.bytes.len() - self.released_bytes;
        if self.released_bytes > 3 * kept_bytes + SPARE_BYTES_MAX.get() {
            let old = std::mem::replace(&mut self.bytes, Vec::with_capacity(kept_bytes));
            for Buffered { row, .. } in &mut self.rows {
                let start = self.bytes.len();
                self.bytes.extend_from_slice(&old[row.clone()]);
                *row = start..self.bytes.len();
            }
            self.released_bytes = 0;
        }
    }

    /// Sorts the rows by position. The sort is stable, so the rows of one record keep their order.
    fn sort(&mut self) {
        if std::mem::take(&mut self.is_unsorted) {
            self.rows.make_contiguous().sort_by_key(|row| row.position);
        }
    }
}

impl<M: Moment> AnyStore<M::Context> for Queue<M> {
    forward!(stored: expiry, reserved_bytes, knows_changes, early_bytes, save, finish_restore);

    fn deadline(&self) -> Option<i64> {
        let stored = self.stored.deadline();
        stored.into_iter().chain(self.first_buffered).min()
    }

    fn size(&self) -> StateSize {
        let mut size = self.stored.size();
        size.groups += self.buffered.groups;
        size.bytes += self.buffered.bytes;
        size
    }

    fn begin_save(&mut self, extent: Extent) {
        self.store_all();
        self.stored.begin_save(extent);
    }

    fn restore(&mut self, context: &M::Context, item: &[u8]) -> Result<(), CodecError> {
        self.stored.restore(context, item)
    }

    fn attach(&mut self, context: &M::Context, backing: &Backing) {
        self.stored.attach(context, backing);
    }

    fn cached(&self) -> Cached {
        match self.stored.is_cached() {
            true => self.usage(),
            false => Cached::default(),
        }
    }

    fn caches(&mut self, visit: &mut dyn FnMut(&mut dyn Cache)) {
        if self.stored.is_cached() {
            visit(self);
        }
    }
}

/// The write buffer is counted as changed cells.
impl<M: Moment> Cache for Queue<M> {
    fn cold(&mut self) -> &mut Cold {
        Cache::cold(&mut self.stored)
    }

    fn usage(&self) -> Cached {
        let StateSize { groups, bytes, .. } = self.buffered;
        let buffered = Cached {
            cells: groups,
            logical_bytes: bytes,
            hot_bytes: bytes,
            changed_cells: groups,
            changed_bytes: bytes,
        };
        self.stored.usage() + buffered
    }

    fn flush(&mut self, out: &mut Flush<'_>) {
        self.store_all();
        Cache::flush(&mut self.stored, out);
    }

    fn runs_changed(&mut self) {
        self.stored.runs_changed();
    }

    fn evict(&mut self, hot_bytes_max: usize) {
        (self.stored).evict(hot_bytes_max.saturating_sub(self.buffered.bytes));
    }

    fn save_head(&self, out: &mut Vec<u8>) {
        self.stored.save_head(out);
    }

    fn restore_head(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError> {
        self.stored.restore_head(reader)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::state::store::Timers;

    type Rows = Vec<(Position, Vec<u8>)>;

    #[derive(Debug, Default)]
    struct Plain(Rows);

    impl Moment for Plain {
        const ROW_BYTES: usize = 7;

        fn add_plain(&mut self, position: Position, row: &[u8]) {
            self.0.push((position, row.to_vec()));
        }
    }

    impl Cell for Plain {
        type Context = ();

        fn timers(&self) -> Option<Timers> {
            let deadline = Some(self.0.first()?.0.event_time);
            let expiry = None;
            Some(Timers { deadline, expiry })
        }

        fn bytes(&self) -> usize {
            self.0.iter().map(|(_, row)| 7 + row.len()).sum()
        }

        fn encode(&self, _: &mut Vec<u8>) {}

        fn decode(_: &(), _: &mut Reader<'_>) -> Result<Plain, CodecError> {
            Ok(Plain::default())
        }
    }

    fn release(queue: &mut Queue<Plain>, time: i64) -> Rows {
        let mut rows = Vec::new();
        while queue.deadline().is_some_and(|first| first <= time) {
            let stored = queue.pop(|position, row| rows.push((position, row.to_vec())));
            let Plain(mut stored) = stored.unwrap_or_default();
            stored.sort_by_key(|(position, _)| *position);
            rows.extend(stored);
        }
        rows
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn the_buffer_changes_neither_the_order_nor_the_size(
            steps in prop::collection::vec((0..40, -30..30i64, 0..3i64, 0..90usize), 0..400),
            spread in 1..12i64,
        ) {
            let [mut buffering, mut storing] = [(); 2].map(|()| Queue::<Plain>::default());
            for (kind, time, offset, length) in steps {
                let position = Position { event_time: time * spread, partition: 0, offset };
                let (time, row) = (position.event_time, vec![kind as u8; length]);
                let add = |moment: &mut Plain| moment.add_plain(position, &row);
                match kind {
                    0 => buffering.begin_save(Extent::Everything),
                    1 => buffering.update(time, add),
                    2..6 => prop_assert_eq!(
                        release(&mut buffering, time),
                        release(&mut storing, time)
                    ),
                    _ => buffering.push_plain(position, &row),
                }
                if matches!(kind, 1 | 6..) {
                    storing.update(time, add);
                }
                prop_assert_eq!(buffering.size(), storing.size());
                prop_assert_eq!(buffering.deadline(), storing.deadline());
            }
        }
    }
}
