//! Save points: consistent states of the whole cluster, each of which a crash could have left.
//!
//! Once in each upload interval, the controller records the end offsets of all logs, in an
//! [`order`] that ensures that no log is ahead of those it depends on. Writes do not pause for
//! that. The leaders then upload up to these offsets, and the controller publishes the [`point`].

pub mod coordinator;

mod noting;
pub mod participant;
pub mod progress;

pub mod copy;
mod messages;
mod order;

pub mod point;
