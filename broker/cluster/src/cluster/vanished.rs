//! Detects brokers whose machines have vanished, and tracks how long their clients may be stuck.
//!
//! A process that dies closes its connections, and its clients find the new leaders at once. A
//! machine that loses its power or its network closes nothing, so they wait for their own timeouts:
//! 31 s in Java, and 62 s in librdkafka. A broker has vanished if it led partitions, its connection
//! timed out, and no other broker reaches it.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::{MutexGuard, PoisonError};

use streamgauge_process::{clock, logging};
use streamgauge_replica::shard::view::PartitionKey;

use super::Cluster;

/// A connection that ends this long after its last message has timed out.
const SILENCE_MS_MIN: i64 = 3_000;
/// The time from a machine's failure until its connection is detected as timed out.
const NOTICED_AFTER_MS: i64 = 5_000;
/// The maximum time that clients need to find the new leaders after a machine has vanished.
pub const STUCK_MS_MAX: i64 = 75_000;

/// The state for detecting vanished brokers. All times are from the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct Vanished {
    heard_ms: BTreeMap<i32, i64>,
    /// The brokers whose connection has timed out, while others may still reach them.
    suspects: BTreeSet<i32>,
    outages: BTreeMap<i32, Outage>,
}

#[derive(Debug)]
struct Outage {
    from_ms: i64,
    /// The time until which clients may be stuck.
    to_ms: i64,
    led: HashSet<PartitionKey>,
}

impl Vanished {
    pub(super) fn set_reached(&mut self, broker: i32, is_reached: bool, now_ms: i64) {
        let heard_ms = self.heard_ms.insert(broker, now_ms);
        if is_reached {
            self.suspects.remove(&broker);
            // TCP doubles its retransmission interval, so after the broker returns, clients may
            // stay stuck for as long again as the outage lasted.
            if let Some(outage) = self.outages.get_mut(&broker) {
                outage.to_ms = outage.to_ms.min(now_ms + (now_ms - outage.from_ms));
            }
        } else if heard_ms.is_some_and(|it| now_ms - it >= SILENCE_MS_MIN) {
            self.suspects.insert(broker);
        }
    }

    /// Records that no broker reaches `broker` any more. Returns true if that begins an outage.
    fn confirm(&mut self, broker: i32, led: HashSet<PartitionKey>, now_ms: i64) -> bool {
        let is_outage = self.suspects.remove(&broker) && !led.is_empty();
        if is_outage {
            let from_ms = now_ms - NOTICED_AFTER_MS;
            let to_ms = from_ms + STUCK_MS_MAX;
            (self.outages).insert(
                broker,
                Outage {
                    from_ms,
                    to_ms,
                    led,
                },
            );
        }
        is_outage
    }

    fn has_stuck_clients(&mut self, partition: Option<PartitionKey>, now_ms: i64) -> bool {
        self.outages.retain(|_, outage| now_ms < outage.to_ms);
        let mut outages = self.outages.values();
        outages.any(|outage| partition.is_none_or(|it| outage.led.contains(&it)))
    }
}

/// Records the time at which a message from `broker` arrived.
pub fn note_heard(cluster: &Cluster, broker: i32) {
    let now_ms = clock::steady_ms();
    cluster.vanished().heard_ms.insert(broker, now_ms);
}

/// True while clients may still be waiting for the vanished leader of `partition`, or of any
/// partition if that is `None`.
pub fn has_stuck_clients(cluster: &Cluster, partition: Option<PartitionKey>) -> bool {
    let mut vanished = cluster.vanished();
    !vanished.outages.is_empty() && vanished.has_stuck_clients(partition, clock::steady_ms())
}

impl Cluster {
    pub(super) fn vanished(&self) -> MutexGuard<'_, Vanished> {
        self.vanished.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks suspects that no broker reaches as vanished. Call it whenever connectivity changes.
    pub(super) fn find_vanished(&self) {
        let suspects = self.vanished().suspects.clone();
        for broker in suspects.into_iter().filter(|it| !self.is_there(*it)) {
            let led = self.read_copies(|copies| copies.led_by(broker).collect());
            if self.vanished().confirm(broker, led, clock::steady_ms()) {
                logging::warn!(broker, "a broker has vanished; jobs wait for its producers");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn key(index: i32) -> PartitionKey {
        let topic_id = Uuid::from_u128(1);
        PartitionKey { topic_id, index }
    }

    /// Broker 2 has led partition 0, and its connection ends at 10 s after this silence.
    fn lost_after(silence_ms: i64) -> Vanished {
        let mut vanished = Vanished::default();
        vanished.set_reached(2, true, 10_000 - silence_ms);
        vanished.set_reached(2, false, 10_000);
        vanished.confirm(2, [key(0)].into(), 10_000);
        vanished
    }

    #[test]
    fn the_clients_of_a_killed_process_are_not_stuck() {
        assert!(!lost_after(300).has_stuck_clients(None, 10_000));
    }

    #[test]
    fn the_clients_of_a_silent_leader_are_stuck_for_a_bounded_time() {
        let mut vanished = lost_after(5_000);
        assert!(!vanished.has_stuck_clients(Some(key(1)), 10_000));
        assert!(vanished.has_stuck_clients(Some(key(0)), 79_999));
        assert!(!vanished.has_stuck_clients(None, 80_000));
    }

    #[test]
    fn the_clients_of_a_broker_that_is_back_get_as_long_as_it_was_away() {
        let mut vanished = lost_after(5_000);
        vanished.set_reached(2, true, 13_000);
        assert!(vanished.has_stuck_clients(None, 20_999));
        assert!(!vanished.has_stuck_clients(None, 21_000));
    }
}
