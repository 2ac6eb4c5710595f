//! Panes that were asked for before.
//!
//! Merge asks for the same few panes in each group, and to work one out takes about a microsecond.

use std::sync::Mutex;

use super::Pane;

/// A power of two, so that the upper bits of a hash choose a place.
const PLACES: usize = 64;

/// A table with room for one pane at each place. Every clone begins with an empty one, so threads
/// with an assigner of their own never meet here.
#[derive(Default)]
pub(super) struct KnownPanes {
    /// Panes by a timestamp in them. Empty until the first one is known.
    places: Mutex<Vec<Option<(i64, Pane)>>>,
}

impl Clone for KnownPanes {
    fn clone(&self) -> KnownPanes {
        KnownPanes::default()
    }
}

impl KnownPanes {
    /// Looks up the pane of a timestamp, or works it out.
    pub fn find(&self, timestamp: i64, work_out: impl FnOnce() -> Option<Pane>) -> Option<Pane> {
        // Nobody waits for the table: to work the pane out is faster.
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
