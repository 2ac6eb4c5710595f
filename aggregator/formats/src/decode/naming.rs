//! The context for resolving names in expressions, which an input or a pattern step may qualify.
//!
//! In a flow, expressions are evaluated long after the records were read. So
//! everything that they take from a record, its key and headers too, becomes a [`FlowColumn`].

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use streamgauge_common::compilation::Compilation;
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::Expr;
use streamgauge_common::timestamp::TimeReading;
use streamgauge_common::value::Value;

use super::PathStep;

pub use streamgauge_common::column::{FlowColumn, Metadata, Origin};

/// The name that stands for `PROCTIME()` in any expression.
pub const PROCTIME: &str = "$proctime";
/// The expression text of `PROCTIME()`, and of any column that holds a record's timestamp.
pub const RECORD_TIME: &str = "to_timestamp_ltz(_timestamp, 3)";
/// Prefixes the key in the expression of an unsupported metadata column, which fails when used.
pub const UNREADABLE_METADATA: &str = "$metadata ";

/// The window columns of a join with `same window`. The `$` keeps them from shadowing fields.
pub const JOIN_WINDOW_COLUMNS: [&str; 3] = ["$window_start", "$window_end", "$window_time"];

/// The context for resolving names in expressions. By default, all are fields of one record.
#[derive(Clone, Debug, Default)]
pub struct Naming {
    pub compilation: Compilation,
    /// The inputs that names may refer to, starting with the one in `from`.
    pub inputs: Vec<InputName>,
    /// True if a name must be qualified by its input. Otherwise it defaults to the first input.
    pub needs_input: bool,
    /// True if joined records have `window_start` and `window_end`.
    pub has_window: bool,
    /// The columns compiled so far, indexed by slot. `None` unless the job is a flow.
    pub columns: Option<Vec<FlowColumn>>,
    /// The slots whose objects or arrays are read by functions, so the inputs must keep their JSON.
    pub nested: BTreeSet<usize>,
    pub time_fields: Vec<TimeField>,
    /// The timestamps that a subquery has computed in a time zone, each with that zone.
    pub zones: Vec<(FlowColumn, String)>,
    /// The group keys and aggregates whose values come from a time field, by name.
    pub time_results: Vec<(String, TimeField)>,
    /// True if computed columns are treated as plain columns, without compiling their expressions.
    pub keeps_computed: bool,
    /// True if keys and stored rows have the encodings of the legacy planner.
    pub has_legacy_planner: bool,
    /// True if a declared timestamp may be `infinity` or `-infinity`, as in a database.
    pub has_infinities: bool,
    /// True if `_key.id` names a field of the record's key, also without a `key_format`.
    pub has_key_fields: bool,
    /// True if the rows come from a union, so two sources may write a column's values differently.
    pub has_union: bool,
    /// True if the records are upserts, so that a key identifies one row rather than a series.
    pub has_row_keys: bool,
    /// True if expressions are compiled only for their types, which skips compiling regexes.
    pub is_for_types: bool,
    /// The computed columns whose expressions are being compiled, each with its input.
    pub expanding: Vec<(usize, String)>,
    /// The steps of a pattern, while its expressions are compiled.
    pub steps: Vec<String>,
    /// The inputs that expressions have referenced since this set was last cleared.
    pub used_inputs: BTreeSet<usize>,
    /// Like `used_inputs`, for pattern steps. `None` stands for a name without a step.
    pub used_steps: BTreeSet<Option<usize>>,
}

#[derive(Clone, Debug)]
pub struct InputName {
    pub name: String,
    pub is_table: bool,
    pub schema: Schema,
}

/// The known columns of an input. The default schema is open: any name may be a column.
#[derive(Clone, Debug, Default)]
pub struct Schema {
    pub columns: Vec<String>,
    /// True if the input has no columns other than `columns`.
    pub is_closed: bool,
    /// True if the columns are the group keys and aggregates of an aggregation.
    pub is_aggregated: bool,
    /// True if names that are not in `columns` must be qualified with the input's name.
    pub needs_name: bool,
    /// True if the input's window is in the [`JOIN_WINDOW_COLUMNS`].
    pub has_join_window: bool,
    /// The name and the expression of each computed column of a table.
    pub computed: Vec<(String, Computed)>,
    /// The types of the columns, as far as they are known.
    pub types: Vec<(String, DeclaredType)>,
    /// True if the rows do not come from a declared table. `types` then has only the computed
    /// times, and the texts that the query has cast to STRING.
    pub has_only_times: bool,
}

/// The expression of a computed column.
#[derive(Clone)]
pub struct Computed {
    pub text: String,
    /// The parsed expression, or a syntax error, which is reported only if the query uses the
    /// column.
    pub tree: Result<Arc<Expr>, String>,
}

/// Omits the syntax tree, whose source positions do not affect a column's meaning.
impl fmt::Debug for Computed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, out)
    }
}

impl Schema {
    pub fn type_of(&self, column: &str) -> DeclaredType {
        type_among(&self.types, column).cloned().unwrap_or_default()
    }

    /// The type of a column, or of a member or an element of one.
    pub fn type_at(&self, path: &[PathStep]) -> DeclaredType {
        let Some((PathStep::Field(column), below)) = path.split_first() else {
            return DeclaredType::Unknown;
        };
        let mut found = type_among(&self.types, column);
        for step in below {
            found = match (found, step) {
                (Some(DeclaredType::Row(fields)), PathStep::Field(name)) => {
                    type_among(fields, name)
                }
                (Some(DeclaredType::Map(inner)), PathStep::Field(_))
                | (Some(DeclaredType::Array(inner)), PathStep::Element(_)) => Some(inner),
                _ => None,
            };
        }
        found.cloned().unwrap_or_default()
    }
}

fn type_among<'t>(types: &'t [(String, DeclaredType)], name: &str) -> Option<&'t DeclaredType> {
    let found = types.iter().find(|(known, _)| known == name);
    found.map(|(_, declared)| declared)
}

/// The field with an input's event time.
#[derive(Clone, Debug)]
pub struct TimeField {
    pub input: usize,
    pub path: Vec<PathStep>,
    pub reading: Arc<TimeReading>,
    /// Parses time literals, using the field's time zone but not its format.
    pub of_literals: Arc<TimeReading>,
}

impl PartialEq for TimeField {
    fn eq(&self, other: &TimeField) -> bool {
        self.input == other.input && self.path == other.path
    }
}

impl TimeField {
    /// Converts a value of the field to epoch milliseconds. `sent_ms` is the record's Kafka
    /// timestamp.
    pub fn read(&self, value: &Value<'_>, sent_ms: i64) -> Option<i64> {
        self.reading.read(value, sent_ms).ok()
    }

    /// Converts a literal that is compared with the field to epoch milliseconds.
    pub fn read_literal(&self, text: &str) -> Option<i64> {
        self.of_literals.read(&Value::String(text.into()), -1).ok()
    }
}
