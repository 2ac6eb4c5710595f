//! Kafka's wire protocol: frames, versions, guards and record batches, and the budget of the
//! memory that reading them takes. No I/O.

// Tests share files with the fuzz targets, which know the crate by its name.
#[cfg(test)]
extern crate self as streamgauge_protocol;

pub mod frame;
pub mod throttled;

pub mod batch;
pub mod guard;
pub mod monitoring;

pub mod share_fetch_response;

pub mod compression;
pub mod error;
pub mod fetch_response;
pub mod memory;
pub mod partitioner;
pub mod versions;

pub mod varint;

pub use error::ErrorCode;

/// Kafka's messages and the traits that code them. Every other crate takes them from here, so that
/// the workspace speaks one version of the message crate.
pub use kafka_protocol::messages;
pub use kafka_protocol::protocol as codec;
