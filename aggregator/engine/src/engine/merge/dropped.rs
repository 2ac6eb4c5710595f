//! The changes that closed windows have missed, and that are no late records: retractions, and rows
//! that only some of their overlapping windows have taken.

use crate::windowing::incomplete::{Incomplete, Loss};

/// See the top of this file.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Dropped {
    pub count: u64,
    /// Their event times.
    pub times: Incomplete,
}

impl Dropped {
    pub(super) fn note(&mut self, time: i64, count: u64) {
        self.count += count;
        self.times.add_instant(Loss::Late, time);
    }
}
