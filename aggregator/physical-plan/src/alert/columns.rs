//! The result columns of an aggregation that alert rules can read.

use std::borrow::Cow;

use streamgauge_aggregates::window::Window;
use streamgauge_common::compilation::Compilation;
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::timestamp::{read_timestamp, timestamp_text};
use streamgauge_common::value::Value;
use streamgauge_formats::decode::{Field, PathStep, Projection, RecordInput, Row};
use streamgauge_logical_plan::declaration::Declaration;
use streamgauge_logical_plan::expression::{
    CompileError, Expression, ResultName, StaticType, compile, compile_rule, result_type,
};
use streamgauge_logical_plan::logical::WINDOW_COLUMNS;
use streamgauge_logical_plan::logical::series::RowKind;

use crate::plan::{Plan, ResultSource};

/// The result columns, in the order of their slots in a decoded row: the window's start, end and
/// last millisecond, then the group columns, then the value columns.
#[derive(Debug, Clone)]
pub struct Columns {
    columns: Vec<Column>,
    /// The index of the first value column, after the window and group columns.
    first_value: usize,
    projection: Projection,
    compilation: Compilation,
    /// See [`Plan::has_simultaneous_rows`].
    pub has_simultaneous_rows: bool,
    /// True if rows may have any column. Conditions then read them as a job reads source records.
    pub has_unknown_columns: bool,
}

#[derive(Debug, Clone)]
struct Column {
    /// Empty if a result column has the same name, and for the window columns of a table.
    name: String,
    /// The column's type, or `None` if it is a list.
    static_type: Option<StaticType>,
    /// Known only for window columns, and for columns that the source declares or casts as STRING.
    declared: DeclaredType,
}

const WINDOW_END: usize = 1;
/// The slot of the window's last millisecond, which is not in the result itself.
const WINDOW_TIME: usize = 2;

impl Columns {
    /// The result columns of the plan `source`.
    pub fn of(source: &Plan, rules: &Declaration, compilation: Compilation) -> Columns {
        let column = |name: &str, static_type| Column {
            name: name.to_string(),
            static_type,
            declared: match source.has_string_column(name) {
                true => DeclaredType::String,
                false => DeclaredType::Unknown,
            },
        };
        let mut columns = Vec::from(WINDOW_COLUMNS.map(|name| Column {
            declared: DeclaredType::INSTANT,
            ..column(name, Some(StaticType::String))
        }));
        let groups = source.group_by.iter();
        columns.extend(groups.map(|group| {
            let static_type = group.expression.static_type();
            column(&group.name, Some(static_type))
        }));
        let first_value = columns.len();
        columns.extend(source.results.columns.iter().map(|result| {
            let static_type = match &result.source {
                ResultSource::Expression(expression) => Some(expression.static_type()),
                ResultSource::Aggregate(at) => source.aggregates.get(*at).and_then(|aggregate| {
                    result_type(aggregate.function, aggregate.argument.as_ref())
                }),
            };
            column(&result.name, static_type)
        }));
        let mut own = columns.iter().skip(WINDOW_TIME + 1);
        if own.any(|column| column.name == "window_time") {
            columns[WINDOW_TIME].name.clear();
        }
        let mut projection = Projection::default();
        for (slot, column) in columns.iter_mut().enumerate() {
            let mut field = column.name.clone();
            if source.writes_table() && slot <= WINDOW_TIME {
                // A table has no window, so this slot stays NULL. Free its name for the table's
                // columns.
                column.name.clear();
                field = format!("\0{slot}");
            }
            projection.slot(&[PathStep::Field(field)]);
        }
        let has_unknown_columns = matches!(source.row_kind(), RowKind::Event { has_unknown_columns } if has_unknown_columns);
        let conditions = rules.rules.iter().flat_map(|rule| &rule.expr);
        for condition in conditions.filter(|_| has_unknown_columns) {
            // Compile only to assign slots to the columns. The rule reports any error later.
            drop(compile(&condition.text, &mut projection));
        }
        Columns {
            has_unknown_columns,
            columns,
            first_value,
            projection,
            compilation,
            has_simultaneous_rows: source.has_simultaneous_rows(),
        }
    }

