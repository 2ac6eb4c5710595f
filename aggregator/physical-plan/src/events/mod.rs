//! Events, which are records sent to merge without pre-aggregation, and the inputs, selections and
//! patterns that a [tree](crate::tree) uses for them.

mod columns;
mod compiler;
mod input;
mod keys;
pub mod legacy;
pub mod pattern;
mod revise;
mod selection;
mod signature;
pub mod tuple;

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_common::bounds::check_row;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Row;
use streamgauge_logical_plan::expression::{EvaluationError, Expression};

use crate::plan::{Arguments, GroupColumn};
pub use columns::Events;
pub(crate) use compiler::{FlowCompiler, containment, is_record_key, naming};
pub use input::Input;
pub(crate) use input::{Scratch, is_in_key, may_have_time, put_result};
pub use keys::KeyColumns;
pub(crate) use keys::{ShuffleKey, field_at};
pub use legacy::{Columns, Flow, JoinStage, Sink, TableChange};
pub use revise::with_numbered_key;
pub(crate) use selection::Selection;
pub use selection::{Written, write_object};

/// The number of source ids reserved for the partitions of each input.
const SOURCES_PER_INPUT: i32 = 1_000_000;

/// Returns the id of an input's partition, as used in offset ranges, positions and state. For
/// `from`, the id equals the partition number.
pub fn source_id(input: usize, partition: i32) -> i32 {
    input as i32 * SOURCES_PER_INPUT + partition
}

/// The input and the partition of a [`source_id`].
#[inline]
pub fn split_source(source: i32) -> (usize, i32) {
    (
        (source / SOURCES_PER_INPUT).max(0) as usize,
        source % SOURCES_PER_INPUT,
    )
}

/// The expressions on one side of a join's equalities. The flag means "compare as text". It is set
/// if one side is a record key, or may hold numbers as strings.
#[derive(Debug, Default)]
pub struct JoinKey(pub Vec<(Expression, bool)>);

/// Conditions that must all be true.
#[derive(Debug, Default)]
pub struct Conditions(pub Vec<Expression>);

/// The part of a plan that folds joined records into windows.
#[derive(Debug)]
pub struct Grouping {
    pub windows: WindowAssigner,
    pub group_by: Vec<GroupColumn>,
    pub functions: Vec<AggregateFunction>,
    pub arguments: Arguments,
}

impl JoinKey {
    /// Appends the join key of a row. Returns false if a part is NULL, since NULL matches nothing.
    pub fn encode(&self, row: &Row<'_>, out: &mut Vec<u8>) -> Result<bool, String> {
        for (expression, is_text) in &self.0 {
            match expression.evaluate(row).map_err(failed_in("on"))? {
                Value::Null => return Ok(false),
                value if *is_text => put_as_text(&value, out),
                value => value.encode(out),
            }
            check_row(out.len())?;
        }
        Ok(true)
    }
}

/// Appends a value as text, for comparison with a record key. Bytes are appended unchanged.
#[inline]
pub fn put_as_text(value: &Value<'_>, out: &mut Vec<u8>) {
    match value {
        Value::String(_) | Value::Bytes(_) => value.encode(out),
        value => Value::String(value.to_json().into()).encode(out),
    }
}

impl Conditions {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if all conditions hold for `row`. `part` is the declaration field to name in an error.
    pub fn hold(&self, row: &Row<'_>, part: &str) -> Result<bool, String> {
        for condition in &self.0 {
            if !condition.evaluate_predicate(row).map_err(failed_in(part))? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns a function that formats an evaluation error, prefixed with `part`.
pub fn failed_in(part: &str) -> impl Fn(EvaluationError) -> String {
    move |error| format!("{part}: {error}")
}
