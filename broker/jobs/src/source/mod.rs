//! What combine needs of source topics: shared reads, event time bounds and schemas.

pub(crate) mod mirrors;
pub mod schemas;
pub mod shared_reads;
pub mod source_time;
