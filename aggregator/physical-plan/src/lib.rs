//! A compiled job: its plan, its joins and patterns, and its alert rules with their evaluation.

pub mod scope;

// These import each other.
pub mod alert;
pub mod canonical;
pub mod events;
mod exemplars;
pub mod observed;
pub mod plan;
pub mod tree;

pub mod failures;
pub mod layout;
pub mod row_id;
pub mod template;
pub mod upserts;

#[cfg(test)]
test_scale::before_tests!(streamgauge_common::testing::enable);
