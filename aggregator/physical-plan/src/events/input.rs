//! Turns the records of a job's topics into events, which combine sends to merge.
//!
//! ```text
//! of a stream          its columns (see tuple.rs)
//! of a stateless job   the result: key optional bytes | value bytes
//!                      | headers until the end, each: name bytes, value optional bytes
//! ```

use std::borrow::Cow;

use streamgauge_common::bounds::{HEADER_BYTES, check_row};
use streamgauge_common::codec::{put_bytes, put_optional_bytes};
use streamgauge_common::value::Value;
use streamgauge_formats::decode::naming::{Metadata, Origin};
use streamgauge_formats::decode::rows::{Rows, Unread};
use streamgauge_formats::decode::{
    DecodeError, Decoder, Field, JSON_DEPTH_MAX, PathStep, Projection, RecordInput, Row, Schemas,
    text_at, text_or_bytes,
};
use streamgauge_formats::source::Source;
use streamgauge_logical_plan::event_time::{EventTime, TimeSource};
use streamgauge_logical_plan::expression::Expression;
use streamgauge_logical_plan::expression::ranges::Monotone;
use streamgauge_protocol::batch::RecordRef;

use super::tuple::put_column;
use super::{Conditions, failed_in, put_as_text};

/// A topic that a job reads.
#[derive(Debug)]
pub struct Input {
    pub source: Source,
    pub is_table: bool,
    pub event_time: EventTime,
    /// False for a table that uses the stream's time field, if its records have that field.
    pub has_own_time: bool,
    /// True for a table whose format cannot contain the job's time field.
    pub lacks_time: bool,
    pub decoder: Decoder,
    pub rows: Rows,
    /// The input's columns, each with its slot in the flow's rows.
    pub columns: Vec<(usize, InputColumn)>,
    /// The conjuncts of `where` that read only this input.
    pub filter: Conditions,
}

/// The location of a column in a decoded record.
#[derive(Debug)]
pub enum InputColumn {
    Field {
        slot: usize,
        path: Vec<PathStep>,
        /// True if the job writes the field as it is, even an object or an array.
        is_written: bool,
    },
    WholeValue,
    /// A field of the key.
    KeyField(Vec<PathStep>),
    Own(Expression),
    EventTime,
    RawKey,
    /// See [`Row::element`].
    Element,
}

impl InputColumn {
    /// Creates the column for `origin`, and adds the fields that it needs to `projection`.
    pub fn new(
        origin: &Origin,
        source: &Source,
        is_table: bool,
        projection: &mut Projection,
    ) -> InputColumn {
        let has_key_fields = source.key_format.is_some() || projection.naming.has_key_fields;
        if let Origin::Own(Metadata::Header(_)) = origin {
            projection.read_headers();
        }
        match origin {
            Origin::Path(path) if path.is_empty() => InputColumn::WholeValue,
            Origin::Path(path) if has_key_fields && is_in_key(path, is_table) => {
                InputColumn::KeyField(path[1..].to_vec())
            }
            Origin::Path(path) => InputColumn::Field {
                slot: projection.slot(path),
                path: path.clone(),
                is_written: false,
            },
            Origin::Own(own) => InputColumn::Own(Expression::of_node(own.clone().into())),
            Origin::EventTime => InputColumn::EventTime,
            Origin::RawKey => InputColumn::RawKey,
            Origin::RowKey => InputColumn::Element,
        }
    }
}

/// True for a path such as `key.id`, which names a field of the record's key.
pub(crate) fn is_in_key(path: &[PathStep], is_table: bool) -> bool {
    matches!(path, [PathStep::Field(first), _, ..] if first == "_key" || is_table && first == "key")
}

/// Buffers that are reused from one record to the next.
#[derive(Debug, Default)]
pub struct Scratch<'a> {
    /// A row buffer for each input.
    pub rows: Vec<Row<'a>>,
    pub part: Vec<u8>,
    /// The input whose row holds the fields of the last record read.
    pub decoded: Option<usize>,
    /// Whether the last row passed the filter. Set only for a tree's changelog input with a filter.
    pub is_kept: Option<bool>,
    /// See [`Row::element`].
    pub element: usize,
}

impl<'a> Scratch<'a> {
    /// The input and the row of the record that was read last, if it could be decoded.
    #[inline]
    pub fn decoded(&self) -> Option<(usize, &Row<'a>)> {
        Some((self.decoded?, self.rows.get(self.decoded?)?))
    }

    pub fn reuse<'b>(self) -> Scratch<'b> {
        Scratch {
            rows: self.rows.into_iter().map(Row::reuse).collect(),
            part: self.part,
            decoded: None,
            is_kept: None,
            element: 0,
        }
    }
}

/// Appends the event of a stateless job. `key` and `value` default to those of `record`.
#[inline]
pub(crate) fn put_result(
    record: &RecordRef<'_>,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    out: &mut Vec<u8>,
) -> Result<(), &'static str> {
    let (key, value) = (
        key.or(record.key),
        value.or(record.value).unwrap_or_default(),
    );
    let mut bytes = key.map_or(0, <[u8]>::len) + value.len();
    check_row(bytes)?;
    put_optional_bytes(out, key);
    put_bytes(out, value);
    for header in record.headers {
        let header = header.map_err(|_| "the headers are damaged")?;
        bytes += HEADER_BYTES + header.key.len() + header.value.map_or(0, <[u8]>::len);
        check_row(bytes)?;
        put_bytes(out, header.key.as_bytes());
        put_optional_bytes(out, header.value);
    }
    Ok(())
}

