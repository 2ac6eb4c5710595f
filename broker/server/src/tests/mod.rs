//! Tests of lower crates that need a running broker.

mod client;
mod directory_lock;
mod fetches;
mod share_delivery;
mod share_groups;
pub(crate) mod transactions;
