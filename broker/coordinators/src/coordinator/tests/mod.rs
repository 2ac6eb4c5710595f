//! A log in memory, for the tests of all coordinators, and the tests of their common runtime.

pub mod jumps;
pub mod memory_log;
mod panics;
