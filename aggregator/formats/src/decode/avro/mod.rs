//! Reads Avro into the slots of a row.
//!
//! The writer's schema and the projection are compiled into steps, each of which skips a value or
//! stores it. A path finds a field by its name, by an alias, or through the subject's other
//! versions (`schema/avro/evolution.rs`). Otherwise it is NULL. A union is read as the branch that
//! the record holds.

mod scalar;
mod show;

use std::collections::HashMap;

use streamgauge_common::value::Value;

use super::binary::{Input, Slots, owned_text};
use super::{Field, JSON_DEPTH_MAX, Node, PLAIN_FIELD, ROOT};
use crate::schema::avro::{self, Origin, Schema, TimeUnit, Type, TypeId};
use scalar::{Blocks, Budget, Scalar, bytes, choose, count, milliseconds};
pub use show::split_json;
pub(crate) use show::{to_json, to_reader_json};

/// Reads the values of one schema for one projection.
#[derive(Debug)]
pub struct Reader {
    root: Step,
    composites: Vec<Composite>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
#[repr(u8)]
enum Step {
    SkipVarint,
    /// Skips a length-prefixed value.
    SkipSized,
    Skip(usize),
    /// `Long` to `Instant` are fast paths that store a common type directly in the given slot.
    Long(usize),
    Double(usize),
    Text(usize),
    Decimal {
        slot: usize,
        scale: u32,
    },
    Instant {
        slot: usize,
        unit: TimeUnit,
    },
    /// Reads the branch index of a union of null and one other type. The next step reads that type,
    /// unless the branch is null. Many schemas make every field optional.
    Optional {
        null_branch: usize,
    },
    Store {
        scalar: Scalar,
        node: usize,
    },
    /// An index into [`Reader::composites`].
    Composite(usize),
}

/// The steps that read a complex type. `node` is `None` if the projection needs nothing of it.
#[derive(Debug)]
#[repr(u8)]
enum Composite {
    Record {
        node: Option<usize>,
        fields: Vec<Step>,
        /// The default values, by slot, of the fields that the writer's schema lacks.
        defaults: Vec<(usize, Field<'static>)>,
    },
    Union(Vec<Step>),
    Enum {
        node: usize,
        symbols: Vec<String>,
    },
    Array {
        node: Option<usize>,
        wanted: Vec<(u32, Step)>,
        other: Step,
    },
    Map {
        node: Option<usize>,
        wanted: Vec<(Box<str>, usize, Step)>,
        /// The dotted keys that match several steps of a path, in order of preference.
        dotted: Vec<(Box<str>, usize, Step)>,
        other: Step,
    },
    /// Steps that all read the same bytes, for a field that is read by both its name and an alias.
    Each(Vec<Step>),
}

impl Reader {
    pub fn new(schema: &Schema, nodes: &[Node]) -> Reader {
        Reader::of_type(schema, schema.root(), ROOT, nodes)
    }

    fn of_type(schema: &Schema, id: TypeId, node: usize, nodes: &[Node]) -> Reader {
        let mut compiler = Compiler {
            schema,
            nodes,
            composites: Vec::new(),
            known: HashMap::new(),
            unfinished: Vec::new(),
        };
        let root = compiler.step(id, Some(node));
        while let Some((place, id, node)) = compiler.unfinished.pop() {
            compiler.composites[place] = compiler.composite(id, node);
        }
        Reader {
            root,
            composites: compiler.composites,
        }
    }

    /// Decodes `payload` into `slots`. Returns `None` unless it is exactly one value of the schema.
    pub fn read<'a>(&self, payload: &'a [u8], slots: Slots<'a, '_>) -> Option<()> {
        let mut walk = Walk {
            composites: &self.composites,
            slots,
            budget: Budget::of(payload),
        };
        let rest = walk.one(&self.root, Input(payload), 0)?;
        rest.0.is_empty().then_some(())
    }
}

/// Compiles types into steps, with a work list: recursion could not handle cycles or long chains.
struct Compiler<'c> {
    schema: &'c Schema,
    nodes: &'c [Node],
    composites: Vec<Composite>,
    known: HashMap<(TypeId, Option<usize>), usize>,
    unfinished: Vec<(usize, TypeId, Option<usize>)>,
}

