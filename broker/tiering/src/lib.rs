//! Tiered storage (KIP-405): the leader of a partition copies its records to an object store, so
//! that all replicas can remove them from their disks.
//!
//! The partition's Raft log records what is in the store, as a
//! [`RemoteLog`](streamgauge_storage::log::remote::RemoteLog). The store has a copy of that state
//! and of the metadata, which only a [`restore`] reads. docs/internals/tiered-storage.md gives the
//! reasons.

mod supervisor;

mod deleted_topics;
pub mod restore;

mod heartbeat;
mod points;

mod archiver;
mod images;

mod cleanup;
mod internal_topics;
mod publisher;
mod retention;

mod manifest;
mod phases;
mod reader;

mod cache;
mod document;
mod epochs;
mod object;
mod store_check;

mod names;
mod reaches;
mod replaced;
mod replica;
mod store;
mod tree;

mod throttle;

#[cfg(test)]
mod tests;

pub use manifest::Manifest;
pub use store::{Reply, Store};
pub use supervisor::start;

// For the simulator, which brings its own store and checks what is in it.
pub use names::Folder;
pub use object::Sizes;
pub use supervisor::start_with;
pub use tree::decode_page;
