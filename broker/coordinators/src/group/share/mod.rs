//! Share groups (KIP-932): their members, and the partitions for which they have state.
//!
//! ```text
//! a member subscribes -> its partitions get state (`partitions.rs`) -> they are assigned
//!   -> each member learns its part at its next heartbeat (`members.rs`)
//! ```
//!
//! Several members may read the same partition, so partitions need not be revoked before they are
//! reassigned. [`ShareStore`] holds the state itself: the start offset and the records in flight.

mod assignor;
pub(super) mod groups;
mod members;
mod partitions;
pub(super) mod records;
mod restore;
pub(super) mod service;
#[cfg(test)]
mod tests;

pub use partitions::{Change, Changes, Failures, Outcomes};
pub use restore::restored_value;
pub use service::{KnownTopic, ShareStore};
