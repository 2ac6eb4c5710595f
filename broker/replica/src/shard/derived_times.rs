//! How far the results of an aggregation are complete. Aggregations that read these results go by
//! it, instead of guessing from the records how late others may come.
//!
//! The broker that runs an aggregation keeps this beside its replica of the internal topic's first
//! partition, which it leads. So others find it wherever the aggregation runs.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// States of a derived partition: every result at or after `end_offset` has a later timestamp than
/// `time_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DerivedTime {
    pub end_offset: i64,
    pub time_ms: i64,
    /// The watermark of the aggregation. All windows that are over at this time have results below
    /// `end_offset`, which may be revised until `time_ms` is there.
    pub watermark_ms: i64,
    /// The same for windows that are over by the clock, on a quiet stream. Not before the
    /// watermark.
    pub reported_ms: i64,
    /// All sources of the aggregation are quiet, so that the time stays until new records come.
    pub is_quiet: bool,
}

#[derive(Debug, Default)]
pub struct DerivedTimes {
    state: Mutex<State>,
    /// Notified when somebody wants a later time than anybody before.
    pub wanted: Notify,
}

#[derive(Debug, Default)]
struct State {
    partitions: BTreeMap<i32, DerivedTime>,
    wanted_ms: Option<i64>,
    lost_groups: Bytes,
}

impl DerivedTimes {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets everything, because the aggregation starts here.
    pub fn clear(&self) {
        *self.lock() = State::default();
    }

    pub fn report(&self, partition: i32, time: DerivedTime) {
        self.lock().partitions.insert(partition, time);
    }

    /// The time of a derived partition, which is to reach `wanted_ms` if it depends on the clock
    /// alone. `None` if the aggregation does not run here, or has only just started.
    pub fn ask(&self, partition: i32, wanted_ms: i64) -> Option<DerivedTime> {
        let mut state = self.lock();
        let known = state.partitions.get(&partition).copied();
        let is_news = state.wanted_ms < Some(wanted_ms);
        if is_news && known.is_none_or(|known| known.time_ms < wanted_ms) {
            state.wanted_ms = Some(wanted_ms);
            self.wanted.notify_one();
        }
        known
    }

    /// Publishes the groups whose records the aggregation cannot use, in its own encoding.
    pub fn set_lost_groups(&self, groups: Bytes) {
        self.lock().lost_groups = groups;
    }

    /// Call this after [`DerivedTimes::ask`], so that it has the losses up to that time.
    pub fn lost_groups(&self) -> Bytes {
        self.lock().lost_groups.clone()
    }

    /// The latest time that anybody has asked for.
    pub fn wanted_ms(&self) -> Option<i64> {
        self.lock().wanted_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wish_is_noted_if_it_is_not_met() {
        let times = DerivedTimes::default();
        assert_eq!(times.ask(0, 5), None);
        assert_eq!(times.wanted_ms(), Some(5));
        let time = DerivedTime {
            end_offset: 3,
            time_ms: 9,
            watermark_ms: 9,
            reported_ms: 9,
            is_quiet: false,
        };
        times.report(0, time);
        assert_eq!(times.ask(0, 9), Some(time));
        assert_eq!(times.wanted_ms(), Some(5), "9 was reached before");
        times.ask(0, 10);
        assert_eq!(times.wanted_ms(), Some(10));
        times.ask(0, 7);
        assert_eq!(times.wanted_ms(), Some(10));
    }
}
