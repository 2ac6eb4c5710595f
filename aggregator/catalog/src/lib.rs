//! Validates a declaration against its source topics and against the job that it replaces, keeps
//! the compiled form of each stored job, and decides how its versions take over.

pub mod in_place;
pub mod version;

// These import each other.
pub mod binding;
pub mod changelog;
pub mod check;

mod growth;
pub mod parallelism;

pub mod catalogue;

pub mod change;
pub mod cycle;
pub mod documents;

#[cfg(test)]
test_scale::before_tests!(streamgauge_common::testing::enable);
