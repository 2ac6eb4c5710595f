//! The meaning of a name that begins with the name of an input or of a pattern's step.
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
/// The spelling of its value, and of any column with the timestamp of a record.
pub const RECORD_TIME: &str = "to_timestamp_ltz(_timestamp, 3)";
/// Precedes the key in the expression of a metadata column that is an error once it is used.
pub const UNREADABLE_METADATA: &str = "$metadata ";

/// The window of a row in a join with `same window`. These names hide no field of a record.
pub const JOIN_WINDOW_COLUMNS: [&str; 3] = ["$window_start", "$window_end", "$window_time"];

/// See the top of this file. By default, all names are fields of one record.
#[derive(Clone, Debug, Default)]
pub struct Naming {
    pub compilation: Compilation,
    /// `from` first.
    pub inputs: Vec<InputName>,
    /// False if a name without an input is a field of the first one.
    pub needs_input: bool,
    /// True if joined records have `window_start` and `window_end`.
    pub has_window: bool,
    /// The columns so far, by slot. `None` unless the job is a flow.
    pub columns: Option<Vec<FlowColumn>>,
    /// The slots of the columns into which functions look. The inputs must keep their JSON.
    pub nested: BTreeSet<usize>,
    pub time_fields: Vec<TimeField>,
    /// The timestamps that a subquery has computed in a time zone, each with that zone.
    pub zones: Vec<(FlowColumn, String)>,
    /// The groups and aggregates that have the values of a time field, by name.
    pub time_results: Vec<(String, TimeField)>,
    /// True if a computed column is taken for a column, and its expression is not compiled.
    pub keeps_computed: bool,
    /// True if keys and stored rows have the encodings of the legacy planner.
    pub has_legacy_planner: bool,
    /// True if a declared timestamp may be `infinity` or `-infinity`, as in a database.
    pub has_infinities: bool,
    /// True if `_key.id` names a field of the record's key, also without a `key_format`.
    pub has_key_fields: bool,
    /// True if the rows come from a union, so that a column may have the spellings of two sources.
    pub has_union: bool,
    /// True if the records are upserts, so that a key names a row and no series of rows.
    pub has_row_keys: bool,
    /// True if only the types of expressions are wanted, so that no regular expression is compiled.
    pub is_for_types: bool,
    /// The computed columns whose expressions are being compiled, each with its input.
    pub expanding: Vec<(usize, String)>,
    /// The steps of a pattern, while its expressions are compiled.
    pub steps: Vec<String>,
    /// The inputs that were named since this was last cleared.
    pub used_inputs: BTreeSet<usize>,
    /// The same for steps. `None` stands for a name without a step.
    pub used_steps: BTreeSet<Option<usize>>,
}

#[derive(Clone, Debug)]
pub struct InputName {
    pub name: String,
    pub is_table: bool,
    pub schema: Schema,
}

/// What is known of the columns of an input. By default, any name may be one.
#[derive(Clone, Debug, Default)]
pub struct Schema {
    pub columns: Vec<String>,
    /// True if it has no other columns.
    pub is_closed: bool,
    /// True if they are groups and aggregates.
    pub is_aggregated: bool,
    /// True if its other columns are found only after the input's name.
    pub needs_name: bool,
    /// True if its windows are the [`JOIN_WINDOW_COLUMNS`].
    pub has_join_window: bool,
    /// The columns of a table that are expressions over its records, with those expressions.
    pub computed: Vec<(String, Computed)>,
    /// The types of the columns, as far as they are known.
    pub types: Vec<(String, DeclaredType)>,
    /// True if the rows come from no declared table. `types` then has only the computed times,
    /// and the texts that the query has cast to STRING.
    pub has_only_times: bool,
}

/// The expression of a computed column.
#[derive(Clone)]
pub struct Computed {
    pub text: String,
    /// A syntax error is reported only if the query uses the column.
    pub tree: Result<Arc<Expr>, String>,
}

/// Leaves out the tree, whose places are no part of a column's meaning.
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
    /// Reads literals, which have the field's zone but not its format.
    pub of_literals: Arc<TimeReading>,
}

impl PartialEq for TimeField {
    fn eq(&self, other: &TimeField) -> bool {
        self.input == other.input && self.path == other.path
    }
}

impl TimeField {
    /// The milliseconds since the epoch that a value of the field means. `sent_ms` is the record's
    /// Kafka timestamp.
    pub fn read(&self, value: &Value<'_>, sent_ms: i64) -> Option<i64> {
        self.reading.read(value, sent_ms).ok()
    }

    /// The same for a literal with which the field is compared.
    pub fn read_literal(&self, text: &str) -> Option<i64> {
        self.of_literals.read(&Value::String(text.into()), -1).ok()
    }
}
