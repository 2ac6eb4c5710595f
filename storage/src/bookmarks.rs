//! A cache of the positions in a segment file at which recent reads ended.
//!
//! A consumer usually fetches from the offset at which its last read ended. A bookmark saves that
//! fetch a lookup in the offset index, whose older entries are on disk. Bookmarks share a few
//! slots, so any of them may be overwritten.

use std::sync::atomic::{AtomicU64, Ordering};

const SLOT_BITS: u32 = 4;

/// Each slot packs a relative offset (upper 32 bits) and a file position (lower 32 bits). A zeroed
/// slot is valid too: it maps the segment's first offset to position 0.
#[derive(Default)]
pub struct Bookmarks([AtomicU64; 1 << SLOT_BITS]);

impl Bookmarks {
    /// The position at which to begin a scan for an offset, if a read has ended there.
    pub fn position_before(&self, relative_offset: u32) -> Option<u32> {
        let bookmark = self.slot(relative_offset).load(Ordering::Relaxed);
        ((bookmark >> 32) as u32 == relative_offset).then_some(bookmark as u32)
    }

    pub fn note(&self, relative_offset: u32, position: u32) {
        let bookmark = u64::from(relative_offset) << 32 | u64::from(position);
        self.slot(relative_offset)
            .store(bookmark, Ordering::Relaxed);
    }

    pub fn clear(&self) {
        for slot in &self.0 {
            slot.store(0, Ordering::Relaxed);
        }
    }

    /// Picks a slot by Fibonacci hashing, since batch offsets are often multiples of one size.
    fn slot(&self, relative_offset: u32) -> &AtomicU64 {
        &self.0[(relative_offset.wrapping_mul(0x9E37_79B9) >> (32 - SLOT_BITS)) as usize]
    }
}
