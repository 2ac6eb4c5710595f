//! Share groups (KIP-932): the delivery of records, and its durable state. The members of a group
//! belong to the group coordinator. docs/internals/share-groups.md describes the mechanism.

mod service;

mod store;

mod snapshot;

pub use service::{SharePartitions, Summary};
