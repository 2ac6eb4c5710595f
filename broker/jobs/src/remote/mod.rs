//! Work that other brokers do for a job leader: pre-aggregation, and merge tasks.

pub mod delegation;
pub mod merge_place;
pub mod worker;
