//! Histograms of durations, with fixed buckets.

use std::time::Duration;

use super::Counter;

const MICROSECOND: u64 = 1_000;
const MILLISECOND: u64 = 1_000 * MICROSECOND;
const SECOND: u64 = 1_000 * MILLISECOND;

/// The upper bounds of the buckets, in nanoseconds. One more bucket holds all longer durations.
pub const BOUNDS_NS: [u64; 20] = [
    10 * MICROSECOND,
    20 * MICROSECOND,
    50 * MICROSECOND,
    100 * MICROSECOND,
    200 * MICROSECOND,
    500 * MICROSECOND,
    MILLISECOND,
    2 * MILLISECOND,
    5 * MILLISECOND,
    10 * MILLISECOND,
    20 * MILLISECOND,
    50 * MILLISECOND,
    100 * MILLISECOND,
    200 * MILLISECOND,
    500 * MILLISECOND,
    SECOND,
    2 * SECOND,
    5 * SECOND,
    10 * SECOND,
    30 * SECOND,
];

const RANGES: usize = BOUNDS_NS.len() + 1;

#[derive(Debug, Default)]
pub struct Histogram {
    ranges: [Counter; RANGES],
    sum_ns: Counter,
}

/// A snapshot of a histogram, or the difference between two snapshots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recorded {
    /// The non-cumulative count of each bucket, whose inclusive upper bound is in [`BOUNDS_NS`].
    /// The last element counts the durations above all bounds.
    pub ranges: [u64; RANGES],
    pub sum_ns: u64,
}

impl Histogram {
    pub fn record(&self, took: Duration) {
        let took_ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let range = BOUNDS_NS.partition_point(|bound| *bound < took_ns);
        self.ranges[range].add(1);
        self.sum_ns.add(took_ns);
    }

    pub fn read(&self) -> Recorded {
        Recorded {
            ranges: std::array::from_fn(|range| self.ranges[range].get()),
            sum_ns: self.sum_ns.get(),
        }
    }
}

impl Recorded {
    pub fn count(&self) -> u64 {
        self.ranges.iter().sum()
    }

    pub fn add(&mut self, other: &Recorded) {
        for (count, more) in self.ranges.iter_mut().zip(other.ranges) {
            *count += more;
        }
        self.sum_ns = self.sum_ns.wrapping_add(other.sum_ns);
    }

    /// What was added since `before`.
    pub fn since(&self, before: &Recorded) -> Recorded {
        Recorded {
            ranges: std::array::from_fn(|at| self.ranges[at].saturating_sub(before.ranges[at])),
            sum_ns: self.sum_ns.wrapping_sub(before.sum_ns),
        }
    }

    /// The mean in seconds; `None` if nothing was recorded.
    pub fn mean(&self) -> Option<f64> {
        let count = self.count();
        (count > 0).then(|| seconds(self.sum_ns) / count as f64)
    }

    /// Estimates the `share` quantile in seconds, by linear interpolation within a bucket. `None`
    /// if nothing was recorded.
    pub fn quantile(&self, share: f64) -> Option<f64> {
        let count = self.count();
        if count == 0 {
            return None;
        }
        let rank = share * count as f64;
        let mut below = 0.0;
        for (range, within) in self.ranges.iter().enumerate() {
            let within = *within as f64;
            if within > 0.0 && below + within >= rank {
                let last = BOUNDS_NS.len() - 1;
                let from = range.checked_sub(1).map_or(0, |before| BOUNDS_NS[before]);
                let to = BOUNDS_NS[range.min(last)].max(from);
                let part = ((rank - below) / within).clamp(0.0, 1.0);
                return Some(seconds(from) + part * seconds(to - from));
            }
            below += within;
        }
        None
    }
}

/// Nanoseconds as seconds.
pub fn seconds(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / SECOND as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recorded(times_ms: &[u64]) -> Recorded {
        let histogram = Histogram::default();
        for time in times_ms {
            histogram.record(Duration::from_millis(*time));
        }
        histogram.read()
    }

    #[test]
    fn a_time_counts_in_the_range_that_it_ends() {
        let at_bounds = recorded(&[1, 2, 3, 60_000]);
        let ranges: Vec<usize> = (0..RANGES).filter(|at| at_bounds.ranges[*at] > 0).collect();
        assert_eq!(ranges, [6, 7, 8, 20]);
        assert_eq!(at_bounds.sum_ns, 60_006 * MILLISECOND);
    }

    #[test]
    fn quantiles_lie_within_the_range_of_the_times() {
        let mostly_short = recorded(&[[15; 90], [150; 90]].concat()[..99]);
        let close = |share: f64, from: f64, to: f64| {
            let found = mostly_short.quantile(share).unwrap();
            assert!((from..=to).contains(&found), "{share}: {found}");
        };
        close(0.0, 0.010, 0.010);
        close(0.5, 0.010, 0.020);
        close(0.99, 0.100, 0.200);
        close(1.0, 0.200, 0.200);
        assert_eq!(recorded(&[]).quantile(0.5), None);
        assert_eq!(recorded(&[60_000]).quantile(0.5), Some(30.0));
    }

    #[test]
    fn only_what_came_since_is_counted() {
        let histogram = Histogram::default();
        histogram.record(Duration::from_secs(7));
        let before = histogram.read();
        histogram.record(Duration::from_millis(4));
        let since = histogram.read().since(&before);
        assert_eq!((since.count(), since.mean()), (1, Some(0.004)));
        let mut sum = before;
        sum.add(&since);
        assert_eq!(sum, histogram.read());
    }
}
