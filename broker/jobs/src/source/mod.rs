//! What combine needs of source topics: shared reads, event time bounds, schemas and a check for
//! rewinds.

pub(crate) mod arrivals;
mod holes;
pub(crate) mod losses;
pub(crate) mod mirrors;
pub mod new_records;
pub(crate) mod remote_store;
pub(crate) mod rewind;
pub mod scan_splits;
pub mod schemas;
pub mod shared_reads;
pub mod source_time;
pub(crate) mod tables;
