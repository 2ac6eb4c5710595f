//! Protobuf schemas, as `.proto` text or as a `FileDescriptorProto` in base64. Clients send both.
//!
//! Imports that are built into Confluent's registry need no reference. Custom options are not
//! resolved: they do not affect decoding, and a registry accepts them without their definitions.

use std::collections::HashSet;
use std::panic::catch_unwind;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost_reflect::prost::Message;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FileDescriptorProto, UninterpretedOption,
};
use prost_reflect::{DescriptorPool, FileDescriptor};

use super::{Reference, SchemaError, well_known};

/// The name of the schema's own file, as in Confluent's registry.
const FILE_NAME: &str = "default";
/// The file name that replaces `FILE_NAME` to mark a file for [`hides_map_entries`].
const HIDING_FILE_NAME: &str = "default-with-maps";
/// The most bytes in a type's full name, which is copied into every name within the type.
const NAME_BYTES_MAX: usize = 1024;

/// Parses a schema and resolves its types. Each of `references` must come after its imports, and
/// may be repeated.
pub fn parse(text: &str, references: &[Reference]) -> Result<FileDescriptor, SchemaError> {
    parse_as(FILE_NAME, text, references)
}

/// Like [`parse`], but also marks the file for [`hides_map_entries`] where that applies.
pub(crate) fn parse_for_records(
    text: &str,
    references: &[Reference],
) -> Result<FileDescriptor, SchemaError> {
    let is_text = BASE64_STANDARD.decode(text.trim()).is_err();
    match is_text && has_hidden_entry(&parse_unresolved(text)?.message_type) {
        true => parse_as(HIDING_FILE_NAME, text, references),
        false => parse(text, references),
    }
}

/// True for a schema that was registered as text and has `map` fields. Each map has a hidden entry
/// message, which clients count in message indexes only if they register a descriptor.
pub(crate) fn hides_map_entries(file: &FileDescriptor) -> bool {
    file.name().starts_with(HIDING_FILE_NAME)
}

/// True if the parser generated an entry message for a `map` field. Explicitly written entry
/// messages do not count, since their `map_entry` option is still uninterpreted here.
fn has_hidden_entry(messages: &[DescriptorProto]) -> bool {
    messages.iter().any(|message| {
        message
            .options
            .as_ref()
            .is_some_and(|options| options.map_entry())
            || has_hidden_entry(&message.nested_type)
    })
}

fn parse_as(
    name: &str,
    text: &str,
    references: &[Reference],
) -> Result<FileDescriptor, SchemaError> {
    without_panic(|| {
        let mut pool = DescriptorPool::new();
        for Reference { name, text } in references {
            add(&mut pool, name, text).map_err(|error| error.within(name))?;
        }
        let taken: HashSet<_> = references.iter().map(|each| &each.name).collect();
        let mut name = name.to_owned();
        while taken.contains(&name) {
            name.push('_');
        }
        add(&mut pool, &name, text)
    })
}

/// Parses one file without looking at its imports. Names of types and options stay as written.
pub fn parse_unresolved(text: &str) -> Result<FileDescriptorProto, SchemaError> {
    // Valid base64 must be a descriptor: every `.proto` statement has a non-base64 character.
    if let Ok(bytes) = BASE64_STANDARD.decode(text.trim()) {
        return FileDescriptorProto::decode(bytes.as_slice())
            .map_err(|error| SchemaError(error.to_string()));
    }
    without_panic(|| {
        protox_parse::parse(FILE_NAME, text).map_err(|error| {
            let before = text
                .bytes()
                .take(error.span().map_or(text.len(), |span| span.start));
            let line = before.filter(|byte| *byte == b'\n').count() + 1;
            SchemaError(format!("line {line}: {error}"))
        })
    })
}

/// Turns a panic in `parse` into an error. The parsers are meant for trusted files, and a client's
/// schema must not crash the broker.
fn without_panic<T>(
    parse: impl FnOnce() -> Result<T, SchemaError> + std::panic::UnwindSafe,
) -> Result<T, SchemaError> {
    catch_unwind(parse).unwrap_or_else(|_| Err(SchemaError("the schema is malformed".into())))
}

