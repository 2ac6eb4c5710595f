//! Writes the rows of a query as a Parquet file.
//!
//! A Parquet file has one schema, but even the last row can change a column's type or add a column.
//! So the rows are buffered in a temporary file while their types are inferred. Only one row group
//! is in memory.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::sync::Arc;

use bytes::Bytes;
use indexmap::IndexMap;
use parquet::basic::{Compression, LogicalType, Repetition, TimeUnit, Type as Physical};
use parquet::data_type::{
    BoolType, ByteArray, ByteArrayType, DataType, DoubleType, FixedLenByteArray,
    FixedLenByteArrayType, Int32Type, Int64Type,
};
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::{SerializedColumnWriter, SerializedFileWriter};
use parquet::schema::types::Type;
use serde::{Deserialize, Serialize};
use streamgauge_batch::adhoc::{Row, SqlType};
use streamgauge_formats::decode::Outline;

use super::text_of;
use super::types::{self, ColumnType, DECIMAL_DIGITS, Observed};
use crate::column_stats::position;
use crate::error::Error;

/// The maximum number of columns that `SELECT *` may produce.
const COLUMNS_MAX: usize = 10_000;
/// The memory limit of a row group, and the overhead counted for each value besides its text.
const GROUP_BYTES_MAX: usize = if cfg!(test) { 200 } else { 32 << 20 };
const VALUE_BYTES: usize = 32;

pub struct ParquetFile {
    columns: IndexMap<String, Observed>,
    declared: Vec<(String, SqlType)>,
    /// The row group that is being filled.
    group: Group,
    group_bytes: usize,
    /// A temporary file with the completed row groups, each prefixed with its size.
    groups: File,
}

#[derive(Default, Serialize, Deserialize)]
struct Group {
    rows: usize,
    /// The values by column index. Columns first seen after this group are missing.
    columns: Vec<Cells>,
}

/// The values of a column in a row group, except for NULL.
#[derive(Default, Serialize, Deserialize)]
struct Cells {
    json: String,
    /// For each value, the index of its row and its end offset in `json`.
    ends: Vec<(usize, usize)>,
}

impl ParquetFile {
    pub fn new(
        columns: Option<&[String]>,
        declared: Vec<(String, SqlType)>,
    ) -> Result<ParquetFile, Error> {
        let columns = columns.unwrap_or_default().iter();
        Ok(ParquetFile {
            columns: columns
                .map(|name| (name.clone(), Observed::default()))
                .collect(),
            declared,
            group: Group::default(),
            group_bytes: 0,
            groups: tempfile::tempfile().map_err(in_scratch)?,
        })
    }

    pub fn add(&mut self, rows: &[Row]) -> Result<(), Error> {
        for row in rows {
            let outline = Outline::of(&row.json, 1);
            let members = outline.iter().flat_map(|it| it.root().children());
            for (at, member) in members.enumerate() {
                self.add_value(at, &member.unescaped_name(), member.text());
            }
            if self.columns.len() > COLUMNS_MAX {
                let reason =
                    format!("the rows have over {COLUMNS_MAX} columns; help: name some in SELECT");
                return Err(Error::Invalid(reason));
            }
            self.group.rows += 1;
            self.group_bytes += VALUE_BYTES;
            if self.group_bytes >= GROUP_BYTES_MAX {
                self.store_group().map_err(in_scratch)?;
            }
        }
        Ok(())
    }

    fn add_value(&mut self, expected: usize, name: &str, json: &str) {
        let at = position(&self.columns, expected, name).unwrap_or_else(|| {
            (self
                .columns
                .insert_full(name.to_owned(), Observed::default()))
            .0
        });
        self.columns[at].add(json);
        let Group { rows, columns } = &mut self.group;
        if columns.len() <= at {
            columns.resize_with(at + 1, Cells::default);
        }
        let cells = &mut columns[at];
        // If a row repeats a field name, the last value wins.
        if cells.ends.pop_if(|last| last.0 == *rows).is_some() {
            cells.json.truncate(cells.ends.last().map_or(0, |it| it.1));
        }
        if json != "null" {
            cells.json.push_str(json);
            cells.ends.push((*rows, cells.json.len()));
        }
        self.group_bytes += VALUE_BYTES + json.len();
    }

