//! The command line. ARCHITECTURE.md says what the crates below `broker/` are for.

pub mod cli;

pub mod recover;
