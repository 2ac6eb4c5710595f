//! Decodes a record's value into the few fields that a plan reads, in one pass. [`Decoder`] chooses
//! the reader of the declared format. The rules here are those of JSON, which the others follow.
//!
//! The value must be a JSON object, apart from the faults that `json_text.rs` lists. The decoder
//! picks out the fields of the plan's [`Projection`] and skips everything else. Rules:
//! - a missing field and JSON `null` are both SQL NULL, and so is any path through a scalar;
//! - of duplicate keys the last one wins, as in Jackson, serde_json and JavaScript;
//! - a path also finds keys with dots, and names in lists of key/value pairs (see `search.rs`);
//! - a path that looks for a member in any other array, for an element in an object, or for either
//!   in a text that holds JSON, is an error when it is used;
//! - numbers are exact; one that needs more than 38 digits is the nearest double when it is used;
//! - NaN and the infinities are NULL, and are counted.

pub mod avro;
mod binary;
pub mod cell;
pub mod change;
pub mod classes;
pub mod columns;
pub mod connect;
pub mod csv;
pub mod decoder;
pub mod json;
mod json_text;
pub mod layouts;
pub mod lines;
pub mod member_times;
pub mod naming;
pub mod otlp;
mod outline;
mod pattern;
pub mod projection;
pub mod protobuf;
pub mod reading;
pub mod resolution;
pub mod rows;
mod scalar;
pub mod schemas;
mod search;
mod typed;
mod window_time;

use std::borrow::Cow;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use streamgauge_common::decimal::{Decimal, DecimalError};
use streamgauge_common::fault::Fault;
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_common::value::{Value, long_number};
use streamgauge_protocol::batch::RecordRef;

use crate::decode::naming::Naming;
pub use avro::split_json as split_avro;
pub use binary::split_schema_id;
pub use csv::CSV_HEADER_IN_ANOTHER_ORDER;
pub use decoder::Decoder;
use json_text::{Source, check_listable, holds_json};
pub use json_text::{child_count, children, compact, repaired, unescape};
use layouts::{Fields, Layouts, Notes, with_lookahead};
pub use outline::{Outline, Part};
pub use schemas::{Schemas, WriterSchema};
pub use search::{Locator, text_at};

pub use streamgauge_common::column::PathStep;

/// The index of the root node, which stands for the whole value, in a projection's tree.
const ROOT: usize = 0;
/// The name by which expressions read a value that has no named parts.
const PLAIN_FIELD: &str = "value";

/// The deepest nesting that is accepted in a record.
pub const JSON_DEPTH_MAX: usize = 128;

/// The [`Field::NoContainer`] kind for a path into a text that holds JSON, which needs
/// `json_value`.
pub(crate) const JSON_TEXT: &str = Fault::JsonText.text();

/// The end of the example message for a NaN or an infinity that was replaced by NULL.
pub const NOT_FINITE: &str = "is NaN or infinite";

/// A path in SQL notation, for messages: `customer.addresses[1].city`.
pub fn path_text(path: &[PathStep]) -> String {
    let mut text = String::new();
    for step in path {
        match step {
            PathStep::Field(name) => {
                if !text.is_empty() {
                    text.push('.');
                }
                text.push_str(name);
            }
            PathStep::Element(index) => text.push_str(&format!("[{index}]")),
        }
    }
    text
}

/// A record to decode. Its key and value are borrowed from the batch.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecordInput<'a> {
    pub partition: i32,
    pub offset: i64,
    /// The record's Kafka timestamp in milliseconds.
    pub timestamp: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
}

