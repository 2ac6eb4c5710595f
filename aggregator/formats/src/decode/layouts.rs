//! Decodes records that are laid out like earlier ones, several times as fast as the scanner.
//!
//! Records of one producer differ mostly in their scalars. So the bytes between the scalars (names,
//! punctuation, white space) are kept from earlier records. The next record is decoded by comparing
//! these bytes and reading the scalars in between. Where it differs, the scanner decodes the whole
//! record, and its layout is learned.
//!
//! The layouts form an automaton. Two layouts merge after the same member if they are in the same
//! object and have had the same projected members. So each optional member that the job does not
//! read adds one transition, and does not multiply the layouts. After a dotted key that the job
//! reads, a layout never merges with another, because the meaning of that key depends on the whole
//! record.
//!
//! This accepts a record only if the scanner would, and gives the same fields:
//! - Equal bytes in the same [`State`] mean what they meant in the record that was learned.
//! - Every scalar is checked, also if nobody reads it. Exponents, long numbers, and arrays and
//!   escapes that somebody reads are left to the scanner, which then goes on from there.
//! - Errors come from the scanner alone, after it has read the record from its start.
//! - A path that is missing, or that leads to an object or through one, has the same field in all
//!   records of a layout. This field is kept with the layout.
//! - A layout in which a member that somebody reads comes twice is not learned. Neither is one
//!   in which a key with dots competes with another value for a path, or a record with faults.

use std::collections::BTreeMap;
use std::ops::Range;

use streamgauge_common::testing::Knob;
use streamgauge_common::value::Value;
use wide::i8x16;

use super::json::Scanner;
use super::json_text::Source;
use super::scalar::{Ahead, Read, Scalar, ahead, scalar, short_scalar, skip};
use super::search::Place;
use super::{Field, Node};

/// Decoding is fastest if the buffer has this many bytes, of any content, after a record.
pub(super) const LOOKAHEAD_BYTES: usize = BETWEEN_BYTES_MAX + size_of::<Ahead>();
/// The most bytes in a [`Part`]. Longer text between two values is split into several parts.
const BETWEEN_BYTES_MAX: usize = 31;

/// All layouts are discarded when their number reaches this limit, or their parts `PARTS_MAX`.
const LAYOUTS_MAX: Knob<u32> = Knob {
    production: 128,
    test: 16,
};
const PARTS_MAX: usize = 4096;
/// The most values in a layout, and the most bytes between them.
const VALUES_MAX: usize = 256;
const TEXT_BYTES_MAX: usize = 8 * 1024;
/// The number of records that a layout must match to repay the cost of learning it.
const USEFUL_RECORDS: u32 = 16;
/// The most records to scan before learning the next layout, when layouts do not recur.
const PAUSE_MAX: u32 = 1024;

/// The automaton of learned layouts (see the module docs). Valid for only one projection.
#[derive(Debug)]
pub(super) struct Layouts {
    parts: Vec<Part>,
    /// The index of the start part, or [`NONE`]. Its alternatives are linked by [`Part::other`].
    first: usize,
    /// For each parser state, the index of the first of the parts that may follow it.
    states: BTreeMap<State, usize>,
    /// The number of layouts.
    learned: u32,
    /// The final states of the layouts, indexed by [`Then::End`].
    ends: Vec<End>,
    /// The index in `ends` of the last record's layout. `None` if the scanner decoded that record.
    last: Option<usize>,
    /// The number of records that matched a layout since the layouts were last discarded.
    recognised: u32,
    /// The number of records to scan before learning another layout; `pause_left` counts it down.
    pause: u32,
    pause_left: u32,
}

/// The parser state after a value. It determines the meaning of the bytes that follow.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    depth: usize,
    /// The projection nodes that have had a value so far, sorted by index.
    nodes: Vec<(usize, Seen)>,
    /// The last bytes before the value. They only serve to give each state fewer next parts.
    before: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Seen {
    Value,
    OpenObject,
    ClosedObject,
}

/// The index that stands for "no part".
const NONE: usize = usize::MAX;

