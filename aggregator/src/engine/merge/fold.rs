//! Folds single records into rows for the job's windows, as combine does with the records of other
//! jobs.

use foldhash::fast::RandomState;
use indexmap::IndexMap;

use crate::compiled::flow::{Grouping, failed_in};
use crate::engine::merge::operator::{Added, Operator};
use crate::formats::decode::Row;
use crate::types::bounds::check_row;
use crate::types::codec::put_signed;
use crate::types::value::Value;
use crate::windowing::accumulator::{Accumulator, Position, encode_all};
use crate::windowing::partial::{RowBytes, RowTime};
use crate::windowing::window::Window;

/// So many rows are gathered at most before the windows get them.
const ROWS_MAX: usize = 4096;
/// Or about so many bytes.
const BYTES_MAX: usize = 2 << 20;

/// The rows that the windows do not have yet.
#[derive(Debug, Default)]
pub(super) struct Fold {
    /// By the group and, after it, the start of the pane.
    rows: IndexMap<Vec<u8>, Folded, RandomState>,
    /// Approximate memory of the rows' keys and accumulators.
    bytes: usize,
    /// The pane of the last record, which is mostly that of the next one.
    pane: Option<Window>,
    key: Vec<u8>,
    computed: Vec<Value<'static>>,
}

#[derive(Debug)]
struct Folded {
    pane: Window,
    /// The latest time of its records.
    latest: i64,
    group_bytes: usize,
    accumulators: Vec<Accumulator>,
}

impl Fold {
    /// `time` chooses the pane.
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
        let at = self.rows.get_index_of(&self.key).unwrap_or_else(|| {
            let new = Folded {
                pane,
                latest: time,
                group_bytes,
                accumulators: grouping
                    .functions
                    .iter()
                    .copied()
                    .map(Accumulator::new)
                    .collect(),
            };
            self.bytes += self.key.len() + size_of_val(&*new.accumulators);
            self.rows.insert_full(self.key.clone(), new).0
        });
        self.rows[at].latest = self.rows[at].latest.max(time);
        let accumulators = &mut self.rows[at].accumulators;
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

    /// Hands all rows to the windows that are open at `late_at`.
    pub fn flush(&mut self, windows: &mut dyn Operator, late_at: i64) {
        let closed = self.flush_if_open(windows, late_at);
        debug_assert_eq!(closed, None, "late rows are refused before they are folded");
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

    /// Takes out all rows. Without windows, a row's pane is the instant of its latest record.
    pub fn drain(&mut self, has_windows: bool, mut take: impl FnMut(RowBytes<'_>)) {
        self.bytes = 0;
        let mut accumulators = Vec::new();
        for (key, row) in self.rows.drain(..) {
            accumulators.clear();
            encode_all(&row.accumulators, &mut accumulators);
            let instant = Window::new(row.latest, row.latest.saturating_add(1));
            take(RowBytes {
                time: RowTime::First,
                order: 0,
                pane: instant.filter(|_| !has_windows).unwrap_or(row.pane),
                group: &key[..row.group_bytes],
                accumulators: &accumulators,
            });
        }
    }
}