impl<'a> RecordInput<'a> {
    #[inline]
    pub fn of(partition: i32, record: &RecordRef<'a>) -> RecordInput<'a> {
        RecordInput {
            partition,
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key,
            value: record.value,
        }
    }
}

/// The content of a projected path in one record.
#[derive(Clone, Debug)]
pub enum Field<'a> {
    Value(Value<'a>),
    Object,
    Array,
    /// An object or an array as valid JSON text; see [`Projection::keep_json`]. It holds no
    /// [`Value`], because a second variant with one would enlarge `Field`.
    Nested(Cow<'a, str>),
    /// The path leads through a value of this kind, to which its next step cannot be applied.
    NoContainer(&'static str),
    /// A number that needs more than 38 digits, as text. Binary formats leave the text empty.
    /// The JSON scanner also puts NaN and the infinities here, which the decoder then makes NULL.
    NumberOutOfRange(&'a str),
    /// A timestamp in milliseconds instead of as text. Used only for a slot that is read as the
    /// event time and by no other expression; see [`Projection::note_time`].
    Instant(i64),
}

const _: () = assert!(size_of::<Field<'_>>() == size_of::<Value<'_>>());

impl<'a> Field<'a> {
    /// False if the field is absent or NULL.
    #[inline]
    pub fn has_value(&self) -> bool {
        !matches!(self, Field::Value(Value::Null) | Field::NoContainer(_))
    }

    /// Parses a number. `None` if the text is not one.
    fn number(text: &'a str) -> Option<Field<'a>> {
        if let Ok(whole) = text.parse() {
            return Some(Field::Value(Value::Int(whole)));
        }
        match Decimal::parse_lenient(text) {
            Ok(decimal) => Some(Field::Value(Value::from_decimal(decimal))),
            Err(DecimalError::OutOfRange) if text.parse::<f64>().is_ok() => {
                Some(Field::NumberOutOfRange(text))
            }
            Err(_) => None,
        }
    }

    fn into_owned<'b>(self) -> Field<'b> {
        match self {
            Field::Value(value) => Field::Value(value.into_owned()),
            Field::Object => Field::Object,
            Field::Array => Field::Array,
            Field::Nested(json) => Field::Nested(json.into_owned().into()),
            Field::NoContainer(kind) => Field::NoContainer(kind),
            Field::NumberOutOfRange(_) => Field::NumberOutOfRange(""),
            Field::Instant(time) => Field::Instant(time),
        }
    }

    fn holds_json(&self) -> bool {
        matches!(self, Field::Value(Value::String(text)) if holds_json(text))
    }

    /// True for NaN and the infinities.
    fn is_non_finite(&self) -> bool {
        match self {
            Field::Value(Value::Double(number)) => !number.is_finite(),
            Field::NumberOutOfRange(text) => text.starts_with('"'),
            _ => false,
        }
    }

    /// Like [`Field::write_json`], but with `is_read`, NaN and infinities are null, as in
    /// expressions.
    fn write_decoded(&self, is_read: bool, out: &mut String) -> Option<()> {
        match is_read && self.is_non_finite() {
            true => Field::Value(Value::Null).write_json(out),
            false => self.write_json(out),
        }
    }

    /// Appends the field to `out` as JSON. `None` if the field holds no value to write.
    fn write_json(&self, out: &mut String) -> Option<()> {
        match self {
            Field::Value(value) => value.write_json(out),
            Field::Nested(json) => out.push_str(json),
            Field::NumberOutOfRange(text) => match long_number(text)? {
                Value::String(digits) => out.push_str(&digits),
                double => double.write_json(out),
            },
            Field::Instant(time) => Value::String(timestamp_text(*time).into()).write_json(out),
            _ => return None,
        }
        Some(())
    }
}

/// A decoded record, with a slot for each path of the projection. It is reused from record to
/// record, but only with one projection.
#[derive(Debug, Default)]
pub struct Row<'a> {
    pub fields: Vec<Field<'a>>,
    pub record: RecordInput<'a>,
    /// The index of this row among the rows of its record.
    pub element: usize,
    /// The topic from which the records come.
    pub topic: String,
    /// The record's headers. They may stay empty unless [`Projection::reads_headers`] is true.
    pub headers: Vec<(&'a str, Option<&'a [u8]>)>,
    /// True if evaluation errors yield NULL. Set for rows computed from aggregates, which have no
    /// dead-letter topic. In a source record, such an error makes the record bad.
    pub errors_are_null: bool,
    /// The number of values that `errors_are_null` has made NULL, and the first reason.
    failures: Nulls,
    /// Counts the values that TRY_CAST or a time parsing function has made NULL.
    pub unconverted: Nulls,
    /// The number of bad values that aggregates have skipped, which makes their results incomplete.
    pub left_out: Counter,
    /// Counts the quantiles and fractions that depend on observations above a histogram's last
    /// bound.
    pub estimates: Counter,
    /// Counts the event times that are ambiguous, because their local time occurs twice.
    pub repeated_times: Counter,
    /// The slots whose numbers have leading zeros in CSV.
    padded_slots: Vec<usize>,
    /// `from.bad_values: null`: a value of the wrong type is NULL, and the record still counts.
    pub bad_values_are_null: bool,
    /// The number of values that `bad_values_are_null` has made NULL since the count was last
    /// taken.
    pub bad_values: Counter,
    /// The size in bytes of the computed texts that the current expression holds.
    pub held_bytes: Counter,
    /// The record's key as `key_format` reads it; `None` without that setting.
    pub key: Option<Value<'static>>,
    /// True if the last decoded JSON had syntax faults that the scanner tolerates. See
    /// [`repaired`].
    pub has_faults: bool,
    /// The value converted to JSON, if it is a job result in Avro. Alert rules read it.
    pub value_as_json: Option<String>,
    /// The bytes of the whole batch, or empty. Decoding is faster if it can read past a value's
    /// end.
    pub batch: &'a [u8],
    layouts: Layouts,
    readers: decoder::Readers,
}

/// The number of values that have become NULL, and the reason for the first.
#[derive(Debug, Default)]
pub struct Nulls {
    pub count: Counter,
    first: Mutex<String>,
}

impl Nulls {
    #[cold]
    pub fn add(&self, count: u64, reason: &dyn std::fmt::Display) {
        if self.count.get() == 0
            && let Ok(mut first) = self.first.lock()
        {
            *first = reason.to_string();
        }
        self.count.add(count);
    }

    #[inline(always)]
    pub fn take(&self) -> Option<(u64, String)> {
        let count = Some(self.count.take()).filter(|count| *count > 0)?;
        Some((count, self.take_first()?))
    }

    #[cold]
    fn take_first(&self) -> Option<String> {
        Some(std::mem::take(&mut *self.first.lock().ok()?))
    }
}

/// A counter that expressions increment through `&Row`. Unlike a `Cell`, it keeps rows `Sync`.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    #[inline]
    pub fn set(&self, count: u64) {
        self.0.store(count, Ordering::Relaxed);
    }

    #[inline]
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// Returns the count, and resets it.
    #[inline]
    pub fn take(&self) -> u64 {
        match self.get() {
            0 => 0,
            _ => self.0.swap(0, Ordering::Relaxed),
        }
    }
}

impl<'a> Row<'a> {
    pub fn new() -> Row<'a> {
        Row::default()
    }

    /// True if expressions have counted bad values or estimates that are not yet reported.
    #[inline]
    pub fn has_bad_values(&self) -> bool {
        let nulls = [&self.failures.count, &self.unconverted.count];
        let others = [&self.left_out, &self.estimates, &self.bad_values];
        nulls.into_iter().chain(others).any(|it| it.get() > 0)
    }

    /// Returns an empty row with a new lifetime, which reuses this row's allocations and layouts.
    pub fn reuse<'b>(mut self) -> Row<'b> {
        self.headers.clear();
        // `collect` reuses the allocations of both vectors, since only their lifetimes change.
        let fields = self.fields.into_iter().map(|_| Field::Value(Value::Null));
        Row {
            fields: fields.collect(),
            headers: self.headers.into_iter().map(|_| ("", None)).collect(),
            record: RecordInput::default(),
            element: 0,
            topic: self.topic,
            errors_are_null: self.errors_are_null,
            failures: self.failures,
            unconverted: self.unconverted,
            left_out: self.left_out,
            estimates: self.estimates,
            repeated_times: self.repeated_times,
            padded_slots: self.padded_slots,
            bad_values_are_null: self.bad_values_are_null,
            bad_values: self.bad_values,
            key: None,
            held_bytes: Counter::default(),
            has_faults: false,
            value_as_json: None,
            batch: &[],
            layouts: self.layouts.after_clearing(),
            readers: self.readers,
        }
    }

    /// Sets the topic and the headers for the next record, since the decoder does not receive them.
    #[inline]
    pub fn begin(
        &mut self,
        topic: &str,
        record: &RecordRef<'a>,
        with_headers: bool,
    ) -> Result<(), &'static str> {
        if with_headers {
            self.headers.clear();
            for header in record.headers {
                let header = header.map_err(|_| "the headers are damaged")?;
                self.headers.push((header.key, header.value));
            }
        }
        if self.topic.is_empty() {
            self.topic.push_str(topic);
        }
        Ok(())
    }

    /// Call this before the next record if fields have been changed since they were decoded.
    #[inline]
    pub fn note_overwritten(&mut self) {
        self.layouts.note_clearing();
    }

    /// The record that was decoded last.
    pub fn record(&self) -> &RecordInput<'a> {
        &self.record
    }

