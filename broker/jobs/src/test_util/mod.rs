//! Test utilities that this crate shares with the crates that depend on it.

pub mod memory;
#[path = "../../../../protocol/fuzz/src/random.rs"]
mod random;

pub use random::Random;
