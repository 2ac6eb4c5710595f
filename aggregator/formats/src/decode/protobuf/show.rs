//! Converts a whole Protobuf message to JSON, with the values that expressions read.

use std::collections::BTreeMap;

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};
use streamgauge_common::value::write_json_string;

use super::wire::{Entries, Raw, Scalar, declared_default, wire_type};
use super::{as_written, find_message, in_version};
use crate::decode::JSON_DEPTH_MAX;
use crate::decode::binary::Input;

/// Converts `payload` to JSON. `None` if it does not fit the schema, or if the text exceeds
/// `bytes_max`. With a `reader` schema, the output uses its field names and includes the fields
/// that it adds.
pub(in crate::decode) fn to_json(
    file: &FileDescriptor,
    reader: Option<&FileDescriptor>,
    payload: &[u8],
    bytes_max: usize,
) -> Option<String> {
    let (message, bytes) = find_message(file, payload)?;
    let mut writer = Writer {
        reader,
        json: String::new(),
        bytes_max,
    };
    writer.message(&message, &[Raw::Bytes(bytes)], 0)?;
    Some(writer.json)
}

struct Writer<'r> {
    reader: Option<&'r FileDescriptor>,
    json: String,
    bytes_max: usize,
}

impl Writer<'_> {
    fn message(
        &mut self,
        message: &MessageDescriptor,
        parts: &[Raw<'_>],
        depth: usize,
    ) -> Option<()> {
        let mut found: BTreeMap<u64, Vec<Raw<'_>>> = BTreeMap::new();
        // The member of each `oneof` that came last.
        let mut chosen = BTreeMap::new();
        for part in parts {
            let mut input = Input(part.bytes()?);
            while !input.0.is_empty() {
                let (number, raw) = Raw::field(&mut input)?;
                if let Some(field) = message.get_field(number.try_into().ok()?)
                    && let Some(oneof) = field.field_descriptor_proto().oneof_index
                    && let Some(rival) = chosen.insert(oneof, number)
                    && rival != number
                {
                    found.remove(&rival);
                }
                found.entry(number).or_default().push(raw);
            }
        }
        self.json.push('{');
        let latest = self.reader.and_then(|it| in_version(message, it));
        let added = latest.iter().flat_map(|it| it.fields()).filter(|it| {
            message.get_field(it.number()).is_none()
                && message.get_field_by_name(it.name()).is_none()
        });
        for field in message.fields().chain(added) {
            let renamed = latest.as_ref().and_then(|it| it.get_field(field.number()));
            let renamed = renamed.filter(|it| {
                message.get_field_by_name(it.name()).is_none()
                    && as_written(message, it.clone()).is_some()
            });
            self.name(renamed.as_ref().unwrap_or(&field).name());
            let occurrences = found.remove(&field.number().into()).unwrap_or_default();
            self.field(&field, &occurrences, depth + 1)?;
        }
        self.json.push('}');
        Some(())
    }

    fn field(
        &mut self,
        field: &FieldDescriptor,
        occurrences: &[Raw<'_>],
        depth: usize,
    ) -> Option<()> {
        if let Some(entries) = Entries::of(field) {
            self.json.push('{');
            for entry in occurrences {
                let (key, value) = entries.read(*entry)?;
                self.name(&key);
                self.single(entries.value.clone(), &[value], depth)?;
            }
            self.json.push('}');
        } else if field.is_list() {
            self.json.push('[');
            for raw in occurrences {
                raw.elements(wire_type(&field.kind()), |element| {
                    self.separate();
                    self.single(field.kind(), &[element], depth)
                })?;
            }
            self.json.push(']');
        } else if occurrences.is_empty() && field.supports_presence() {
            match declared_default(field, &field.kind()) {
                Some(default) => default.write_json(&mut self.json)?,
                None => self.json.push_str("null"),
            }
        } else {
            self.single(field.kind(), occurrences, depth)?;
        }
        Some(())
    }

    fn single(&mut self, kind: Kind, occurrences: &[Raw<'_>], depth: usize) -> Option<()> {
        if depth > JSON_DEPTH_MAX || self.json.len() > self.bytes_max {
            return None;
        }
        let last = occurrences
            .last()
            .copied()
            .unwrap_or(Raw::zero(wire_type(&kind)));
        match Scalar::of(kind, self.reader) {
            Ok(scalar) => scalar
                .read(last)?
                .write_decoded(self.reader.is_some(), &mut self.json),
            Err(message) => self.message(&message, occurrences, depth),
        }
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
