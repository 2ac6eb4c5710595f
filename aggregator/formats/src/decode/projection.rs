//! Builds the tree of a [`Projection`] from the paths that expressions read, and finds its nodes.

use std::borrow::Cow;

use streamgauge_common::value::Value;

use super::naming::Naming;
use super::{DecodeError, Field, JSON_TEXT, Node, PathStep, Projection, ROOT, Row, text_at};

/// The most path segments that one dotted key can span.
const DOTTED_NAMES_MAX: usize = 16;

impl Node {
    /// The first of [`Node::members`].
    pub(super) fn member(&self, name: &str) -> Option<usize> {
        self.members(name).next()
    }

    /// The nodes that the key `name` leads to. There are several if the job reads a dotted key both
    /// as a path and as a quoted name.
    pub(super) fn members(&self, name: &str) -> impl Iterator<Item = usize> {
        let found = self.names().filter(move |(key, _)| *key == name);
        found.map(|(_, node)| node)
    }

    /// Each key with the node that it leads to, in order of preference: plain keys, then dotted
    /// ones.
    pub(super) fn names(&self) -> impl Iterator<Item = (&str, usize)> {
        let all = self.fields.iter().chain(&self.dotted);
        all.map(|(key, node)| (&**key, *node))
    }

    /// The node's own slot and those below it.
    pub(super) fn slots(&self) -> impl Iterator<Item = usize> {
        self.slot.into_iter().chain(self.below.iter().copied())
    }

    /// Stores a scalar in this node's slot. The slots below it become NULL, or `NoContainer` if the
    /// scalar is a text that holds JSON.
    pub(super) fn store_scalar<'a>(&self, fields: &mut [Field<'a>], field: Field<'a>) {
        let holds_json = !self.below.is_empty() && field.holds_json();
        for slot in &self.below {
            if let Some(place) = fields.get_mut(*slot) {
                *place = match holds_json {
                    true => Field::NoContainer(JSON_TEXT),
                    false => Field::Value(Value::Null),
                };
            }
        }
        if let Some(place) = self.slot.and_then(|slot| fields.get_mut(slot)) {
            *place = field;
        }
    }
}

impl Default for Projection {
    fn default() -> Projection {
        Projection {
            nodes: vec![Node::default()],
            paths: Vec::new(),
            reads_headers: false,
            is_in_aggregate: false,
            kept_json: Vec::new(),
            naming: Naming::default(),
        }
    }
}

impl Projection {
    pub fn with_naming(naming: Naming) -> Projection {
        Projection {
            naming,
            ..Projection::default()
        }
    }

    /// An empty projection for another decoder of the same job.
    pub fn of_same_planner(&self) -> Projection {
        Projection::with_naming(Naming {
            has_legacy_planner: self.naming.has_legacy_planner,
            ..Naming::default()
        })
    }

    /// The projected paths, indexed by slot.
    pub fn paths(&self) -> &[Vec<PathStep>] {
        &self.paths
    }

    /// True if a projected path begins with the top-level member `name`.
    pub fn reads_member(&self, name: &str) -> bool {
        self.nodes[ROOT].member(name).is_some()
    }

    /// The slot of a path. A new path gets a new slot.
    pub fn slot(&mut self, path: &[PathStep]) -> usize {
        let mut trail = vec![0];
        let mut at = 0;
        for (before, step) in path.iter().enumerate() {
            let next = self.nodes.len();
            let node = &mut self.nodes[at];
            let known = match step {
                PathStep::Field(name) => node
                    .fields
                    .iter()
                    .find(|(field, _)| **field == **name)
                    .map(|(_, child)| *child),
                PathStep::Element(index) => node
                    .elements
                    .iter()
                    .find(|(element, _)| element == index)
                    .map(|(_, child)| *child),
            };
            at = match known {
                Some(child) => child,
                None => {
                    match step {
                        PathStep::Field(name) => node.fields.push((name.as_str().into(), next)),
                        PathStep::Element(index) => node.elements.push((*index, next)),
                    }
                    self.nodes.push(Node::default());
                    self.add_dotted_keys(&path[..=before], &trail, next);
                    next
                }
            };
            trail.push(at);
        }
        self.nodes[at].is_required |= !self.is_in_aggregate;
        if let Some(slot) = self.nodes[at].slot {
            self.nodes[at].is_shared = true;
            self.nodes[at].is_only_time = false;
            return slot;
        }
        let slot = self.paths.len();
        self.paths.push(path.to_vec());
        self.nodes[at].slot = Some(slot);
        for ancestor in trail.iter().filter(|ancestor| **ancestor != at) {
            self.nodes[*ancestor].below.push(slot);
        }
        slot
    }

