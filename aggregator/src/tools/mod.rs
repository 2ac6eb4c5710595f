//! What the commands do with a job besides running it: explain, dry run, hints and Flink export.

pub mod explain;
pub mod export;
pub mod remedy;
pub mod trial;
