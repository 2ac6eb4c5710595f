//! Consumer groups: a state machine over `__consumer_offsets`.
//!
//! [`service`] is the way in. A request goes to the [runtime](crate::coordinator::runtime) task of
//! its group's offsets partition. The [`coordinator`] there decides which records to append and
//! which replies to give. The replies wait until the records have committed. After a failover the
//! same records rebuild the same state.

pub mod classic;
pub mod config;
pub mod coordinator;
mod coordinator_offsets;
pub mod member;
pub mod offsets;
mod pending;
pub mod records;
mod report;
pub mod service;
pub mod service_offsets;
pub mod topics;

pub use service::GroupCoordinator;
