//! An in-memory history of a few metrics, for charts and for quantiles of recent request times.

use std::collections::VecDeque;

use super::ApiTimes;

pub const SAMPLE_INTERVAL_MS: i64 = 5_000;
/// The number of samples that are kept: a quarter of an hour.
pub const SAMPLES_MAX: usize = 180;
/// The number of intervals that quantiles of request times cover: one minute.
const RECENT_INTERVALS: usize = 12;

/// The figures of one interval.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Sample {
    /// Records appended to topics per second, excluding job results and internal topics.
    pub records_in: f64,
    /// Results per second of all jobs on this broker.
    pub results: f64,
    /// Requests completed per second.
    pub requests: f64,
    /// The largest delay of any job behind the clock.
    pub behind_ms: i64,
    /// The share of the machine's processors that the process used.
    pub cpu: f64,
    /// The mean duration of a sync, or the last known mean if the interval had no sync.
    pub sync_ms: f64,
    /// The idle fractions of the network threads and of the shard threads.
    pub network_idle: f64,
    pub shards_idle: f64,
}

/// The request times of each API that has had requests, with the API's name.
pub type TimesByApi = Vec<(&'static str, ApiTimes)>;

/// The samples since the broker started, but not more than [`SAMPLES_MAX`].
#[derive(Debug, Default)]
pub struct History {
    /// The time of the last sample. It is a multiple of the interval, so that the samples of
    /// different brokers line up.
    at_ms: i64,
    samples: VecDeque<Sample>,
    /// The cumulative request times at each of the most recent samples.
    times: VecDeque<TimesByApi>,
}

impl History {
    /// Adds the sample for the interval that ends at `at_ms`. After a pause, the sample is repeated
    /// for each missed interval.
    pub fn push(&mut self, at_ms: i64, sample: Sample, times: TimesByApi) {
        let intervals = (at_ms - self.at_ms) / SAMPLE_INTERVAL_MS;
        if intervals <= 0 {
            // The clock was set back.
            self.samples.clear();
        }
        self.at_ms = at_ms;
        let missing = usize::try_from(intervals).unwrap_or(1);
        let repeated = match self.samples.is_empty() {
            true => 1,
            false => missing.clamp(1, SAMPLES_MAX),
        };
        self.samples.extend(std::iter::repeat_n(sample, repeated));
        let surplus = self.samples.len().saturating_sub(SAMPLES_MAX);
        self.samples.drain(..surplus);
        self.times.push_back(times);
        if self.times.len() > RECENT_INTERVALS + 1 {
            self.times.pop_front();
        }
    }

    pub fn at_ms(&self) -> i64 {
        self.at_ms
    }

    /// The samples, oldest first.
    pub fn samples(&self) -> impl ExactSizeIterator<Item = &Sample> {
        self.samples.iter()
    }

    /// The latest sample. `None` before the first is taken.
    pub fn newest(&self) -> Option<Sample> {
        self.samples.back().copied()
    }

    /// The request times of the minute before the latest sample.
    pub fn recent_times(&self) -> TimesByApi {
        let Some(newest) = self.times.back() else {
            return Vec::new();
        };
        // With less than a minute of samples, subtract nothing: all times are recent.
        let is_older = self.times.len() > RECENT_INTERVALS;
        let oldest = self.times.front().filter(|_| is_older);
        let since = |(name, times): &(&'static str, ApiTimes)| {
            let known = oldest.and_then(|oldest| oldest.iter().find(|(other, _)| other == name));
            let before = known.map(|(_, before)| before.clone()).unwrap_or_default();
            let recent = ApiTimes {
                total: times.total.since(&before.total),
                busy: times.busy.since(&before.busy),
            };
            (*name, recent)
        };
        newest.iter().map(since).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::meters::Requests;

    fn of(records_in: f64) -> Sample {
        Sample {
            records_in,
            ..Sample::default()
        }
    }

    fn rates(history: &History) -> Vec<f64> {
        history.samples().map(|sample| sample.records_in).collect()
    }

    #[test]
    fn samples_stay_on_the_grid_after_a_pause_and_the_oldest_go() {
        let mut history = History::default();
        let at = |interval: i64| 1_000_000 * SAMPLE_INTERVAL_MS + interval * SAMPLE_INTERVAL_MS;
        for (interval, rate) in [(0, 1.0), (1, 2.0), (4, 3.0)] {
            history.push(at(interval), of(rate), Vec::new());
        }
        assert_eq!(rates(&history), [1.0, 2.0, 3.0, 3.0, 3.0]);
        history.push(at(4 + 177), of(4.0), Vec::new());
        assert_eq!(history.samples().len(), SAMPLES_MAX);
        assert_eq!(rates(&history)[..4], [3.0, 3.0, 3.0, 4.0]);
        history.push(at(5), of(5.0), Vec::new());
        assert_eq!(rates(&history), [5.0], "the clock was set back");
        assert_eq!((history.at_ms(), history.newest()), (at(5), Some(of(5.0))));
    }

    #[test]
    fn recent_times_are_those_of_the_last_minute() {
        let (requests, mut history) = (Requests::default(), History::default());
        assert!(history.recent_times().is_empty());
        for interval in 1..=20 {
            requests.record(1, Duration::from_millis(interval), Duration::ZERO);
            let at_ms = interval as i64 * SAMPLE_INTERVAL_MS;
            history.push(at_ms, Sample::default(), requests.read());
            let recent = history.recent_times();
            assert_eq!(recent[0].1.total.count(), interval.min(12));
        }
        let recent = history.recent_times();
        let milliseconds: u64 = (9..=20).sum();
        assert_eq!(recent[0].1.total.sum_ns, milliseconds * 1_000_000);
    }
}
