//! The group and transaction coordinators, and the runtime that drives their state machines.

pub mod group;
pub mod transaction;

pub mod coordinator;
