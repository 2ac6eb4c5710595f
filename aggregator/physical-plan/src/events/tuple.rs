//! Tuples: the rows of a flow, each a single record or several joined records.
//!
//! ```text
//! tuple    position | has window u8, window | parts: count, each optional bytes
//! part     the columns of one input, in the order of their slots
//! column   a value (see value.rs), or u8 = 8 object, 9 array, 10 number out of range,
//!          11 path without a container, each with a text: length u32 LE, UTF-8
//! ```
//!
//! An object or array whose contents a function reads is encoded as a value, with tag 12 or 13.

use std::borrow::Cow;
use std::sync::Arc;

use smallvec::SmallVec;
use streamgauge_aggregates::accumulator::Position;
use streamgauge_aggregates::partial::{put_window, read_window};
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_optional_bytes, put_unsigned};
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_common::value::{Value, long_number, write_json_string};
use streamgauge_formats::decode::{Field, repaired};

use super::split_source;

const OBJECT: u8 = 8;
const ARRAY: u8 = 9;
const OUT_OF_RANGE: u8 = 10;
const NO_CONTAINER: u8 = 11;

/// The memory overhead of a part, excluding its columns.
const PART_BYTES: usize = 32;

#[derive(Clone, Debug)]
pub struct Tuple {
    /// The position of the tuple's latest record, ignoring table rows.
    pub position: Position,
    /// The window in which the tuple is joined, for window joins.
    pub window: Option<Window>,
    /// The encoded columns of each input; `None` if the input contributes no record.
    pub parts: SmallVec<Option<Arc<[u8]>>, 2>,
}

impl Tuple {
    /// The overhead of a single record in [`Tuple::bytes`].
    pub const SINGLE_BYTES: usize = size_of::<Tuple>() + PART_BYTES;

    #[inline]
    pub fn new(position: Position, columns: Arc<[u8]>) -> Tuple {
        let empty = Tuple {
            position,
            window: None,
            parts: SmallVec::new(),
        };
        empty.with_part(split_source(position.partition).0, columns)
    }

    pub fn time(&self) -> i64 {
        self.position.event_time
    }

    /// The columns of the last record.
    #[inline]
    pub fn last_part(&self) -> &[u8] {
        self.parts
            .last()
            .and_then(Option::as_deref)
            .unwrap_or_default()
    }

    /// Adds the record of a later input.
    pub fn with_part(mut self, input: usize, columns: Arc<[u8]>) -> Tuple {
        self.parts.resize(input, None);
        self.parts.push(Some(columns));
        self
    }

    /// Joins a tuple of a later input to this one.
    pub fn joined(&self, right: &Tuple) -> Tuple {
        let later = right.parts.iter().skip(self.parts.len());
        Tuple {
            position: self.position.max(right.position),
            window: self.window,
            parts: self.parts.iter().chain(later).cloned().collect(),
        }
    }

    /// Approximate memory use in bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        let parts = self.parts.iter().flatten();
        size_of::<Tuple>() + parts.map(|part| part.len() + PART_BYTES).sum::<usize>()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        self.position.encode(out);
        put_bool(out, self.window.is_some());
        if let Some(window) = self.window {
            put_window(out, window);
        }
        put_unsigned(out, self.parts.len() as u64);
        for part in &self.parts {
            put_optional_bytes(out, part.as_deref());
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Tuple, CodecError> {
        let position = Position::decode(reader)?;
        let window = reader.bool()?.then(|| read_window(reader)).transpose()?;
        let mut parts = SmallVec::new();
        for _ in 0..reader.count()? {
            parts.push(reader.optional_bytes()?.map(Arc::from));
        }
        Ok(Tuple {
            position,
            window,
            parts,
        })
    }
}

/// Decodes the first column of `part` into `field`, and advances `part`. Returns the column's JSON,
/// which is empty for a scalar.
#[inline(always)]
pub fn load_column<'a>(part: &mut &'a [u8], field: &mut Field<'a>) -> Option<&'a str> {
    if Value::decode_usual(
        part,
        #[inline(always)]
        |value| *field = Field::Value(value),
    ) {
        return Some("");
    }
    let json;
    (*field, json) = take_column(part)?;
    Some(json)
}

#[inline(never)]
fn take_column<'a>(part: &mut &'a [u8]) -> Option<(Field<'a>, &'a str)> {
    let (tag, rest) = part.split_first()?;
    if !(OBJECT..=NO_CONTAINER).contains(tag) {
        return Some(match Value::decode(part).ok()? {
            Value::List(Cow::Borrowed(json)) | Value::Object(Cow::Borrowed(json)) => {
                (Field::Nested(Cow::Borrowed(json)), json)
            }
            value => (Field::Value(value), ""),
        });
    }
    let (length, rest) = rest.split_first_chunk()?;
    let (text, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *part = rest;
    let text = std::str::from_utf8(text).ok()?;
    let field = match *tag {
        OBJECT => Field::Object,
        ARRAY => Field::Array,
        OUT_OF_RANGE => Field::NumberOutOfRange(text),
        _ => Field::NoContainer("a value of another kind"),
    };
    Some((field, text))
}

/// Appends a column. `json` is the text of an object or array, or empty if it is not needed.
pub(super) fn put_column(field: &Field<'_>, json: &str, out: &mut Vec<u8>) {
    let (tag, text) = match field {
        Field::Value(value) => return value.encode_typed(out),
        Field::Nested(json) => return Value::of_nested(Cow::Borrowed(json)).encode(out),
        Field::Instant(time) => return Value::String(timestamp_text(*time).into()).encode(out),
        Field::Object => (OBJECT, json),
        Field::Array => (ARRAY, json),
        Field::NumberOutOfRange(text) => (OUT_OF_RANGE, *text),
        Field::NoContainer(_) => (NO_CONTAINER, ""),
    };
    let text = valid_json(text);
    out.push(tag);
    out.extend_from_slice(&(text.len() as u32).to_le_bytes());
    out.extend_from_slice(text.as_bytes());
}

/// Repairs `text` so that results can embed it as JSON. Returns an empty string on failure.
fn valid_json(text: &str) -> Cow<'_, str> {
    if text.is_empty() {
        return Cow::Borrowed(text);
    }
    // Reformat numbers from CSV whose notation is not valid JSON.
    let number = || long_number(text).map(|value| Cow::Owned(value.to_text().to_string()));
    repaired(text.as_bytes())
        .or_else(number)
        .unwrap_or_default()
}

/// Writes a JSON object.
pub(crate) struct JsonObject(String);

impl JsonObject {
    #[inline]
    pub fn new() -> JsonObject {
        let mut text = String::with_capacity(128);
        text.push('{');
        JsonObject(text)
    }

    /// Begins a member. The caller appends its value.
    pub fn member(&mut self, name: &str) -> &mut String {
        if self.0.len() > 1 {
            self.0.push(',');
        }
        write_json_string(name, &mut self.0);
        self.0.push(':');
        &mut self.0
    }

    pub fn finish(mut self) -> Vec<u8> {
        self.0.push('}');
        self.0.into_bytes()
    }
}
