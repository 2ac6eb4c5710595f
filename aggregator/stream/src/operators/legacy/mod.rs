//! Code that only the state of earlier releases reaches. Add no feature here.
//!
//! It must stay as long as a job may have such state: no version handover can replace that state,
//! and the sources may no longer have the records behind it.

pub(crate) mod temporal_join;
pub(crate) mod timeline;
