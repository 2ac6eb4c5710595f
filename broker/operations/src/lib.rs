//! Operations that both the commands and the web UI offer. They use only a Kafka client, so the
//! brokers authorize them like any other requests. They print nothing.

pub mod dependents;
pub mod export;
pub mod import;

pub mod backtest;
pub mod jobs;
pub mod offsets;
pub mod query;
pub mod receivers;
pub mod starters;

pub mod changes;
pub mod reset;

pub mod shortfall;

pub mod ask;
pub mod diff;
pub mod sources;
pub mod topics;

mod error;

pub use error::OperationError;
