//! Parses YAML to a tree of nodes with positions. Scalars stay text, because the meaning of `1m` or
//! `5` depends on the field.

use std::collections::{BTreeMap, BTreeSet};

use saphyr_parser::{Event, Parser, ScalarStyle};
use serde_json::{Map, Value};

use crate::text::Text;

const DEPTH_MAX: usize = 16;
const NODES_MAX: usize = 20_000;
/// The limits for an operator's config file. An anchor and each alias count as a copy of their
/// node.
const CONFIG_DEPTH_MAX: usize = 48;
const CONFIG_NODES_MAX: usize = 200_000;
/// The number of text bytes in a copied node that count as one more node against the limit.
const NODE_BYTES: usize = 64;

#[derive(Clone, Debug)]
pub struct Node {
    pub place: Text,
    pub kind: Kind,
}

#[derive(Clone, Debug)]
pub enum Kind {
    /// A scalar, whose text is in [`Node::place`].
    Scalar,
    Null,
    List(Vec<Node>),
    Map(Vec<(Text, Node)>),
}

pub struct Document {
    pub root: Node,
    pub first_line: usize,
}

/// A syntax error and its position.
pub struct YamlError {
    pub place: Text,
    pub reason: String,
}

impl Node {
    /// Converts the node to JSON, with every scalar as a string. For a duplicate key, the last
    /// wins.
    pub fn to_json(&self) -> Value {
        match &self.kind {
            Kind::Scalar => Value::String(self.place.text.clone()),
            Kind::Null => Value::Null,
            Kind::List(items) => Value::Array(items.iter().map(Node::to_json).collect()),
            Kind::Map(entries) => {
                let entries = entries.iter();
                let entries = entries.map(|(key, value)| (key.text.clone(), value.to_json()));
                Value::Object(entries.collect::<Map<_, _>>())
            }
        }
    }

    /// The number of nodes that a copy of this node counts as against the limit, and its depth.
    fn extent(&self) -> (usize, usize) {
        let count = |text: &Text| 1 + text.text.len() / NODE_BYTES;
        let (mut nodes, mut depth) = (count(&self.place), 0);
        let mut add = |key_nodes: usize, child: &Node| {
            let (child_nodes, child_depth) = child.extent();
            nodes += key_nodes + child_nodes;
            depth = depth.max(child_depth + 1);
        };
        match &self.kind {
            Kind::Scalar | Kind::Null => {}
            Kind::List(items) => items.iter().for_each(|item| add(0, item)),
            Kind::Map(entries) => entries.iter().for_each(|(key, it)| add(count(key), it)),
        }
        (nodes, depth)
    }
}

enum Open {
    List(Text, Vec<Node>),
    Map(Text, Vec<(Text, Node)>, Option<Text>),
}

/// Reads all documents of a file.
pub fn documents(text: &str) -> Result<Vec<Document>, YamlError> {
    read_documents(text, false)
}

/// Like [`documents`], for an operator's config file, which may have aliases and merge keys (`<<`).
pub fn config_documents(text: &str) -> Result<Vec<Document>, YamlError> {
    read_documents(text.trim_start_matches('\u{feff}'), true)
}

