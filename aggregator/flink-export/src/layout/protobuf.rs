//! The fields of a Protobuf message as columns of Flink's format `protobuf`, which reads them with
//! the message's Java class.

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};
use streamgauge_formats::schema::protobuf;

use super::{Layout, Stored};
use crate::SchemaFile;
use crate::expression::Type;

const UNSUPPORTED: &str = "its Protobuf type is not exported";

pub fn parse(file: &SchemaFile) -> Result<Layout<'static>, String> {
    let name = &file.name;
    let parsed = protobuf::parse(&file.text, &[]).map_err(|error| format!("{name}: {error}"))?;
    let wanted = file.message.as_deref();
    let message = (parsed.messages()).find(|it| wanted.is_none_or(|wanted| it.name() == wanted));
    let message =
        message.ok_or_else(|| format!("{name} has no message {}", wanted.unwrap_or("at all")))?;
    let options = parsed.file_descriptor_proto().options.clone();
    let options = options.unwrap_or_default();
    let mut class = (options.java_package.clone()).unwrap_or(parsed.package_name().to_owned());
    class.extend((!class.is_empty()).then_some('.'));
    if !options.java_multiple_files() {
        class += &(options.java_outer_classname).unwrap_or_else(|| outer_class(name, &parsed));
        class.push('$');
    }
    class += message.name();
    Ok(Layout::Protobuf(message, class))
}

/// The class in which protoc puts the messages of a file.
fn outer_class(file_name: &str, file: &FileDescriptor) -> String {
    let (mut class, mut begins_word) = (String::new(), true);
    for letter in file_name.trim_end_matches(".proto").chars() {
        match letter.is_ascii_alphanumeric() {
            true if begins_word => class.push(letter.to_ascii_uppercase()),
            true => class.push(letter),
            false => {}
        }
        begins_word = !letter.is_ascii_alphabetic();
    }
    let pool = file.parent_pool();
    let is_taken = (pool.all_messages()).any(|it| it.name() == class && it.parent_file() == *file)
        || (pool.all_enums()).any(|it| it.name() == class && it.parent_file() == *file)
        || file.services().any(|it| it.name() == class);
    class + if is_taken { "OuterClass" } else { "" }
}

pub(super) fn field(
    message: &MessageDescriptor,
    path: &[String],
) -> Result<Option<Stored>, String> {
    let Some((name, inner)) = path.split_first() else {
        return Ok(None);
    };
    let Some(found) = message.get_field_by_name(name) else {
        return Ok(None);
    };
    match found.kind() {
        _ if inner.is_empty() => stored(&found).map(Some).ok_or(UNSUPPORTED.to_owned()),
        Kind::Message(message) if !found.is_list() && !found.is_map() => field(&message, inner),
        _ => Err(UNSUPPORTED.to_owned()),
    }
}

/// Picks any supported field as the column of a table whose fields are all unused.
pub(super) fn any_field(message: &MessageDescriptor) -> Result<(String, Stored), String> {
    let mut fields = message.fields();
    let found = fields.find_map(|field| Some((field.name().to_owned(), stored(&field)?)));
    found.ok_or_else(|| format!("from.format: no field of {} is exported", message.name()))
}

fn stored(field: &FieldDescriptor) -> Option<Stored> {
    match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            let has_text_keys = entry.map_entry_key_field().kind() == Kind::String;
            let values = scalar(&entry.map_entry_value_field().kind())?;
            values.collected(Type::Map).filter(|_| has_text_keys)
        }
        kind if field.is_list() => scalar(&kind)?.collected(Type::List),
        kind => scalar(&kind),
    }
}

fn scalar(kind: &Kind) -> Option<Stored> {
    Some(match kind {
        Kind::Bool => Stored::widened("BOOLEAN", Type::Boolean),
        Kind::String | Kind::Enum(_) => Stored::widened("STRING", Type::Text),
        Kind::Bytes => Stored::widened("BYTES", Type::Bytes),
        Kind::Float => Stored::widened("FLOAT", Type::Double),
        Kind::Double => Stored::widened("DOUBLE", Type::Double),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Stored::widened("INT", Type::Whole),
        // Java reads unsigned integers as signed, so map negative values back.
        Kind::Uint32 | Kind::Fixed32 => {
            let unsigned = "MOD({} + 4294967296, 4294967296)";
            Stored::new("INT", unsigned, Type::Whole)
        }
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 | Kind::Uint64 | Kind::Fixed64 => {
            Stored::widened("BIGINT", Type::Whole)
        }
        Kind::Message(message) if message.full_name() == "google.protobuf.Timestamp" => {
            let milliseconds = "{}.`seconds` * 1000 + {}.`nanos` / 1000000";
            Stored::timestamp("ROW<`seconds` BIGINT, `nanos` INT>", milliseconds)
        }
        Kind::Message(wrapper)
            if wrapper.parent_file().name() == "google/protobuf/wrappers.proto" =>
        {
            let value = scalar(&wrapper.get_field(1)?.kind())?;
            Stored {
                declared: format!("ROW<`value` {}>", value.declared),
                conversion: value.converted("{}.`value`"),
                found: value.found,
            }
        }
        Kind::Message(_) => return None,
    })
}
