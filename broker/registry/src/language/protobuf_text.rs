//! Writes a Protobuf descriptor as `.proto` text, with the full names of types.
//!
//! Records identify their message by its index, so messages keep their order. That includes the
//! messages that map fields and groups declare implicitly.

use std::collections::HashSet;
use std::fmt::Display;

use prost_reflect::prost_types::FieldDescriptorProto;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, FileDescriptor, Kind,
    MessageDescriptor, ServiceDescriptor, Syntax, Value,
};

/// Returns the file's text. `sorts` orders imports by name and fields by number.
pub fn write(file: &FileDescriptor, sorts: bool) -> String {
    let mut writer = Writer {
        text: String::new(),
        depth: 0,
        syntax: file.syntax(),
        sorts,
        written: HashSet::new(),
    };
    writer.file(file);
    writer.text
}

struct Writer {
    text: String,
    depth: usize,
    syntax: Syntax,
    sorts: bool,
    /// The groups written so far. A forged descriptor may have a group that contains itself.
    written: HashSet<String>,
}

impl Writer {
    fn file(&mut self, file: &FileDescriptor) {
        self.line(match self.syntax {
            Syntax::Proto2 => r#"syntax = "proto2";"#,
            Syntax::Proto3 => r#"syntax = "proto3";"#,
        });
        if !file.package_name().is_empty() {
            self.line(format!("package {};", file.package_name()));
        }
        self.gap();
        let proto = file.file_descriptor_proto();
        let imports = (0..).zip(&proto.dependency).map(|(index, path)| {
            let public = word("public ", proto.public_dependency.contains(&index));
            format!("import {public}{};", quoted(path.as_bytes()))
        });
        for import in self.ordered(imports, String::clone) {
            self.line(import);
        }
        self.gap();
        self.options(&file.options());
        self.gap();
        let groups: Vec<_> = file
            .extensions()
            .filter(|each| each.is_group())
            .map(|each| each.kind())
            .collect();
        for message in file.messages() {
            if !groups.contains(&Kind::Message(message.clone())) {
                self.message(&message);
            }
        }
        file.enums().for_each(|each| self.enumeration(&each));
        file.extensions().for_each(|each| self.extension(&each));
        file.services().for_each(|each| self.service(&each));
    }

    fn message(&mut self, message: &MessageDescriptor) {
        self.block(format!("message {}", message.name()), |writer| {
            writer.members(message)
        });
    }

    fn members(&mut self, message: &MessageDescriptor) {
        let proto = message.descriptor_proto();
        let ranges = proto
            .reserved_range
            .iter()
            .map(|each| (each.start(), each.end().saturating_sub(1)));
        self.reserved(ranges, &proto.reserved_name);
        self.options(&message.options());
        let fields = proto
            .field
            .iter()
            .filter_map(|each| message.get_field_by_name(each.name()));
        let fields = self.ordered(fields, FieldDescriptor::number);
        let implied: HashSet<String> = (fields
            .iter()
            .filter(|each| declares_message(each))
            .map(FieldDescriptor::kind))
        .chain(
            message
                .child_extensions()
                .filter(|each| each.is_group())
                .map(|each| each.kind()),
        )
        .map(|kind| type_name(&kind))
        .collect();
        let is_stated =
            |each: &MessageDescriptor| !implied.contains(&format!(".{}", each.full_name()));
        let mut nested = message.child_messages();
        let mut oneofs = HashSet::new();
        for field in &fields {
            if declares_message(field) {
                nested
                    .by_ref()
                    .take_while(is_stated)
                    .for_each(|each| self.message(&each));
            }
            match field.containing_oneof().filter(|each| !each.is_synthetic()) {
                None => self.field(
                    field.field_descriptor_proto(),
                    &field.kind(),
                    &field.options(),
                ),
                Some(oneof) if oneofs.insert(oneof.name().to_owned()) => {
                    self.block(format!("oneof {}", oneof.name()), |writer| {
                        writer.options(&oneof.options());
                        for each in writer.ordered(oneof.fields(), FieldDescriptor::number) {
                            writer.field(
                                each.field_descriptor_proto(),
                                &each.kind(),
                                &each.options(),
                            );
                        }
                    });
                }
                Some(_) => {}
            }
        }
        for range in message.extension_ranges() {
            self.line(format!(
                "extensions {} to {};",
                range.start,
                range.end.saturating_sub(1)
            ));
        }
        nested
            .filter(is_stated)
            .for_each(|each| self.message(&each));
        message
            .child_enums()
            .for_each(|each| self.enumeration(&each));
        message
            .child_extensions()
            .for_each(|each| self.extension(&each));
    }

