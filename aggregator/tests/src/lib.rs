//! Tests that span the engine's crates: they declare whole jobs, and run them.

#![cfg(test)]

mod batch;
mod broadcast;
mod cases;
mod catalog;
pub mod cluster;
mod counters;
mod diagnostics;
mod dialects;
mod epochs;
mod exact_times;
mod flows;
mod formats;
mod histograms;
mod in_place;
mod large_state;
mod lateness;
mod logical_plan;
mod on_disk;
mod over;
mod partials;
pub mod physical_plan;
mod renaming;
mod revisions;
mod rewrites;
mod series;
mod signatures;
mod spellings;
mod sql;
mod stages;
mod stored;
mod times;
mod trees;

test_scale::before_tests!(streamgauge_common::testing::enable);