    /// Registers a new node with its ancestors under dotted keys. `trail` holds the parent node for
    /// each step of `path`.
    fn add_dotted_keys(&mut self, path: &[PathStep], trail: &[usize], node: usize) {
        let mut key = String::new();
        let steps = path.iter().zip(trail).rev().take(DOTTED_NAMES_MAX);
        for (joined, (step, parent)) in steps.enumerate() {
            let PathStep::Field(name) = step else { return };
            if joined == 0 {
                key.clone_from(name);
                continue;
            }
            key = format!("{name}.{key}");
            let dotted = &mut self.nodes[*parent].dotted;
            let place = dotted.partition_point(|(known, _)| known.len() <= key.len());
            dotted.insert(place, (key.as_str().into(), node));
        }
    }

    /// Decodes an object or an array in this slot as a [`Field::Nested`], for functions that read
    /// its content. Shared columns do not store that content, so they mark such records as
    /// undecided.
    pub fn keep_json(&mut self, slot: usize) {
        if let Some(node) = self.nodes.iter_mut().find(|node| node.slot == Some(slot)) {
            node.keeps_json = true;
            self.kept_json.push(slot);
        }
    }

    /// Applies [`Projection::keep_json`] to a row of a binary format. `json` gives the whole value,
    /// and is called only if it is needed.
    #[inline]
    pub(super) fn fill_kept_json<'a>(
        &self,
        row: &mut Row<'a>,
        json: impl FnOnce() -> Result<Cow<'a, str>, DecodeError>,
    ) -> Result<(), DecodeError> {
        let is_nested = |slot: &usize| matches!(row.field(*slot), Field::Object | Field::Array);
        if !self.kept_json.iter().any(is_nested) {
            return Ok(());
        }
        let slots: Vec<usize> = self.kept_json.iter().copied().filter(is_nested).collect();
        let json = json()?;
        for slot in slots {
            // Default to an empty value, since Protobuf omits empty lists and maps.
            let empty = match row.field(slot) {
                Field::Array => "[]",
                _ => "{}",
            };
            let text = text_at(&json, self.path(slot)).unwrap_or(empty);
            row.fields[slot] = Field::Nested(Cow::Owned(text.to_owned()));
        }
        Ok(())
    }

    /// The top-level name of the first projected path that none of a format's `keys` provides.
    pub(super) fn unknown_field(&self, keys: &[&str]) -> Option<&str> {
        let root = &self.nodes[ROOT];
        let served = keys.iter().flat_map(|key| root.members(key));
        let served: Vec<usize> = served.flat_map(|node| self.nodes[node].slots()).collect();
        let mut paths = self.paths.iter().enumerate();
        paths.find_map(|(slot, path)| match path.first() {
            Some(PathStep::Field(name)) if !served.contains(&slot) => Some(name.as_str()),
            _ => None,
        })
    }

    /// Marks this slot as the event time. If no other expression reads it, a binary timestamp is
    /// used directly, without being formatted as text and parsed again.
    pub fn note_time(&mut self, slot: usize) {
        if let Some(node) = self.nodes.iter_mut().find(|node| node.slot == Some(slot)) {
            node.is_only_time = !node.is_shared;
        }
    }

    /// Notes that the job reads the time in this slot with a unit, a format or a zone, which take
    /// precedence over a declared timestamp type.
    pub fn note_time_settings(&mut self, slot: usize) {
        if let Some(node) = self.nodes.iter_mut().find(|node| node.slot == Some(slot)) {
            node.has_time_settings = true;
        }
    }

    /// The path of a slot, for messages.
    pub fn path(&self, slot: usize) -> &[PathStep] {
        self.paths.get(slot).map_or(&[], Vec::as_slice)
    }

    /// True if an expression reads record headers, so that the caller must pass them.
    pub fn reads_headers(&self) -> bool {
        self.reads_headers
    }

    pub fn read_headers(&mut self) {
        self.reads_headers = true;
    }
}