/// A transition of the automaton: the fixed bytes before a value or before the record's end.
#[derive(Debug)]
struct Part {
    between: Between,
    then: Then,
    /// The part after the value, or [`NONE`].
    next: usize,
    /// The alternative part to try if this one does not match, or [`NONE`].
    other: usize,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Then {
    /// A value that the job does not read.
    Unread { depth: usize },
    /// A value that sets exactly one slot.
    Slot {
        slot: usize,
        node: usize,
        depth: usize,
    },
    /// A value whose node has projected paths below it.
    Paths { node: usize, depth: usize },
    /// The next part, without a value in between.
    More,
    /// The end of the record, with an index into [`Layouts::ends`].
    End(usize),
}

/// The fields that are the same in all records of the layout, with their slots.
#[derive(Debug)]
struct End {
    constant: Vec<(usize, Field<'static>)>,
}

/// The positions of a record's values, which the scanner collects for learning its layout.
#[derive(Debug, Default)]
pub(super) struct Notes {
    values: Vec<Noted>,
    /// The projection nodes that had a value.
    nodes: Vec<usize>,
    /// The projection node and the byte range of each object that has a node.
    objects: Vec<(usize, Range<usize>)>,
    /// The byte offset after the first dotted key that leads to a projection node.
    pub(super) first_dotted: Option<usize>,
    /// True if the layout cannot be learned.
    is_unfit: bool,
}

#[derive(Debug)]
struct Noted {
    from: usize,
    to: usize,
    node: Option<usize>,
    depth: usize,
}

impl Notes {
    /// Records the byte range of a value that is not inside an array.
    pub(super) fn add(
        &mut self,
        bytes: Range<usize>,
        is_object: bool,
        node: Option<usize>,
        depth: usize,
    ) {
        if let Some(node) = node {
            self.is_unfit |= self.nodes.contains(&node);
            self.nodes.push(node);
            self.objects
                .extend(is_object.then(|| (node, bytes.clone())));
        }
        self.is_unfit |= self.values.len() >= VALUES_MAX;
        if !self.is_unfit && !is_object {
            self.values.push(Noted {
                from: bytes.start,
                to: bytes.end,
                node,
                depth,
            });
        }
    }

    /// The parser state after `value`. `None` if from there on the layout must not merge with
    /// others.
    fn state_after(&self, value: &Noted, between: &[u8]) -> Option<State> {
        if self.first_dotted.is_some_and(|at| at < value.to) {
            return None;
        }
        let values = self.values.iter().take_while(|it| it.from < value.to);
        let values = values.filter_map(|it| Some((it.node?, Seen::Value)));
        let objects = self.objects.iter().filter(|(_, it)| it.start < value.to);
        let objects = objects.map(|(node, bytes)| match bytes.end > value.to {
            true => (*node, Seen::OpenObject),
            false => (*node, Seen::ClosedObject),
        });
        let mut nodes = Vec::from_iter(values.chain(objects));
        nodes.sort_unstable();
        Some(State {
            depth: value.depth,
            nodes,
            before: between[between.len().saturating_sub(BETWEEN_BYTES_MAX)..].to_vec(),
        })
    }

