//! Tests of lower crates that need a running broker.

mod client;
mod share_delivery;
pub(crate) mod transactions;
