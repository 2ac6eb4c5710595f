//! Changes, other than late records, that are missing from results already written: retractions,
//! rows that only some of their windows accepted, rows that an outer join, OVER or a pattern
//! processed out of order, and table versions that arrived after their lookups.

use streamgauge_aggregates::incomplete::{Incomplete, Loss};

#[derive(Debug, Default)]
pub struct Dropped {
    pub count: u64,
    /// The event times of the affected results.
    pub times: Incomplete,
    /// The length of the longest session emitted. A loss can affect a session that ends this much
    /// later.
    pub session_ms: i64,
}

impl Dropped {
    pub fn note(&mut self, time: i64, count: u64) {
        self.count += count;
        self.times.add_instant(Loss::Late, time);
    }
}
