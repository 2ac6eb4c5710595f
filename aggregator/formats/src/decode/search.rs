//! Finds the paths that a record does not write as nested objects, but as dotted keys or in lists
//! of key/value pairs.
//!
//! The scanner reads only nested objects, and sets a flag when it passes such a key or list. The
//! search then walks the value again, and collects all candidate values for each projection node.
//! At each level it tries the plain name first and then longer and longer dotted keys, whatever
//! their order in the record. The first candidate of a node wins.

use std::borrow::Cow;
use std::ops::Range;

use streamgauge_common::value::Value;

use super::json::Scanner;
use super::json_text::{Child, Source, check_listable};
use super::layouts::Notes;
use super::{Field, Node, PathStep, Projection, ROOT};

/// The member names that OpenTelemetry, AWS and Kubernetes use in key/value pairs.
const KEY_NAMES: [&str; 4] = ["key", "Key", "name", "Name"];
const VALUE_NAMES: [&str; 2] = ["value", "Value"];

/// The position in a record of a candidate value for a projection node.
#[derive(Clone)]
pub struct Place {
    pub node: usize,
    pub value: Range<usize>,
    pub depth: usize,
    /// True if the value is below a dotted key or in a pair, so the scanner has not read it.
    pub is_indirect: bool,
    pub is_in_array: bool,
}

impl Place {
    pub fn start(node: usize, value: Range<usize>, depth: usize) -> Place {
        Place {
            node,
            value,
            depth,
            is_indirect: false,
            is_in_array: false,
        }
    }
}

/// Sets the fields below `start` that the scanner could not find.
#[cold]
pub(super) fn complete<'a>(
    source: Source<'a>,
    nodes: &[Node],
    fields: &mut [Field<'a>],
    start: Place,
    notes: Option<&mut Notes>,
) {
    let mut found = Search::run(source, nodes, start);
    if let Some(notes) = notes {
        let places = found.iter().map(|found| &found.place);
        let dotted = places.filter(|place| place.is_indirect && !place.is_in_array);
        notes.add_dotted(dotted, nodes);
    }
    // Process parents before their children, since storing a value resets all slots below it.
    found.sort_by_key(|found| found.place.node);
    found.dedup_by_key(|found| found.place.node);
    for Found { place, looked_up } in found {
        if place.is_indirect {
            Scanner::new(source, nodes, fields).store(&place);
        }
        for slot in looked_up.iter().flat_map(|node| nodes[*node].slots()) {
            fields[slot] = Field::Value(Value::Null);
        }
    }
}

/// Finds the text of one path in JSON texts, by the rules of the decoder. Its `Debug` text is a
/// part of plan signatures.
#[derive(Clone, Debug)]
pub struct Locator(Vec<Node>);

impl Locator {
    pub fn new(path: &[PathStep]) -> Locator {
        let mut projection = Projection::default();
        projection.slot(path);
        Locator(projection.nodes)
    }

    /// Returns the value's text, with any syntax faults. `path` must be the one given to
    /// [`Locator::new`]. `None` if `json` is malformed or too large, or lacks the path.
    #[inline]
    pub fn find<'a>(&self, json: &'a str, path: &[PathStep]) -> Option<&'a str> {
        find(json, path, || Cow::Borrowed(&self.0))
    }
}

/// Returns the JSON text of the value at `path`, without repairing its syntax faults.
pub fn text_at<'a>(text: &'a str, path: &[PathStep]) -> Option<&'a str> {
    find(text, path, || Cow::Owned(Locator::new(path).0))
}

