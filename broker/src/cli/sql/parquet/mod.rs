//! Writes the rows of a query as a Parquet file.
//!
//! A file has one schema, but the last row can still change the type of a column, or add one. So
//! the rows wait in a temporary file while their types are learned. Memory holds one row group.

mod types;

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use std::sync::Arc;

use ::parquet::basic::{Compression, LogicalType, Repetition, TimeUnit, Type as Physical};
use ::parquet::data_type::{
    BoolType, ByteArray, ByteArrayType, DataType, DoubleType, FixedLenByteArray,
    FixedLenByteArrayType, Int32Type, Int64Type,
};
use ::parquet::errors::ParquetError;
use ::parquet::file::properties::WriterProperties;
use ::parquet::file::writer::{SerializedColumnWriter, SerializedFileWriter};
use ::parquet::schema::types::Type;
use indexmap::IndexMap;
use streamgauge_engine::adhoc::{Row, SqlType};

use super::super::error::CommandError;
use types::{ColumnType, DECIMAL_DIGITS, Observed};

/// The most columns of `SELECT *`.
const COLUMNS_MAX: usize = 10_000;
/// The memory of the values of a row group, and that of each value beside its text.
const GROUP_BYTES_MAX: usize = if cfg!(test) { 200 } else { 32 << 20 };
const VALUE_BYTES: usize = 32;
const TEMPORARY: &str = "the temporary file of --output parquet, in $TMPDIR";

pub(super) struct ParquetFile {
    columns: IndexMap<String, Observed>,
    declared: Vec<(String, SqlType)>,
    /// A row on each line.
    rows: BufWriter<File>,
}

/// The values of a column in a row group, as JSON, each with the index of its row.
type Cells = Vec<(usize, String)>;

impl ParquetFile {
    pub fn new(
        columns: Option<&[String]>,
        declared: Vec<(String, SqlType)>,
    ) -> Result<ParquetFile, CommandError> {
        let columns = columns.unwrap_or_default().iter();
        Ok(ParquetFile {
            columns: columns
                .map(|name| (name.clone(), Observed::default()))
                .collect(),
            declared,
            rows: BufWriter::new(tempfile::tempfile().map_err(CommandError::io(TEMPORARY))?),
        })
    }

    pub fn add(&mut self, rows: &[Row]) -> Result<(), CommandError> {
        for row in rows {
            for (name, json) in row.cells() {
                match self.columns.get_mut(&*name) {
                    Some(column) => column.add(json),
                    None => self.columns.entry(name.into_owned()).or_default().add(json),
                }
            }
            if self.columns.len() > COLUMNS_MAX {
                let reason =
                    format!("the rows have over {COLUMNS_MAX} columns; help: name some in SELECT");
                return Err(CommandError::Refused(reason));
            }
            writeln!(self.rows, "{}", row.json).map_err(CommandError::io(TEMPORARY))?;
        }
        Ok(())
    }

    /// Writes the file. Returns warnings about its columns.
    pub fn finish(mut self, out: impl Write + Send) -> Result<Vec<String>, CommandError> {
        let (mut types, mut warnings) = (IndexMap::new(), Vec::new());
        if self.columns.is_empty() {
            let declared = self.declared.iter();
            (self.columns).extend(declared.map(|it| (it.0.clone(), Observed::default())));
        }
        if self.columns.is_empty() {
            // Readers refuse a file without columns.
            self.columns.insert("value".to_owned(), Observed::default());
            warnings.push("no row has a column, so the file has an empty one, 'value'".to_owned());
        }
        for (name, observed) in self.columns {
            let declared = self.declared.iter().find(|it| it.0 == name).map(|it| it.1);
            let column = observed.column_type(declared);
            if column == ColumnType::Mixed {
                warnings.push(format!(
                    "no type holds all values of column '{name}', so it is written as text; help: \
                     give it a type with CAST or TRY_CAST"
                ));
            }
            types.insert(name, column);
        }
        let rows = self
            .rows
            .into_inner()
            .map_err(io::IntoInnerError::into_error);
        let mut rows = rows.map_err(CommandError::io(TEMPORARY))?;
        rows.rewind().map_err(CommandError::io(TEMPORARY))?;
        write(BufReader::new(rows), &types, out).map_err(|error| match error {
            ParquetError::External(cause) => match cause.downcast::<io::Error>() {
                Ok(cause) => CommandError::output(*cause),
                Err(cause) => CommandError::Refused(format!("--output parquet: {cause}")),
            },
            other => CommandError::Refused(format!("--output parquet: {other}")),
        })?;
        Ok(warnings)
    }
}

