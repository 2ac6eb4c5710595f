//! A partition as a Raft group over its log.
//!
//! [`group::RaftGroup`] drives crate `raft`, and its only I/O is writing the log to the page cache.
//! [`log_storage::LogStorage`] adapts the log to Raft's storage interface. This module is
//! independent of Kafka's requests, of threads and of clocks.

pub mod backlog;
mod failover;
mod followers;
pub mod group;
pub mod hibernation;
pub mod log_storage;
pub mod membership;
mod raft_logger;
pub mod raft_snapshot;
pub mod throttle;
pub mod wire;
pub mod witness;

/// This bit distinguishes the Raft id of a witness from that of a replica on the same broker.
const WITNESS_BIT: u64 = 1 << 32;

/// The Raft id of a broker: its id plus 1, since Raft reserves 0, which is a legal broker id.
pub fn raft_id(broker_id: i32) -> u64 {
    u64::try_from(broker_id).unwrap_or(0) + 1
}

/// The Raft id of a witness on a broker.
pub fn witness_id(broker_id: i32) -> u64 {
    raft_id(broker_id) | WITNESS_BIT
}

pub fn is_witness(raft_id: u64) -> bool {
    raft_id & WITNESS_BIT != 0
}

/// The Raft ids of the voters of an assignment.
pub fn voter_ids(replicas: &[i32], witness: Option<i32>) -> Vec<u64> {
    let replicas = replicas.iter().copied().map(raft_id);
    replicas.chain(witness.map(witness_id)).collect()
}

/// The broker of a Raft id.
pub fn broker_id(raft_id: u64) -> i32 {
    i32::try_from((raft_id & !WITNESS_BIT).saturating_sub(1)).unwrap_or(i32::MAX)
}
