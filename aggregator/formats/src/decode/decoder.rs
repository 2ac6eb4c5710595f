//! Decodes the records of one input of a job, in the format that its declaration names.

use std::borrow::Cow;
use std::sync::Arc;

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::fault::Fault;
use streamgauge_common::value::Value;

use super::binary::{Slots, split_schema_id};
use super::columns::Block;
use super::json_text::member_bytes;
use super::schemas::{SCHEMAS_MAX, Schemas, WriterSchema};
use super::typed::TypedSlots;
use super::window_time::{WINDOW_END, WINDOW_TIME, WindowTime};
use super::{
    DecodeError, Field, PLAIN_FIELD, Projection, ROOT, RecordInput, Row, avro, connect, csv, lines,
    otlp, pattern, protobuf, repaired,
};
use crate::encode::AvroResults;
use crate::format::{Format, LineFormat, Plain};
use crate::schema::SchemaType;

/// The size limit for a binary value as JSON, where each element repeats its field names.
const JSON_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Debug)]
pub struct Decoder {
    projection: Projection,
    method: Method,
    typed: TypedSlots,
    window_time: Option<WindowTime>,
}

#[derive(Clone, Debug)]
enum Method {
    Json,
    JsonAfterId,
    BySchema(SchemaType, Schemas),
    Csv(csv::Reader),
    Pattern(pattern::Reader),
    Plain(Plain),
    Connect(connect::Reader),
    Lines(lines::Reader),
    /// The rows of an OTLP request; see [`otlp`].
    Otlp,
    /// See [`Decoder::of_results`].
    Results(Arc<AvroResults>),
}

/// The compiled readers, sorted by schema id. Each row has its own, so that decoding takes no lock.
#[derive(Debug, Default)]
pub(super) struct Readers(Vec<(i32, Reader)>);

#[derive(Debug)]
enum Reader {
    Avro(avro::Reader),
    Protobuf(protobuf::Reader),
}

impl Decoder {
    /// Creates a decoder. All expressions over the input must already be compiled into
    /// `projection`.
    pub fn new(format: &Format, mut projection: Projection, schemas: &Schemas) -> Decoder {
        let window_time = WindowTime::new(&mut projection);
        let typed = TypedSlots::new(&mut projection);
        let method = match format {
            Format::Json => Method::Json,
            Format::JsonSchema => Method::JsonAfterId,
            Format::Avro => Method::BySchema(SchemaType::Avro, schemas.clone()),
            Format::Protobuf => Method::BySchema(SchemaType::Protobuf, schemas.clone()),
            Format::Csv(csv) => Method::Csv(csv::Reader::new(csv, &projection)),
            Format::Regex(regex) => Method::Pattern(pattern::Reader::new(regex, &projection)),
            Format::ConnectJson => Method::Connect(connect::Reader::new(&projection)),
            Format::Lines(LineFormat::Otlp) => Method::Otlp,
            Format::Lines(format) => Method::Lines(lines::Reader::new(*format, &projection)),
            Format::Plain(plain) => Method::Plain(*plain),
        };
        Decoder {
            projection,
            method,
            typed,
            window_time,
        }
    }

    /// A decoder for alert rules, which need a result's group and its JSON. Avro results have their
    /// group in the key, and need no registry, since their schema is derived from their
    /// declaration.
    pub fn of_results(avro: Option<Arc<AvroResults>>, projection: Projection) -> Decoder {
        Decoder {
            projection,
            method: avro.map_or(Method::Json, Method::Results),
            typed: TypedSlots::default(),
            window_time: None,
        }
    }

    pub fn projection(&self) -> &Projection {
        &self.projection
    }

    pub fn is_json(&self) -> bool {
        matches!(self.method, Method::Json)
    }

    /// The slot of `window_end`, if it is read to compute `window_time`.
    pub fn window_end_slot(&self) -> Option<usize> {
        self.window_time.map(|it| it.end)
    }

