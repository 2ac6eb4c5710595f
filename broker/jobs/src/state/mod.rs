//! The records of an internal topic, and the checkpoints among them.

pub mod checkpoint;
pub mod internal;
pub mod scan;
