//! Transactions (KIP-98, KIP-890): the coordinator of the producers' transactional ids, and the
//! messages between it and the leaders of a transaction's partitions.
//!
//! [`service`] is the entry point. A request goes to the [runtime](crate::coordinator::runtime)
//! task of its id's partition of `__transaction_state`, whose [`coordinator`] applies the rules in
//! [`state`]. Once the end of a transaction has committed there, [`ending`] writes the markers to
//! the transaction's partitions, retrying until all succeed.

pub mod coordinator;
pub mod ending;
pub mod records;
pub mod service;
pub mod state;