    fn store_group(&mut self) -> io::Result<()> {
        let bytes = postcard::to_vec(&std::mem::take(&mut self.group));
        let bytes = bytes.map_err(io::Error::other)?;
        self.group_bytes = 0;
        self.groups.write_all(&bytes.len().to_le_bytes())?;
        self.groups.write_all(&bytes)
    }

    /// Writes the file and returns warnings about its columns. [`Error::Io`] means that `out`
    /// failed.
    pub fn finish(mut self, out: impl Write + Send) -> Result<Vec<String>, Error> {
        if self.group.rows > 0 {
            self.store_group().map_err(in_scratch)?;
        }
        let (mut types, mut warnings) = (IndexMap::new(), Vec::new());
        if self.columns.is_empty() {
            let declared = self.declared.iter();
            (self.columns).extend(declared.map(|it| (it.0.clone(), Observed::default())));
        }
        if self.columns.is_empty() {
            // Add a placeholder column, because Parquet readers reject a file without columns.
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
        self.groups.rewind().map_err(in_scratch)?;
        write(self.groups, &types, out).map_err(|error| match error {
            ParquetError::External(cause) => match cause.downcast::<io::Error>() {
                Ok(cause) => Error::Io(*cause),
                Err(cause) => Error::Invalid(format!("--output parquet: {cause}")),
            },
            other => Error::Invalid(format!("--output parquet: {other}")),
        })?;
        Ok(warnings)
    }
}

fn in_scratch(error: io::Error) -> Error {
    Error::Invalid(format!(
        "the temporary file of --output parquet, in $TMPDIR: {error}"
    ))
}

fn write(
    groups: File,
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
    let (mut groups, mut size) = (BufReader::new(groups), [0; _]);
    while !groups.fill_buf()?.is_empty() {
        groups.read_exact(&mut size)?;
        let mut bytes = vec![0; usize::from_le_bytes(size)];
        groups.read_exact(&mut bytes)?;
        let Group { rows, columns } = postcard::from_bytes(&bytes).map_err(io::Error::other)?;
        drop(bytes);
        let (mut group, mut columns) = (file.next_row_group()?, columns.into_iter());
        for column in types.values() {
            if let Some(mut writer) = group.next_column()? {
                write_column(
                    &mut writer,
                    *column,
                    columns.next().unwrap_or_default(),
                    rows,
                )?;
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
    cells: Cells,
    rows: usize,
) -> Result<(), ParquetError> {
    let text = Bytes::from(cells.json);
    let shared = |part: &str| ByteArray::from(text.slice_ref(part.as_bytes()));
    let chunk = Chunk {
        writer,
        text: str::from_utf8(&text)?,
        ends: &cells.ends,
        rows,
    };
    match column {
        ColumnType::Boolean => chunk.write::<BoolType>(|json| json.parse().ok()),
        ColumnType::Integer => chunk.write::<Int64Type>(|json| {
            (json.parse().ok()).or_else(|| types::scaled(json, 0)?.try_into().ok())
        }),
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
        ColumnType::Json => chunk.write::<ByteArrayType>(|json| Some(shared(json))),
        ColumnType::String | ColumnType::Mixed => chunk.write::<ByteArrayType>(|json| {
            Some(match text_of(json).unwrap_or(json.into()) {
                Cow::Borrowed(text) => shared(text),
                Cow::Owned(text) => ByteArray::from(text.into_bytes()),
            })
        }),
    }
}

/// One column of one row group.
struct Chunk<'c, 'w> {
    writer: &'c mut SerializedColumnWriter<'w>,
    text: &'c str,
    ends: &'c [(usize, usize)],
    rows: usize,
}

impl Chunk<'_, '_> {
    fn write<T: DataType>(self, read: impl Fn(&str) -> Option<T::T>) -> Result<(), ParquetError> {
        let (mut values, mut is_present) = (Vec::with_capacity(self.rows), vec![0; self.rows]);
        let mut start = 0;
        for (row, end) in self.ends {
            let json = &self.text[std::mem::replace(&mut start, *end)..*end];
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
