//! Code that only the state of earlier releases reaches. Add no feature here.
//!
//! It stays as long as a job may have such state: no cut can replace it, and the sources may have
//! lost the records behind it.

pub(crate) mod temporal_join;
pub(crate) mod timeline;
