//! Transactions (KIP-98, KIP-890): the coordinator of the producers' transactional ids, and the
//! messages between it and the leaders of a transaction's partitions.
//!
//! [`service`] is the way in. A request goes to the [runtime](crate::coordinator::runtime) task of
//! its id's partition of `__transaction_state`, whose [`coordinator`] decides by the rules of
//! [`state`]. When the end of a transaction has committed there, [`ending`] writes the markers
//! into the transaction's partitions, and tries again until all of them have it.

pub mod coordinator;
pub mod ending;
pub mod records;
pub mod service;
pub mod state;