    /// Replaces the numbers that need more than 38 digits by their values; see [`long_number`].
    pub fn approximate_numbers(&mut self) {
        for field in &mut self.fields {
            if let Field::NumberOutOfRange(text) = field
                && let Some(value) = long_number(text)
            {
                *field = Field::Value(value);
            }
        }
    }

    #[inline]
    fn drop_non_finite(&mut self, projection: &Projection) {
        for (slot, field) in self.fields.iter_mut().enumerate() {
            if field.is_non_finite() {
                *field = Field::Value(Value::Null);
                let name = path_text(projection.path(slot));
                (self.unconverted).add(1, &format_args!("{name} {NOT_FINITE}"));
            }
        }
    }

    /// Counts a bad value that an aggregate skips. The rest of the record is still processed.
    #[cold]
    pub fn leave_out(&self, reason: &dyn std::fmt::Display) {
        self.unconverted.add(1, reason);
        self.left_out.add(1);
    }

    #[inline]
    fn count_bad_cells(&self, (count, reason): (u64, &str)) {
        match self.bad_values_are_null {
            true => self.bad_values.set(self.bad_values.get() + count),
            false => (0..count).for_each(|_| self.leave_out(&reason)),
        }
    }

    /// Counts an evaluation error and returns true if this row turns such errors into NULL.
    #[cold]
    pub fn tolerate(&self, reason: &dyn std::fmt::Display) -> bool {
        if self.errors_are_null {
            self.failures.add(1, reason);
        }
        self.errors_are_null || self.tolerate_bad_value()
    }