/// Finds the value at `path`. Plain nesting takes precedence, so the search for dotted keys and
/// pairs runs only if that finds nothing.
fn find<'a, 'n>(
    json: &'a str,
    path: &[PathStep],
    nodes: impl FnOnce() -> Cow<'n, [Node]>,
) -> Option<&'a str> {
    check_listable(json.as_bytes()).ok()?;
    let source = Source::of_text(json);
    let mut scanner = Scanner::skipping(source);
    let start = scanner.skip_prefix();
    let is_container = matches!(source.bytes.get(start), Some(b'{' | b'['));
    let mut plain = match path.first().filter(|_| is_container) {
        Some(step) => child_at(&mut scanner, source, start, step)?,
        None => path.is_empty().then_some(scanner.whole(None).ok()?),
    };
    scanner.finish().ok()?;
    for step in path.iter().skip(1) {
        plain = plain.and_then(|it| child_at(&mut scanner, source, it.start, step)?);
    }
    if plain.is_some() || path.len() == 1 && source.bytes.get(start) == Some(&b'{') {
        return json.get(plain?);
    }
    let (root, nodes) = (Scanner::skipping(source).whole(None).ok()?, nodes());
    let found = Search::run(source, &nodes, Place::start(ROOT, root, 0));
    let mut places = found.into_iter().map(|found| found.place);
    json.get(places.find(|place| place.node == nodes.len() - 1)?.value)
}

/// The byte range of the child that `step` names in the value at `start`. `Some(None)` if there is
/// no such child, and `None` if the value is malformed.
#[inline]
fn child_at(
    scanner: &mut Scanner<'_, '_>,
    source: Source<'_>,
    start: usize,
    step: &PathStep,
) -> Option<Option<Range<usize>>> {
    let (is_object, mut count, mut found) = (source.bytes.get(start) == Some(&b'{'), 0, None);
    scanner.each_child(start, |child| {
        count += 1;
        let is_named = match step {
            PathStep::Field(name) => is_object && source.spells(child.name, name),
            PathStep::Element(index) => !is_object && count == *index,
        };
        if is_named {
            found = Some(child.value);
        }
    })?;
    Some(found)
}

struct Found {
    place: Place,
    /// For a list of pairs: the child nodes that were looked up as keys. They are NULL unless
    /// found.
    looked_up: Vec<usize>,
}

/// The members of an object, or the pairs of a list, as names with the byte ranges of values.
type Members<'a> = Vec<(Cow<'a, str>, Range<usize>)>;

struct Search<'a, 'p> {
    source: Source<'a>,
    nodes: &'p [Node],
    /// The candidates found so far, in order of preference.
    found: Vec<Found>,
}

impl<'a, 'p> Search<'a, 'p> {
    fn run(source: Source<'a>, nodes: &'p [Node], start: Place) -> Vec<Found> {
        let mut search = Search {
            source,
            nodes,
            found: Vec::new(),
        };
        search.visit(start);
        search.found
    }

    fn visit(&mut self, place: Place) {
        self.found.push(Found {
            place: place.clone(),
            looked_up: Vec::new(),
        });
        if self.nodes[place.node].below.is_empty() {
            return;
        }
        match self.source.bytes.get(place.value.start) {
            Some(b'{') => self.visit_object(&place),
            Some(b'[') => self.visit_array(&place),
            _ => {}
        }
    }

    fn visit_object(&mut self, object: &Place) {
        let node = &self.nodes[object.node];
        let members = self.members(&object.value).unwrap_or_default();
        for (at, (name, child)) in node.names().enumerate() {
            if let Some(value) = member(&members, name) {
                self.visit(Place {
                    node: child,
                    value,
                    depth: object.depth + 1,
                    is_indirect: object.is_indirect || at >= node.fields.len(),
                    is_in_array: object.is_in_array,
                });
            }
        }
    }

