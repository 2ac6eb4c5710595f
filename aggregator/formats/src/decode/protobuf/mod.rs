//! Reads Protobuf into the slots of a row.
//!
//! ```text
//! count | so many positions | the message
//! ```
//!
//! The positions are the index path through the schema's nested messages to the record's message
//! type. They and their count are zigzag varints, and a count of 0 stands for the first message.
//!
//! A field that the record lacks has its declared default. Without one, it is NULL if Protobuf
//! tracks its presence, and zero or empty otherwise. If the writer's message lacks a name, its
//! field number comes from the newest version of the subject that has the name. The recursion depth
//! depends on the projection, not on the record.

mod show;
mod wire;

use std::sync::Arc;

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};

use super::binary::{Input, Slots};
use super::{Field, JSON_DEPTH_MAX, Node, ROOT};
use crate::schema::protobuf::hides_map_entries;
pub(super) use show::to_json;
use wire::{Entries, Raw, Scalar, declared_default, wire_type};

/// The most compiled message types that are cached for one schema.
const MESSAGES_MAX: usize = 64;

/// Reads the values of one schema for one projection.
#[derive(Debug)]
pub struct Reader {
    file: FileDescriptor,
    versions: Arc<[FileDescriptor]>,
    /// The slots whose declared type is an integer.
    integers: Vec<usize>,
    /// The message types compiled so far, each keyed by its encoded index path.
    messages: Vec<(Box<[u8]>, Target)>,
    /// For each node, the number of its occurrences in the current record. A message may be encoded
    /// in several parts, and the elements of a list need not be adjacent.
    counts: Vec<u32>,
}

/// A node of the projection, and how its value is read.
#[derive(Debug)]
struct Target {
    node: usize,
    shape: Shape,
}

#[derive(Debug)]
enum Shape {
    Scalar(Scalar),
    Message(Vec<Member>),
    List {
        wire_type: u64,
        wanted: Vec<(u32, Target)>,
    },
    Map {
        entries: Entries,
        wanted: Vec<(Box<str>, Target)>,
    },
}

#[derive(Debug)]
struct Member {
    number: u64,
    /// The numbers of the fields in the same `oneof`.
    rivals: Vec<u64>,
    /// The field's wire type if it has implicit presence, so that it is zero when missing.
    implicit: Option<u64>,
    default: Option<Field<'static>>,
    target: Target,
}

impl Reader {
    pub fn new(
        file: FileDescriptor,
        versions: Arc<[FileDescriptor]>,
        nodes: &[Node],
        integers: Vec<usize>,
    ) -> Reader {
        Reader {
            integers,
            file,
            versions,
            messages: Vec::new(),
            counts: vec![0; nodes.len()],
        }
    }

    /// Decodes `payload` into `slots`. `None` if it does not fit the schema.
    pub fn read<'a>(
        &mut self,
        payload: &'a [u8],
        nodes: &[Node],
        slots: Slots<'a, '_>,
    ) -> Option<()> {
        let mut messages = self.messages.iter();
        let at = match messages.position(|(positions, _)| payload.starts_with(positions)) {
            Some(at) => at,
            None => self.compile(payload, nodes)?,
        };
        let (positions, target) = &self.messages[at];
        self.counts[ROOT] = 0;
        let mut walk = Walk {
            slots,
            counts: &mut self.counts,
        };
        walk.value(target, Raw::Bytes(payload.get(positions.len()..)?))
    }

    #[cold]
    fn compile(&mut self, payload: &[u8], nodes: &[Node]) -> Option<usize> {
        let (message, rest) = find_message(&self.file, payload)?;
        let positions = payload.get(..payload.len() - rest.len())?;
        let target = Target {
            node: ROOT,
            shape: Compiler {
                nodes,
                versions: &self.versions,
                integers: &self.integers,
            }
            .members(&message, ROOT),
        };
        self.messages.truncate(MESSAGES_MAX - 1);
        self.messages.push((positions.into(), target));
        Some(self.messages.len() - 1)
    }
}

/// Resolves the index path at the start of `payload`. Returns the message type and the rest.
fn find_message<'a>(
    file: &FileDescriptor,
    payload: &'a [u8],
) -> Option<(MessageDescriptor, &'a [u8])> {
    let mut input = Input(payload);
    let mut next = || usize::try_from(input.signed()?).ok();
    let count = next().filter(|count| *count <= JSON_DEPTH_MAX)?;
    let mut message = file.messages().nth(if count == 0 { 0 } else { next()? })?;
    for _ in 1..count {
        let position = next()?;
        let among_all = message.child_messages().nth(position);
        let among_all = among_all.filter(|child| !child.is_map_entry());
        let among_declared = message
            .child_messages()
            .filter(|child| !child.is_map_entry())
            .nth(position);
        // Clients differ in whether they count hidden map entry messages. Try the counting that is
        // expected for this schema, and fall back to the other if it finds no message.
        message = match hides_map_entries(file) {
            true => among_declared.or(among_all),
            false => among_all.or(among_declared),
        }?;
    }
    Some((message, input.0))
}

/// Returns the writer's field with the same number as `of_reader`, or `of_reader` if there is none.
/// `None` if their wire types differ.
fn as_written(message: &MessageDescriptor, of_reader: FieldDescriptor) -> Option<FieldDescriptor> {
    let Some(written) = message.get_field(of_reader.number()) else {
        return Some(of_reader);
    };
    (wire_type(&written.kind()) == wire_type(&of_reader.kind())).then_some(written)
}

fn in_version(message: &MessageDescriptor, version: &FileDescriptor) -> Option<MessageDescriptor> {
    (version.parent_pool()).get_message_by_name(message.full_name())
}

