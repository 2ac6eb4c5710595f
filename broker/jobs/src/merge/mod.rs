//! The merge task of an internal partition, and its outputs.

mod exchange;
pub mod merge_links;
pub mod merge_task;
pub mod opening;
pub mod output;
pub mod throttle;
pub mod writer_times;
