//! The partition log on disk, readable by Kafka's tools and by Raft.

pub mod hard_state;

// These import each other.
pub mod journal;
pub mod log;

// These import each other.
mod aborted;
mod frames;
mod segment;

mod raft_index;
mod segment_index;

pub mod checkpoint;
pub mod epochs;
mod paged;

mod bookmarks;
pub mod disk;
mod error;
mod ids;
pub mod lock;
pub mod producer_state;

pub use aborted::AbortedTransaction;
pub use error::{Corruption, StorageError};
pub use ids::{RaftIndex, Term};
