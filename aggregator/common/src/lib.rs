//! Values, times, expression trees and their encodings, which all crates of the engine use.

pub mod expr;

pub mod compilation;
pub mod declared;

pub mod codec;
pub mod message;
pub mod regexp;
pub mod yaml;

// These import each other.
pub mod timestamp;
pub mod value;

pub mod blindness;
pub mod bounds;
pub mod column;
pub mod decimal;
pub mod diagnostic;
pub mod fault;
pub mod levels;
pub mod share;
pub mod sorting;
pub mod testing;
pub mod text;

#[cfg(test)]
test_scale::before_tests!(crate::testing::enable);
