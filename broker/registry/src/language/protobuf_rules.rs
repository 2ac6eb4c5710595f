//! Finds the changes of a Protobuf schema that Confluent's registry rejects. Messages are matched
//! by name and fields by number. Renaming fields and any change within enums are allowed.

use std::collections::{HashMap, HashSet};

use prost_reflect::{Cardinality, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};

use super::protobuf_text::{says_optional, type_name};
use super::walk::{Obstacle, Walk, Walker};

pub fn compare(reader: &FileDescriptor, writer: &FileDescriptor) -> Vec<Obstacle> {
    let mut rules = Rules(Walk::new());
    if reader.package_name() != writer.package_name() {
        rules.object("PACKAGE_CHANGED", "has another package");
    }
    rules.declarations(reader.messages(), writer.messages());
    rules.0.finish()
}

struct Rules(Walk<(String, String)>);

impl Walker for Rules {
    type Pair = (String, String);

    fn walk(&mut self) -> &mut Walk<Self::Pair> {
        &mut self.0
    }
}

impl Rules {
    fn declarations(
        &mut self,
        reader: impl Iterator<Item = MessageDescriptor>,
        writer: impl Iterator<Item = MessageDescriptor>,
    ) {
        let known: HashMap<_, _> = reader.map(|each| (each.name().to_owned(), each)).collect();
        for writer in writer.filter(|each| !each.is_map_entry()) {
            self.at(writer.name(), |rules| match known.get(writer.name()) {
                Some(reader) => rules.messages(reader, &writer),
                None => rules.object("MESSAGE_REMOVED", "lacks the message"),
            });
        }
    }

    fn messages(&mut self, reader: &MessageDescriptor, writer: &MessageDescriptor) {
        let pair = (reader.full_name().to_owned(), writer.full_name().to_owned());
        self.visit(pair, |rules| {
            for written in writer.fields() {
                rules.at(written.number(), |rules| {
                    match reader.get_field(written.number()) {
                        Some(read) => rules.fields(&read, &written),
                        None if written.is_required() => {
                            rules.object("REQUIRED_FIELD_REMOVED", "lacks a required field")
                        }
                        None => {}
                    }
                });
            }
            for read in reader.fields() {
                if read.is_required() && writer.get_field(read.number()).is_none() {
                    rules.object(
                        "REQUIRED_FIELD_ADDED",
                        format_args!("requires {}, which the data lacks", read.name()),
                    );
                }
            }
            rules.oneofs(reader, writer);
            rules.declarations(reader.child_messages(), writer.child_messages());
        });
    }

    fn oneofs(&mut self, reader: &MessageDescriptor, writer: &MessageDescriptor) {
        let names: HashSet<_> = reader.oneofs().map(|each| each.name().to_owned()).collect();
        for oneof in writer.oneofs().filter(|each| !each.is_synthetic()) {
            let (kept, lost): (Vec<_>, Vec<_>) = oneof
                .fields()
                .partition(|each| reader.get_field(each.number()).is_some());
            if names.contains(oneof.name()) || !kept.is_empty() {
                for field in lost {
                    self.object(
                        "ONEOF_FIELD_REMOVED",
                        format_args!("lacks {} in {}", field.name(), oneof.name()),
                    );
                }
            }
        }
        for oneof in reader.oneofs() {
            let (mut free_fields, mut oneofs) = (0, HashSet::new());
            for written in oneof
                .fields()
                .filter_map(|each| writer.get_field(each.number()))
            {
                match written
                    .containing_oneof()
                    .filter(|each| !each.is_synthetic())
                {
                    Some(other) => _ = oneofs.insert(other.name().to_owned()),
                    None => free_fields += 1,
                }
            }
            let kind = match free_fields {
                _ if free_fields + oneofs.len() < 2 => continue,
                0 | 1 => "FIELD_MOVED_TO_EXISTING_ONEOF",
                _ => "MULTIPLE_FIELDS_MOVED_TO_ONEOF",
            };
            self.object(
                kind,
                format_args!(
                    "keeps one field of {}, but the data may have several",
                    oneof.name()
                ),
            );
        }
    }

    fn fields(&mut self, reader: &FieldDescriptor, writer: &FieldDescriptor) {
        let (read, written) = (reader.kind(), writer.kind());
        let kind = match (&read, &written) {
            (Kind::Message(own), Kind::Message(other))
                if own.is_map_entry() == other.is_map_entry() =>
            {
                if own.is_map_entry() || local_name(own) == local_name(other) {
                    // Skip messages of this file, which are compared where they are declared.
                    let are_declared_here = is_own(own) && is_own(other) && !own.is_map_entry();
                    if !are_declared_here {
                        self.messages(own, other);
                    }
                    return;
                }
                "FIELD_NAMED_TYPE_CHANGED"
            }
            (Kind::Message(_), _) | (_, Kind::Message(_)) => "FIELD_KIND_CHANGED",
            _ if encoding(&read) != encoding(&written) => "FIELD_SCALAR_KIND_CHANGED",
            _ => {
                let labels = label(reader).zip(label(writer));
                if encoding(&read) != Kind::Bytes && labels.is_some_and(|(own, other)| own != other)
                {
                    self.object(
                        "FIELD_NUMERIC_LABEL_CHANGED",
                        "has another label on a number",
                    );
                }
                return;
            }
        };
        self.object(
            kind,
            format_args!(
                "has {} instead of {}",
                type_name(&read),
                type_name(&written)
            ),
        );
    }
}

/// Whether the schema itself declares the message. Its file is last in the pool, after its imports.
fn is_own(message: &MessageDescriptor) -> bool {
    message.parent_file().index() + 1 == message.parent_pool().files().len()
}

fn local_name(message: &MessageDescriptor) -> &str {
    let name = message.full_name().strip_prefix(message.package_name());
    name.unwrap_or_default().trim_start_matches('.')
}

/// Maps all mutually compatible scalar types to one representative type.
fn encoding(kind: &Kind) -> Kind {
    match kind {
        Kind::Int32 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => Kind::Int64,
        Kind::Sint32 => Kind::Sint64,
        Kind::Sfixed32 => Kind::Fixed32,
        Kind::Sfixed64 => Kind::Fixed64,
        Kind::String => Kind::Bytes,
        other => other.clone(),
    }
}

/// The label of a field, if the text states one.
fn label(field: &FieldDescriptor) -> Option<Cardinality> {
    let is_stated = field.cardinality() != Cardinality::Optional
        || says_optional(field.field_descriptor_proto(), field.parent_file().syntax());
    is_stated.then(|| field.cardinality())
}
