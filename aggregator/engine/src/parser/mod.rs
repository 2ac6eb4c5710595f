//! Reads declarations from YAML and SQL. `validation/documents.rs` then compiles them.

pub mod migrate;
mod read;
mod sql;
pub mod yaml;

pub(crate) use read::{
    AdHocJob, Draft, File, SCRIPT_MARGIN, declarations_of_script, name_statement,
};
pub(crate) use sql::Truncation;
pub(crate) use sql::{AdHocStatement, OrderKey, computes_with_value};
pub use sql::{Environment, FileTables, Inspection, Samples, ScanBounds, with_tumble};

#[cfg(test)]
mod source_tests;
#[cfg(test)]
mod tests;
