//! Reads Protobuf into the slots of a row.
//!
//! ```text
//! count | so many positions | the message
//! ```
//!
//! The positions lead through the nested messages of the schema to the record's own. They and
//! their count are zigzag varints, and a count of 0 stands for the first message.
//!
//! A field that the record lacks is NULL if Protobuf tracks its presence, and zero or empty
//! otherwise. Recursion follows the projection, so a record cannot deepen it.

mod show;
mod wire;

use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};

use super::binary::{Input, Slots};
use super::{JSON_DEPTH_MAX, Node, ROOT};
use crate::formats::schema::protobuf::hides_map_entries;
use wire::{Entries, Raw, Scalar, wire_type};

pub(super) use show::to_json;

/// The most messages of one schema that stay compiled.
const MESSAGES_MAX: usize = 64;

/// Reads the values of one schema for one projection.
#[derive(Debug)]
pub(super) struct Reader {
    file: FileDescriptor,
    /// The messages so far, each with its encoded positions.
    messages: Vec<(Box<[u8]>, Target)>,
    /// For each node, how often the current record has had it. A message may come in several
    /// parts, and the elements of a list need not be neighbours.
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
    /// The wire type of a field that is zero when it is missing.
    implicit: Option<u64>,
    target: Target,
}

impl Reader {
    pub fn new(file: FileDescriptor, nodes: &[Node]) -> Reader {
        Reader {
            file,
            messages: Vec::new(),
            counts: vec![0; nodes.len()],
        }
    }

    /// `None` if the payload does not fit the schema.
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
            shape: members(&message, ROOT, nodes),
        };
        self.messages.truncate(MESSAGES_MAX - 1);
        self.messages.push((positions.into(), target));
        Some(self.messages.len() - 1)
    }
}

/// Returns the message that a payload names, and the bytes of the message.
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
        // A position that only one way of counting can give is that way's.
        message = match hides_map_entries(file) {
            true => among_declared.or(among_all),
            false => among_all.or(among_declared),
        }?;
    }
    Some((message, input.0))
}

fn members(message: &MessageDescriptor, node: usize, nodes: &[Node]) -> Shape {
    let members = nodes[node].fields.iter().filter_map(|(name, child)| {
        let field = message.get_field_by_name(name)?;
        let oneof = field.containing_oneof();
        let rivals = oneof.iter().flat_map(|oneof| oneof.fields());
        Some(Member {
            number: field.number().into(),
            rivals: rivals.map(|rival| rival.number().into()).collect(),
            implicit: (!field.supports_presence()).then(|| wire_type(&field.kind())),
            target: of_field(&field, *child, nodes),
        })
    });
    Shape::Message(members.collect())
}

fn of_field(field: &FieldDescriptor, node: usize, nodes: &[Node]) -> Target {
    let shape = if let Some(entries) = Entries::of(field) {
        let wanted = nodes[node].names();
        let wanted =
            wanted.map(|(key, child)| (key.into(), single(entries.value.clone(), child, nodes)));
        Shape::Map {
            wanted: wanted.collect(),
            entries,
        }
    } else if field.is_list() {
        let wanted = nodes[node].elements.iter();
        let wanted = wanted.map(|(index, child)| (*index, single(field.kind(), *child, nodes)));
        Shape::List {
            wire_type: wire_type(&field.kind()),
            wanted: wanted.collect(),
        }
    } else {
        return single(field.kind(), node, nodes);
    };
    Target { node, shape }
}

fn single(kind: Kind, node: usize, nodes: &[Node]) -> Target {
    let shape = match (Scalar::of(kind.clone()), kind) {
        // A path such as `created.seconds` looks into a well-known message.
        (_, Kind::Message(message)) if nodes[node].slot.is_none() => members(&message, node, nodes),
        (Ok(scalar), _) => Shape::Scalar(scalar),
        (Err(message), _) => members(&message, node, nodes),
    };
    Target { node, shape }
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
        for Member {
            target, implicit, ..
        } in members
        {
            if let (0, Some(wire_type), Shape::Scalar(_)) =
                (self.counts[target.node], implicit, &target.shape)
            {
                self.value(target, Raw::zero(*wire_type))?;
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
