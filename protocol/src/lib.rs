//! Kafka's wire protocol: frames, API versions, length validation and record batches, and the
//! memory budget for reading them. No I/O.

// Tests include the fuzz targets' files, which refer to this crate by its name.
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

/// Kafka's messages and their codec traits. Other crates import them from here, so that the
/// workspace uses a single version of `kafka_protocol`.
pub use kafka_protocol::messages;
pub use kafka_protocol::protocol as codec;
