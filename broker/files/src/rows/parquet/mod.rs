//! The rows of a Parquet file. Only the wanted columns are decoded, a batch of rows at a time.

mod values;

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};

use parquet::basic::{ConvertedType, Repetition, Type as Physical};
use parquet::column::reader::{ColumnReader, ColumnReaderImpl};
use parquet::data_type::{ByteArray, ByteArrayType, DataType};
use parquet::errors::ParquetError;
use parquet::file::reader::{FileReader, RowGroupReader, SerializedFileReader};
use parquet::record::Field;
use parquet::record::reader::RowIter;
use parquet::schema::types::{ColumnDescPtr, Type};
use serde_json::value::RawValue;
use streamgauge_common::value::write_json_string;

use super::Wanted;
use super::json::Objects;
use super::row::Cell;
use crate::error::{Error, Place, quoted};
use crate::input::Input;
use values::{Leaves, write};

const BATCH_ROWS: usize = if cfg!(test) { 3 } else { 1024 };

pub(super) fn read(
    file: &File,
    input: &Input,
    is_wanted: Wanted<'_>,
    objects: &mut Objects<'_, '_>,
) -> Result<(), Error> {
    let file = file.try_clone()?;
    let reader = guarded(0, || SerializedFileReader::new(file))?;
    let (total, mut count) = (reader.metadata().file_metadata().num_rows(), 0);
    for index in 0..reader.num_row_groups() {
        let group = guarded(count, || reader.get_row_group(index))?;
        let mut columns = guarded(count, || Column::all(&*group, is_wanted))?;
        let rows = usize::try_from(group.metadata().num_rows()).unwrap_or(0);
        for first in (0..rows).step_by(BATCH_ROWS) {
            let rows = BATCH_ROWS.min(rows - first);
            guarded(count, || {
                columns.iter_mut().try_for_each(|it| it.read(rows))
            })?;
            let mut cells = Vec::with_capacity(columns.len() + 1);
            let nested = Vec::from_iter(columns.iter().filter(|it| it.is_nested()));
            for row in 0..rows {
                count += 1;
                // Validate these cells, because a string annotated as JSON may not be valid JSON.
                let mut texts = nested.iter().map(|it| it.texts.get(row));
                let invalid = |json| Some((json, serde_json::from_str::<&RawValue>(json).err()?));
                if let Some((json, error)) = texts.find_map(invalid) {
                    objects.add_invalid(Place::Row(count), json, &error)?;
                    continue;
                }
                cells.clear();
                cells.extend((columns.iter()).map(|it| (it.name, Cell::Json(it.texts.get(row)))));
                objects.add_cells(Place::Row(count), &mut cells)?;
            }
            input.report_share(count, total.unsigned_abs());
        }
    }
    Ok(())
}

/// A top-level column of a row group.
struct Column<'g> {
    name: &'g str,
    leaves: &'g [ColumnDescPtr],
    source: Source<'g>,
    texts: Texts,
}

enum Source<'g> {
    Flat(Box<ColumnReader>),
    /// Lists, maps and groups, which only the `parquet` crate's row iterator can assemble.
    Nested(Box<RowIter<'g>>),
}

/// The JSON of each value of a batch.
#[derive(Default)]
struct Texts {
    json: String,
    ends: Vec<usize>,
}

impl Texts {
    #[inline]
    fn get(&self, row: usize) -> &str {
        let start = row.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.json[start..self.ends[row]]
    }
}

impl<'g> Column<'g> {
    fn all(
        group: &'g dyn RowGroupReader,
        is_wanted: Wanted<'_>,
    ) -> Result<Vec<Column<'g>>, ParquetError> {
        let (schema, mut columns) = (group.metadata().schema_descr(), Vec::new());
        let roots = (0..schema.num_columns()).map(|leaf| schema.get_column_root_idx(leaf));
        let mut first = 0;
        for roots in Vec::from_iter(roots).chunk_by(usize::eq) {
            let (leaf, field) = (first, &schema.root_schema().get_fields()[roots[0]]);
            first += roots.len();
            if !is_wanted(field.name()) {
                continue;
            }
            let info = field.get_basic_info();
            let is_flat = field.is_primitive()
                && info.repetition() != Repetition::REPEATED
                && info.converted_type() != ConvertedType::JSON;
            let source = if is_flat {
                Source::Flat(Box::new(group.get_column_reader(leaf)?))
            } else {
                let own = Type::group_type_builder(schema.name()).with_fields(vec![field.clone()]);
                Source::Nested(Box::new(group.get_row_iter(Some(own.build()?))?))
            };
            columns.push(Column {
                name: field.name(),
                leaves: &schema.columns()[leaf..first],
                source,
                texts: Texts::default(),
            });
        }
        Ok(columns)
    }

    fn is_nested(&self) -> bool {
        matches!(self.source, Source::Nested(_))
    }

    /// Reads the next `rows` values of the column into `texts`, replacing the previous batch.
    fn read(&mut self, rows: usize) -> Result<(), ParquetError> {
        let (texts, leaves) = (&mut self.texts, Leaves(self.leaves, 1));
        texts.json.clear();
        texts.ends.clear();
        match &mut self.source {
            Source::Flat(reader) => read_flat(reader, leaves, rows, texts)?,
            Source::Nested(reader) => {
                for row in reader.by_ref().take(rows) {
                    for (_, field) in row?.get_column_iter() {
                        write(field, leaves, &mut texts.json);
                    }
                    texts.ends.push(texts.json.len());
                }
            }
        }
        match texts.ends.len() == rows {
            true => Ok(()),
            false => Err(ParquetError::General("a column lacks rows".to_owned())),
        }
    }
}

