//! Cells that store their own end time, and so need neither an expiry timer nor a tombstone.
//!
//! ```text
//! value   u8 = 0 | end signed | width of its slice, as a power of two, u8 | the usual value
//! ```
//!
//! Only stores whose ordinary values never begin with 0 write this format. A cell that has ended
//! hides the older entries of its key, as a tombstone does.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_common::codec::{Reader, put_signed};
use streamgauge_common::testing::Knob;

use super::entry::Order;
use super::run::{Kind, Run, Section};

/// A time slice is at most the cells' remaining lifetime at write time, divided by this number.
const SLICES_PER_LIFETIME: Knob<u64> = Knob {
    production: 32,
    test: 2,
};

/// The time at which a cell has fully expired. It is packed, since each cached cell has one.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C, packed)]
pub struct End {
    pub time: i64,
    slice_bits: u8,
}

impl End {
    /// Assigns an end time to a slice. Slices widen with distance from `horizon`, to bound their
    /// number.
    #[inline]
    pub fn new(time: i64, horizon: i64) -> End {
        let width = time.abs_diff(horizon) / SLICES_PER_LIFETIME.get();
        let slice_bits = width.checked_ilog2().unwrap_or(0) as u8;
        End { time, slice_bits }
    }

    /// The last millisecond of the cell's time slice.
    #[inline]
    pub fn slice(self) -> i64 {
        self.time | ((1 << self.slice_bits.min(62)) - 1)
    }

    #[inline]
    pub fn encode(self, out: &mut Vec<u8>) {
        out.push(0);
        put_signed(out, self.time);
        out.push(self.slice_bits);
    }

    /// Splits a value into its end and the rest. `None` if it has no end.
    #[inline]
    pub fn split(value: &[u8]) -> Option<(End, &[u8])> {
        let mut reader = Reader::new("cell", value.strip_prefix(&[0])?);
        let (time, slice_bits) = (reader.signed().ok()?, reader.byte().ok()?);
        let rest = reader.exact(reader.remaining()).ok()?;
        Some((End { time, slice_bits }, rest))
    }
}

/// The entries of one store that a compaction may drop although they have no tombstones.
#[derive(Clone, Copy, Debug)]
pub struct Expired {
    /// Cells that end at or before this time may be dropped.
    pub(crate) horizon: i64,
    /// Deadlines before this one have fired or moved, and may be dropped.
    pub(crate) first_deadline: Order,
}

/// The droppable entries, by store number. Only stores that write end times are listed.
#[derive(Debug, Default)]
pub(crate) struct ExpiredByStore(pub BTreeMap<u32, Expired>);

impl ExpiredByStore {
    /// True if the section has only tombstones and cells that have ended.
    pub(super) fn covers(&self, section: &Section) -> bool {
        let both = self.0.get(&section.id.store).zip(section.end);
        section.id.kind == Kind::Cells && both.is_some_and(|(it, end)| end <= it.horizon)
    }

    /// The number of oldest runs to compact because at least half of their bytes are in ended
    /// sections.
    pub(super) fn oldest_runs(&self, runs: &[Arc<Run>]) -> usize {
        let (mut ended, mut all, mut count) = (0, 0, 0);
        for (at, run) in runs.iter().enumerate() {
            let sections = run.sections.iter().filter(|it| self.covers(it));
            let partitions = sections.flat_map(|it| &it.partitions);
            let bytes = partitions.map(|it| it.blocks.end - it.blocks.start + it.index_bytes);
            let own: u64 = bytes.sum();
            (ended, all) = (ended + own, all + run.bytes);
            if own > 0 && ended >= all / 2 {
                count = at + 1;
            }
        }
        count
    }
}
