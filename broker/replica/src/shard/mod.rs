//! Shards, which own the partitions.
//!
//! A [`core::Shard`] is a state machine: it takes events and the time, and returns effects (syncs
//! and other work that blocks on the disk). [`runner`] runs it on a thread, with thread pools for
//! the effects; a simulator does the same with simulated time and disks.
//!
//! Reads do not go through the shard: a partition publishes a [`view::PartitionView`].

#[cfg(test)]
mod append_time_tests;
pub mod backlogs;
#[cfg(test)]
mod blocking_task_tests;
pub mod changes;
#[cfg(test)]
mod compaction_tests;
pub mod core;
#[cfg(test)]
mod damage_tests;
pub mod derived_times;
pub mod event;
pub mod handle;
pub mod mirror;
pub mod partition;
pub mod read;
#[cfg(test)]
mod replica_tests;
pub mod runner;
pub mod tiers;
#[cfg(test)]
mod transaction_tests;
pub mod view;
#[cfg(test)]
mod write_time_tests;
