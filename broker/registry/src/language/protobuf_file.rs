//! A Protobuf schema with its custom options.
//!
//! Jobs parse schemas without these options. The registry must preserve them: clients find the
//! fields to encrypt by the tags in `(confluent.field_meta)`.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost_reflect::prost::Message;
use prost_reflect::prost_types::{FileDescriptorProto, UninterpretedOption};
use prost_reflect::{DescriptorPool, FileDescriptor, ReflectMessage, Value};
use streamgauge_formats::schema::{Reference, SchemaError, protobuf};

use super::protobuf_text;

/// Maximum number of messages in the value of one option.
const OPTION_MESSAGES_MAX: usize = 64;

pub struct ProtobufFile {
    pub descriptor: FileDescriptor,
    pub came_serialized: bool,
    /// Whether the text uses options that no import defines, so that the descriptor lacks them.
    lacks_options: bool,
}

impl ProtobufFile {
    pub fn parse(text: &str, references: &[Reference]) -> Result<ProtobufFile, SchemaError> {
        let plain = protobuf::parse(text, references)?;
        let bytes = BASE64_STANDARD.decode(text.trim()).ok();
        let came_serialized = bytes.is_some();
        let whole = with_options(&plain, text, bytes);
        Ok(ProtobufFile {
            came_serialized,
            lacks_options: whole.is_none() && !came_serialized,
            descriptor: whole.unwrap_or(plain),
        })
    }

    /// Generates the schema's text from the descriptor. Returns `source` if that would lose
    /// options.
    pub fn write(&self, source: &str, sorts: bool) -> String {
        match self.lacks_options {
            true => source.to_owned(),
            false => protobuf_text::write(&self.descriptor, sorts),
        }
    }

    /// True if the hidden message of a `map` field comes before a declared one.
    pub fn positions_are_ambiguous(&self) -> bool {
        let mut messages: Vec<_> = self.descriptor.messages().collect();
        while let Some(message) = messages.pop() {
            if !message
                .child_messages()
                .is_sorted_by_key(|child| child.is_map_entry())
            {
                return true;
            }
            messages.extend(message.child_messages());
        }
        false
    }

    pub fn serialized(&self) -> String {
        BASE64_STANDARD.encode(self.descriptor.encode_to_vec())
    }
}

fn with_options(
    plain: &FileDescriptor,
    text: &str,
    bytes: Option<Vec<u8>>,
) -> Option<FileDescriptor> {
    let mut file = protobuf::parse_unresolved(text).ok()?;
    file.source_code_info = None;
    if has_deep_option(&Value::Message(file.transcode_to_dynamic())) {
        return None;
    }
    let mut bytes = bytes.unwrap_or_else(|| file.encode_to_vec());
    // Rename the file by appending a second `name` field, since the last value wins.
    let renaming = FileDescriptorProto {
        name: Some(plain.name().to_owned()),
        ..Default::default()
    };
    bytes.extend(renaming.encode_to_vec());
    let mut pool = DescriptorPool::new();
    let files = plain.parent_pool().file_descriptor_protos();
    let imports = files.filter(|file| file.name() != plain.name());
    pool.add_file_descriptor_protos(imports.cloned()).ok()?;
    pool.decode_file_descriptor_proto(bytes.as_slice()).ok()?;
    pool.get_file_by_name(plain.name())
}

/// Whether an option is too deeply nested for the library, whose option parser recurses unbounded.
fn has_deep_option(part: &Value) -> bool {
    match part {
        Value::Message(option) if option.descriptor().name() == "UninterpretedOption" => option
            .transcode_to()
            .map_or(true, |option: UninterpretedOption| {
                option.name.len() + option.aggregate_value().matches(['{', '<']).count()
                    > OPTION_MESSAGES_MAX
            }),
        Value::Message(message) => message.fields().any(|(_, value)| has_deep_option(value)),
        Value::List(values) => values.iter().any(has_deep_option),
        _ => false,
    }
}
