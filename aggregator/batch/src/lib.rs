//! Job tools for commands: ad hoc queries, dry runs, plan explanations, hints, and the query for
//! the source records behind a result.

pub mod source_query;

pub mod adhoc;

pub mod dry_run;

pub mod explain;
pub mod remedy;

#[cfg(test)]
test_scale::before_tests!(streamgauge_common::testing::enable);