impl Compiler<'_> {
    fn step(&mut self, id: TypeId, mut node: Option<usize>) -> Step {
        let written = self.schema.get(id);
        let may_have_names = matches!(written, Type::Record { .. } | Type::Map(_) | Type::Union(_));
        if node == Some(ROOT) && !may_have_names {
            node = self.nodes[ROOT].member(PLAIN_FIELD);
        }
        match (written, node, Scalar::of(self.schema, id)) {
            (Type::Null, ..) => Step::Skip(0),
            (_, Some(node), Some(scalar)) => self.store(scalar, node),
            (Type::Int | Type::Long | Type::Enum { .. }, None, _) => Step::SkipVarint,
            (Type::String | Type::Bytes, ..) => Step::SkipSized,
            (Type::Boolean, ..) => Step::Skip(1),
            (Type::Float, ..) => Step::Skip(4),
            (Type::Double, ..) => Step::Skip(8),
            (Type::Fixed { size, .. }, ..) => Step::Skip(*size),
            _ => Step::Composite(*self.known.entry((id, node)).or_insert_with(|| {
                let place = self.composites.len();
                self.composites.push(Composite::Each(Vec::new()));
                self.unfinished.push((place, id, node));
                place
            })),
        }
    }

    fn store(&self, scalar: Scalar, node: usize) -> Step {
        let paths = &self.nodes[node];
        match (scalar, paths.slot.filter(|_| paths.below.is_empty())) {
            (Scalar::Long, Some(slot)) => Step::Long(slot),
            (Scalar::Double, Some(slot)) => Step::Double(slot),
            (Scalar::String, Some(slot)) => Step::Text(slot),
            (Scalar::Decimal { size: None, scale }, Some(slot)) => Step::Decimal { slot, scale },
            (Scalar::Timestamp(unit), Some(slot)) if paths.is_only_time => {
                Step::Instant { slot, unit }
            }
            _ => Step::Store { scalar, node },
        }
    }

    fn composite(&mut self, id: TypeId, node: Option<usize>) -> Composite {
        let unread = Node::default();
        let paths = node.map_or(&unread, |node| &self.nodes[node]);
        match (self.schema.get(id), node) {
            (Type::Record { fields, .. }, _) => Composite::Record {
                node,
                fields: self.fields(id, fields, paths),
                defaults: self.defaults(id, paths),
            },
            (Type::Union(branches), _) => {
                Composite::Union(branches.iter().map(|id| self.step(*id, node)).collect())
            }
            (Type::Enum { symbols, .. }, Some(node)) => Composite::Enum {
                node,
                symbols: symbols.clone(),
            },
            (Type::Array(item), _) => {
                let wanted = paths.elements.iter();
                let wanted = wanted.map(|(index, child)| (*index, self.step(*item, Some(*child))));
                Composite::Array {
                    node,
                    wanted: wanted.collect(),
                    other: self.step(*item, None),
                }
            }
            (Type::Map(item), _) => {
                let mut steps = |keys: &[(Box<str>, usize)]| {
                    let keys = keys.iter();
                    keys.map(|(key, child)| (key.clone(), *child, self.step(*item, Some(*child))))
                        .collect()
                };
                Composite::Map {
                    node,
                    wanted: steps(&paths.fields),
                    dotted: steps(&paths.dotted),
                    other: self.step(*item, None),
                }
            }
            (other, _) => unreachable!("{} has a step of its own", other.keyword()),
        }
    }

    fn defaults(&self, record: TypeId, paths: &Node) -> Vec<(usize, Field<'static>)> {
        let defaults = self.schema.reader_fields(record).iter().filter_map(|it| {
            let Origin::Default(schema, id, encoded) = &it.origin else {
                return None;
            };
            let reader = Reader::of_type(schema, *id, paths.member(&it.name)?, self.nodes);
            Some(Slots::constants(self.nodes, |it| reader.read(encoded, it)))
        });
        defaults.flatten().collect()
    }

    fn fields(&mut self, record: TypeId, fields: &[avro::Field], paths: &Node) -> Vec<Step> {
        let mut reads = vec![Vec::new(); fields.len()];
        for (name, child) in &paths.fields {
            let has_alias =
                |field: &avro::Field| field.aliases.iter().any(|alias| **alias == **name);
            let found = fields.iter().position(|field| *field.name == **name);
            let mut of_readers = self.schema.reader_fields(record).iter();
            let of_reader = of_readers.find(|it| *it.name == **name);
            let found = match of_reader.map(|it| &it.origin) {
                Some(Origin::Renamed(at)) => Some(*at),
                _ => found.or_else(|| fields.iter().position(has_alias)),
            };
            if let Some(at) = found {
                reads[at].push(*child);
            }
        }
        let mut steps = Vec::new();
        for (field, nodes) in fields.iter().zip(reads) {
            let mut id = field.type_id;
            if let Some((null_branch, other)) = self.optional(id) {
                steps.push(Step::Optional { null_branch });
                id = other;
            }
            let step = match nodes[..] {
                [] | [_] => self.step(id, nodes.first().copied()),
                _ => {
                    let each = nodes
                        .iter()
                        .map(|node| self.step(id, Some(*node)))
                        .collect();
                    self.composites.push(Composite::Each(each));
                    Step::Composite(self.composites.len() - 1)
                }
            };
            // Omit steps that consume no bytes, since the budget would not account for their work.
            if step != Step::Skip(0) || id != field.type_id {
                steps.push(step);
            }
        }
        steps
    }

    /// For a union of null and one other type: the index of the null branch, and the other type.
    fn optional(&self, id: TypeId) -> Option<(usize, TypeId)> {
        let Type::Union(branches) = self.schema.get(id) else {
            return None;
        };
        match branches[..] {
            [null, other] if *self.schema.get(null) == Type::Null => Some((0, other)),
            [other, null] if *self.schema.get(null) == Type::Null => Some((1, other)),
            _ => None,
        }
    }
}

