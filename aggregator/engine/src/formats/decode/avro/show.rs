//! A whole Avro value as JSON, with the values that expressions see.

use super::scalar::{Blocks, Budget, Scalar, bytes, choose};
use crate::formats::decode::JSON_DEPTH_MAX;
use crate::formats::decode::binary::Input;
use crate::formats::schema::avro::{Schema, Type, TypeId};
use crate::types::value::write_json_string;

/// `None` if the payload does not fit the schema, or if the text grows past `bytes_max`.
pub(crate) fn to_json(schema: &Schema, payload: &[u8], bytes_max: usize) -> Option<String> {
    let (json, rest) = split_json(schema, payload, bytes_max)?;
    rest.is_empty().then_some(json)
}

/// Converts the first of several Avro values to JSON, and returns the bytes after it.
pub fn split_json<'a>(
    schema: &'a Schema,
    payload: &'a [u8],
    bytes_max: usize,
) -> Option<(String, &'a [u8])> {
    let mut writer = Writer {
        schema,
        input: Input(payload),
        budget: Budget::of(payload),
        json: String::new(),
        bytes_max,
    };
    writer.value(schema.root(), 0)?;
    Some((writer.json, writer.input.0))
}

struct Writer<'a> {
    schema: &'a Schema,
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
            Type::Record { fields, .. } => {
                self.json.push('{');
                for field in fields {
                    self.member(&field.name, field.type_id, depth)?;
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
                field.write_json(&mut self.json)?;
            }
        }
        Some(())
    }

    fn member(&mut self, name: &str, id: TypeId, depth: usize) -> Option<()> {
        self.separate();
        write_json_string(name, &mut self.json);
        self.json.push(':');
        self.value(id, depth + 1)
    }

    fn separate(&mut self) {
        if !self.json.ends_with(['{', '[']) {
            self.json.push(',');
        }
    }
}
