//! How jobs access partitions and metadata, on this broker and on others.

mod aborted;
pub mod broker_cluster;
pub mod cluster;
pub mod cluster_log;
pub mod log;
pub mod partition_request;
pub mod parts;
pub mod reader;
