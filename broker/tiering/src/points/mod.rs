//! Save points: states of the whole cluster that a crash could have left.
//!
//! Once in each upload interval, the controller notes the end offsets of all logs, in an [`order`]
//! in which nothing is ahead of what it depends on. Nothing pauses for that. The leaders then
//! upload up to these offsets, and the controller publishes the [`point`].

pub mod coordinator;

mod noting;
pub mod participant;
pub mod progress;

pub mod copy;
mod messages;
mod order;

pub mod point;
