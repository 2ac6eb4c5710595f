//! Reads declarations from YAML and SQL. `catalog/documents.rs` then compiles them.

pub mod read;

pub mod sql;

pub use read::{
    AdHocJob, Draft, File, SCRIPT_MARGIN, dashboard_view, declarations_of_script, name_statement,
};
pub use sql::{
    AdHocStatement, Environment, FileTables, Inspection, OrderKey, Samples, ScanBounds, Truncation,
    computes_with_value, with_tumble,
};

#[cfg(test)]
test_scale::before_tests!(streamgauge_common::testing::enable);
