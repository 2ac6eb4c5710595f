//! `key_format`: reads the key of a record.
//!
//! A key with a single field is read as that field's value, so that `{"id":7}`, `"7"` and the eight
//! bytes of a long all match the row with key 7. A key with several fields is read as its JSON
//! text, without white space.
//!
//! A join needs no `key_format`, because the encodings of Kafka's usual serializers are detected.

use std::borrow::Cow;

use serde::de::IgnoredAny;
use streamgauge_common::value::Value;

use super::{Unread, json_of};
use crate::decode::change::KeyDecoder;
use crate::decode::{
    DecodeError, Decoder, Field, PathStep, Projection, RecordInput, Row, Schemas, check_listable,
    children, split_schema_id, text_at, text_or_bytes,
};
use crate::format::Format;
use crate::source::Source;

#[derive(Clone, Debug)]
pub struct KeyReader {
    encoding: Encoding,
    /// Reads the member `v` of `{"v":…}`, in which a JSON scalar is wrapped to decode it.
    scalar: Projection,
}

#[derive(Clone, Debug)]
enum Encoding {
    Declared(Box<Decoder>),
    /// Detected for each key: JSON, a value with a schema id, a big-endian integer, or else text.
    Detected(Box<KeyDecoder>, Schemas),
}

impl KeyReader {
    pub fn new(format: &Format, of_values: &Projection, schemas: &Schemas) -> KeyReader {
        let decoder = Decoder::new(format, of_values.of_same_planner(), schemas);
        KeyReader::of(Encoding::Declared(Box::new(decoder)))
    }

    /// Creates a reader that detects the encoding of each key, for a source without `key_format`.
    pub fn detecting(source: &Source, schemas: &Schemas) -> Option<KeyReader> {
        // `Avro` here covers any key with a schema id: its schema decides how it is read, whatever
        // the format of the values.
        let with_ids = Source {
            key_format: Some(Format::Avro),
            ..source.clone()
        };
        let decoder = Box::new(KeyDecoder::new(&with_ids, schemas)?);
        Some(KeyReader::of(Encoding::Detected(decoder, schemas.clone())))
    }

    fn of(encoding: Encoding) -> KeyReader {
        let mut scalar = Projection::default();
        scalar.slot(&[PathStep::Field("v".to_owned())]);
        KeyReader { encoding, scalar }
    }

    /// Decodes a key into the value that expressions read.
    pub fn value(&self, key: Option<&[u8]>) -> Result<Value<'static>, Unread> {
        let Some(key) = key else {
            return Ok(Value::Null);
        };
        let Some(json) = self.json(key)? else {
            return Ok(text_or_bytes(Some(key)).into_owned());
        };
        let mut json = json.trim();
        check_listable(json.as_bytes()).map_err(|error| error.kind())?;
        while json.starts_with('{')
            && let Some([(_, only)]) = children(json).as_deref()
        {
            json = only;
        }
        Ok(self.of_json(json))
    }

    /// A field of the key; NULL if it has none at this path.
    #[inline]
    pub fn field(&self, key: Option<&[u8]>, path: &[PathStep]) -> Result<Value<'static>, Unread> {
        let json = key.map(|key| self.json(key)).transpose()?.flatten();
        let field = json.as_deref().and_then(|json| text_at(json, path));
        Ok(field.map_or(Value::Null, |json| self.of_json(json)))
    }

    /// Converts a key to JSON. `None` if it is detected as plain text or bytes.
    fn json<'a>(&self, key: &'a [u8]) -> Result<Option<Cow<'a, str>>, Unread> {
        let decoder = match &self.encoding {
            Encoding::Declared(decoder) => decoder,
            Encoding::Detected(decoder, schemas) => {
                return Ok(detected(decoder, schemas, key)?.map(Cow::Owned));
            }
        };
        json_of(decoder, key)
            .map(Some)
            .map_err(|error| match error {
                DecodeError::NeedsSchema { .. } => error.into(),
                error => format!(
                    "key_format: {}",
                    error.kind().replace("the value", "the key")
                )
                .into(),
            })
    }

    fn of_json(&self, json: &str) -> Value<'static> {
        let object = format!("{{\"v\":{json}}}");
        let record = RecordInput {
            value: Some(object.as_bytes()),
            ..RecordInput::default()
        };
        let mut row = Row::new();
        if !json.starts_with(['{', '['])
            && self.scalar.decode(record, &mut row).is_ok()
            && let Field::Value(value) = row.field(0)
        {
            return value.clone().into_owned();
        }
        let compact = serde_json::from_str::<serde_json::Value>(json);
        Value::String(
            compact
                .map_or_else(|_| json.to_owned(), |json| json.to_string())
                .into(),
        )
    }
}

/// Detects the encoding of a key and converts it to JSON. `None` for plain text or bytes.
fn detected(
    decoder: &KeyDecoder,
    schemas: &Schemas,
    key: &[u8],
) -> Result<Option<String>, DecodeError> {
    let is_json = |text: &&str| {
        text.starts_with(['{', '"']) && serde_json::from_str::<IgnoredAny>(text).is_ok()
    };
    // A long may begin like a schema id. Read eight bytes as a long if that schema is not for these
    // keys.
    let is_long = || {
        key.len() == size_of::<i64>()
            && split_schema_id(key).is_ok_and(|(id, _)| schemas.is_of_other_records(id))
    };
    if let Cow::Owned(json) = decoder.identity(key)?
        && !is_long()
    {
        return Ok(String::from_utf8(json).ok());
    }
    let text = str::from_utf8(key).ok();
    if let Some(text) = text.filter(|it| !it.contains(char::is_control) || is_json(it)) {
        return Ok(Some(text).filter(is_json).map(str::to_owned));
    }
    let integer = key.try_into().map(i32::from_be_bytes).map(i64::from);
    let integer = integer.or_else(|_| key.try_into().map(i64::from_be_bytes));
    Ok(integer.ok().map(|it| it.to_string()))
}
