//! What the commands do with a job besides running it: explain, dry run, ad hoc queries,
//! hints, Flink export, and the query for the records behind a result.

pub mod adhoc;
pub mod dry_run;
pub mod explain;
pub mod export;
pub mod remedy;
pub mod source_query;
