//! Watermarks: the progress of event time in each source partition, and in the job as a whole. The
//! rules are Flink's (`BoundedOutOfOrdernessWatermarks`, `WatermarkOutputMultiplexer`).
//!
//! A partition's watermark is the latest event time seen, minus the bound on out-of-orderness,
//! minus 1 ms: no record at or below it is expected any more. The job's watermark is the minimum
//! over its partitions. Idle partitions do not hold it back; a partition that has not reported yet
//! does.
//!
//! When *every* partition is idle, the job uses the greatest watermark, as Flink does since
//! FLINK-38454. That is at least the minimum over any subset of the partitions. So the order in
//! which they became idle does not matter, and a stage that receives only the final state computes
//! the same watermark. Watermarks never decrease.

use serde::{Deserialize, Serialize};

/// The watermark before any record: lower than every event time.
pub const WATERMARK_MIN: i64 = i64::MIN;

/// The watermark at the end of a bounded input: later than all windows and intervals.
pub const END_OF_TIME: i64 = i64::MAX / 2;

/// The out-of-orderness bound for records in arbitrary order, which never advance the watermark.
pub const UNORDERED: i64 = i64::MAX;

/// The watermark of one source partition, and whether the partition is idle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceWatermark {
    pub watermark: i64,
    pub idle: bool,
}

impl SourceWatermark {
    /// A partition that has not reported yet: it is active and holds back the job's watermark.
    pub const NEW: SourceWatermark = SourceWatermark {
        watermark: WATERMARK_MIN,
        idle: false,
    };

    /// Takes a record's event time into account, like Flink's `onEvent`.
    #[inline]
    pub fn observe(&mut self, event_time: i64, max_out_of_orderness_ms: i64) {
        if max_out_of_orderness_ms == UNORDERED {
            return;
        }
        let watermark = event_time
            .saturating_sub(max_out_of_orderness_ms)
            .saturating_sub(1);
        self.watermark = self.watermark.max(watermark);
    }

    /// Raises the watermark to a bound from another source, such as append times: no record at or
    /// below `at_least` can arrive any more.
    #[inline]
    pub fn raise(&mut self, at_least: i64) {
        self.watermark = self.watermark.max(at_least);
    }
}

/// The watermark of a job with these sources: the minimum over the active ones or, if all are idle,
/// the greatest. `None` if there are none. Both combine and merge use this function.
pub fn job_watermark(sources: impl IntoIterator<Item = SourceWatermark>) -> Option<i64> {
    let mut greatest = None;
    let seen = sources.into_iter().inspect(|source| {
        greatest = greatest.max(Some(source.watermark));
    });
    least_active(seen).or(greatest)
}

/// The minimum watermark over the sources that are not idle; `None` if all are idle or there are
/// none.
pub fn least_active(sources: impl IntoIterator<Item = SourceWatermark>) -> Option<i64> {
    sources
        .into_iter()
        .filter(|source| !source.idle)
        .map(|source| source.watermark)
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(watermark: i64, idle: bool) -> SourceWatermark {
        SourceWatermark { watermark, idle }
    }

    #[test]
    fn the_watermark_is_the_greatest_event_time_less_the_bound_less_one() {
        let mut state = SourceWatermark::NEW;
        state.observe(10_000, 5_000);
        assert_eq!(state.watermark, 4_999);
        state.observe(9_000, 5_000);
        assert_eq!(
            state.watermark, 4_999,
            "an older record does not take it back"
        );
        state.observe(10_001, 0);
        assert_eq!(state.watermark, 10_000);
    }

    #[test]
    fn the_least_time_there_is_does_not_wrap_round() {
        let mut state = SourceWatermark::NEW;
        state.observe(i64::MIN + 1, 5_000);
        assert_eq!(state.watermark, WATERMARK_MIN);
    }

    #[test]
    fn a_bound_from_elsewhere_only_raises() {
        let mut state = source(100, false);
        state.raise(50);
        assert_eq!(state.watermark, 100);
        state.raise(150);
        assert_eq!(state.watermark, 150);
    }

    #[test]
    fn the_least_active_source_counts() {
        assert_eq!(least_active([source(5, false), source(3, false)]), Some(3));
        assert_eq!(least_active([source(5, false), source(3, true)]), Some(5));
        assert_eq!(
            least_active([source(5, false), SourceWatermark::NEW]),
            Some(WATERMARK_MIN)
        );
        assert_eq!(least_active([source(5, true), source(3, true)]), None);
        assert_eq!(least_active([]), None);
    }

    #[test]
    fn the_greatest_watermark_counts_when_every_source_is_idle() {
        let watermark = |sources: &[SourceWatermark]| job_watermark(sources.iter().copied());
        assert_eq!(watermark(&[source(5, false), source(9, true)]), Some(5));
        assert_eq!(watermark(&[source(5, true), source(9, true)]), Some(9));
        assert_eq!(watermark(&[]), None);
    }
}