    /// Compiles an expression over these columns. The flag is true if it reads a window column, so
    /// that its value can differ between empty windows.
    pub fn compile(&self, text: &str) -> Result<(Expression, bool), CompileError> {
        if self.has_unknown_columns {
            return Ok((compile(text, &mut self.projection.clone())?, false));
        }
        let names: Vec<ResultName<'_>> = self
            .columns
            .iter()
            .map(|column| ResultName {
                name: &column.name,
                static_type: column.static_type,
                declared: &column.declared,
                aggregate: None,
            })
            .collect();
        let (expression, used) = compile_rule(text, &names, &self.compilation)?;
        let reads_window = used.iter().any(|slot| *slot <= WINDOW_TIME);
        Ok((expression, reads_window))
    }

    /// The slot of the first value column, after the window and group columns.
    pub fn first_value(&self) -> usize {
        self.first_value
    }

    pub fn group_names(&self) -> impl Iterator<Item = &str> {
        let groups = self.columns.get(WINDOW_TIME + 1..self.first_value);
        let groups = groups.unwrap_or_default().iter();
        groups.map(|column| column.name.as_str())
    }

    pub fn value_names(&self) -> impl Iterator<Item = &str> {
        let values = self.columns.iter().skip(self.first_value);
        values.map(|column| column.name.as_str())
    }

    /// Decodes a result. Returns `None` if it is not a JSON object.
    pub fn decode<'a>(&self, json: &'a str) -> Option<Row<'a>> {
        let mut row = Row::new();
        self.decode_into(json.as_bytes(), &mut row).map(|()| row)
    }

    /// Like `decode`, but reuses `row`, which caches the field layouts of earlier results.
    pub fn decode_into<'a>(&self, json: &'a [u8], row: &mut Row<'a>) -> Option<()> {
        let record = RecordInput {
            value: Some(json),
            ..RecordInput::default()
        };
        row.note_overwritten();
        self.projection.decode(record, row).ok()?;
        row.approximate_numbers();
        let end_ms = match row.field(WINDOW_END) {
            Field::Value(Value::String(end)) => read_timestamp(end),
            _ => None,
        };
        if let (Some(field), Some(end_ms)) = (row.fields.get_mut(WINDOW_TIME), end_ms) {
            let time = timestamp_text(end_ms.saturating_sub(1));
            *field = Field::Value(Value::String(Cow::Owned(time)));
        }
        // Treat a column with an unexpected type as NULL.
        row.errors_are_null = true;
        Some(())
    }

    /// Fills in the row's window columns from `window`, if the source's results omit a bound.
    pub fn add_omitted_bounds(source: &Plan, window: Window, row: &mut Row<'_>) {
        if !source.lacks_bounds() {
            return;
        }
        let times = [window.start(), window.end(), window.max_timestamp()];
        // Skip the start of a session, which cannot be derived from the result's timestamp.
        let known = usize::from(source.window.is_session() && !source.has_irregular_rows());
        for (field, time) in row.fields.iter_mut().zip(times).skip(known) {
            *field = Field::Value(Value::String(timestamp_text(time).into()));
        }
    }

    /// The name and value of each column after the window and group columns. A list's value is
    /// `None`.
    pub fn values<'r>(
        &'r self,
        row: &'r Row<'_>,
    ) -> impl Iterator<Item = (&'r str, Option<&'r Value<'r>>)> {
        (self.first_value..)
            .zip(self.value_names())
            .map(|(slot, name)| {
                let value = match row.field(slot) {
                    Field::Value(value) => Some(value),
                    _ => None,
                };
                (name, value)
            })
    }
}

mod signature {
    use crate::canonical::canonical;

    canonical! { struct super::Columns { columns, first_value } }
    canonical! { struct super::Column { name, declared } }
}
