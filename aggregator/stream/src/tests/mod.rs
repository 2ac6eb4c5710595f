//! Tests of combine and merge together, and the job that their own tests use.

mod aggregates;
mod alerts;
mod columns;
mod emission;
mod exactly_once;
mod pre_aggregates;
pub(crate) mod text_job;
mod world;

#[path = "../../../aggregates/src/accumulator/test_values.rs"]
pub(crate) mod values;
