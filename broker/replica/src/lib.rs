//! The partition replicas of one broker: Raft groups, their threads and their connections.

pub mod cleaner;

pub mod topics;

pub mod remote_status;

pub mod peers;

pub mod shard;

pub mod replication;

pub mod space;