    fn field(&mut self, field: &FieldDescriptorProto, kind: &Kind, options: &DynamicMessage) {
        let mut settings = Vec::new();
        if let Some(default) = &field.default_value {
            settings.push(match kind {
                Kind::String => format!("default = {}", quoted(default.as_bytes())),
                // A descriptor stores `bytes` defaults already escaped.
                Kind::Bytes => format!("default = \"{default}\""),
                _ => format!("default = {default}"),
            });
        }
        if field
            .json_name
            .as_ref()
            .is_some_and(|name| *name != camel_case(field.name()))
        {
            settings.push(format!(
                "json_name = {}",
                quoted(field.json_name().as_bytes())
            ));
        }
        settings.extend(assignments(options));
        let (name, rest) = (
            field.name(),
            format!("= {}{}", field.number(), bracketed(&settings)),
        );
        let label = match field.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional => word("optional ", says_optional(field, self.syntax)),
        };
        match kind {
            Kind::Message(entry) if entry.is_map_entry() && field.label() == Label::Repeated => {
                let types: Vec<_> = entry.fields().map(|each| type_name(&each.kind())).collect();
                self.line(format!("map<{}> {name} {rest};", types.join(", ")));
            }
            Kind::Message(group) if field.r#type() == Type::Group => {
                let is_nested_here = self.depth < group.path().len() * 2;
                let is_new = is_nested_here && self.written.insert(group.full_name().to_owned());
                self.block(format!("{label}group {} {rest}", group.name()), |writer| {
                    if is_new {
                        writer.members(group);
                    }
                });
            }
            _ => self.line(format!("{label}{} {name} {rest};", type_name(kind))),
        }
    }

    fn enumeration(&mut self, enumeration: &EnumDescriptor) {
        self.block(format!("enum {}", enumeration.name()), |writer| {
            let proto = enumeration.enum_descriptor_proto();
            writer.reserved(
                proto
                    .reserved_range
                    .iter()
                    .map(|each| (each.start(), each.end())),
                &proto.reserved_name,
            );
            writer.options(&enumeration.options());
            let mut values = proto
                .value
                .iter()
                .filter_map(|each| enumeration.get_value_by_name(each.name()));
            // Keep the first value in place when sorting, since it is the default.
            let first = values.next();
            for value in first
                .into_iter()
                .chain(writer.ordered(values, |each| each.number()))
            {
                let options = bracketed(&assignments(&value.options()));
                writer.line(format!("{} = {}{options};", value.name(), value.number()));
            }
        });
    }

    fn extension(&mut self, extension: &ExtensionDescriptor) {
        let field = extension.field_descriptor_proto();
        self.block(format!("extend {}", field.extendee()), |writer| {
            writer.field(field, &extension.kind(), &extension.options())
        });
    }

    fn service(&mut self, service: &ServiceDescriptor) {
        self.block(format!("service {}", service.name()), |writer| {
            writer.options(&service.options());
            for method in service.methods() {
                let head = format!(
                    "rpc {} ({}.{}) returns ({}.{})",
                    method.name(),
                    word("stream ", method.is_client_streaming()),
                    method.input().full_name(),
                    word("stream ", method.is_server_streaming()),
                    method.output().full_name(),
                );
                writer.block(head, |writer| writer.options(&method.options()));
            }
        });
    }

    fn reserved(&mut self, ranges: impl Iterator<Item = (i32, i32)>, names: &[String]) {
        for (first, last) in self.ordered(ranges, |range| *range) {
            match first == last {
                true => self.line(format!("reserved {first};")),
                false => self.line(format!("reserved {first} to {last};")),
            }
        }
        for name in self.ordered(names.iter(), |name| *name) {
            self.line(format!("reserved {};", quoted(name.as_bytes())));
        }
    }

    fn options(&mut self, options: &DynamicMessage) {
        for assignment in assignments(options) {
            self.line(format!("option {assignment};"));
        }
    }

    fn ordered<T, K: Ord>(&self, items: impl Iterator<Item = T>, key: impl Fn(&T) -> K) -> Vec<T> {
        let mut items: Vec<T> = items.collect();
        if self.sorts {
            items.sort_by_key(key);
        }
        items
    }

    fn block(&mut self, head: String, body: impl FnOnce(&mut Self)) {
        self.line(format!("{head} {{"));
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.line("}");
    }

    fn line(&mut self, line: impl Display) {
        self.text += &format!("{}{line}\n", "  ".repeat(self.depth));
    }

    fn gap(&mut self) {
        if !self.text.ends_with("\n\n") {
            self.text.push('\n');
        }
    }
}

