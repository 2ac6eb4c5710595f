//! How long requests take, by API.

use std::sync::OnceLock;
use std::time::Duration;

use streamgauge_protocol::versions::APIS;

use super::{Histogram, Recorded, Striped};

/// The durations of all completed requests.
#[derive(Debug)]
pub struct Requests {
    /// In the order of [`APIS`]. An API's histograms are allocated at its first request.
    by_api: [OnceLock<Box<Striped<Times>>>; APIS.len()],
}

#[derive(Debug, Default)]
struct Times {
    total: Histogram,
    busy: Histogram,
}

/// The times of one API's requests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ApiTimes {
    /// The time from the complete arrival of a request to its response.
    pub total: Recorded,
    /// The total time, minus the time that a fetch waits for records.
    pub busy: Recorded,
}

impl Default for Requests {
    fn default() -> Self {
        Self {
            by_api: std::array::from_fn(|_| OnceLock::new()),
        }
    }
}

impl Requests {
    /// Records a completed request. `waited` is the part of `total` that the broker spent only
    /// waiting for data to return.
    pub fn record(&self, api_key: i16, total: Duration, waited: Duration) {
        let Ok(at) = APIS.binary_search_by_key(&api_key, |api| api.key) else {
            return;
        };
        let times = self.by_api[at].get_or_init(Box::default).own();
        times.total.record(total);
        times.busy.record(total.saturating_sub(waited));
    }

    /// Returns the name and times of each API that has had requests.
    pub fn read(&self) -> Vec<(&'static str, ApiTimes)> {
        let apis = APIS.iter().zip(&self.by_api);
        apis.filter_map(|(api, times)| {
            let mut sum = ApiTimes::default();
            for times in times.get()?.all() {
                sum.total.add(&times.total.read());
                sum.busy.add(&times.busy.read());
            }
            Some((api.name, sum))
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_for_which_a_fetch_waits_for_records_is_told_apart() {
        let requests = Requests::default();
        let (total, waited) = (Duration::from_millis(503), Duration::from_millis(500));
        requests.record(1, total, waited);
        requests.record(18, Duration::from_millis(1), Duration::ZERO);
        requests.record(i16::MAX, total, waited);
        let read = requests.read();
        let names: Vec<&str> = read.iter().map(|(name, _)| *name).collect();
        assert_eq!(names, ["Fetch", "ApiVersions"]);
        let (_, fetch) = &read[0];
        assert_eq!(
            (fetch.total.mean(), fetch.busy.mean()),
            (Some(0.503), Some(0.003))
        );
    }
}