    /// The type to which the values of a slot are converted.
    #[inline]
    pub fn declared_type(&self, slot: usize) -> Option<&DeclaredType> {
        self.typed.type_of(slot)
    }

    /// An upper bound on how many bytes of `value` belong to the projection's fields.
    pub fn bytes_read(&self, value: &[u8]) -> usize {
        let root = &self.projection.nodes[ROOT];
        match self.method {
            _ if root.slot.is_some() => value.len(),
            Method::Json | Method::Otlp => {
                member_bytes(value, |name| root.member(name).is_some()).unwrap_or(value.len())
            }
            Method::Plain(_) if root.member(PLAIN_FIELD).is_none() => 0,
            _ => value.len(),
        }
    }

    /// Fails if the format has a fixed list of fields, and an expression reads another.
    pub fn check_fields(&self) -> Result<(), String> {
        let known = match &self.method {
            Method::Csv(reader) => reader.names(),
            Method::Pattern(reader) => reader.names(),
            Method::Plain(_) => vec![PLAIN_FIELD],
            Method::Lines(reader) => reader.known_names().unwrap_or_default(),
            _ => Vec::new(),
        };
        if known.is_empty() {
            return Ok(());
        }
        // `window_time` is computed from `window_end` if a record lacks it.
        let both = [WINDOW_TIME, WINDOW_END];
        let is_read = self.window_time.is_some() && both.iter().any(|it| known.contains(it));
        let served = [&known[..], if is_read { &both } else { &[] }].concat();
        let Some(name) = self.projection.unknown_field(&served) else {
            return Ok(());
        };
        // Suggest quotes if needed: without them, `bytes-sent` parses as a subtraction.
        let prefix = format!("{name}-");
        let advice = match known.iter().find(|it| it.starts_with(&prefix)) {
            Some(whole) => format!("; quote a name with a hyphen, as in \"{whole}\""),
            None if known.contains(&"message") => {
                "; json_value and regexp_extract read what is inside message".to_owned()
            }
            None if matches!(self.method, Method::Plain(Plain::Text)) => {
                "; take a part of the line as in regexp_extract(value, 'took ([0-9]+)', 1)"
                    .to_owned()
            }
            None => String::new(),
        };
        let known = known.join(", ");
        Err(format!("has no field '{name}', only {known}{advice}"))
    }

