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
    /// The decoder for keys with a schema id, if the key format (by default the value's) has ids.
    by_schema: Option<Decoder>,
}

impl KeyDecoder {
    /// The decoder for a source's keys; `None` if they are declared as plain strings or numbers.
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

    /// The key as canonical JSON if it decodes, else its bytes. Fails only if a schema must be
    /// fetched.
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

/// Decodes a key with a schema id to canonical JSON. A binary number or UUID may begin with a zero
/// byte too, so this returns `None` if the id is implausible or unknown, or the rest decodes to an
/// empty message.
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
