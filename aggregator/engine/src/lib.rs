//! Declared windowed aggregations as pure state machines: records in, records out.
//!
//! A folder imports only those below it in this list. The public paths do not name the folders.

mod tools;

mod engine;

mod validation;

mod compiled;

mod parser;

mod query;

mod formats;

mod windowing;

mod types;

#[cfg(test)]
mod tests;

pub use compiled::{alert, flow, layout, plan, row_id, template, tree};
pub use engine::{combine, health, loss_meter, merge, runs, snapshot, version};
pub use formats::{decode, encode, schema};
pub use parser::migrate;
pub use query::expression;
pub use tools::{adhoc, dry_run, explain, export, remedy, source_query};
pub use types::{blindness, codec, decimal, diagnostic, levels, message, regexp, share, value};
pub use validation::{binding, catalogue, change, changelog, check, cycle, in_place, parallelism};
pub use windowing::{accumulator, emission, incomplete, partial, watermark, window};

/// The YAML that declares a derived topic, and its parser.
pub mod declaration {
    pub use crate::parser::yaml;
    pub use crate::query::declaration::*;
    pub use crate::validation::documents::Documents;
}
