//! Tiered storage (KIP-405): the leader of a partition copies its records to an object store, so
//! that all replicas can remove them from their disks.
//!
//! The partition's Raft log says what is in the store, as a
//! [`RemoteLog`](streamgauge_storage::log::remote::RemoteLog). The store is never asked what the
//! log contains. docs/internals/tiered-storage.md gives the reasons.

mod supervisor;

mod deleted_topics;

mod archiver;

mod cleanup;
mod retention;

mod reader;

mod cache;
mod names;
mod object;

mod store;
mod tree;

#[cfg(test)]
mod tests;

pub use supervisor::start;

// For the simulator, which brings its own store and checks what is in it.
pub use names::Folder;
pub use object::Sizes;
pub use store::{Reply, Store};
pub use supervisor::start_with;
pub use tree::decode_page;