    /// Assigns projection nodes to the values of dotted keys, which the scanner recorded as unread.
    pub(super) fn add_dotted<'p>(
        &mut self,
        places: impl Iterator<Item = &'p Place>,
        nodes: &[Node],
    ) {
        for place in places {
            self.is_unfit |= self.nodes.contains(&place.node);
            self.nodes.push(place.node);
            let mut values = self.values.iter_mut();
            if let Some(value) = values.find(|value| value.from == place.value.start) {
                self.is_unfit |= value.node.replace(place.node).is_some();
            }
        }
        // Reject the layout if a value has a matched node below it. Storing that value sets all
        // paths below it, and would overwrite the value of a dotted key.
        for above in self.values.iter().filter_map(|value| value.node) {
            let is_below = |node: &usize| {
                let mut slots = nodes[*node].slots();
                *node > above && slots.any(|slot| nodes[above].below.contains(&slot))
            };
            self.is_unfit |= self.nodes.iter().any(is_below);
        }
    }
}

impl Default for Layouts {
    fn default() -> Layouts {
        Layouts {
            parts: Vec::new(),
            first: NONE,
            states: BTreeMap::new(),
            learned: 0,
            ends: Vec::new(),
            last: None,
            recognised: 0,
            pause: 0,
            // Skip the first record: many rows decode only one, and learning is quadratic in its
            // fields.
            pause_left: 1,
        }
    }
}

/// Extends `value` by [`LOOKAHEAD_BYTES`] if it lies in `batch` and enough bytes follow it.
#[inline]
pub(super) fn with_lookahead<'a>(value: &'a [u8], batch: &'a [u8]) -> &'a [u8] {
    let start = value.as_ptr().addr().wrapping_sub(batch.as_ptr().addr());
    let rest = batch.get(start..).unwrap_or_default();
    rest.get(..value.len() + LOOKAHEAD_BYTES).unwrap_or(value)
}

/// Receives the fields of a record as they are decoded.
pub trait Sink {
    /// Receives the scalar for `slot`. The sink need not store it in `fields`.
    fn put<'a>(&mut self, slot: usize, scalar: Scalar<'a>, fields: &mut [Field<'a>]);

    /// Notifies the sink of a field that was set without [`Sink::put`].
    fn note(&mut self, slot: usize, field: &Field<'_>);

    fn note_node(&mut self, node: &Node, fields: &[Field<'_>]) {
        for slot in node.slots() {
            self.note(slot, &fields[slot]);
        }
    }
}

/// A sink that only stores each scalar in `fields`.
pub struct Fields;

impl Sink for Fields {
    #[inline(always)]
    fn put<'a>(&mut self, slot: usize, scalar: Scalar<'a>, fields: &mut [Field<'a>]) {
        if let Some(place) = fields.get_mut(slot) {
            *place = Field::Value(scalar.value());
        }
    }

    fn note(&mut self, _: usize, _: &Field<'_>) {}
}

impl Layouts {
    /// Decodes the record in the first `length` bytes. Returns false if it matches no known layout,
    /// in which case some fields may already have been set.
    #[inline(always)]
    pub(super) fn decode<'a>(
        &mut self,
        bytes: &'a [u8],
        length: usize,
        nodes: &[Node],
        fields: &mut [Field<'a>],
        sink: &mut impl Sink,
    ) -> bool {
        let (at, place) = read_short(&self.parts, bytes, (0, self.first), fields, sink);
        if let Some(part) = self.parts.get(place)
            && let Then::End(end) = part.then
            && at + part.between.length == length
            && part.between.begins(ahead(&bytes[at..], &mut None))
        {
            self.finish(end, fields, sink);
            return true;
        }
        self.decode_rest(bytes, length, (at, place), nodes, fields, sink)
    }

    /// The slow path of decoding, which continues where [`read_short`] stopped.
    #[inline(never)]
    fn decode_rest<'a>(
        &mut self,
        bytes: &'a [u8],
        length: usize,
        (mut at, mut place): (usize, usize),
        nodes: &[Node],
        fields: &mut [Field<'a>],
        sink: &mut impl Sink,
    ) -> bool {
        let mut text = None;
        while let Some(part) = self.parts.get(place) {
            let start = at + part.between.length;
            let Some(value) = bytes
                .get(start..)
                .filter(|_| part.between.begins(ahead(&bytes[at..], &mut None)))
            else {
                place = part.other;
                continue;
            };
            let read = match part.then {
                Then::Unread { depth } => skip(value, depth),
                Then::Slot { slot, .. } => scalar(value, |scalar| sink.put(slot, scalar, fields)),
                Then::Paths { node, .. } => read_above_paths(value, &nodes[node], fields, sink),
                Then::More => Read::Value(value),
                Then::End(_) if start != length => Read::Other,
                Then::End(end) => {
                    self.finish(end, fields, sink);
                    return true;
                }
            };
            let next = match read {
                Read::Value(after) => (bytes.len() - after.len(), part.next),
                Read::Other => (at, part.other),
                Read::Unusual => {
                    // Validate the record's UTF-8 only once, however many values need the scanner.
                    let text = text
                        .get_or_insert_with(|| simdutf8::basic::from_utf8(&bytes[..length]).ok());
                    match text.and_then(|text| scan(text, start, part.then, nodes, fields, sink)) {
                        Some(end) => (end, part.next),
                        None => break,
                    }
                }
            };
            (at, place) = read_short(&self.parts, bytes, next, fields, sink);
        }
        self.last = None;
        false
    }

    /// Call this after clearing the fields, so that the next record sets the constant fields again.
    pub(super) fn note_clearing(&mut self) {
        self.last = None;
    }

    /// Disables learning, for a row that decodes too few records to repay its cost.
    pub(super) fn disable_learning(&mut self) {
        self.pause_left = u32::MAX;
    }

    /// Returns these layouts for reuse by a row whose fields were cleared.
    pub(super) fn after_clearing(self) -> Layouts {
        Layouts { last: None, ..self }
    }

    #[inline(always)]
    fn finish(&mut self, end: usize, fields: &mut [Field<'_>], sink: &mut impl Sink) {
        self.recognised = self.recognised.saturating_add(1);
        if self.last == Some(end) {
            return;
        }
        self.last = Some(end);
        for (slot, field) in &self.ends[end].constant {
            fields[*slot] = field.clone();
            sink.note(*slot, field);
        }
    }

    #[cfg(test)]
    pub(super) fn learned(&self) -> u32 {
        self.learned
    }

    #[cfg(test)]
    pub(super) fn recognised(&self) -> u32 {
        self.recognised
    }

    /// Counts an unrecognised record, and returns true if its layout should be learned.
    pub(super) fn wants_notes(&mut self) -> bool {
        if self.pause_left > 0 {
            self.pause_left -= 1;
            return false;
        }
        self.pause_left = self.pause;
        true
    }

    /// Learns the layout of a record that the scanner has decoded into `fields`.
    pub(super) fn learn(
        &mut self,
        bytes: &[u8],
        notes: &Notes,
        nodes: &[Node],
        fields: &[Field<'_>],
    ) {
        let values_bytes: usize = notes.values.iter().map(|value| value.to - value.from).sum();
        if notes.is_unfit || bytes.len() - values_bytes > TEXT_BYTES_MAX {
            return;
        }
        let Some(constant) = constant_fields(notes, nodes, fields) else {
            return;
        };
        if self.learned >= LAYOUTS_MAX.get() || self.parts.len() >= PARTS_MAX {
            self.forget();
        }
        self.learned += 1;
        let (mut parent, mut state) = (None, None);
        let mut from = 0;
        for value in &notes.values {
            let depth = value.depth;
            let then = match value.node {
                None => Then::Unread { depth },
                Some(node) => match nodes[node].slot {
                    Some(slot) if nodes[node].below.is_empty() => Then::Slot { slot, node, depth },
                    _ => Then::Paths { node, depth },
                },
            };
            let between = &bytes[from..value.from];
            parent = Some(self.part_after(parent, state, between, then));
            (state, from) = (notes.state_after(value, between), value.to);
        }
        let new = Then::End(self.ends.len());
        let last = self.part_after(parent, state, &bytes[from..], new);
        if self.parts[last].then == new {
            self.ends.push(End { constant });
        }
    }

    /// Finds or adds the part for `between` and `then` after `parent`, and returns its index.
    /// `state` is the parser state after `parent`. A new part becomes the last alternative, since
    /// the most frequent layouts tend to be learned first.
    fn part_after(
        &mut self,
        mut parent: Option<usize>,
        mut state: Option<State>,
        mut between: &[u8],
        then: Then,
    ) -> usize {
        while between.len() > BETWEEN_BYTES_MAX {
            let (first, rest) = between.split_at(BETWEEN_BYTES_MAX);
            let part = self.part_after(parent, state.take(), first, Then::More);
            (parent, between) = (Some(part), rest);
        }
        let (between, added) = (Between::new(between), self.parts.len());
        let first = match parent {
            None => &mut self.first,
            Some(parent) => &mut self.parts[parent].next,
        };
        if *first == NONE {
            *first = state.map_or(added, |state| *self.states.entry(state).or_insert(added));
        }
        let mut place = *first;
        while let Some(part) = self.parts.get_mut(place) {
            let are_ends = matches!((part.then, then), (Then::End(_), Then::End(_)));
            if part.between == between && (part.then == then || are_ends) {
                return place;
            }
            if part.other == NONE {
                part.other = added;
            }
            place = part.other;
        }
        self.parts.push(Part {
            between,
            then,
            next: NONE,
            other: NONE,
        });
        added
    }

    /// Discards all layouts. If they matched few records, new ones are learned less often.
    fn forget(&mut self) {
        self.pause = match self.recognised < USEFUL_RECORDS * self.learned {
            true => (self.pause * 2).clamp(USEFUL_RECORDS, PAUSE_MAX),
            false => 0,
        };
        self.pause_left = self.pause;
        self.parts.clear();
        self.states.clear();
        self.learned = 0;
        self.ends.clear();
        self.first = NONE;
        self.last = None;
        self.recognised = 0;
    }
}

/// Matches parts for as long as their values are short scalars. Takes and returns a byte offset and
/// the index of the part to try there. Jobs spend most of their time in this loop, so it leaves all
/// other cases to the caller, which keeps its variables in registers.
#[inline(never)]
fn read_short<'a>(
    parts: &[Part],
    bytes: &'a [u8],
    (mut at, mut place): (usize, usize),
    fields: &mut [Field<'a>],
    sink: &mut impl Sink,
) -> (usize, usize) {
    while let Some(part) = parts.get(place)
        && let Some(window) = bytes.get(at..).and_then(<[u8]>::first_chunk::<LOOKAHEAD_BYTES>)
        // The mask does not change the length, but lets the compiler omit bounds checks.
        && let between = part.between.length & BETWEEN_BYTES_MAX
        && let Some((start, value)) = window.first_chunk().zip(window[between..].first_chunk())
    {
        if !part.between.begins(start) {
            place = part.other;
            continue;
        }
        let length = match part.then {
            Then::Unread { .. } => short_scalar(value, |_| ()),
            Then::Slot { slot, .. } => short_scalar(
                value,
                #[inline(always)]
                |scalar| sink.put(slot, scalar, fields),
            ),
            _ => None,
        };
        let Some(length) = length else { break };
        (at, place) = (at + between + length, part.next);
    }
    (at, place)
}

/// Returns the fields that no value of the layout sets. `None` if one depends on the record.
fn constant_fields(
    notes: &Notes,
    nodes: &[Node],
    fields: &[Field<'_>],
) -> Option<Vec<(usize, Field<'static>)>> {
    let mut is_set = vec![false; fields.len()];
    for node in notes.values.iter().filter_map(|value| value.node) {
        for slot in nodes[node].slots() {
            is_set[slot] = true;
        }
    }
    let constant = fields.iter().enumerate().filter(|(slot, _)| !is_set[*slot]);
    let constant = constant.map(|(slot, field)| {
        let field = match field {
            Field::Value(Value::Null) => Field::Value(Value::Null),
            Field::Object => Field::Object,
            Field::NoContainer(kind) => Field::NoContainer(kind),
            _ => return None,
        };
        Some((slot, field))
    });
    constant.collect()
}

/// The text between two values: up to [`BETWEEN_BYTES_MAX`] bytes, compared with SIMD.
#[derive(Debug, PartialEq)]
struct Between {
    halves: [i8x16; 2],
    /// All ones for the first `length` bytes, which are compared, and zero for the rest.
    masks: [i8x16; 2],
    length: usize,
}

impl Between {
    fn new(bytes: &[u8]) -> Between {
        Between {
            halves: halves(ahead(bytes, &mut None)),
            masks: halves(ahead(&[0xff; BETWEEN_BYTES_MAX][..bytes.len()], &mut None)),
            length: bytes.len(),
        }
    }

    #[inline(always)]
    fn begins(&self, text: &[u8; 32]) -> bool {
        let [low, high] = halves(text);
        ((low & self.masks[0]).simd_eq(self.halves[0])
            & (high & self.masks[1]).simd_eq(self.halves[1]))
        .all()
    }
}

#[inline(always)]
fn halves(bytes: &[u8; 32]) -> [i8x16; 2] {
    wide::bytemuck::cast(*bytes)
}

/// Reads the value at `start` with the scanner. Returns the offset after the value.
#[cold]
fn scan<'a>(
    text: &'a str,
    start: usize,
    then: Then,
    nodes: &[Node],
    fields: &mut [Field<'a>],
    sink: &mut impl Sink,
) -> Option<usize> {
    let (node, depth) = match then {
        Then::Unread { depth } => (None, depth),
        Then::Slot { node, depth, .. } | Then::Paths { node, depth } => (Some(node), depth),
        Then::More | Then::End(_) => return None,
    };
    let end = Scanner::new(Source::of_text(text), nodes, fields).value_at(start, node, depth)?;
    if let Some(node) = node {
        sink.note_node(&nodes[node], fields);
    }
    Some(end)
}

/// Reads a scalar for a node that has projected paths below it, and sets those paths too.
#[inline(never)]
fn read_above_paths<'a>(
    bytes: &'a [u8],
    node: &Node,
    fields: &mut [Field<'a>],
    sink: &mut impl Sink,
) -> Read<'a> {
    scalar(bytes, |scalar| {
        node.store_scalar(fields, Field::Value(scalar.value()));
        sink.note_node(node, fields);
    })
}
