//! Tests of combine and merge together, and the job that their own tests use.

mod aggregates;
mod alerts;
mod broadcast;
pub mod cases;
mod cluster;
mod columns;
mod counters;
mod dialects;
mod digests;
mod emission;
pub mod epochs;
mod exactly_once;
mod flows;
mod histograms;
mod in_place;
mod large_state;
pub mod on_disk;
mod over;
mod partials;
mod revisions;
mod rewrites;
mod spellings;
mod stages;
pub mod text_job;
mod times;
mod trees;
mod world;
