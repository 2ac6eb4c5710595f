//! A cache of calendar panes.
//!
//! Merge looks up the same few panes for each group, and computing one takes about a microsecond.

use std::sync::Mutex;

use super::Pane;

/// The number of cache slots. A power of two, so that the upper bits of a hash select a slot.
const PLACES: usize = 64;

/// A direct-mapped cache of panes. A clone starts empty, so threads that each have their own
/// assigner never contend for the lock.
#[derive(Default)]
pub(super) struct KnownPanes {
    /// The slots, each with a timestamp and its pane. Allocated on first use.
    places: Mutex<Vec<Option<(i64, Pane)>>>,
}

impl Clone for KnownPanes {
    fn clone(&self) -> KnownPanes {
        KnownPanes::default()
    }
}

impl KnownPanes {
    /// Returns the cached pane of a timestamp, or computes it with `work_out` and caches it.
    pub fn find(&self, timestamp: i64, work_out: impl FnOnce() -> Option<Pane>) -> Option<Pane> {
        // Skip the cache if it is locked: computing the pane is faster than waiting.
        let Ok(mut places) = self.places.try_lock() else {
            return work_out();
        };
        if places.is_empty() {
            places.resize(PLACES, None);
        }
        // Fibonacci hashing, because panes begin at multiples of hours and days.
        let hash = (timestamp as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let Some(place) = places.get_mut((hash >> (64 - PLACES.ilog2())) as usize) else {
            return work_out();
        };
        match place {
            Some((known, pane)) if *known == timestamp => Some(*pane),
            _ => {
                let pane = work_out()?;
                *place = Some((timestamp, pane));
                Some(pane)
            }
        }
    }
}