/// Runs the steps over one value. The input is passed by value, so that it stays in registers.
struct Walk<'a, 'r> {
    composites: &'r [Composite],
    slots: Slots<'a, 'r>,
    budget: Budget,
}

impl<'a, 'r> Walk<'a, 'r> {
    #[inline]
    fn one(&mut self, step: &'r Step, input: Input<'a>, depth: usize) -> Option<Input<'a>> {
        match step {
            Step::Composite(place) => self.composite(&self.composites[*place], input, depth),
            _ => self.steps(std::slice::from_ref(step), input, depth),
        }
    }

    fn steps(
        &mut self,
        steps: &'r [Step],
        mut input: Input<'a>,
        depth: usize,
    ) -> Option<Input<'a>> {
        let mut steps = steps.iter();
        while let Some(mut step) = steps.next() {
            if let Step::Optional { null_branch } = step {
                step = steps.next()?;
                if count(&mut input).filter(|branch| *branch < 2)? == *null_branch {
                    continue;
                }
            }
            match step {
                Step::SkipVarint => _ = input.varint()?,
                Step::SkipSized => _ = bytes(&mut input, None)?,
                Step::Skip(size) => _ = input.take(*size)?,
                Step::Long(slot) => self
                    .slots
                    .set(*slot, Field::Value(Value::Int(input.signed()?))),
                Step::Double(slot) => {
                    let number = f64::from_le_bytes(input.array()?);
                    self.slots.set(*slot, Field::Value(Value::Double(number)));
                }
                Step::Text(slot) => {
                    let text = std::str::from_utf8(bytes(&mut input, None)?).ok()?;
                    self.slots
                        .set(*slot, Field::Value(Value::String(text.into())));
                }
                Step::Decimal { slot, scale } => {
                    self.slots
                        .set_decimal(*slot, bytes(&mut input, None)?, *scale)
                }
                Step::Instant { slot, unit } => self
                    .slots
                    .set(*slot, Field::Instant(milliseconds(input.signed()?, *unit))),
                Step::Optional { .. } => unreachable!("a union holds no union"),
                Step::Store { scalar, node } => input = self.store(scalar, *node, input)?,
                Step::Composite(place) => {
                    input = self.composite(&self.composites[*place], input, depth)?
                }
            }
        }
        Some(input)
    }

    #[inline(never)]
    fn store(&mut self, scalar: &Scalar, node: usize, mut input: Input<'a>) -> Option<Input<'a>> {
        self.slots.store(node, scalar.read(&mut input)?);
        Some(input)
    }

    fn composite(
        &mut self,
        composite: &'r Composite,
        mut input: Input<'a>,
        depth: usize,
    ) -> Option<Input<'a>> {
        self.budget.spend().filter(|()| depth < JSON_DEPTH_MAX)?;
        let depth = depth + 1;
        match composite {
            Composite::Record {
                node,
                fields,
                defaults,
            } => {
                if let Some(node) = node {
                    self.slots.open_object(*node);
                }
                for (slot, default) in defaults {
                    self.slots.set(*slot, default.clone());
                }
                input = self.steps(fields, input, depth)?;
            }
            Composite::Union(branches) => {
                input = self.one(choose(&mut input, branches)?, input, depth)?
            }
            Composite::Enum { node, symbols } => {
                let symbol = choose(&mut input, symbols)?;
                self.slots.store(*node, owned_text(symbol.clone()));
            }
            Composite::Array {
                node,
                wanted,
                other,
            } => {
                if let Some(node) = node {
                    self.slots.open_array(*node);
                }
                let (mut blocks, mut count) = (Blocks::default(), 0u32);
                while blocks.has_next(&mut input)? {
                    self.budget.spend()?;
                    count = count.checked_add(1)?;
                    let found = wanted.iter().find(|(index, _)| *index == count);
                    input = self.one(found.map_or(other, |(_, step)| step), input, depth)?;
                }
            }
            Composite::Map {
                node,
                wanted,
                dotted,
                other,
            } => {
                if let Some(node) = node {
                    self.slots.open_object(*node);
                }
                let mut blocks = Blocks::default();
                let mut later = Vec::new();
                while blocks.has_next(&mut input)? {
                    let key = bytes(&mut input, None)?;
                    for (at, (name, ..)) in dotted.iter().enumerate() {
                        if name.as_bytes() == key {
                            later.resize(dotted.len(), None);
                            later[at] = Some(input);
                        }
                    }
                    let found = wanted.iter().find(|(name, ..)| name.as_bytes() == key);
                    if let Some((_, child, _)) = found {
                        // If a key is repeated, its last value wins.
                        self.slots.clear(*child);
                    }
                    input = self.one(found.map_or(other, |(.., step)| step), input, depth)?;
                }
                // Nested fields take precedence, so dotted keys only fill slots that are still
                // empty.
                for ((_, child, step), value) in dotted.iter().zip(later) {
                    let Some(value) = value else { continue };
                    let found = self.slots.take_found(*child);
                    self.one(step, value, depth)?;
                    for (slot, field) in found {
                        self.slots.set(slot, field);
                    }
                }
            }
            Composite::Each(steps) => {
                let start = input;
                for step in steps {
                    input = self.one(step, start, depth)?;
                }
            }
        }
        Some(input)
    }
}