    fn visit_array(&mut self, array: &Place) {
        let (node, own) = (&self.nodes[array.node], self.found.len() - 1);
        let elements = self.children(&array.value);
        let inner = |node, value, is_pair: bool| Place {
            node,
            value,
            depth: array.depth + 1,
            is_indirect: array.is_indirect || is_pair,
            is_in_array: true,
        };
        for (index, child) in &node.elements {
            let position = (*index as usize).checked_sub(1);
            if let Some(element) = position.and_then(|at| elements.get(at)) {
                self.visit(inner(*child, element.value.clone(), false));
            }
        }
        if node.fields.is_empty() {
            return;
        }
        let objects = elements.iter().map(|element| self.members(&element.value));
        let Some(objects) = objects.collect::<Option<Vec<_>>>() else {
            return;
        };
        let pairs = objects.iter().map(|object| self.pair(object));
        let Some(pairs) = pairs.collect::<Option<Members<'a>>>() else {
            return;
        };
        for (name, child) in &node.fields {
            // If the elements have a member of this name, the path needs `unnest`: keep its error
            // instead of making it NULL.
            if objects.iter().all(|object| member(object, name).is_none()) {
                self.found[own].looked_up.push(*child);
            }
        }
        for (name, child) in node.names() {
            let Some(value) = member(&pairs, name).filter(|value| !value.is_empty()) else {
                continue;
            };
            let wrapper = self.members(&value);
            let content = wrapper.as_ref().and_then(|wrapper| self.content(wrapper));
            if content.as_ref().is_some_and(Range::is_empty) {
                continue;
            }
            self.visit(inner(child, content.clone().unwrap_or(value), true));
            // The path may also name the wrapper's member, as in `attributes['a'].stringValue`.
            for (name, value) in wrapper.filter(|_| content.is_some()).unwrap_or_default() {
                if let Some(named) = self.nodes[child].member(&name) {
                    self.visit(inner(named, value, true));
                }
            }
        }
    }

    /// The key and the value of a pair. The value is empty if the object has only a key.
    fn pair(&self, object: &Members<'a>) -> Option<(Cow<'a, str>, Range<usize>)> {
        let key = KEY_NAMES.iter().find_map(|name| member(object, name))?;
        let value = VALUE_NAMES.iter().find_map(|name| member(object, name));
        let value = value.or((object.len() == 1).then_some(0..0))?;
        let is_text = self.source.bytes.get(key.start) == Some(&b'"');
        is_text.then(|| (self.source.string(key.start + 1..key.end - 1), value))
    }

    /// Unwraps an OpenTelemetry `AnyValue`, and returns the range of its value, which is empty if
    /// it has none. `None` for any other object.
    fn content(&self, wrapper: &Members<'a>) -> Option<Range<usize>> {
        let (name, value) = match &wrapper[..] {
            [] => return Some(0..0),
            [only] => only.clone(),
            _ => return None,
        };
        let kind = name.strip_suffix("Value").or(name.strip_suffix("_value"))?;
        match kind {
            "string" | "bool" | "bytes" => Some(value),
            "int" | "double" => Some(self.unquoted_number(&value).unwrap_or(value)),
            "array" | "kvlist" => Some(member(&self.members(&value)?, "values").unwrap_or(0..0)),
            _ => None,
        }
    }

    /// The range of a quoted number without its quotes. Protobuf's JSON quotes 64-bit integers.
    fn unquoted_number(&self, value: &Range<usize>) -> Option<Range<usize>> {
        let [b'"', b'-' | b'0'..=b'9', ..] = self.source.part(value.clone()) else {
            return None;
        };
        let end = Scanner::skipping(self.source).skip_value_at(value.start + 1)?;
        (end + 1 == value.end).then_some(value.start + 1..end)
    }

    fn children(&self, value: &Range<usize>) -> Vec<Child> {
        let children = Scanner::skipping(self.source).children_at(value.start);
        children.unwrap_or_default()
    }

    /// The members of the object at `value`. `None` if it is not an object.
    fn members(&self, value: &Range<usize>) -> Option<Members<'a>> {
        let named = |child: Child| (self.source.string(child.name), child.value);
        (self.source.bytes.get(value.start) == Some(&b'{'))
            .then(|| self.children(value).into_iter().map(named).collect())
    }
}

/// The value range of the last member named `wanted`.
fn member(members: &Members<'_>, wanted: &str) -> Option<Range<usize>> {
    let found = members.iter().rfind(|(name, _)| name == wanted);
    found.map(|(_, value)| value.clone())
}
