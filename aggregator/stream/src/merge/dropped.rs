//! The changes that written results have missed, and that are no late records: retractions, rows
//! that only some of their windows have taken, rows that an outer join, OVER or a pattern has taken
//! out of order, and table versions that came after their lookups.

use streamgauge_aggregates::incomplete::{Incomplete, Loss};

#[derive(Debug, Default)]
pub struct Dropped {
    pub count: u64,
    /// The event times of the results.
    pub times: Incomplete,
    /// The length of the longest session that was reported. A loss can change one that ends so much
    /// later.
    pub session_ms: i64,
}

impl Dropped {
    pub fn note(&mut self, time: i64, count: u64) {
        self.count += count;
        self.times.add_instant(Loss::Late, time);
    }
}