fn write(
    rows: impl BufRead,
    types: &IndexMap<String, ColumnType>,
    out: impl Write + Send,
) -> Result<(), ParquetError> {
    let fields = types
        .iter()
        .map(|(name, column)| field(name, *column).map(Arc::new));
    let schema = Type::group_type_builder("row").with_fields(fields.collect::<Result<_, _>>()?);
    let properties = WriterProperties::builder().set_compression(Compression::SNAPPY);
    let (schema, properties) = (Arc::new(schema.build()?), Arc::new(properties.build()));
    let mut file = SerializedFileWriter::new(out, schema, properties)?;
    let mut lines = rows.lines().peekable();
    while lines.peek().is_some() {
        let (mut columns, mut count, mut bytes) = (vec![Cells::new(); types.len()], 0, 0);
        while bytes < GROUP_BYTES_MAX
            && let Some(json) = lines.next()
        {
            let row = Row {
                json: json?,
                window_start_ms: None,
            };
            for (name, json) in row.cells() {
                let Some(cells) = types.get_index_of(&*name).map(|at| &mut columns[at]) else {
                    continue;
                };
                // Of a repeated member, the last counts.
                cells.pop_if(|last| last.0 == count);
                cells.extend((json != "null").then(|| (count, json.to_owned())));
                bytes += VALUE_BYTES + json.len();
            }
            (count, bytes) = (count + 1, bytes + VALUE_BYTES);
        }
        let mut group = file.next_row_group()?;
        for (cells, column) in columns.into_iter().zip(types.values()) {
            if let Some(mut writer) = group.next_column()? {
                write_column(&mut writer, *column, &cells, count)?;
                writer.close()?;
            }
        }
        group.close()?;
    }
    file.close().map(drop)
}

fn field(name: &str, column: ColumnType) -> Result<Type, ParquetError> {
    let (physical, logical) = match column {
        ColumnType::Boolean => (Physical::BOOLEAN, None),
        ColumnType::Integer => (Physical::INT64, None),
        ColumnType::Double => (Physical::DOUBLE, None),
        ColumnType::Decimal { scale } => {
            let (scale, digits) = (scale as i32, DECIMAL_DIGITS as i32);
            return Type::primitive_type_builder(name, Physical::FIXED_LEN_BYTE_ARRAY)
                .with_logical_type(Some(LogicalType::decimal(scale, digits)))
                .with_length(size_of::<i128>() as i32)
                .with_precision(digits)
                .with_scale(scale)
                .with_repetition(Repetition::OPTIONAL)
                .build();
        }
        ColumnType::Date => (Physical::INT32, Some(LogicalType::Date)),
        ColumnType::Timestamp {
            has_zone,
            has_nanos,
        } => {
            let unit = if has_nanos {
                TimeUnit::NANOS
            } else {
                TimeUnit::MICROS
            };
            (
                Physical::INT64,
                Some(LogicalType::timestamp(has_zone, unit)),
            )
        }
        ColumnType::Json => (Physical::BYTE_ARRAY, Some(LogicalType::Json)),
        ColumnType::String | ColumnType::Mixed => (Physical::BYTE_ARRAY, Some(LogicalType::String)),
    };
    let field = Type::primitive_type_builder(name, physical).with_logical_type(logical);
    field.with_repetition(Repetition::OPTIONAL).build()
}

