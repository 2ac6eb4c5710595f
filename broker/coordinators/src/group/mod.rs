//! Consumer groups: a state machine over `__consumer_offsets`.
//!
//! [`service`] is the entry point. A request goes to the [runtime](crate::coordinator::runtime)
//! task of its group's offsets partition. The [`coordinator`] there decides which records to append
//! and which replies to send. The replies wait until the records have committed. After a failover,
//! replaying the records rebuilds the same state.
//!
//! A group uses the [`classic`] protocol or the [`consumer`] protocol of KIP-848, or it is a
//! [`share`] group.

pub mod classic;
pub mod config;
pub mod consumer;
pub mod coordinator;
mod coordinator_consumer;
mod coordinator_offsets;
mod kinds;
pub mod member;
pub mod offsets;
mod pending;
pub mod records;
mod report;
pub mod service;
pub mod service_consumer;
pub mod service_offsets;
pub mod share;
pub mod topics;

pub use service::GroupCoordinator;
