//! `key_format`: reads the key of a record.
//!
//! A key with a single field is that field's value, so that `{"id":7}`, `"7"` and the eight bytes of
//! a long all find the row 7. A key with several fields is its JSON text, without white space.

use std::borrow::Cow;

use super::{Unread, json_of};
use crate::formats::decode::{
    DecodeError, Decoder, Field, PathStep, Projection, RecordInput, Row, Schemas, check_listable,
    children, text_at,
};
use crate::formats::format::Format;
use crate::types::value::Value;

/// See the top of this file.
#[derive(Clone, Debug)]
pub(crate) struct KeyReader {
    decoder: Decoder,
    /// Reads the member `v`.
    scalar: Projection,
}

impl KeyReader {
    pub fn new(format: &Format, of_values: &Projection, schemas: &Schemas) -> KeyReader {
        let mut scalar = Projection::default();
        scalar.slot(&[PathStep::Field("v".to_owned())]);
        KeyReader {
            decoder: Decoder::new(format, of_values.of_same_planner(), schemas),
            scalar,
        }
    }

    /// The key as expressions see it.
    pub fn value(&self, key: Option<&[u8]>) -> Result<Value<'static>, Unread> {
        let Some(key) = key else {
            return Ok(Value::Null);
        };
        let json = self.json(key)?;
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
    pub fn field(&self, key: Option<&[u8]>, path: &[PathStep]) -> Result<Value<'static>, Unread> {
        let json = key.map(|key| self.json(key)).transpose()?;
        let field = json.as_deref().and_then(|json| text_at(json, path));
        Ok(field.map_or(Value::Null, |json| self.of_json(json)))
    }

    fn json<'a>(&self, key: &'a [u8]) -> Result<Cow<'a, str>, Unread> {
        json_of(&self.decoder, key).map_err(|error| match error {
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
