//! A stored row of a join. With short columns, it fits in one CPU cache line.

use std::cell::Cell;

use streamgauge_aggregates::accumulator::Position;

const INLINE_BYTES: usize = 38;
/// The memory of an entry excluding its columns, but including its collection's spare capacity.
const OVERHEAD_BYTES: usize = 88;
const IS_PADDED: u32 = 1 << 31;

#[derive(Debug)]
pub struct Entry {
    pub time: i64,
    offset: i64,
    partition: i32,
    /// The number of partners, and the [`IS_PADDED`] bit. A `Cell`, as it changes while borrowed.
    partners: Cell<u32>,
    row: Row,
}

#[derive(Debug)]
enum Row {
    Inline(u8, [u8; INLINE_BYTES]),
    Boxed(Box<[u8]>),
}

const _: () = assert!(size_of::<Entry>() <= 64);

impl Entry {
    /// Creates an entry without columns. Call [`Entry::set_row`] after inserting it: moving columns
    /// that were just copied would stall the CPU.
    #[inline(always)]
    pub fn new(position: Position, partners: u32) -> Entry {
        Entry {
            time: position.event_time,
            offset: position.offset,
            partition: position.partition,
            partners: Cell::new(partners.min(!IS_PADDED)),
            row: Row::Inline(0, [0; INLINE_BYTES]),
        }
    }

    #[inline(always)]
    pub fn set_row(&mut self, row: &[u8]) {
        match &mut self.row {
            Row::Inline(length, bytes) if row.len() <= INLINE_BYTES => {
                *length = row.len() as u8;
                bytes[..row.len()].copy_from_slice(row);
            }
            other => *other = Row::Boxed(row.into()),
        }
    }

    #[inline]
    pub fn row(&self) -> &[u8] {
        match &self.row {
            Row::Inline(length, bytes) => &bytes[..usize::from(*length)],
            Row::Boxed(bytes) => bytes,
        }
    }

    #[inline]
    pub fn position(&self) -> Position {
        Position {
            event_time: self.time,
            partition: self.partition,
            offset: self.offset,
        }
    }

    /// True if the row has been emitted without a partner.
    #[inline]
    pub fn is_padded(&self) -> bool {
        self.partners.get() & IS_PADDED != 0
    }

    pub fn set_padded(&self, is_padded: bool) {
        self.partners
            .set(self.partners() | (u32::from(is_padded) * IS_PADDED));
    }

    #[inline]
    pub fn partners(&self) -> u32 {
        self.partners.get() & !IS_PADDED
    }

    #[inline]
    pub fn add_partners(&self, count: i32) {
        let partners = self.partners().saturating_add_signed(count);
        self.partners
            .set(partners.min(!IS_PADDED) | (self.partners.get() & IS_PADDED));
    }

    /// The memory of an entry with these columns.
    #[inline]
    pub fn bytes_with(row: &[u8]) -> usize {
        OVERHEAD_BYTES + row.len()
    }
}
