//! Converts an OTLP request from JSON to protobuf, in one pass.
//!
//! Besides what OTLP specifies, this accepts what protobuf's generic JSON printers write: names
//! with underscores, enums by name and ids in base64. Unknown fields are skipped.

use std::fmt;

use base64::Engine;
use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::Signal;
use super::logs::SEVERITIES;
use super::schema::{self, Field, Type};
use super::wire::{FIXED_64, LENGTH, VARINT, put_bytes, put_tag, put_varint};
use crate::Error;
use crate::json::{BASE64, content, parts};

/// The length of a nested message is a varint that is padded to this size and filled in afterwards.
const LENGTH_BYTES: usize = 5;

pub(crate) fn from_json(json: &str, signal: Signal, bytes_max: usize) -> Result<Vec<u8>, Error> {
    let mut out = Output {
        bytes: Vec::new(),
        bytes_max,
    };
    let mut input = serde_json::Deserializer::from_str(json);
    // The Collector's file exporter writes a request per line. In protobuf, they merge into one.
    loop {
        let request = Nested {
            fields: schema::request(signal),
            number: None,
            out: &mut out,
        };
        match request.deserialize(&mut input) {
            _ if out.bytes.len() > bytes_max => return Err(Error::Decompressed { bytes_max }),
            Err(error) => {
                let mut reason = error.to_string();
                // The error may quote a string of any length.
                if reason.len() > 300 {
                    reason = format!("unexpected value at line {}", error.line());
                }
                let reason = format!("the body is not valid OTLP JSON: {reason}");
                return Err(Error::Invalid(reason));
            }
            Ok(()) if input.end().is_ok() => return Ok(out.bytes),
            Ok(()) => {}
        }
    }
}

struct Output {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl Output {
    fn check<E: de::Error>(&self) -> Result<(), E> {
        match self.bytes.len() > self.bytes_max {
            true => Err(E::custom("too large")),
            false => Ok(()),
        }
    }
}

/// Converts a message, or an array of messages.
struct Nested<'o> {
    fields: &'static [Field],
    /// The field that holds the message. The request has none.
    number: Option<u32>,
    out: &'o mut Output,
}

impl<'de> DeserializeSeed<'de> for Nested<'_> {
    type Value = ();

    fn deserialize<D: de::Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        self.out.check()?;
        match self.number {
            Some(_) => input.deserialize_any(self),
            None => input.deserialize_map(self),
        }
    }
}

impl<'de> Visitor<'de> for Nested<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.fields.iter().map(|(name, ..)| *name).take(3);
        let names = names.collect::<Vec<_>>().join(", ");
        write!(formatter, "an object with members such as {names}")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        loop {
            let element = Nested {
                out: &mut *self.out,
                ..self
            };
            if elements.next_element_seed(element)?.is_none() {
                return Ok(());
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let out = self.out;
        if let Some(number) = self.number {
            put_tag(&mut out.bytes, number, LENGTH);
            out.bytes.extend_from_slice(&[0; LENGTH_BYTES]);
        }
        let start = out.bytes.len();
        let (mut has_known, mut has_unknown) = (false, false);
        while let Some(name) = members.next_key::<&RawValue>()? {
            let name = content(name.get());
            let field = self.fields.iter().find(|(known, ..)| is_same(known, &name));
            has_known |= field.is_some();
            let Some(&(name, number, kind)) = field else {
                has_unknown = true;
                members.next_value::<IgnoredAny>()?;
                continue;
            };
            let fields = match kind {
                Type::Nested(fields) => fields,
                Type::Any => schema::ANY_VALUE,
                _ => {
                    let value = members.next_value::<&RawValue>()?.get();
                    put_scalars(out, (name, number, kind), value)?;
                    continue;
                }
            };
            members.next_value_seed(Nested {
                fields,
                number: Some(number),
                out,
            })?;
        }
        if self.number.is_some() {
            let length = out.bytes.len() - start;
            let varint = out.bytes[start - LENGTH_BYTES..start].iter_mut();
            for (at, byte) in varint.enumerate() {
                *byte = (length >> (7 * at)) as u8 & 0x7f | u8::from(at + 1 < LENGTH_BYTES) << 7;
            }
        } else if let Some((name, ..)) = self.fields.first().filter(|_| has_unknown && !has_known) {
            // This is another signal, or no OTLP. Skipping it all would lose data silently.
            return Err(de::Error::missing_field(name));
        }
        Ok(())
    }
}

