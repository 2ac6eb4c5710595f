//! The common part of all coordinators, like Kafka's `coordinator-common`: a state machine over a
//! partition of an internal topic.
//!
//! ```text
//!   request -> mailbox -> Machine -> records -> one batch -> CoordinatorLog::append
//!                                 -> replies, effects ----- held ----> commit -> callers
//! ```
//!
//! [`coordinators::Coordinators`] has one [`runtime`] task for each partition that this broker
//! leads. The machine decides on the state left by all earlier decisions. Its replies and effects
//! wait until its records have committed. After a failover or a failed append, replaying the log
//! rebuilds the same state.

pub mod batch;
pub mod clock;
pub mod coordinators;
pub mod leadership;
pub mod log;
pub mod machine;
pub mod partition_log;
pub mod runtime;
pub mod wire;

#[cfg(test)]
pub mod tests;
