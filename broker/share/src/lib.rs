//! Share groups (KIP-932): record delivery and its durable state. The group coordinator manages the
//! membership. docs/internals/share-groups.md describes the mechanism.

mod service;

mod fetch;

mod session;

mod leader;

mod slot;

mod chunk;
mod meters;
mod sessions;

mod partition;
mod store;

mod snapshot;

pub use fetch::{Fetched, Limits};
pub use leader::{DeadLetterProducer, Unwritten};
pub use meters::Meters;
pub use service::{SharePartitions, Summary};
pub use session::{Commit, Connection, Session, SessionRequest};
pub use store::restore::restored_state;
