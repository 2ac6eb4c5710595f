//! The identity of a row in a changelog: the content of its record's key, without its schema.

use std::borrow::Cow;

use super::Object;
use crate::decode::{
    DecodeError, Decoder, Projection, Schemas, check_listable, compact, connect, repaired,
    split_schema_id,
};
use crate::format::Format;
use crate::source::Source;

/// Decodes keys in JSON, with or without Connect's envelope, and keys with a schema id.
#[derive(Clone, Debug)]
pub struct KeyDecoder {
    connect: connect::Reader,
    /// Set if the keys, or else the values, have schema ids.
    by_schema: Option<Decoder>,
}

impl KeyDecoder {
    /// `None` if the keys are declared as texts or numbers.
    pub fn new(source: &Source, schemas: &Schemas) -> Option<KeyDecoder> {
        if matches!(source.key_format, Some(Format::Plain(_))) {
            return None;
        }
        let format = source.key_format.as_ref().unwrap_or(&source.format);
        let has_ids = matches!(format, Format::Avro | Format::Protobuf | Format::JsonSchema);
        Some(KeyDecoder {
            connect: connect::Reader::new(&Projection::default()),
            by_schema: has_ids.then(|| Decoder::new(format, Projection::default(), schemas)),
        })
    }

    /// Canonical JSON, or the bytes of any other key. Fails only if a schema must be fetched.
    #[inline]
    pub fn identity<'k>(&self, key: &'k [u8]) -> Result<Cow<'k, [u8]>, DecodeError> {
        let is_canonical = || !key.iter().any(|byte| b", \\\t\r\n".contains(byte));
        let json = match (key.trim_ascii_start().first(), &self.by_schema) {
            (Some(b'{'), _) if !is_canonical() => self.of_json(key),
            (Some(0), Some(decoder)) => of_schema(decoder, key)?,
            _ => None,
        };
        Ok(json.map_or(key.into(), |json| json.into_bytes().into()))
    }

    fn of_json(&self, key: &[u8]) -> Option<String> {
        check_listable(key).ok()?;
        let json = repaired(std::str::from_utf8(key).ok()?.as_bytes())?;
        let object = Object::of(&json);
        let schema = object.get("schema");
        if !object.has("payload") || schema.is_some_and(|it| !it.starts_with('{')) {
            return Some(object.into_canonical());
        }
        Some(canonical(&self.connect.to_json(json.as_bytes()).ok()?))
    }
}

/// A binary number or UUID may begin with a zero byte too. Its id is implausible or unknown, or the
/// schema finds nothing in the bytes after it.
fn of_schema(decoder: &Decoder, key: &[u8]) -> Result<Option<String>, DecodeError> {
    const EMPTY_MESSAGE_BYTES: usize = 6;
    if !matches!(split_schema_id(key), Ok((1..0x100_0000, _))) {
        return Ok(None);
    }
    let json = match decoder.to_json(key) {
        Err(error @ DecodeError::NeedsSchema { .. }) => return Err(error),
        json => json.ok(),
    };
    let start = key.get(..EMPTY_MESSAGE_BYTES).filter(|start| *start != key);
    let empty = start.and_then(|start| decoder.to_json(start).ok());
    let json = json.filter(|json| Some(json) != empty.as_ref());
    Ok(json.map(|json| canonical(&json)))
}

fn canonical(json: &str) -> String {
    match json.starts_with('{') {
        true => Object::of(json).into_canonical(),
        false => compact(json.as_bytes()),
    }
}
