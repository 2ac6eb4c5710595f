//! The state machines that run a compiled job.
//!
//! `combine` and `merge` are the runtime. `operators` does not depend on them, and `state` does not
//! depend on `operators`.

pub mod loss_meter;
pub mod merge;

pub mod combine;
mod operators;

pub mod state;

#[cfg(test)]
mod tests;

#[cfg(test)]
test_scale::before_tests!(streamgauge_common::testing::enable);
