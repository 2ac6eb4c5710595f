//! Validates a declaration against its source topics and against the job that it replaces.

pub mod binding;
pub mod catalogue;
pub mod change;
pub mod changelog;
pub mod check;
pub mod cycle;
pub(crate) mod documents;
mod growth;
pub mod in_place;
pub mod parallelism;
