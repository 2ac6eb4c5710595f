//! Measurements of whole processes beside their peers: the code that the benchmarks share.
//!
//! `server` starts a broker and reads what it has cost, `load` is the client that drives it, and
//! `table` computes medians and ranges of repeated measurements.

pub mod cluster;
pub mod flink;
pub mod nexmark;
pub mod table;

pub mod load;
pub mod server;
pub mod variables;
