//! How fast replicas that lag may catch up (KIP-73). `leader.replication.throttled.rate` bounds
//! what a broker sends to such replicas, `follower.replication.throttled.rate` what it receives for
//! its own.
//!
//! A replica is throttled only if the topic's throttled replica lists include it and it is not in
//! sync. Unlike in Kafka, leaders push entries to followers, so the sender enforces both rates. A
//! follower's rate is split equally among the brokers that lead its throttled replicas. Heartbeats,
//! votes and the commit index are never throttled.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Which throttles apply to a replica: the leader's rate, the follower's rate, or both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sides {
    pub leader: bool,
    pub follower: bool,
}

impl Sides {
    pub fn any(self) -> bool {
        self.leader || self.follower
    }
}

const MILLI: i128 = 1_000;

/// A token bucket of bytes. It may go negative: a whole message is sent if any tokens are left.
#[derive(Debug)]
struct Bucket {
    rate: i64,
    /// The available tokens in thousandths of a byte, capped at one second's worth.
    level: i128,
    filled_ms: i64,
}

impl Bucket {
    fn new(rate: i64, now_ms: i64) -> Self {
        Self {
            rate,
            level: 0,
            filled_ms: now_ms,
        }
    }

    fn fill(&mut self, now_ms: i64) {
        let passed_ms = now_ms.saturating_sub(self.filled_ms).max(0);
        self.filled_ms = now_ms;
        let full = i128::from(self.rate) * MILLI;
        self.level = (self.level + i128::from(self.rate) * i128::from(passed_ms)).min(full);
    }

    fn is_open(&mut self, now_ms: i64) -> bool {
        self.fill(now_ms);
        self.level > 0
    }

    fn take(&mut self, bytes: u64) {
        self.level -= i128::from(bytes) * MILLI;
    }
}

/// The throttle rates from a broker's settings, in bytes per second. An absent rate is unlimited.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rates {
    pub leader: Option<i64>,
    /// This broker's share of the rate at which each follower may receive.
    pub followers: BTreeMap<i32, i64>,
}

#[derive(Debug, Default)]
struct Buckets {
    leader: Option<Bucket>,
    followers: BTreeMap<i32, Bucket>,
}

/// The token buckets of a broker's replication throttles, shared by all of its shards.
#[derive(Debug, Default)]
pub struct ReplicationQuotas(Mutex<Buckets>);

impl ReplicationQuotas {
    fn buckets(&self) -> MutexGuard<'_, Buckets> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the rates after a change of settings or leaders.
    pub fn set_rates(&self, rates: &Rates, now_ms: i64) {
        let mut buckets = self.buckets();
        set_rate(&mut buckets.leader, rates.leader, now_ms);
        let before = std::mem::take(&mut buckets.followers);
        let mut before: BTreeMap<i32, Option<Bucket>> = before
            .into_iter()
            .map(|(broker, bucket)| (broker, Some(bucket)))
            .collect();
        for (broker, rate) in &rates.followers {
            let mut bucket = before.remove(broker).flatten();
            set_rate(&mut bucket, Some(*rate), now_ms);
            buckets
                .followers
                .extend(bucket.map(|bucket| (*broker, bucket)));
        }
    }

    /// Whether the quotas in `sides` currently allow sending to a replica on `broker`.
    pub fn is_open(&self, broker: i32, sides: Sides, now_ms: i64) -> bool {
        self.buckets()
            .of(broker, sides)
            .all(|bucket| bucket.is_open(now_ms))
    }

    /// Charges the quotas for bytes that are sent.
    pub fn take(&self, broker: i32, sides: Sides, bytes: u64) {
        self.buckets()
            .of(broker, sides)
            .for_each(|bucket| bucket.take(bytes));
    }
}

impl Buckets {
    fn of(&mut self, broker: i32, sides: Sides) -> impl Iterator<Item = &mut Bucket> {
        let leader = self.leader.as_mut().filter(|_| sides.leader);
        let follower = self.followers.get_mut(&broker).filter(|_| sides.follower);
        leader.into_iter().chain(follower)
    }
}

fn set_rate(bucket: &mut Option<Bucket>, rate: Option<i64>, now_ms: i64) {
    match (bucket.as_mut(), rate) {
        (Some(bucket), Some(rate)) => {
            bucket.fill(now_ms);
            bucket.rate = rate;
        }
        _ => *bucket = rate.map(|rate| Bucket::new(rate, now_ms)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOTH: Sides = Sides {
        leader: true,
        follower: true,
    };

    /// How much leaves in `seconds`, tried every 100 ms, in messages of `message` bytes.
    fn sent(quotas: &ReplicationQuotas, from_ms: i64, seconds: i64, message: u64) -> u64 {
        let mut sent = 0;
        for now_ms in (from_ms..from_ms + seconds * 1_000).step_by(100) {
            while quotas.is_open(2, BOTH, now_ms) {
                quotas.take(2, BOTH, message);
                sent += message;
            }
        }
        sent
    }

    #[test]
    fn what_leaves_is_within_the_lower_bound_and_near_it() {
        for (leader, follower, message) in [
            (10_000, 4_000, 100),
            (4_000, 10_000, 100),
            (4_000, 1 << 40, 30_000),
        ] {
            let quotas = ReplicationQuotas::default();
            let rates = Rates {
                leader: Some(leader),
                followers: BTreeMap::from([(2, follower)]),
            };
            quotas.set_rates(&rates, 0);
            let sent = sent(&quotas, 0, 100, message);
            assert!((396_000..=400_000 + message).contains(&sent), "{sent}");
        }
    }

    #[test]
    fn a_rate_of_a_byte_is_not_rounded_away_and_none_is_no_bound() {
        let quotas = ReplicationQuotas::default();
        assert!(quotas.is_open(2, BOTH, 0));
        let rates = Rates {
            leader: Some(1),
            ..Rates::default()
        };
        quotas.set_rates(&rates, 0);
        assert!((9..=11).contains(&sent(&quotas, 0, 10, 1)));
        // Setting the same rates again does not start the buckets over.
        quotas.set_rates(&rates, 10_000);
        assert!((9..=11).contains(&sent(&quotas, 10_000, 10, 1)));
        quotas.set_rates(&Rates::default(), 20_000);
        quotas.take(2, BOTH, 1 << 40);
        assert!(quotas.is_open(2, BOTH, 20_000));
    }
}