impl Input {
    /// Creates a tree's input. Its events have a column for each origin, even objects and arrays.
    pub(crate) fn of_columns(
        source: &Source,
        event_time: EventTime,
        origins: impl Iterator<Item = Origin>,
        is_table: bool,
        mut projection: Projection,
        schemas: &Schemas,
    ) -> Input {
        let columns = origins.map(|origin| {
            let column = InputColumn::new(&origin, source, is_table, &mut projection);
            if let InputColumn::Field { slot, .. } = column {
                projection.keep_json(slot);
            }
            column
        });
        let columns = Vec::from_iter(columns.enumerate());
        let (mut rows, decoder) = Rows::new(source, projection, schemas);
        if (columns.iter()).any(|(_, it)| matches!(it, InputColumn::KeyField(_))) {
            rows.decode_keys(source, schemas);
        }
        Input {
            source: source.clone(),
            is_table,
            event_time,
            has_own_time: true,
            lacks_time: false,
            decoder,
            rows,
            columns,
            filter: Conditions::default(),
        }
    }

    pub fn slots(&self) -> impl Iterator<Item = usize> {
        self.columns.iter().map(|(slot, _)| *slot)
    }

    /// Describes the field in `slot` of the decoded records as a `Monotone` expression.
    pub fn monotone_field(&self, slot: usize) -> Option<Monotone> {
        let path = self.decoder.projection().path(slot);
        let declared = self.decoder.declared_type(slot).cloned();
        (!path.is_empty()).then(|| Monotone::of_field(path, declared))
    }

    /// For each column of the events, the part of the record that it copies.
    pub fn monotone_columns(&self) -> Vec<Option<Monotone>> {
        let columns = self.columns.iter().map(|(_, column)| match column {
            InputColumn::Field { slot, .. } => self.monotone_field(*slot),
            InputColumn::Own(own) => Monotone::of(&own.node, &|_| None),
            _ => None,
        });
        columns.collect()
    }

    /// Appends the key of a table's record, encoded like the key of a join on it.
    pub(crate) fn put_key(&self, key: &[u8], out: &mut Vec<u8>) -> Result<(), Unread> {
        match &self.rows.key {
            Some(reader) => put_as_text(&reader.value(Some(key))?, out),
            None => text_or_bytes(Some(key)).encode(out),
        }
        Ok(())
    }

    /// Returns a table row's time, and true if its Kafka timestamp substitutes for a time field.
    pub(crate) fn version_time(&self, row: &Row<'_>) -> Result<(i64, bool), Unread> {
        match self.event_time.read(row, i64::MIN) {
            Ok(time) if !self.lacks_time => Ok((time, false)),
            Err(reason) if self.has_own_time => Err(reason.into()),
            _ => Ok((row.record().timestamp, true)),
        }
    }

    pub fn decode<'a>(
        &self,
        partition: i32,
        record: &RecordRef<'a>,
        row: &mut Row<'a>,
    ) -> Result<(), Unread> {
        self.rows
            .begin(&self.source.topic, record, &self.decoder, row)?;
        Ok(self
            .decoder
            .decode(RecordInput::of(partition, record), row)?)
    }

    pub fn put_columns(
        &self,
        row: &Row<'_>,
        event_time: i64,
        out: &mut Vec<u8>,
    ) -> Result<(), Unread> {
        for (_, column) in &self.columns {
            match column {
                InputColumn::Field {
                    slot,
                    path,
                    is_written,
                } => match row.field(*slot) {
                    field @ (Field::Object | Field::Array) if *is_written => {
                        put_column(
                            field,
                            text_at(&self.json(row)?, path).unwrap_or_default(),
                            out,
                        );
                    }
                    field => put_column(field, "", out),
                },
                InputColumn::WholeValue => {
                    let json = self.json(row)?;
                    check_depth(&json)?;
                    put_column(&Field::Object, json.trim(), out);
                }
                InputColumn::KeyField(path) => {
                    let reader = self.rows.key.as_ref().ok_or("the job has no key_format")?;
                    reader.field(row.record().key, path)?.encode_typed(out);
                }
                InputColumn::Own(own) => own
                    .look(row, |value| value.encode_typed(out))
                    .map_err(failed_in("from"))?,
                InputColumn::EventTime => Value::Int(event_time).encode(out),
                InputColumn::RawKey => text_or_bytes(row.record().key).encode(out),
                InputColumn::Element => Value::Int(row.element as i64).encode(out),
            }
            check_row(out.len())?;
        }
        Ok(())
    }

    /// The value of a decoded record as JSON.
    fn json<'a>(&self, row: &Row<'a>) -> Result<Cow<'a, str>, Unread> {
        let (value, timestamp) = (row.record().value, row.record().timestamp);
        Ok((self.decoder).to_json_at(value.unwrap_or_default(), timestamp)?)
    }
}

/// Checks that `json` stays within the nesting limit when it becomes a member of a result.
fn check_depth(json: &str) -> Result<(), DecodeError> {
    if json
        .bytes()
        .filter(|byte| matches!(byte, b'{' | b'['))
        .count()
        < JSON_DEPTH_MAX
    {
        return Ok(());
    }
    let result = format!("{{\"\":{json}}}");
    let record = RecordInput {
        value: Some(result.as_bytes()),
        ..RecordInput::default()
    };
    Projection::default().decode(record, &mut Row::new())
}

/// True if the records of `table` can contain the job's event time field.
pub(crate) fn may_have_time(time: &TimeSource, table: &Source, projection: &Projection) -> bool {
    let mut projection = projection.clone();
    let time = EventTime::compile(time, &mut projection);
    let (_, decoder) = Rows::new(table, projection, &Schemas::default());
    matches!(time, Ok(EventTime::Field { .. })) && decoder.check_fields().is_ok()
}