    /// Converts the whole value of a decoded record to JSON, in which the projection's paths are
    /// valid. Like decoding, this may fail with [`DecodeError::NeedsSchema`].
    pub fn to_json<'a>(&self, value: &'a [u8]) -> Result<Cow<'a, str>, DecodeError> {
        self.to_json_at(value, -1)
    }

    /// Like [`Decoder::to_json`]. The record's timestamp supplies the year that syslog omits.
    pub fn to_json_at<'a>(
        &self,
        value: &'a [u8],
        timestamp: i64,
    ) -> Result<Cow<'a, str>, DecodeError> {
        let json = match &self.method {
            Method::Json => return valid_json(value),
            Method::Otlp => match otlp::first_row(value, timestamp, JSON_BYTES_MAX) {
                Some(row) => row,
                None => return valid_json(value),
            },
            Method::JsonAfterId => return valid_json(split_schema_id(value)?.1),
            Method::BySchema(_, schemas) => {
                let (id, payload) = split_schema_id(value)?;
                let json = schemas.get(id)?.to_reader_json(payload, JSON_BYTES_MAX);
                json.ok_or(DecodeError::Unfit("the value cannot be written as JSON"))?
            }
            Method::Csv(reader) => reader.to_json(value)?,
            Method::Connect(reader) => valid_json(reader.to_json(value)?.as_bytes())?.into_owned(),
            Method::Pattern(reader) => reader.to_json(value)?,
            Method::Lines(reader) => reader.to_json(value, timestamp)?,
            Method::Plain(plain) => read_plain(*plain, value)?.to_json(),
            Method::Results(avro) => avro.to_json(value).ok_or(DecodeError::NotOfSchema)?,
        };
        Ok(Cow::Owned(match json.starts_with('{') {
            true => json,
            false => format!("{{\"{PLAIN_FIELD}\":{json}}}"),
        }))
    }

    /// Decodes one record into `row`, which must not be used with another decoder. After
    /// [`DecodeError::NeedsSchema`], decode the record again. Any other error means a bad record.
    #[inline]
    pub fn decode<'a>(
        &self,
        record: RecordInput<'a>,
        row: &mut Row<'a>,
    ) -> Result<(), DecodeError> {
        match self.method {
            Method::Json => {
                let decoded = self.projection.decode(record, row);
                decoded.map_err(|error| unless_blank(error, record.value))?;
                if row.has_faults {
                    row.drop_non_finite(&self.projection);
                }
            }
            _ => {
                row.record = record;
                self.decode_value(row)?;
                row.drop_non_finite(&self.projection);
            }
        }
        if let Some(window_time) = self.window_time {
            window_time.fill_row(row);
        }
        self.typed.convert_row(&self.projection, row)
    }

    /// Converts shared columns to the declared types, as [`Decoder::decode`] does for a row.
    pub fn convert_block(&self, block: &mut Block<'_>) {
        if let Some(window_time) = self.window_time {
            window_time.fill_block(block);
        }
        self.typed.convert_block(block);
    }

    #[inline(never)]
    fn decode_value(&self, row: &mut Row<'_>) -> Result<(), DecodeError> {
        let value = row.record.value.ok_or(match self.method {
            // A tombstone is no error here: Debezium sends one after each delete, for compaction.
            Method::Connect(_) => DecodeError::NoData,
            _ => DecodeError::NoValue,
        })?;
        let projection = &self.projection;
        match &self.method {
            Method::Json => self.decode_json(Some(value), row),
            Method::Otlp => (self.decode_json(Some(value), row))
                .map_err(|_| unless_blank(DecodeError::Unfit(Fault::NotOtlp.text()), Some(value))),
            Method::JsonAfterId => self.decode_json(Some(split_schema_id(value)?.1), row),
            Method::BySchema(wanted, schemas) => {
                let (id, payload) = split_schema_id(value)?;
                let at = match row.readers.0.binary_search_by_key(&id, |(id, _)| *id) {
                    Ok(at) => at,
                    Err(_) => row
                        .readers
                        .add(id, self.compile(*wanted, schemas.get(id)?)?),
                };
                let slots = Slots::cleared(projection, &mut row.fields);
                let read = match &mut row.readers.0[at].1 {
                    Reader::Avro(reader) => reader.read(payload, slots),
                    Reader::Protobuf(reader) => reader.read(payload, &projection.nodes, slots),
                };
                read.ok_or(DecodeError::NotOfSchema)?;
                projection.fill_kept_json(row, || self.to_json(value))
            }
            Method::Csv(reader) => {
                let slots = Slots::cleared(projection, &mut row.fields);
                let bad_values =
                    reader.read(value, row.bad_values_are_null, slots, &mut row.padded_slots)?;
                row.count_bad_cells(bad_values);
                Ok(())
            }
            Method::Pattern(reader) => {
                let slots = Slots::cleared(projection, &mut row.fields);
                let bad_values = reader.read(value, row.bad_values_are_null, slots)?;
                row.count_bad_cells(bad_values);
                Ok(())
            }
            Method::Lines(reader) if !reader.needs_json(projection) => {
                let slots = Slots::cleared(projection, &mut row.fields);
                reader.read(value, row.record.timestamp, slots)
            }
            Method::Lines(_) | Method::Connect(_) => self.decode_as_json(value, row),
            Method::Plain(plain) => {
                let value = read_plain(*plain, value)?;
                if let Some(node) = projection.nodes[ROOT].member(PLAIN_FIELD) {
                    Slots::cleared(projection, &mut row.fields).store(node, Field::Value(value));
                }
                Ok(())
            }
            Method::Results(avro) => {
                row.value_as_json = avro.to_json(value);
                match row.value_as_json {
                    Some(_) => self.decode_json(row.record.key, row),
                    // For a retracted result, the key was passed in place of the value, so decode
                    // it as JSON.
                    None => self.decode_json(Some(value), row),
                }
            }
        }
    }

    /// Decodes `json` in place of the record's value.
    fn decode_json<'a>(
        &self,
        json: Option<&'a [u8]>,
        row: &mut Row<'a>,
    ) -> Result<(), DecodeError> {
        let record = row.record;
        let decoded = self.projection.decode(
            RecordInput {
                value: json,
                ..record
            },
            row,
        );
        row.record = record;
        decoded
    }

    /// Converts the value to JSON and decodes that. The fields are copied, as the JSON is
    /// temporary.
    fn decode_as_json(&self, value: &[u8], row: &mut Row<'_>) -> Result<(), DecodeError> {
        let json = self.to_json_at(value, row.record.timestamp)?;
        let mut of_json = Row::new();
        self.projection.scan(Some(json.as_bytes()), &mut of_json)?;
        of_json.drop_non_finite(&self.projection);
        of_json.approximate_numbers();
        row.add_counts(&of_json);
        row.fields.clear();
        row.fields
            .extend(of_json.fields.into_iter().map(Field::into_owned));
        Ok(())
    }

    #[cold]
    fn compile(&self, wanted: SchemaType, schema: WriterSchema) -> Result<Reader, DecodeError> {
        let nodes = &self.projection.nodes;
        Err(DecodeError::Unfit(match (schema, wanted) {
            (WriterSchema::Avro(schema), SchemaType::Avro) => {
                return Ok(Reader::Avro(avro::Reader::new(&schema, nodes)));
            }
            (WriterSchema::Protobuf(file, versions), SchemaType::Protobuf) => {
                return Ok(Reader::Protobuf(protobuf::Reader::new(
                    file,
                    versions,
                    nodes,
                    self.typed.integer_slots(),
                )));
            }
            (WriterSchema::Avro(_), _) => Fault::IsAvro.text(),
            (WriterSchema::Protobuf(..), _) => Fault::IsProtobuf.text(),
            (WriterSchema::Json, _) => Fault::IsJsonSchema.text(),
        }))
    }
}

