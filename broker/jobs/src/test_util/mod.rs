//! What the tests of this crate share with those of the crates above it.

pub mod memory;
#[path = "../../../../protocol/fuzz/src/random.rs"]
mod random;

pub use random::Random;
