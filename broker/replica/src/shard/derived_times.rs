//! Tracks the time up to which an aggregation's results are complete. Downstream aggregations use
//! it instead of estimating lateness from the records.
//!
//! The broker that runs an aggregation stores these times with its replica of the internal topic's
//! first partition, which it leads. Other brokers thus find them by asking that partition's leader.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// The progress of a derived partition: every result at or after `end_offset` has a later timestamp
/// than `time_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DerivedTime {
    pub end_offset: i64,
    pub time_ms: i64,
    /// The aggregation's watermark. All windows that have ended by this time have results below
    /// `end_offset`, which may be revised until `time_ms` passes them.
    pub watermark_ms: i64,
    /// Like `watermark_ms`, but also covers the windows of a quiet stream that have ended by the
    /// wall clock. Never earlier than `watermark_ms`.
    pub reported_ms: i64,
    /// Whether all the aggregation's sources are quiet, so that its time stands still until new
    /// records arrive.
    pub is_quiet: bool,
}

#[derive(Debug, Default)]
pub struct DerivedTimes {
    state: Mutex<State>,
    /// Notified when a reader requests a later time than any requested before.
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

    /// Resets the state. Called when the aggregation starts on this broker.
    pub fn clear(&self) {
        *self.lock() = State::default();
    }

    pub fn report(&self, partition: i32, time: DerivedTime) {
        self.lock().partitions.insert(partition, time);
    }

    /// Returns the progress of a derived partition, and requests that it advance to `wanted_ms` if
    /// it depends only on the clock. `None` if the aggregation does not run here, or has only just
    /// started.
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

    /// The published lost groups. Call this after [`DerivedTimes::ask`], so that they include all
    /// losses up to the time that it returned.
    pub fn lost_groups(&self) -> Bytes {
        self.lock().lost_groups.clone()
    }

    /// The latest time that any reader has requested.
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
