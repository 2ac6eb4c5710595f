//! What the commands do with a job besides running it: explain, dry run, ad hoc queries,
//! hints and Flink export.

pub mod adhoc;
pub mod explain;
pub mod export;
pub mod remedy;
pub mod trial;
