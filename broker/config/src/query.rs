//! The limits of the ad hoc queries that a broker runs for the web UI.

use std::time::Duration;

use super::broker::Reader;

#[derive(Clone, Debug)]
pub struct QueryConfig {
    pub concurrent_max: usize,
    pub scan_bytes_max: u64,
    pub state_bytes_max: usize,
    pub rows_max: usize,
    pub time_max: Duration,
}

impl Reader<'_> {
    pub(super) fn query(&self) -> QueryConfig {
        QueryConfig {
            concurrent_max: self.number("streamgauge.query.concurrent.max"),
            scan_bytes_max: self.number("streamgauge.query.scan.bytes.max"),
            state_bytes_max: self.number("streamgauge.query.state.bytes.max"),
            rows_max: self.number("streamgauge.query.rows.max"),
            time_max: Duration::from_millis(self.number("streamgauge.query.time.max.ms")),
        }
    }
}
