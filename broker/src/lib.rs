//! The command-line interface. ARCHITECTURE.md describes the other crates in `broker/`.

pub mod cli;

pub mod recover;
