//! Converts an OTLP request from JSON to protobuf, in one pass.
//!
//! Besides what OTLP specifies, this accepts what protobuf's generic JSON printers write: names
//! with underscores, enums by name and ids in base64. Unknown fields are skipped.
//!
//! A value of the wrong type rejects the innermost item or group of items that contains it.

use std::fmt;

use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor};
use serde_json::value::RawValue;

use super::Signal;
use super::rejected::{Place, Rejected};
use super::scalars::put_scalar;
use super::schema::{self, Field, Type};
use super::wire::{LENGTH, put_tag};
use super::writer::DEPTH_MAX;
use crate::Error;
use crate::json::{content, parts};

/// The size reserved for a nested message's length, a padded varint that is filled in afterwards.
const LENGTH_BYTES: usize = 5;
/// The depth at which a value gets a fresh parser. `serde_json` allows only 128 levels of nesting,
/// and each level of an OTLP map takes four.
const DEPTH_OF_NEW_PARSER: usize = DEPTH_MAX / 2;

/// Returns the request in protobuf, and a summary of the items that could not be converted.
pub(crate) fn from_json(
    json: &str,
    signal: Signal,
    bytes_max: usize,
) -> Result<(Vec<u8>, Option<Rejected>), Error> {
    let mut out = Output {
        bytes: Vec::new(),
        bytes_max,
        signal,
        items: 0,
        error: None,
        rejected: None,
        has_unknown_request: false,
    };
    let mut input = serde_json::Deserializer::from_str(json);
    // Loop, because the Collector's file exporter writes one request per line. Concatenated
    // protobuf messages merge into one.
    loop {
        let request = Nested {
            field: ("", 0, Type::Group("request", schema::request(signal))),
            depth: 0,
            out: &mut out,
        };
        match de::Deserializer::deserialize_map(&mut input, Request(request)) {
            _ if out.bytes.len() > bytes_max => return Err(Error::Decompressed { bytes_max }),
            Err(error) => {
                let mut reason = error.to_string();
                // Replace a long message, since serde may quote a string of any length.
                if reason.len() > 300 {
                    reason = format!("unexpected value at line {}", error.line());
                }
                let reason = format!("the body is not valid OTLP JSON: {reason}");
                return Err(Error::Invalid(reason));
            }
            Ok(()) if input.end().is_ok() => return Ok(out.finish()),
            Ok(()) => {}
        }
    }
}

/// Detects the signal from the name of the JSON object's first member, such as `resourceLogs`.
pub(super) fn signal_of_json(json: &[u8]) -> Option<Signal> {
    let members = json.trim_ascii_start().strip_prefix(b"{")?;
    let name = members.trim_ascii_start().strip_prefix(b"\"resource")?;
    let rest = name.iter().take(10).position(|byte| *byte == b'"')?;
    let name = format!("resource{}", String::from_utf8_lossy(name.get(..rest)?));
    let mut signals = [Signal::Logs, Signal::Traces, Signal::Metrics].into_iter();
    signals.find(|signal| find(schema::request(*signal), &name).is_some())
}

struct Output {
    bytes: Vec<u8>,
    bytes_max: usize,
    signal: Signal,
    /// The number of items in `bytes`.
    items: usize,
    /// The first error in the innermost item or group that is being converted.
    error: Option<Error>,
    rejected: Option<Rejected>,
    /// True if a request had members, but none that this signal defines.
    has_unknown_request: bool,
}

impl Output {
    /// Returns the protobuf and the rejected items. OTLP ignores unknown names, but a request with
    /// only unknown names gets a warning, as a rejection of zero items.
    fn finish(self) -> (Vec<u8>, Option<Rejected>) {
        let own = schema::request(self.signal).first();
        let warning = own.filter(|_| self.has_unknown_request).map(|(name, ..)| {
            let reason = format!("the body has no {name}, and is ignored; send OTLP's JSON");
            let cause = Error::Invalid(reason);
            Rejected { items: 0, cause }
        });
        (self.bytes, self.rejected.or(warning))
    }

    fn check<E: de::Error>(&self) -> Result<(), E> {
        match self.bytes.len() > self.bytes_max {
            true => Err(E::custom("too large")),
            false => Ok(()),
        }
    }

    fn note_misfit(&mut self, (name, _, kind): Field, value: &str) {
        self.error.get_or_insert_with(|| {
            let (shown, expected) = (&value[..value.floor_char_boundary(60)], kind.expected());
            Error::Invalid(format!("has {shown} as its {name}; send {expected}"))
        });
    }

    /// Converts a scalar, or an array of scalars.
    fn put_scalars<E: de::Error>(&mut self, field: Field, value: &str) -> Result<(), E> {
        let (name, number, kind) = field;
        let mut put = |value: &str| {
            if put_scalar(&mut self.bytes, number, kind, value).is_none() {
                self.note_misfit(field, value);
            }
            self.check()
        };
        match value {
            "null" => Ok(()),
            _ if value.starts_with('[') && matches!(name, "bucketCounts" | "explicitBounds") => {
                parts(value).try_for_each(put)
            }
            _ => put(value),
        }
    }
}

/// Converts the outermost object.
struct Request<'o>(Nested<'o>);

