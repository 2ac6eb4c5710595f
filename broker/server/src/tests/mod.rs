//! Tests of lower crates that need a running broker.

mod client;
pub(crate) mod transactions;
