//! Converts a whole Avro value to JSON, with the same field values that expressions read.

use streamgauge_common::value::write_json_string;

use super::scalar::{Blocks, Budget, Scalar, bytes, choose};
use crate::decode::JSON_DEPTH_MAX;
use crate::decode::binary::Input;
use crate::schema::avro::{Origin, ReaderField, Schema, Type, TypeId};

/// Converts `payload` to JSON. `None` if it does not match the schema, or exceeds `bytes_max`.
pub(crate) fn to_json(schema: &Schema, payload: &[u8], bytes_max: usize) -> Option<String> {
    let (json, rest) = write(schema, schema.root(), payload, bytes_max, false)?;
    rest.is_empty().then_some(json)
}

/// Like [`to_json`], with the names and the defaults of the subject's latest version.
pub(crate) fn to_reader_json(schema: &Schema, payload: &[u8], bytes_max: usize) -> Option<String> {
    let (json, rest) = write(schema, schema.root(), payload, bytes_max, true)?;
    rest.is_empty().then_some(json)
}

/// Converts the first of several Avro values to JSON, and returns the bytes after it.
pub fn split_json<'a>(
    schema: &'a Schema,
    payload: &'a [u8],
    bytes_max: usize,
) -> Option<(String, &'a [u8])> {
    write(schema, schema.root(), payload, bytes_max, true)
}

fn write<'a>(
    schema: &'a Schema,
    id: TypeId,
    payload: &'a [u8],
    bytes_max: usize,
    is_resolved: bool,
) -> Option<(String, &'a [u8])> {
    let mut writer = Writer {
        schema,
        is_resolved,
        input: Input(payload),
        budget: Budget::of(payload),
        json: String::new(),
        bytes_max,
    };
    writer.value(id, 0)?;
    Some((writer.json, writer.input.0))
}

struct Writer<'a> {
    schema: &'a Schema,
    /// True to resolve the value against the subject's latest version; false to show it as written.
    is_resolved: bool,
    input: Input<'a>,
    budget: Budget,
    json: String,
    bytes_max: usize,
}

impl Writer<'_> {
    fn value(&mut self, id: TypeId, depth: usize) -> Option<()> {
        self.budget.spend()?;
        if depth > JSON_DEPTH_MAX || self.json.len() > self.bytes_max {
            return None;
        }
        let mut blocks = Blocks::default();
        match self.schema.get(id) {
            Type::Union(branches) => {
                let branch = choose(&mut self.input, branches)?;
                self.value(*branch, depth)?;
            }
            Type::Enum { symbols, .. } => {
                write_json_string(choose::<String>(&mut self.input, symbols)?, &mut self.json)
            }
            Type::Record { fields, .. } if self.schema.logical(id).is_none() => {
                let is_resolved = self.is_resolved;
                let latest = self.schema.reader_fields(id).iter();
                let latest = latest.filter(|it| it.is_latest && is_resolved);
                self.json.push('{');
                for (at, field) in fields.iter().enumerate() {
                    let is_it =
                        |it: &&ReaderField| matches!(it.origin, Origin::Renamed(of) if of == at);
                    let name = latest
                        .clone()
                        .find(is_it)
                        .map_or(&field.name, |it| &it.name);
                    self.member(name, field.type_id, depth)?;
                }
                for field in latest {
                    if let Origin::Default(schema, id, encoded) = &field.origin {
                        self.name(&field.name);
                        self.json += &write(schema, *id, encoded, self.bytes_max, true)?.0;
                    }
                }
                self.json.push('}');
            }
            Type::Map(item) => {
                self.json.push('{');
                while blocks.has_next(&mut self.input)? {
                    let key = std::str::from_utf8(bytes(&mut self.input, None)?).ok()?;
                    self.member(key, *item, depth)?;
                }
                self.json.push('}');
            }
            Type::Array(item) => {
                self.json.push('[');
                while blocks.has_next(&mut self.input)? {
                    self.separate();
                    self.value(*item, depth + 1)?;
                }
                self.json.push(']');
            }
            _ => {
                let field = Scalar::of(self.schema, id)?.read(&mut self.input)?;
                field.write_decoded(self.is_resolved, &mut self.json)?;
            }
        }
        Some(())
    }

    fn member(&mut self, name: &str, id: TypeId, depth: usize) -> Option<()> {
        self.name(name);
        self.value(id, depth + 1)
    }

    fn name(&mut self, name: &str) {
        self.separate();
        write_json_string(name, &mut self.json);
        self.json.push(':');
    }

    fn separate(&mut self) {
        if !self.json.ends_with(['{', '[']) {
            self.json.push(',');
        }
    }
}