impl Readers {
    /// Caches a reader, first emptying the cache if it is full, and returns the reader's index.
    fn add(&mut self, id: i32, reader: Reader) -> usize {
        if self.0.len() >= SCHEMAS_MAX {
            self.0.clear();
        }
        let at = self.0.partition_point(|(known, _)| *known < id);
        self.0.insert(at, (id, reader));
        at
    }
}

/// Replaces `error` with `NoData` for a blank value: tools forward the blank lines of JSON files.
#[cold]
fn unless_blank(error: DecodeError, value: Option<&[u8]>) -> DecodeError {
    match value.is_some_and(|value| value.trim_ascii().is_empty()) {
        true => DecodeError::NoData,
        false => error,
    }
}

fn read_plain(plain: Plain, value: &[u8]) -> Result<Value<'_>, DecodeError> {
    let eight = || {
        value
            .try_into()
            .map_err(|_| DecodeError::Unfit("the value is not 8 bytes long"))
    };
    let four = || {
        value
            .try_into()
            .map_err(|_| DecodeError::Unfit("the value is not 4 bytes long"))
    };
    Ok(match plain {
        Plain::Text => Value::String(Cow::Borrowed(utf8(value)?)),
        Plain::Long => Value::Int(i64::from_be_bytes(eight()?)),
        Plain::Integer => Value::Int(i32::from_be_bytes(four()?).into()),
        Plain::Double => Value::Double(f64::from_be_bytes(eight()?)),
    })
}

/// The value as valid JSON, with the faults that jobs tolerate repaired.
fn valid_json(value: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    repaired(value).ok_or(DecodeError::Unfit(Fault::NotJson.text()))
}

fn utf8(value: &[u8]) -> Result<&str, DecodeError> {
    std::str::from_utf8(value).map_err(|_| DecodeError::Unfit("the value is no text in UTF-8"))
}