impl<'de> Visitor<'de> for Request<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(formatter)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<(), A::Error> {
        let (mut has_any, mut has_own, mut has_other) = (false, false, false);
        while let Some(name) = members.next_key::<&RawValue>()? {
            has_any = true;
            let name = content(name.get());
            for signal in [Signal::Logs, Signal::Traces, Signal::Metrics] {
                let is_named = find(schema::request(signal), &name).is_some();
                has_own |= is_named && signal == self.0.out.signal;
                has_other |= is_named && signal != self.0.out.signal;
            }
            self.0.put_member(&name, &mut members)?;
        }
        self.0.out.has_unknown_request |= has_any && !has_own;
        match schema::request(self.0.out.signal) {
            // The request was sent to another signal's route. Fail rather than lose its data
            // silently.
            [(name, ..), ..] if has_other && !has_own => Err(de::Error::missing_field(name)),
            _ => Ok(()),
        }
    }
}

/// Converts a message, or an array of messages.
struct Nested<'o> {
    /// The field that holds the message.
    field: Field,
    /// The number of `AnyValue`s that enclose the message's members.
    depth: usize,
    out: &'o mut Output,
}

impl Nested<'_> {
    fn put_message<'de, A: MapAccess<'de>>(&mut self, mut members: A) -> Result<(), A::Error> {
        put_tag(&mut self.out.bytes, self.field.1, LENGTH);
        self.out.bytes.extend_from_slice(&[0; LENGTH_BYTES]);
        let start = self.out.bytes.len();
        while let Some(name) = members.next_key::<&RawValue>()? {
            self.put_member(&content(name.get()), &mut members)?;
        }
        let length = self.out.bytes.len() - start;
        let varint = self.out.bytes[start - LENGTH_BYTES..start].iter_mut();
        for (at, byte) in varint.enumerate() {
            *byte = (length >> (7 * at)) as u8 & 0x7f | u8::from(at + 1 < LENGTH_BYTES) << 7;
        }
        Ok(())
    }

    fn put_member<'de, A: MapAccess<'de>>(
        &mut self,
        name: &str,
        members: &mut A,
    ) -> Result<(), A::Error> {
        let fields = self.field.2.fields().unwrap_or_default();
        // Skip deeper values: one level past the limit is enough for the writer to reject the item.
        let Some(field) = find(fields, name).filter(|_| self.depth <= DEPTH_MAX + 1) else {
            return members.next_value::<IgnoredAny>().map(drop);
        };
        if field.2.fields().is_none() {
            let value = members.next_value::<&RawValue>()?;
            return self.out.put_scalars(field, value.get());
        }
        let is_value = matches!(field.2, Type::Any);
        let nested = Nested {
            field,
            depth: self.depth + usize::from(is_value),
            out: &mut *self.out,
        };
        if is_value && self.depth == DEPTH_OF_NEW_PARSER {
            let value = members.next_value::<&RawValue>()?;
            return nested.deserialize(value).map_err(de::Error::custom);
        }
        if let Type::Optional(_) = field.2 {
            let (bytes_before, error) = (nested.out.bytes.len(), nested.out.error.take());
            members.next_value_seed(nested)?;
            if std::mem::replace(&mut self.out.error, error).is_some() {
                self.out.bytes.truncate(bytes_before);
            }
            return Ok(());
        }
        members.next_value_seed(nested)
    }

    /// Handles a scalar where a message is expected. If that is an item or a group, the whole
    /// request fails, because the number of rejected items would be unknown.
    fn misfit<E: de::Error>(self, found: Unexpected<'_>, kind: &str) -> Result<(), E> {
        if let Type::Group(..) | Type::Item(_) = self.field.2 {
            return Err(E::invalid_type(found, &self));
        }
        self.out.note_misfit(self.field, kind);
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Nested<'_> {
    type Value = ();

    fn deserialize<D: de::Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        self.out.check()?;
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Nested<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.field.2.expected())
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<(), E> {
        self.misfit(Unexpected::Bool(value), "a boolean")
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<(), E> {
        self.misfit(Unexpected::Signed(value), "a number")
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<(), E> {
        self.misfit(Unexpected::Unsigned(value), "a number")
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<(), E> {
        self.misfit(Unexpected::Float(value), "a number")
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<(), E> {
        self.misfit(Unexpected::Str(value), "a string")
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

    fn visit_map<A: MapAccess<'de>>(mut self, members: A) -> Result<(), A::Error> {
        let shared = match self.field.2 {
            Type::Group(name, _) => Some(name),
            Type::Item(_) => None,
            _ => return self.put_message(members),
        };
        let (bytes_before, items_before) = (self.out.bytes.len(), self.out.items);
        let outer_error = self.out.error.take();
        self.out.items += usize::from(shared.is_none());
        self.put_message(members)?;

        let out = self.out;
        if let Some(error) = std::mem::replace(&mut out.error, outer_error) {
            let place = Place {
                signal: out.signal,
                position: items_before + 1,
                shared,
            };
            Rejected::add(&mut out.rejected, out.items - items_before, &place, &error);
            out.bytes.truncate(bytes_before);
            out.items = items_before;
        }
        Ok(())
    }
}

/// The field with this name, in camel case or with underscores.
fn find(fields: &[Field], name: &str) -> Option<Field> {
    let lower = |byte: u8| byte.to_ascii_lowercase();
    fields.iter().copied().find(|(known, ..)| {
        let letters = name.bytes().filter(|byte| *byte != b'_');
        name.len() <= 2 * known.len() && letters.map(lower).eq(known.bytes().map(lower))
    })
}
