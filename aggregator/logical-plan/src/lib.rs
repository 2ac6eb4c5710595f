//! What a user declares: the structs of a declaration, its expressions with their syntax, and its
//! logical plan.

pub mod migrate;

// These import each other.
pub mod declaration;
pub mod event_time;
pub mod expression;
pub mod logical;
pub mod syntax;

#[cfg(test)]
test_scale::before_tests!(streamgauge_common::testing::enable);
