//! Expiry by time slices, for stores whose cells expire without any output.
//!
//! Such a cell is flushed with its [`End`]. In memory it still expires at its exact time. On disk
//! it expires lazily: a read drops what has expired at the *horizon* (the latest expiry time
//! applied), and a whole slice is subtracted from the store's counts once its last cell has ended.
//!
//! ```text
//! in the head   horizon signed | slices: count, each: last millisecond signed, last end signed,
//!               cells unsigned, their size unsigned
//! ```

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::Debug;

use streamgauge_aggregates::watermark::WATERMARK_MIN;
use streamgauge_common::codec::{CodecError, Reader, put_signed, put_unsigned};

use crate::state::sst::End;

/// The expiry rules of cells that emit nothing when they expire, and so can be expired lazily.
pub trait Lifetime<C>: Debug + Send + Sync {
    /// The first time at which [`Lifetime::expire`] empties the cell.
    fn end(&self, cell: &C) -> Option<i64>;

    /// Drops all that has expired at `time`, which is not before the cell's expiry timer.
    fn expire(&self, cell: &mut C, time: i64);
}

/// Counts the cells that were flushed with an end and have not changed since, cached or not.
#[derive(Debug)]
pub(super) struct Slices {
    /// The latest time at which the store has expired cells.
    pub horizon: i64,
    /// True while some cached cells that are due at the horizon have not been expired yet.
    pub is_expiring: bool,
    /// True once a cell has been flushed with an end.
    pub is_used: bool,
    /// The counts, keyed by [`End::slice`]. There are a few dozen slices for each doubling of the
    /// distance to the horizon.
    slices: BTreeMap<i64, Slice>,
}

#[derive(Debug)]
pub(super) struct Slice {
    last_end: i64,
    pub cells: usize,
    pub bytes: usize,
}

impl Slices {
    pub fn new() -> Slices {
        Slices {
            horizon: i64::MIN,
            is_expiring: false,
            is_used: false,
            slices: BTreeMap::new(),
        }
    }

    /// True if a cell with this expiry must be flushed with a timer instead of an end. That applies
    /// without a watermark, as during a conversion, when all cells would share one slice. It also
    /// applies to a late row, which must live until the next expiry, although a read would drop it
    /// at once.
    pub fn needs_timer(&self, expiry: i64) -> bool {
        self.horizon == WATERMARK_MIN || expiry <= self.horizon && !self.is_expiring
    }

    #[inline]
    pub fn add(&mut self, time: i64, bytes: usize) -> End {
        let end = End::new(time, self.horizon);
        let slice = self.slices.entry(end.slice()).or_insert(Slice {
            last_end: time,
            cells: 0,
            bytes: 0,
        });
        slice.last_end = slice.last_end.max(time);
        slice.cells += 1;
        slice.bytes += bytes;
        self.is_used = true;
        end
    }

    #[inline]
    pub fn remove(&mut self, end: End, bytes: usize) {
        if let Entry::Occupied(mut entry) = self.slices.entry(end.slice()) {
            let slice = entry.get_mut();
            slice.cells = slice.cells.saturating_sub(1);
            slice.bytes = slice.bytes.saturating_sub(bytes);
            if slice.cells == 0 {
                entry.remove();
            }
        }
    }

    /// The earliest time at which a slice ends. Scans all, as a wide slice may end before narrower
    /// ones.
    pub fn first_end(&self) -> Option<i64> {
        self.slices.values().map(|it| it.last_end).min()
    }

    /// Removes the slices that have ended. None of their cells may be cached.
    pub fn take_ended(&mut self) -> impl Iterator<Item = Slice> {
        let horizon = self.horizon;
        let has_ended = move |(key, it): (&i64, &Slice)| (it.last_end <= horizon).then_some(*key);
        let ended = Vec::from_iter(self.slices.iter().filter_map(has_ended));
        ended.into_iter().filter_map(|key| self.slices.remove(&key))
    }

    /// Encodes the slices, but only if [`Slices::is_used`], so that earlier releases can read the
    /// head.
    pub fn encode(&self, out: &mut Vec<u8>) {
        if !self.is_used {
            return;
        }
        put_signed(out, self.horizon);
        put_unsigned(out, self.slices.len() as u64);
        for (last, slice) in &self.slices {
            put_signed(out, *last);
            put_signed(out, slice.last_end);
            put_unsigned(out, slice.cells as u64);
            put_unsigned(out, slice.bytes as u64);
        }
    }

    pub fn restore(&mut self, reader: &mut Reader<'_>) -> Result<(), CodecError> {
        if reader.is_empty() {
            return Ok(());
        }
        (self.horizon, self.is_used) = (reader.signed()?, true);
        for _ in 0..reader.count()? {
            let last = reader.signed()?;
            let slice = Slice {
                last_end: reader.signed()?,
                cells: reader.unsigned()? as usize,
                bytes: reader.unsigned()? as usize,
            };
            self.slices.insert(last, slice);
        }
        Ok(())
    }
}