struct Compiler<'c> {
    nodes: &'c [Node],
    versions: &'c [FileDescriptor],
    integers: &'c [usize],
}

impl Compiler<'_> {
    fn members(&self, message: &MessageDescriptor, node: usize) -> Shape {
        let members = self.nodes[node].fields.iter().filter_map(|(name, child)| {
            let of_reader = || {
                let mut versions = self.versions.iter();
                versions.find_map(|it| in_version(message, it)?.get_field_by_name(name))
            };
            let own = message.get_field_by_name(name);
            let field = own.or_else(|| as_written(message, of_reader()?))?;
            let oneof = field.containing_oneof();
            let rivals = oneof.iter().flat_map(|oneof| oneof.fields());
            Some(Member {
                number: field.number().into(),
                rivals: rivals.map(|rival| rival.number().into()).collect(),
                implicit: (!field.supports_presence()).then(|| wire_type(&field.kind())),
                default: declared_default(&field, &self.as_declared(field.kind(), *child)),
                target: self.of_field(&field, *child),
            })
        });
        Shape::Message(members.collect())
    }

    fn of_field(&self, field: &FieldDescriptor, node: usize) -> Target {
        let shape = if let Some(entries) = Entries::of(field) {
            let wanted = self.nodes[node].names();
            let wanted =
                wanted.map(|(key, child)| (key.into(), self.single(entries.value.clone(), child)));
            Shape::Map {
                wanted: wanted.collect(),
                entries,
            }
        } else if field.is_list() {
            let wanted = self.nodes[node].elements.iter();
            let wanted = wanted.map(|(index, child)| (*index, self.single(field.kind(), *child)));
            Shape::List {
                wire_type: wire_type(&field.kind()),
                wanted: wanted.collect(),
            }
        } else {
            return self.single(field.kind(), node);
        };
        Target { node, shape }
    }

    /// The kind to decode a node as. As in Flink, an integer column reads an enum as its number.
    fn as_declared(&self, kind: Kind, node: usize) -> Kind {
        match (kind, self.nodes[node].slot) {
            (Kind::Enum(_), Some(slot)) if self.integers.contains(&slot) => Kind::Int32,
            (other, _) => other,
        }
    }

    fn single(&self, kind: Kind, node: usize) -> Target {
        let (paths, kind) = (&self.nodes[node], self.as_declared(kind, node));
        let shape = match (Scalar::of(kind.clone(), self.versions.first()), kind) {
            // Read a well-known type as a plain message for a path into it, such as
            // `created.seconds`.
            (_, Kind::Message(message)) if paths.slot.is_none() => self.members(&message, node),
            (Ok(Scalar::Timestamp), _) if paths.is_only_time => Shape::Scalar(Scalar::EventTime),
            (Ok(scalar), _) => Shape::Scalar(scalar),
            (Err(message), _) => self.members(&message, node),
        };
        Target { node, shape }
    }
}

struct Walk<'a, 'r> {
    slots: Slots<'a, 'r>,
    counts: &'r mut [u32],
}

impl<'a> Walk<'a, '_> {
    fn value(&mut self, target: &Target, raw: Raw<'a>) -> Option<()> {
        let node = target.node;
        match &target.shape {
            Shape::Scalar(scalar) => {
                self.counts[node] = 1;
                self.slots.store(node, scalar.read(raw)?);
            }
            Shape::Message(members) => self.message(node, members, Input(raw.bytes()?))?,
            Shape::List { wire_type, wanted } => raw.elements(*wire_type, |element| {
                self.counts[node] = self.counts[node].checked_add(1)?;
                match wanted.iter().find(|(index, _)| *index == self.counts[node]) {
                    Some((_, target)) => self.replace(target, element),
                    None => Some(()),
                }
            })?,
            Shape::Map { entries, wanted } => {
                let (key, value) = entries.read(raw)?;
                if let Some((_, target)) = wanted.iter().find(|(name, _)| **name == *key) {
                    self.replace(target, value)?;
                }
            }
        }
        Some(())
    }

    fn message(&mut self, node: usize, members: &[Member], mut input: Input<'a>) -> Option<()> {
        if std::mem::replace(&mut self.counts[node], 1) == 0 {
            self.slots.open_object(node);
            for Member { target, .. } in members {
                self.counts[target.node] = 0;
                match target.shape {
                    Shape::List { .. } => self.slots.open_array(target.node),
                    Shape::Map { .. } => self.slots.open_object(target.node),
                    Shape::Scalar(_) | Shape::Message(_) => {}
                }
            }
        }
        while !input.0.is_empty() {
            let (number, raw) = Raw::field(&mut input)?;
            for member in members {
                if member.number == number {
                    self.value(&member.target, raw)?;
                } else if !member.rivals.is_empty() && member.rivals.contains(&number) {
                    self.forget(&member.target);
                }
            }
        }
        for member in members {
            let target = &member.target;
            match (
                self.counts[target.node],
                &member.default,
                member.implicit,
                &target.shape,
            ) {
                (0, Some(default), ..) => self.slots.store(target.node, default.clone()),
                (0, _, Some(wire_type), Shape::Scalar(_)) => {
                    self.value(target, Raw::zero(wire_type))?
                }
                _ => {}
            }
        }
        Some(())
    }

    fn replace(&mut self, target: &Target, raw: Raw<'a>) -> Option<()> {
        self.forget(target);
        self.value(target, raw)
    }

    fn forget(&mut self, target: &Target) {
        self.counts[target.node] = 0;
        self.slots.clear(target.node);
    }
}