fn read_flat(
    reader: &mut ColumnReader,
    leaves: Leaves<'_>,
    rows: usize,
    texts: &mut Texts,
) -> Result<(), ParquetError> {
    let column = &leaves.0[0];
    let put = |field: Field, json: &mut String| {
        write(&field, leaves, json);
        Ok(())
    };
    let put_bytes = |bytes, json: &mut String| put(Field::convert_byte_array(column, bytes)?, json);
    let batch = Batch {
        rows,
        is_optional: column.max_def_level() > 0,
        texts,
    };
    match reader {
        ColumnReader::BoolColumnReader(it) => batch.read(it, |it, to| put(Field::Bool(it), to)),
        ColumnReader::Int32ColumnReader(it) => {
            batch.read(it, |it, to| put(Field::convert_int32(column, it), to))
        }
        ColumnReader::Int64ColumnReader(it) => {
            batch.read(it, |it, to| put(Field::convert_int64(column, it), to))
        }
        ColumnReader::Int96ColumnReader(it) => {
            batch.read(it, |it, to| put(Field::convert_int96(column, it), to))
        }
        ColumnReader::FloatColumnReader(it) => batch.read(it, |it, to| put(Field::Float(it), to)),
        ColumnReader::DoubleColumnReader(it) => batch.read(it, |it, to| put(Field::Double(it), to)),
        ColumnReader::ByteArrayColumnReader(it)
            if column.converted_type() == ConvertedType::UTF8 =>
        {
            batch.read_strings(it)
        }
        ColumnReader::ByteArrayColumnReader(it) => batch.read(it, put_bytes),
        ColumnReader::FixedLenByteArrayColumnReader(it) => {
            batch.read(it, |it, to| put_bytes(it.into(), to))
        }
    }
}

struct Batch<'b> {
    rows: usize,
    is_optional: bool,
    texts: &'b mut Texts,
}

impl Batch<'_> {
    fn read<T: DataType>(
        self,
        reader: &mut ColumnReaderImpl<T>,
        write: impl Fn(T::T, &mut String) -> Result<(), ParquetError>,
    ) -> Result<(), ParquetError> {
        let (values, levels) = self.decode(reader)?;
        self.write(values.into_iter(), &levels, write)
    }

    /// Reads a string column. Validating UTF-8 once for the whole batch is several times faster.
    fn read_strings(
        self,
        reader: &mut ColumnReaderImpl<ByteArrayType>,
    ) -> Result<(), ParquetError> {
        let (values, levels) = self.decode(reader)?;
        let mut bytes = Vec::with_capacity(values.iter().map(ByteArray::len).sum());
        values
            .iter()
            .for_each(|it| bytes.extend_from_slice(it.data()));
        let mut rest = str::from_utf8(&bytes)?;
        self.write(values.iter(), &levels, |value, json| {
            let own;
            (own, rest) = (rest.split_at_checked(value.len()))
                .ok_or_else(|| ParquetError::General("a string is not UTF-8".to_owned()))?;
            write_json_string(own, json);
            Ok(())
        })
    }

    /// Decodes a batch into its non-NULL values and the definition level of each row.
    fn decode<T: DataType>(
        &self,
        reader: &mut ColumnReaderImpl<T>,
    ) -> Result<(Vec<T::T>, Vec<i16>), ParquetError> {
        let (mut values, mut levels) = (Vec::with_capacity(self.rows), Vec::new());
        let wanted_levels = self.is_optional.then_some(&mut levels);
        let (rows, ..) = reader.read_records(self.rows, wanted_levels, None, &mut values)?;
        levels.resize(rows, 1);
        Ok((values, levels))
    }

    fn write<V>(
        self,
        mut values: impl Iterator<Item = V>,
        levels: &[i16],
        mut write: impl FnMut(V, &mut String) -> Result<(), ParquetError>,
    ) -> Result<(), ParquetError> {
        for level in levels {
            match (*level > 0).then(|| values.next()).flatten() {
                Some(value) => write(value, &mut self.texts.json)?,
                None => self.texts.json.push_str("null"),
            }
            self.texts.ends.push(self.texts.json.len());
        }
        Ok(())
    }
}

/// Returns a warning if a column has INT96 times, which the `parquet` crate cuts to milliseconds.
pub(super) fn on_times(file: &File) -> Option<String> {
    let reader = guarded(0, || SerializedFileReader::new(file.try_clone()?)).ok()?;
    let columns = reader.metadata().file_metadata().schema_descr().columns();
    let column = columns
        .iter()
        .find(|it| it.physical_type() == Physical::INT96)?;
    Some(format!(
        "column {} has INT96 times, which are cut to milliseconds",
        quoted(column.name())
    ))
}

/// Runs `read` and converts its errors and panics to an `Error`. The `parquet` crate panics on
/// unsupported types, such as INTERVAL, and on some corrupt files.
fn guarded<T>(rows: u64, read: impl FnOnce() -> Result<T, ParquetError>) -> Result<T, Error> {
    let cause = match catch_unwind(AssertUnwindSafe(read)) {
        Ok(Ok(value)) => return Ok(value),
        Ok(Err(error)) if error.to_string().contains("brotli") => {
            "its codec Brotli is not Snappy, gzip, LZ4 or zstd".to_owned()
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "a column is damaged, or has a type that is not supported".to_owned(),
    };
    Err(Error::Invalid(format!(
        "cannot be read as Parquet after row {rows}: {cause}"
    )))
}
