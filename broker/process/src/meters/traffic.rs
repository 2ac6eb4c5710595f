//! Counters of the traffic into and out of topics.

use std::ops::AddAssign;

use super::{Counter, OwnLine};

/// Totals since the broker started. They never decrease, even when replicas or topics are removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Records that were appended here as the leader, and their bytes in the log.
    pub records_in: u64,
    pub bytes_in: u64,
    /// Bytes of records sent to consumers.
    pub bytes_out: u64,
    /// This and the following fields count partitions in requests, not whole requests.
    pub produced: u64,
    pub produce_failures: u64,
    pub fetched: u64,
    pub fetch_failures: u64,
}

impl AddAssign for Traffic {
    fn add_assign(&mut self, other: Self) {
        self.records_in += other.records_in;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
        self.produced += other.produced;
        self.produce_failures += other.produce_failures;
        self.fetched += other.fetched;
        self.fetch_failures += other.fetch_failures;
    }
}

/// Counters of the produce and fetch responses for one topic.
#[derive(Debug, Default)]
pub struct Served(OwnLine<Counts>);

#[derive(Debug, Default)]
struct Counts {
    bytes_out: Counter,
    produced: Counter,
    produce_failures: Counter,
    fetched: Counter,
    fetch_failures: Counter,
}

impl Served {
    /// Counts a produce response that covers `partitions` partitions.
    pub fn produced(&self, partitions: u64, failures: u64) {
        let counts = &self.0.0;
        counts.produced.add(partitions);
        if failures > 0 {
            counts.produce_failures.add(failures);
        }
    }

    /// Counts a fetch response that covers `partitions` partitions and returns `bytes` of records.
    pub fn fetched(&self, partitions: u64, failures: u64, bytes: u64) {
        let counts = &self.0.0;
        counts.fetched.add(partitions);
        if bytes > 0 {
            counts.bytes_out.add(bytes);
        }
        if failures > 0 {
            counts.fetch_failures.add(failures);
        }
    }

    pub fn read(&self) -> Traffic {
        let counts = &self.0.0;
        Traffic {
            bytes_out: counts.bytes_out.get(),
            produced: counts.produced.get(),
            produce_failures: counts.produce_failures.get(),
            fetched: counts.fetched.get(),
            fetch_failures: counts.fetch_failures.get(),
            ..Traffic::default()
        }
    }
}