/// Whether `name` is `known`, in camel case or with underscores.
fn is_same(known: &str, name: &str) -> bool {
    let letters = name.bytes().filter(|byte| *byte != b'_');
    let lower = |byte: u8| byte.to_ascii_lowercase();
    name.len() <= 2 * known.len() && letters.map(lower).eq(known.bytes().map(lower))
}

/// Converts a scalar, or an array of scalars.
fn put_scalars<E: de::Error>(out: &mut Output, field: Field, value: &str) -> Result<(), E> {
    let (name, number, kind) = field;
    let mut put = |value: &str| {
        put_scalar(&mut out.bytes, number, kind, value).ok_or_else(|| {
            let shown = &value[..value.floor_char_boundary(60)];
            E::custom(format_args!("{name} cannot be {shown}"))
        })?;
        out.check()
    };
    match value {
        "null" => Ok(()),
        _ if value.starts_with('[') && matches!(name, "bucketCounts" | "explicitBounds") => {
            parts(value).try_for_each(put)
        }
        _ => put(value),
    }
}

/// Returns `None` if the JSON value is not one of this type.
fn put_scalar(out: &mut Vec<u8>, number: u32, kind: Type, value: &str) -> Option<()> {
    let text = content(value);
    let string = || value.starts_with('"').then_some(&*text);
    let last_word = || text.rsplit('_').next();
    let (wire_type, bits) = match kind {
        Type::Nested(_) | Type::Any => return None,
        Type::Text => return string().map(|text| put_bytes(out, number, text.as_bytes())),
        Type::Base64 => return base64(string()?).map(|bytes| put_bytes(out, number, &bytes)),
        Type::Id(bytes) => return id(string()?, bytes).map(|id| put_bytes(out, number, &id)),
        Type::Bool => (VARINT, text.parse::<bool>().ok()?.into()),
        Type::Enum(names) => {
            let named = || position(names, last_word()?);
            (VARINT, text.parse().ok().or_else(named)?)
        }
        Type::Severity => {
            let named = || severity(last_word()?);
            (VARINT, text.parse().ok().or_else(named)?)
        }
        Type::Int64 => (VARINT, integer::<i64>(&text)?.cast_unsigned()),
        Type::Uint64 => (VARINT, integer(&text)?),
        Type::Sint32 => {
            let value = i64::from(integer::<i32>(&text)?);
            (VARINT, (value << 1 ^ value >> 63).cast_unsigned())
        }
        Type::Fixed64 => (FIXED_64, integer(&text)?),
        Type::Sfixed64 => (FIXED_64, integer::<i64>(&text)?.cast_unsigned()),
        Type::Double => (FIXED_64, text.parse::<f64>().ok()?.to_bits()),
    };
    put_tag(out, number, wire_type);
    match wire_type {
        VARINT => put_varint(out, bits),
        _ => out.extend_from_slice(&bits.to_le_bytes()),
    }
    Some(())
}

/// An integer, which may be written like `1.0` or `1.7e18`.
fn integer<T: TryFrom<i128>>(text: &str) -> Option<T> {
    let whole = || {
        Some(
            text.parse()
                .ok()
                .filter(|value: &f64| value.fract() == 0.0)? as i128,
        )
    };
    text.parse().ok().or_else(whole)?.try_into().ok()
}

fn position(names: &[&str], word: &str) -> Option<u64> {
    let mut names = names.iter();
    Some(names.position(|name| name.eq_ignore_ascii_case(word))? as u64)
}

/// The number of a severity such as `INFO` or `INFO2`.
fn severity(word: &str) -> Option<u64> {
    let (name, step) = word.split_at(word.trim_end_matches(['2', '3', '4']).len());
    match name {
        "UNSPECIFIED" => Some(0),
        _ => Some(4 * position(&SEVERITIES, name)? + u64::from(step.parse::<u8>().unwrap_or(1))),
    }
}

fn base64(text: &str) -> Option<Vec<u8>> {
    let url_safe = || BASE64.decode(text.replace('-', "+").replace('_', "/")).ok();
    BASE64.decode(text).ok().or_else(url_safe)
}

/// An id in hexadecimal, or else in base64. An empty one is absent.
fn id(text: &str, bytes: usize) -> Option<Vec<u8>> {
    if text.len() == 2 * bytes {
        let number = u128::from_str_radix(text, 16).ok()?;
        return Some(number.to_be_bytes().get(16 - bytes..)?.to_vec());
    }
    base64(text).filter(|id| id.is_empty() || id.len() == bytes)
}