    /// Takes the count of the values that [`Row::errors_are_null`] has made NULL, and the first
    /// reason.
    #[inline(always)]
    pub fn take_failures(&self) -> Option<(u64, String)> {
        self.failures.take()
    }

    /// Resets the counts of bad values and ambiguous times. Returns true if there were any.
    #[inline]
    pub fn take_counts(&self) -> bool {
        self.left_out.take();
        self.bad_values.take() + self.repeated_times.take() + self.unconverted.count.take() > 0
    }

    /// Moves the bad value counts of `other`, a row that was computed from this one, into this row.
    #[inline]
    pub fn add_counts(&self, other: &Row<'_>) {
        self.bad_values
            .set(self.bad_values.get() + other.bad_values.take());
        if let Some((count, example)) = other.unconverted.take() {
            self.unconverted.add(count, &example);
        }
    }

    /// Counts a value of the wrong type and returns true if this row turns such values into NULL.
    #[cold]
    pub fn tolerate_bad_value(&self) -> bool {
        if self.bad_values_are_null {
            self.bad_values.add(1);
        }
        self.bad_values_are_null
    }

    #[inline]
    pub fn field(&self, slot: usize) -> &Field<'a> {
        const NULL: &Field<'static> = &Field::Value(Value::Null);
        self.fields.get(slot).unwrap_or(NULL)
    }
}

/// Why a record could not be decoded. Such a record is bad, whatever the plan would do with it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("the record has no value (it is a tombstone)")]
    NoValue,
    #[error("the value is not UTF-8 (byte {position})")]
    NotUtf8 { position: usize },
    #[error("the value is not JSON: {reason} at byte {position}")]
    Malformed {
        position: usize,
        reason: &'static str,
    },
    #[error("the value is JSON, but not an object")]
    NotAnObject,
    #[error("the value is nested more than {JSON_DEPTH_MAX} deep")]
    TooDeep,
    /// The only error that does not make the record bad: the schema must be fetched first.
    #[error("schema {id} has not been fetched")]
    NeedsSchema { id: i32 },
    #[error("{}", self.kind())]
    NoSchemaId,
    #[error("{}", self.kind())]
    UnknownSchema,
    #[error("{}", self.kind())]
    InvalidSchema,
    #[error("{}", self.kind())]
    NotOfSchema,
    /// A header line, a comment or a blank line. It is skipped without a dead letter.
    #[error("{}", self.kind())]
    NoData,
    /// The value is not of the declared format, for this reason.
    #[error("{0}")]
    Unfit(&'static str),
    /// A field cannot be read as its declared type. The message contains no data from the record.
    #[error("{0}")]
    NotOfType(Box<str>),
}