/// Parses a file and adds it to `pool`. Recurses only to add missing well-known imports.
fn add(pool: &mut DescriptorPool, name: &str, text: &str) -> Result<FileDescriptor, SchemaError> {
    if let Some(known) = find(pool, name) {
        return Ok(known);
    }
    let mut file = parse_unresolved(text)?;
    let services = file.service.iter().map(|each| each.name().len());
    let longest = services.fold(
        longest_name(&file.message_type, &file.enum_type),
        usize::max,
    );
    if file.package().len() + longest > NAME_BYTES_MAX {
        return Err(SchemaError(format!(
            "a name has more than {NAME_BYTES_MAX} bytes"
        )));
    }
    file.name = Some(name.to_owned());
    file.source_code_info = None;
    drop_custom_options(&mut file);
    for import in &file.dependency {
        if find(pool, import).is_none() {
            let missing = || SchemaError(format!("the import {import} has no reference"));
            let text = well_known::text(import).filter(|_| import != name);
            add(pool, import, &text.ok_or_else(missing)?)?;
        }
    }
    pool.add_file_descriptor_proto(file)
        .map_err(|error| SchemaError(error.to_string()))?;
    pool.get_file_by_name(name)
        .ok_or_else(|| SchemaError("the schema is malformed".into()))
}

fn longest_name(messages: &[DescriptorProto], enums: &[EnumDescriptorProto]) -> usize {
    let messages = messages
        .iter()
        .map(|each| each.name().len() + longest_name(&each.nested_type, &each.enum_type));
    let enums = enums.iter().map(|each| each.name().len());
    messages.chain(enums).max().unwrap_or(0)
}

/// Finds a file in `pool`, adding a `google/protobuf` file on first use. Preloading them would
/// clash with a schema that is one of them, as for records that are a `Struct` or a `StringValue`.
fn find(pool: &mut DescriptorPool, name: &str) -> Option<FileDescriptor> {
    if pool.get_file_by_name(name).is_none() {
        let standard = DescriptorPool::global().get_file_by_name(name)?;
        for import in standard.dependencies() {
            find(pool, import.name())?;
        }
        pool.add_file_descriptor_proto(standard.file_descriptor_proto().clone())
            .ok()?;
    }
    pool.get_file_by_name(name)
}

/// Drops the custom options of each part. A macro, since the option types share no trait.
macro_rules! keep_standard {
    ($parts:expr) => {
        for part in $parts {
            if let Some(options) = &mut part.options {
                options.uninterpreted_option.retain(is_standard);
            }
        }
    };
}

fn is_standard(option: &UninterpretedOption) -> bool {
    matches!(option.name.as_slice(), [name] if !name.is_extension)
        && option.aggregate_value.is_none()
}

fn drop_custom_options(file: &mut FileDescriptorProto) {
    keep_standard!([&mut *file]);
    keep_standard!(&mut file.extension);
    keep_standard!(&mut file.service);
    keep_standard!(file.service.iter_mut().flat_map(|each| &mut each.method));
    drop_custom_options_of_types(&mut file.message_type, &mut file.enum_type);
}

/// Drops custom options recursively. The depth is bounded, as both parsers limit nesting.
fn drop_custom_options_of_types(
    messages: &mut [DescriptorProto],
    enums: &mut [EnumDescriptorProto],
) {
    keep_standard!(enums.iter_mut());
    keep_standard!(enums.iter_mut().flat_map(|each| &mut each.value));
    keep_standard!(messages.iter_mut());
    for message in messages {
        keep_standard!(message.field.iter_mut().chain(&mut message.extension));
        keep_standard!(&mut message.oneof_decl);
        keep_standard!(&mut message.extension_range);
        drop_custom_options_of_types(&mut message.nested_type, &mut message.enum_type);
    }
}