/// Whether a field that is neither repeated nor required has the word `optional`.
pub fn says_optional(field: &FieldDescriptorProto, syntax: Syntax) -> bool {
    field.proto3_optional() || syntax == Syntax::Proto2 && field.oneof_index.is_none()
}

pub fn type_name(kind: &Kind) -> String {
    match kind {
        Kind::Message(message) => format!(".{}", message.full_name()),
        Kind::Enum(enumeration) => format!(".{}", enumeration.full_name()),
        scalar => format!("{scalar:?}"),
    }
}

fn declares_message(field: &FieldDescriptor) -> bool {
    field.is_map() || field.is_group()
}

/// Formats options as `name = value`, once for each value of a repeated option.
fn assignments(options: &DynamicMessage) -> Vec<String> {
    let standard = options
        .fields()
        .map(|(field, value)| (field.name().to_owned(), field.kind(), value));
    let custom = options
        .extensions()
        .map(|(field, value)| (format!("({})", field.full_name()), field.kind(), value));
    let mut assignments = Vec::new();
    for (name, kind, value) in standard.chain(custom) {
        assignments.extend(
            literals(value, &kind)
                .iter()
                .map(|each| format!("{name} = {each}")),
        );
    }
    assignments
}

/// Formats an option value as literals. The library's own text format orders maps unpredictably.
fn literals(value: &Value, kind: &Kind) -> Vec<String> {
    let members = |field: FieldDescriptor, value: &Value| -> String {
        let values = literals(value, &field.kind());
        values
            .iter()
            .map(|each| format!(" {}: {each}", field.name()))
            .collect()
    };
    match (value, kind) {
        (Value::List(values), _) => values
            .iter()
            .flat_map(|each| literals(each, kind))
            .collect(),
        (Value::Map(entries), Kind::Message(entry)) => {
            let entries = entries.iter().map(|(key, value)| {
                let key = members(entry.map_entry_key_field(), &key.clone().into());
                format!(
                    "{{{key}{} }}",
                    members(entry.map_entry_value_field(), value)
                )
            });
            let mut entries: Vec<_> = entries.collect();
            entries.sort();
            entries
        }
        (Value::Message(message), _) => {
            let body: String = message
                .fields()
                .map(|(field, value)| members(field, value))
                .collect();
            vec![format!("{{{body} }}")]
        }
        (Value::EnumNumber(number), Kind::Enum(enumeration)) => {
            let named = enumeration.get_value(*number);
            vec![named.map_or(number.to_string(), |each| each.name().to_owned())]
        }
        _ => vec![value.to_string()],
    }
}

fn bracketed(settings: &[String]) -> String {
    match settings {
        [] => String::new(),
        _ => format!(" [{}]", settings.join(", ")),
    }
}

fn quoted(bytes: &[u8]) -> String {
    Value::Bytes(bytes.to_vec().into()).to_string()
}

fn word(word: &str, is_there: bool) -> &str {
    if is_there { word } else { "" }
}

/// The default JSON name of a field, used unless it sets `json_name`.
fn camel_case(name: &str) -> String {
    let mut parts = name.split('_');
    let mut joined = parts.next().unwrap_or_default().to_owned();
    for mut letters in parts.map(str::chars) {
        joined.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        joined.extend(letters);
    }
    joined
}
