//! Aggregates single records into partial rows for the job's windows, as combine does for other
//! jobs.

use std::hash::BuildHasher;
use std::ops::Range;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use streamgauge_aggregates::accumulator::{Accumulator, Position, encode_all};
use streamgauge_aggregates::partial::{RowBytes, RowTime};
use streamgauge_aggregates::window::Window;
use streamgauge_common::bounds::check_row;
use streamgauge_common::codec::put_signed;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Row;
use streamgauge_physical_plan::events::{Grouping, failed_in};

use crate::operators::operator::{Added, Operator};
use crate::state::groups::{FETCHED_MAX, Fetched};

/// The number of buffered rows at which they are flushed to the windows.
const ROWS_MAX: usize = 4096;
/// The approximate size of the buffered rows at which they are flushed.
const BYTES_MAX: usize = 2 << 20;
/// The encoded size at which a batch of drained rows ends.
const RUN_BYTES_MAX: usize = 64 << 10;
/// The capacity in bytes that a drained fold keeps for keys, and again for accumulators.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// Partial rows not yet added to the windows. A new row needs no allocation of its own.
#[derive(Debug, Default)]
pub(in crate::operators) struct Fold {
    // The random seed affects only the table's memory layout, not the order of the rows.
    hasher: RandomState,
    /// A hash index of `rows`, by key.
    table: HashTable<usize>,
    /// The buffered rows, in the order of their first records.
    rows: Vec<Folded>,
    /// The keys of all rows: each is the group and, after it, the start of the pane.
    keys: Vec<u8>,
    /// The accumulators of all rows, concatenated. Every row has the same number of them.
    accumulators: Vec<Accumulator>,
    /// Approximate memory of the rows' keys and accumulators.
    bytes: usize,
    /// Caches the last record's pane, since the next record is usually in the same one.
    pane: Option<Window>,
    key: Vec<u8>,
    computed: Vec<Value<'static>>,
}

#[derive(Debug)]
struct Folded {
    pane: Window,
    /// The latest time of its records.
    latest: i64,
    hash: u64,
    /// The range of the row's key in [`Fold::keys`].
    key: Range<usize>,
    group_bytes: usize,
}

impl Fold {
    /// Aggregates a record into the row of its group and of the pane that contains `time`.
    pub fn add(
        &mut self,
        grouping: &Grouping,
        time: i64,
        position: Position,
        row: &Row<'_>,
    ) -> Result<(), String> {
        if grouping.windows.is_session() || !self.pane.is_some_and(|pane| pane.contains(time)) {
            self.pane = grouping.windows.pane_at(time).map(|pane| pane.span);
        }
        let Some(pane) = self.pane else {
            return Ok(());
        };
        self.key.clear();
        for column in &grouping.group_by {
            let encoded = column
                .expression
                .look(row, |value| value.encode(&mut self.key));
            encoded.map_err(failed_in("group_by"))?;
            check_row(self.key.len())?;
        }
        let group_bytes = self.key.len();
        check_row(group_bytes + grouping.arguments.read(row, &mut self.computed)?)?;
        put_signed(&mut self.key, pane.start());
        let (hash, functions) = (self.hasher.hash_one(&self.key), &grouping.functions);
        let is_it = |at: &usize| self.keys[self.rows[*at].key.clone()] == self.key[..];
        let known = self.table.find(hash, is_it).copied();
        let at = known.unwrap_or(self.rows.len());
        if known.is_none() {
            let start = self.keys.len();
            self.keys.extend_from_slice(&self.key);
            self.rows.push(Folded {
                pane,
                latest: time,
                hash,
                key: start..self.keys.len(),
                group_bytes,
            });
            (self.accumulators).extend(functions.iter().copied().map(Accumulator::new));
            self.table.insert_unique(hash, at, |at| self.rows[*at].hash);
            self.bytes += self.key.len() + functions.len() * size_of::<Accumulator>();
        }
        self.rows[at].latest = self.rows[at].latest.max(time);
        let accumulators = &mut self.accumulators[at * functions.len()..][..functions.len()];
        let weigh = |all: &[Accumulator]| all.iter().map(Accumulator::heap_bytes).sum::<usize>();
        let before = weigh(accumulators);
        grouping
            .arguments
            .add(row, &self.computed, position, accumulators);
        self.bytes = (self.bytes + weigh(accumulators)).saturating_sub(before);
        Ok(())
    }

    pub fn is_full(&self) -> bool {
        self.rows.len() >= ROWS_MAX || self.bytes >= BYTES_MAX
    }

    /// Moves all buffered rows into the windows that are open at `late_at`.
    pub fn flush(&mut self, windows: &mut dyn Operator, late_at: i64) {
        self.drain_runs(true, |rows| {
            let late = windows.add_all(rows, late_at);
            debug_assert_eq!(late, Ok(0), "late rows are refused before they are folded");
        });
    }

    /// Like [`Fold::flush`]. Returns the last window of a row whose windows were all closed.
    pub fn flush_if_open(&mut self, windows: &mut dyn Operator, late_at: i64) -> Option<Window> {
        let mut closed = None;
        self.drain(true, |row| {
            let added = windows.add(&row, late_at);
            debug_assert!(added.is_ok(), "{row:?}: {added:?}");
            if let Ok(Added::Late(window)) = added {
                closed = Some(window);
            }
        });
        closed
    }

    /// Drains all rows into `take`. Without windows, a row's pane is its latest record's instant.
    pub fn drain(&mut self, has_windows: bool, mut take: impl FnMut(RowBytes<'_>)) {
        self.drain_runs(has_windows, |rows| rows.iter().copied().for_each(&mut take));
    }

    /// Like [`Fold::drain`], a few dozen rows at a time, so that their cache misses can overlap.
    fn drain_runs(&mut self, has_windows: bool, mut take: impl FnMut(&[RowBytes<'_>])) {
        let Some(width) = self.accumulators.len().checked_div(self.rows.len()) else {
            return;
        };
        let (mut encoded, mut next) = (Vec::new(), 0);
        while next < self.rows.len() {
            let (first, mut ranges) = (next, Fetched::new());
            encoded.clear();
            while next < self.rows.len().min(first + FETCHED_MAX) && encoded.len() < RUN_BYTES_MAX {
                let start = encoded.len();
                encode_all(&self.accumulators[next * width..][..width], &mut encoded);
                ranges.push(start..encoded.len());
                next += 1;
            }
            let rows = self.rows[first..].iter().zip(ranges).map(|(row, range)| {
                let instant = Window::new(row.latest, row.latest.saturating_add(1));
                RowBytes {
                    time: RowTime::First,
                    order: 0,
                    pane: instant.filter(|_| !has_windows).unwrap_or(row.pane),
                    group: &self.keys[row.key.start..][..row.group_bytes],
                    accumulators: &encoded[range],
                }
            });
            take(&Fetched::from_iter(rows));
        }
        self.table.clear();
        self.rows.clear();
        self.keys.clear();
        self.keys.shrink_to(KEPT_BYTES_MAX);
        self.accumulators.clear();
        (self.accumulators).shrink_to(KEPT_BYTES_MAX / size_of::<Accumulator>());
        self.bytes = 0;
    }
}