fn read_documents(text: &str, is_config: bool) -> Result<Vec<Document>, YamlError> {
    let (depth_max, nodes_max) = match is_config {
        true => (CONFIG_DEPTH_MAX, CONFIG_NODES_MAX),
        false => (DEPTH_MAX, NODES_MAX),
    };
    let mut anchored: BTreeMap<usize, Node> = BTreeMap::new();
    // The stack of anchor ids of the unfinished nodes; 0 means no anchor.
    let mut anchors = Vec::new();
    let mut documents = Vec::new();
    let mut open: Vec<Open> = Vec::new();
    let mut first_line = 1;
    let mut nodes = 0;
    let mut unread = text.chars();
    let mut read = 0;
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| {
            let marker = error.marker();
            let place = Text {
                line: marker.line().max(1),
                column: marker.col() + 1,
                ..Text::default()
            };
            YamlError {
                place,
                reason: format!("is not YAML: {}", error.info()),
            }
        })?;
        let mut place = Text {
            line: span.start.line().max(1),
            column: span.start.col() + 1,
            ..Text::default()
        };
        let fail = |place: &Text, reason: &str| YamlError {
            place: place.clone(),
            reason: reason.to_string(),
        };
        nodes += 1;
        if nodes > nodes_max {
            return Err(fail(&place, "has too many parts"));
        }
        match &event {
            Event::Scalar(_, _, anchor, _)
            | Event::SequenceStart(anchor, ..)
            | Event::MappingStart(anchor, ..) => anchors.push(*anchor),
            Event::Alias(_) => anchors.push(0),
            _ => {}
        }
        let node = match event {
            Event::DocumentStart(explicit) => {
                first_line = if explicit { place.line } else { 1 };
                continue;
            }
            Event::Alias(anchor) if is_config => {
                let node = anchored.get(&anchor);
                let node = node.ok_or_else(|| fail(&place, "an alias is inside its own anchor"))?;
                let (count, depth) = node.extent();
                if open.len() + depth > depth_max {
                    return Err(fail(&place, "is nested too deep"));
                }
                nodes += count;
                node.clone()
            }
            Event::Alias(_) => return Err(fail(&place, "YAML aliases are not supported")),
            Event::Scalar(value, style, ..) => {
                let is_null = style == ScalarStyle::Plain && matches!(&*value, "" | "~" | "null");
                // Move the position past an opening quote, since expressions count columns from the
                // start of the text.
                let is_quoted =
                    matches!(style, ScalarStyle::SingleQuoted | ScalarStyle::DoubleQuoted);
                place.column += usize::from(is_quoted);
                place.text = value.into_owned();
                // The span of a quoted scalar includes its two quotes, but its text does not.
                let quotes = if is_quoted { 2 } else { 0 };
                let is_plain = span.start.line() == span.end.line()
                    && span.len() == place.text.chars().count() + quotes;
                if !is_plain && let Some(skipped) = span.start.index().checked_sub(read) {
                    if skipped > 0 {
                        unread.nth(skipped - 1);
                    }
                    read += skipped;
                    let mut written = unread.clone().take(span.len()).skip(quotes / 2).peekable();
                    // Skip the header line of a block scalar, which is part of its span and may
                    // have a comment.
                    if matches!(style, ScalarStyle::Literal | ScalarStyle::Folded) {
                        while written.next_if(|it| *it != '\n').is_some() {}
                        while let Some(space) = written.next_if(char::is_ascii_whitespace) {
                            (place.line, place.column) = match space {
                                '\n' => (place.line + 1, 1),
                                _ => (place.line, place.column + 1),
                            };
                        }
                    }
                    place.find_parts(written);
                }
                Node {
                    place,
                    kind: if is_null { Kind::Null } else { Kind::Scalar },
                }
            }
            Event::SequenceStart(..) | Event::MappingStart(..) if open.len() >= depth_max => {
                return Err(fail(&place, "is nested too deep"));
            }
            Event::SequenceStart(..) => {
                open.push(Open::List(place, Vec::new()));
                continue;
            }
            Event::MappingStart(..) => {
                open.push(Open::Map(place, Vec::new(), None));
                continue;
            }
            Event::SequenceEnd | Event::MappingEnd => match open.pop() {
                Some(Open::List(place, items)) => Node {
                    place,
                    kind: Kind::List(items),
                },
                Some(Open::Map(place, entries, _)) => Node {
                    place,
                    kind: Kind::Map(if is_config { merged(entries)? } else { entries }),
                },
                None => continue,
            },
            _ => continue,
        };
        if let Some(anchor) = anchors.pop().filter(|anchor| is_config && *anchor != 0) {
            nodes += node.extent().0;
            anchored.insert(anchor, node.clone());
        }
        match open.last_mut() {
            None => documents.push(Document {
                root: node,
                first_line,
            }),
            Some(Open::List(_, items)) => items.push(node),
            Some(Open::Map(_, entries, pending)) => match pending.take() {
                Some(key) => entries.push((key, node)),
                None if matches!(node.kind, Kind::List(_) | Kind::Map(_)) => {
                    return Err(fail(&node.place, "a key must be a name"));
                }
                None => *pending = Some(node.place),
            },
        }
    }
    Ok(documents)
}

/// Expands merge keys: replaces `<<` with the entries of its mappings whose keys are not yet
/// present.
fn merged(entries: Vec<(Text, Node)>) -> Result<Vec<(Text, Node)>, YamlError> {
    let (merges, mut entries): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|(key, _)| key.text == "<<");
    let mut keys = BTreeSet::from_iter(entries.iter().map(|(key, _)| key.text.clone()));
    for (place, node) in merges {
        let sources = match node.kind {
            Kind::List(items) => items,
            _ => vec![node],
        };
        for source in sources {
            let Kind::Map(more) = source.kind else {
                let reason = "<< needs a mapping or a list of them, as in `<<: *defaults`".into();
                return Err(YamlError { place, reason });
            };
            entries.extend(more.into_iter().filter(|it| keys.insert(it.0.text.clone())));
        }
    }
    Ok(entries)
}

/// The items of a list. Null has none, and any other node is a list of one, so a single item needs
/// no brackets.
pub fn items(node: &Node) -> &[Node] {
    match &node.kind {
        Kind::List(items) => items,
        Kind::Null => &[],
        Kind::Scalar | Kind::Map(_) => std::slice::from_ref(node),
    }
}
