//! The rate of incoming records per second for each topic. The broker's sampler reads the topics'
//! record counts every few seconds.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use uuid::Uuid;

/// The number of sampling intervals over which a rate is averaged.
const INTERVALS: usize = 6;

/// The record rates of topics, counting only the partitions that this broker leads.
#[derive(Debug, Default)]
pub struct Flows(Mutex<Flow>);

impl Flows {
    /// Records per second of each topic with recent records. `None` before the second sample.
    pub fn per_second(&self) -> Option<HashMap<Uuid, f64>> {
        let flow = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        flow.per_second()
    }

    /// Adds a sample. `counts` has each topic's record count since the broker started, and `now` is
    /// measured from any fixed instant.
    pub fn look(&self, counts: HashMap<Uuid, u64>, now: Duration) {
        let mut flow = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        flow.look(counts, now);
    }
}

#[derive(Debug, Default)]
struct Flow {
    /// The time and the record counts of the latest sample.
    last: Option<(Duration, HashMap<Uuid, u64>)>,
    /// The length of each interval and each topic's new records in it, oldest interval first.
    intervals: VecDeque<(Duration, HashMap<Uuid, u64>)>,
}

impl Flow {
    fn look(&mut self, counts: HashMap<Uuid, u64>, now: Duration) {
        if let Some((looked_at, before)) = &self.last {
            let came = counts.iter().filter_map(|(topic, count)| {
                let before = before.get(topic).copied().unwrap_or(0);
                let came = count.saturating_sub(before);
                (came > 0).then_some((*topic, came))
            });
            let length = now.saturating_sub(*looked_at);
            self.intervals.push_back((length, came.collect()));
        }
        if self.intervals.len() > INTERVALS {
            self.intervals.pop_front();
        }
        self.last = Some((now, counts));
    }

    fn per_second(&self) -> Option<HashMap<Uuid, f64>> {
        let seconds: f64 = self
            .intervals
            .iter()
            .map(|(length, _)| length.as_secs_f64())
            .sum();
        if seconds <= 0.0 {
            return None;
        }
        let mut rates: HashMap<Uuid, f64> = HashMap::new();
        for (topic, records) in self.intervals.iter().flat_map(|(_, came)| came) {
            *rates.entry(*topic).or_default() += *records as f64 / seconds;
        }
        Some(rates)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Uuid = Uuid::from_u128(1);
    const NEW: Uuid = Uuid::from_u128(2);
    const INTERVAL: Duration = Duration::from_secs(5);

    #[test]
    fn a_rate_is_the_mean_over_the_last_intervals() {
        let mut flow = Flow::default();
        assert_eq!(flow.per_second(), None);
        let mut count = 1_000_000;
        for look in 0..20 {
            flow.look([(OLD, count)].into(), INTERVAL * look);
            count += if look < 10 { 5_000 } else { 100 };
        }
        assert_eq!(flow.per_second(), Some([(OLD, 20.0)].into()));
    }

    #[test]
    fn a_new_topic_has_a_rate_at_once() {
        let mut flow = Flow::default();
        flow.look([(OLD, 5_000_000)].into(), Duration::ZERO);
        assert_eq!(flow.per_second(), None);
        flow.look([(OLD, 5_000_000), (NEW, 50)].into(), INTERVAL);
        assert_eq!(flow.per_second(), Some([(NEW, 10.0)].into()));
    }
}
