//! The state machines that run a compiled job: combine and merge, with checkpoints and versions.

pub mod combine;
pub mod health;
pub mod loss_meter;
pub mod merge;
pub mod runs;
pub mod snapshot;
pub mod version;
