//! Shares catch-up state between a broker's shards: which of them are sending a backlog to each
//! other broker, and which of them have producers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The reports of a broker's shards. Each shard reports once a tick.
#[derive(Debug, Default)]
pub struct Backlogs(Mutex<Reports>);

#[derive(Debug, Default)]
struct Reports {
    /// The numbers of the sending shards, by the Raft id of the receiver.
    senders: BTreeMap<u64, BTreeSet<u32>>,
    with_producers: BTreeSet<u32>,
    rate_min: u64,
}

/// A shard's share of the catch-up traffic to one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    /// The number of shards that are sending a backlog to that broker; at least 1.
    pub senders: u64,
    /// This shard's share of the minimum catch-up rate, in bytes per second.
    pub rate_min: u64,
    /// Whether any local shard has producers, to which catch-up traffic must yield.
    pub must_give_way: bool,
}

impl Backlogs {
    /// Sets the minimum catch-up rate to one broker, in bytes per second over all shards.
    pub fn set_rate_min(&self, rate: u64) {
        self.reports().rate_min = rate;
    }

    pub fn note_producers(&self, shard: u32, has_producers: bool) {
        include(&mut self.reports().with_producers, shard, has_producers);
    }

    /// Records whether `shard` has a backlog for `member`, and returns the shard's share.
    pub fn share(&self, member: u64, shard: u32, has_backlog: bool) -> Share {
        let mut reports = self.reports();
        let shards = reports.senders.entry(member).or_default();
        include(shards, shard, has_backlog);
        let senders = shards.len().max(1) as u64;
        Share {
            senders,
            rate_min: reports.rate_min / senders,
            must_give_way: !reports.with_producers.is_empty(),
        }
    }

    fn reports(&self) -> MutexGuard<'_, Reports> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn include(shards: &mut BTreeSet<u32>, shard: u32, is_included: bool) {
    match is_included {
        true => shards.insert(shard),
        false => shards.remove(&shard),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shards_that_send_to_the_same_broker_share_its_rate() {
        let backlogs = Backlogs::default();
        backlogs.set_rate_min(60);
        let rate = |member, shard, has_backlog| backlogs.share(member, shard, has_backlog).rate_min;
        assert_eq!([rate(1, 0, true), rate(1, 0, true)], [60, 60]);
        assert_eq!([rate(1, 1, true), rate(2, 2, true)], [30, 60]);
        assert_eq!([rate(1, 0, false), rate(1, 1, false)], [60, 60]);
    }
}