impl DecodeError {
    /// The kind of error without its position, for counting.
    pub fn kind(&self) -> &'static str {
        match self {
            DecodeError::NoValue => Fault::NoValue.text(),
            DecodeError::NotUtf8 { .. } => Fault::NotUtf8.text(),
            DecodeError::Malformed { .. } => Fault::NotJson.text(),
            DecodeError::NotAnObject => Fault::NotAnObject.text(),
            DecodeError::TooDeep => "the value is nested too deep",
            DecodeError::NeedsSchema { .. } => "the schema has not been fetched",
            DecodeError::NoSchemaId => Fault::NoSchemaId.text(),
            DecodeError::UnknownSchema => Fault::UnknownSchema.text(),
            DecodeError::InvalidSchema => Fault::InvalidSchema.text(),
            DecodeError::NotOfSchema => Fault::NotOfSchema.text(),
            DecodeError::NoData => "the value is a header line, a comment or a blank line",
            DecodeError::Unfit(reason) => reason,
            DecodeError::NotOfType(_) => "a field does not have its declared type",
        }
    }
}

/// The paths that a plan reads, as a tree that the decoder walks beside the JSON text.
#[derive(Clone, Debug)]
pub struct Projection {
    nodes: Vec<Node>,
    pub paths: Vec<Vec<PathStep>>,
    reads_headers: bool,
    /// True while compiling the arguments of an aggregate that skips bad values.
    pub is_in_aggregate: bool,
    /// The slots for which [`Projection::keep_json`] was called.
    kept_json: Vec<usize>,
    /// Resolves the names in expressions.
    pub naming: Naming,
}

#[derive(Clone, Debug, Default)]
pub struct Node {
    fields: Vec<(Box<str>, usize)>,
    /// Deeper descendants, each with the dotted key that leads to it. Shorter keys come first.
    dotted: Vec<(Box<str>, usize)>,
    elements: Vec<(u32, usize)>,
    slot: Option<usize>,
    /// Slots strictly below this node.
    below: Vec<usize>,
    /// True if the slot was requested more than once.
    is_shared: bool,
    /// True if a value that is not of its declared type makes the record unreadable.
    is_required: bool,
    /// True if the slot is read only as the event time; see [`Projection::note_time`].
    is_only_time: bool,
    /// See [`Projection::note_time_settings`].
    has_time_settings: bool,
    /// See [`Projection::keep_json`].
    keeps_json: bool,
}

impl Projection {
    /// Decodes one record into `row` and drops the row's former content.
    pub fn decode<'a>(
        &self,
        record: RecordInput<'a>,
        row: &mut Row<'a>,
    ) -> Result<(), DecodeError> {
        row.record = record;
        row.has_faults = false;
        if let Some(bytes) = record.value
            && row.layouts.decode(
                with_lookahead(bytes, row.batch),
                bytes.len(),
                &self.nodes,
                &mut row.fields,
                &mut Fields,
            )
        {
            return Ok(());
        }
        self.scan(record.value, row)
    }

    /// Decodes a value that matches no known layout with the scanner, and may learn its layout.
    fn scan<'a>(&self, value: Option<&'a [u8]>, row: &mut Row<'a>) -> Result<(), DecodeError> {
        row.layouts.note_clearing();
        row.fields.clear();
        row.fields
            .resize_with(self.paths.len(), || Field::Value(Value::Null));
        let bytes = value.ok_or(DecodeError::NoValue)?;
        if split_schema_id(bytes).is_ok() {
            return Err(DecodeError::Unfit(Fault::HasSchemaId.text()));
        }
        let mut notes = row.layouts.wants_notes().then(Notes::default);
        let mut scanner = json::Scanner::new(Source::of_bytes(bytes), &self.nodes, &mut row.fields)
            .with_notes(notes.as_mut());
        scanner
            .record()
            .map_err(|error| match std::str::from_utf8(bytes) {
                Ok(_) => error,
                Err(invalid) => DecodeError::NotUtf8 {
                    position: invalid.valid_up_to(),
                },
            })?;
        row.has_faults = scanner.has_faults;
        if let Some(notes) = notes.filter(|_| !row.has_faults) {
            row.layouts.learn(bytes, &notes, &self.nodes, &row.fields);
        }
        Ok(())
    }
}

/// The bytes of a key or header: a string if they are UTF-8, otherwise bytes.
pub fn text_or_bytes(bytes: Option<&[u8]>) -> Value<'_> {
    match bytes {
        None => Value::Null,
        Some(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => Value::String(Cow::Borrowed(text)),
            Err(_) => Value::Bytes(Cow::Borrowed(bytes)),
        },
    }
}

#[cfg(test)]
mod tests;
