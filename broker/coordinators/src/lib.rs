//! The group and transaction coordinators, and the runtime of such state machines.

pub mod group;
pub mod transaction;

pub mod coordinator;
