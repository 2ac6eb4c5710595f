//! Operations that both the commands and the web UI offer. They use only a Kafka client, so the
//! brokers authorize them like any other requests. They print nothing.

pub mod dependents;

pub mod backtest;
pub mod jobs;
pub mod offsets;
pub mod query;

pub mod ask;
pub mod sources;

mod error;

pub use error::OperationError;
