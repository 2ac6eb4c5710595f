//! The records of an internal topic, and the checkpoints and runs among them.

pub mod checkpoint;
pub mod disk;
pub mod internal;
pub mod run_reader;
pub mod run_writer;
pub mod scan;
