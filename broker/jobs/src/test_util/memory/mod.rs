//! A cluster in memory for tests.

mod cluster;
mod log;

pub use cluster::MemoryCluster;
pub use log::{CrashPoint, MemoryLog};