fn write_column(
    writer: &mut SerializedColumnWriter<'_>,
    column: ColumnType,
    cells: &Cells,
    rows: usize,
) -> Result<(), ParquetError> {
    let chunk = Chunk {
        writer,
        cells,
        rows,
    };
    match column {
        ColumnType::Boolean => chunk.write::<BoolType>(|json| json.parse().ok()),
        ColumnType::Integer => chunk.write::<Int64Type>(|it| types::scaled(it, 0)?.try_into().ok()),
        ColumnType::Double => chunk.write::<DoubleType>(|it| it.trim_matches('"').parse().ok()),
        ColumnType::Decimal { scale } => chunk.write::<FixedLenByteArrayType>(|json| {
            Some(FixedLenByteArray::from(
                types::scaled(json, scale)?.to_be_bytes().to_vec(),
            ))
        }),
        ColumnType::Date => chunk.write::<Int32Type>(types::days),
        ColumnType::Timestamp { has_nanos, .. } => chunk.write::<Int64Type>(|json| {
            (types::time(json)?.0 / if has_nanos { 1 } else { 1000 })
                .try_into()
                .ok()
        }),
        ColumnType::Json => chunk.write::<ByteArrayType>(|json| Some(ByteArray::from(json))),
        ColumnType::String | ColumnType::Mixed => chunk.write::<ByteArrayType>(|json| {
            let text = serde_json::from_str::<String>(json);
            Some(ByteArray::from(text.as_deref().unwrap_or(json)))
        }),
    }
}

/// One column of one row group.
struct Chunk<'c, 'w> {
    writer: &'c mut SerializedColumnWriter<'w>,
    cells: &'c Cells,
    rows: usize,
}

impl Chunk<'_, '_> {
    fn write<T: DataType>(self, read: impl Fn(&str) -> Option<T::T>) -> Result<(), ParquetError> {
        let (mut values, mut is_present) = (Vec::new(), vec![0; self.rows]);
        for (row, json) in self.cells {
            let misfit = || ParquetError::General("a value does not fit its column".to_owned());
            values.push(read(json).ok_or_else(misfit)?);
            is_present[*row] = 1;
        }
        let writer = self.writer.typed::<T>();
        writer
            .write_batch(&values[..], Some(&is_present[..]), None)
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use ::parquet::file::reader::{FileReader, SerializedFileReader};

    use super::*;

    #[test]
    fn late_types_and_columns_lose_no_value() {
        let mut file = ParquetFile::new(None, Vec::new()).unwrap();
        let mut lines = vec![r#"{"n":1,"code":7,"id":1}"#; 9];
        lines.push(r#"{"n":2.5,"code":"n/a","id":18446744073709551615,"late":true}"#);
        let row = |json: &&str| Row {
            json: (*json).to_owned(),
            window_start_ms: None,
        };
        file.add(&Vec::from_iter(lines.iter().map(row))).unwrap();
        let mut bytes = Vec::new();
        let warnings = file.finish(&mut bytes).unwrap();
        assert!(
            matches!(&warnings[..], [only] if only.contains("'code'")),
            "{warnings:?}"
        );

        let reader = SerializedFileReader::new(bytes::Bytes::from(bytes)).unwrap();
        assert!(reader.num_row_groups() > 1);
        let rows = reader.get_row_iter(None).unwrap();
        let rows = Vec::from_iter(rows.map(|row| row.unwrap().to_string()));
        assert_eq!(rows.len(), 10);
        for (row, parts) in [
            (0, ["n: 1.0", "code: \"7\"", "id: 1", "late: null"]),
            (
                9,
                [
                    "n: 2.5",
                    "code: \"n/a\"",
                    "id: 18446744073709551615",
                    "late: true",
                ],
            ),
        ] {
            assert!(
                parts.iter().all(|it| rows[row].contains(it)),
                "{}",
                rows[row]
            );
        }
    }
}
