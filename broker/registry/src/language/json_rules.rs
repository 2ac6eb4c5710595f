//! Checks whether a reader's JSON Schema accepts everything that a writer's accepts.
//!
//! The schemas are compared keyword by keyword, with the same verdicts as Confluent's registry. So
//! a new property is rejected if the writer allowed any properties: its data may already use that
//! name differently.

use std::collections::{HashMap, HashSet};

use regex_automata::meta::Regex;
use serde_json::Value;

use super::json_schema::{Documents, Facet, Index, Node};
use super::walk::{Obstacle, Walk, Walker};

const PATTERN_BYTES_MAX: usize = 256 << 10;
/// The number of walk steps that compiling a pattern costs.
const STEPS_PER_PATTERN: usize = 5_000;
/// The walk steps that comparing two schemas costs, in addition to the visit itself.
const STEPS_PER_PAIR: usize = 3;

pub fn compare(reader: &Documents, writer: &Documents) -> Vec<Obstacle> {
    let mut rules = Rules {
        reader: reader.index(),
        writer: writer.index(),
        patterns: HashMap::new(),
        walk: Walk::new(),
    };
    rules.schemas(rules.reader.root, rules.writer.root);
    rules.walk.finish()
}

struct Rules<'a> {
    reader: Index<'a>,
    writer: Index<'a>,
    patterns: HashMap<&'a str, Option<Regex>>,
    walk: Walk<[(*const Value, Facet); 2]>,
}

impl Walker for Rules<'_> {
    type Pair = [(*const Value, Facet); 2];

    fn walk(&mut self) -> &mut Walk<Self::Pair> {
        &mut self.walk
    }
}

impl<'a> Rules<'a> {
    fn schemas(&mut self, reader: Node<'a>, writer: Node<'a>) {
        let pair = [reader, writer].map(|node| (std::ptr::from_ref(node.json), node.facet));
        self.visit(pair, |rules| match (reader.facet, writer.facet) {
            (Facet::Anything, _) | (_, Facet::Nothing) => {}
            (Facet::Keyword("$ref"), _) | (_, Facet::Keyword("$ref")) => {
                let follow = |index: &Index<'a>, node: Node<'a>| match node.facet {
                    Facet::Keyword("$ref") => index.target(node),
                    _ => Some(node),
                };
                match follow(&rules.reader, reader).zip(follow(&rules.writer, writer)) {
                    Some((reader, writer)) => rules.schemas(reader, writer),
                    None => rules.object("UNRESOLVED_REFERENCE", "meets a $ref that leads nowhere"),
                }
            }
            _ => rules.combinations(reader, writer),
        });
    }

    fn accepts(&mut self, reader: Node<'a>, writer: Node<'a>) -> bool {
        self.fits(|rules| rules.schemas(reader, writer))
    }

    fn combinations(&mut self, reader: Node<'a>, writer: Node<'a>) {
        let (own, other) = (reader.parts(), writer.parts());
        self.spend(
            STEPS_PER_PAIR
                + own
                    .iter()
                    .chain(&other)
                    .map(|(_, parts)| parts.len())
                    .sum::<usize>(),
        );
        let (fits, kind) = match (own, other) {
            (None, None) => return self.simple(reader, writer),
            (Some((_, own)), _) if own.len() == 1 => {
                return own.iter().for_each(|own| self.schemas(*own, writer));
            }
            (_, Some((_, other))) if other.len() == 1 => {
                return other.iter().for_each(|other| self.schemas(reader, *other));
            }
            (Some(("allOf", own)), Some(("allOf", other))) => {
                // Each constraint of the reader must be implied by one of the writer's.
                for part in own {
                    if !other.iter().any(|other| self.accepts(part, *other)) {
                        match other.iter().find(|other| other.facet == part.facet) {
                            Some(other) if reader.facet == Facet::Several => {
                                self.schemas(part, *other)
                            }
                            _ => self.object(
                                "PRODUCT_TYPE_EXTENDED",
                                "has a further or stricter demand",
                            ),
                        }
                    }
                }
                return;
            }
            (Some(("allOf", _)), Some(_)) | (Some(("oneOf", _)), Some(("anyOf", _))) => {
                (false, "COMBINED_TYPE_CHANGED")
            }
            (Some(("oneOf", _)), Some(("allOf", _))) if writer.facet != Facet::Several => {
                (false, "COMBINED_TYPE_CHANGED")
            }
            (Some((_, own)), Some(("anyOf" | "oneOf", other))) if own.len() < other.len() => {
                (false, "SUM_TYPE_NARROWED")
            }
            (Some((_, own)), Some(("anyOf" | "oneOf", other))) => {
                let is_covered =
                    |other: &Node<'a>| own.iter().any(|own| self.accepts(*own, *other));
                (
                    other.iter().all(is_covered),
                    "COMBINED_TYPE_SUBSCHEMAS_CHANGED",
                )
            }
            (Some(("anyOf" | "oneOf", own)), _) => (
                own.iter().any(|own| self.accepts(*own, writer)),
                "TYPE_CHANGED",
            ),
            (Some(("allOf", own)), None) => (
                own.iter().all(|own| self.accepts(*own, writer)),
                "TYPE_CHANGED",
            ),
            (None, Some(("allOf", other))) => (
                other.iter().any(|other| self.accepts(reader, *other)),
                "TYPE_CHANGED",
            ),
            _ => (false, "TYPE_CHANGED"),
        };
        if !fits {
            self.object(kind, "does not allow all forms that the data may have");
        }
    }

    fn simple(&mut self, reader: Node<'a>, writer: Node<'a>) {
        use Facet::{Keyword, Type};
        match (reader.facet, writer.facet) {
            (Type("integer"), Type("number")) => {
                self.object("TYPE_NARROWED", "allows only integers")
            }
            (Type("number" | "integer"), Type("number" | "integer")) => {
                self.numbers(reader, writer)
            }
            (Type("string"), Type("string")) => {
                self.bounds(reader, writer, ["minLength", "maxLength"]);
                self.demand(reader, writer, "pattern", |own, other| own == other);
            }
            (Type("object"), Type("object")) => self.objects(reader, writer),
            (Type("array"), Type("array")) => self.arrays(reader, writer),
            (Keyword("enum" | "const"), Keyword("enum" | "const")) => self.values(reader, writer),
            (Keyword("not"), Keyword("not")) => {
                std::mem::swap(&mut self.reader, &mut self.writer);
                let fits = self.accepts(
                    writer.child(&writer.json["not"]),
                    reader.child(&reader.json["not"]),
                );
                std::mem::swap(&mut self.reader, &mut self.writer);
                if !fits {
                    self.object("NOT_TYPE_EXTENDED", "excludes more");
                }
            }
            (own, other) if own == other => {}
            // Kafka Connect writes decimals as numbers or as strings, and reads both.
            _ if [reader, writer]
                .iter()
                .all(|each| each.json["connect.type"] == "bytes") => {}
            _ => self.object("TYPE_CHANGED", "has another type"),
        }
    }

    fn values(&mut self, reader: Node<'a>, writer: Node<'a>) {
        let [own, other]: [HashSet<&Value>; 2] = [reader, writer].map(|node| match node.facet {
            Facet::Keyword("const") => [&node.json["const"]].into(),
            _ => node.list("enum").iter().collect(),
        });
        self.spend(own.len() + other.len());
        if let Some(lost) = other.difference(&own).map(ToString::to_string).min() {
            let change = if own.is_subset(&other) {
                "NARROWED"
            } else {
                "CHANGED"
            };
            self.object(
                format_args!("ENUM_ARRAY_{change}"),
                format_args!("does not allow {lost}"),
            );
        }
    }

    fn numbers(&mut self, reader: Node<'a>, writer: Node<'a>) {
        self.bounds(reader, writer, ["minimum", "maximum"]);
        self.bounds(reader, writer, ["exclusiveMinimum", "exclusiveMaximum"]);
        self.demand(reader, writer, "multipleOf", |own, other| {
            let ratio = other
                .as_f64()
                .zip(own.as_f64())
                .map(|(other, own)| other / own);
            // Allow a rounding error: as doubles, 0.3 is not exactly three times 0.1.
            own == other
                || ratio.is_some_and(|ratio| (ratio - ratio.round()).abs() <= ratio * 1e-15)
        });
    }

    fn bounds(&mut self, reader: Node<'a>, writer: Node<'a>, [lower, upper]: [&str; 2]) {
        self.demand(reader, writer, lower, |own, other| {
            own.as_f64() <= other.as_f64()
        });
        self.demand(reader, writer, upper, |own, other| {
            own.as_f64() >= other.as_f64()
        });
    }

    /// Reports an obstacle if the reader has `keyword`, and the writer lacks it or fails `is_met`.
    fn demand(
        &mut self,
        reader: Node<'a>,
        writer: Node<'a>,
        keyword: &str,
        is_met: fn(&Value, &Value) -> bool,
    ) {
        let [own, other] =
            [reader, writer].map(|node| node.json.get(keyword).filter(|value| **value != false));
        let Some(own) = own else { return };
        let change = match other {
            None => "ADDED",
            Some(other) if is_met(own, other) => return,
            Some(_) if matches!(keyword, "pattern" | "multipleOf") => "CHANGED",
            Some(other) if own.as_f64() > other.as_f64() => "INCREASED",
            Some(_) => "DECREASED",
        };
        self.object(
            format_args!("{}_{change}", capitals(keyword)),
            format_args!("demands {keyword} {own}"),
        );
    }

    fn objects(&mut self, reader: Node<'a>, writer: Node<'a>) {
        let names = |node: Node<'a>| node.members("properties").map(|(name, _)| name);
        let added = names(reader).filter(|name| writer.json["properties"].get(name).is_none());
        for name in names(writer).chain(added) {
            if !self.spend(1) {
                return;
            }
            let (own, other) = (self.property(reader, name), self.property(writer, name));
            self.at(format_args!("properties/{name}"), |rules| {
                rules.places("PROPERTY", own, other)
            });
        }
        self.required(reader, writer);
        self.dependencies(reader, writer);
        self.rest(reader, writer, ["additionalProperties"; 2]);
        self.rest(reader, writer, ["unevaluatedProperties"; 2]);
        self.bounds(reader, writer, ["minProperties", "maxProperties"]);
    }

    fn property(&mut self, object: Node<'a>, name: &str) -> Place<'a> {
        if let Some(schema) = object.json["properties"].get(name) {
            return Place::Declared(object.child(schema));
        }
        for (pattern, schema) in object.members("patternProperties") {
            if self.matches(pattern, name) {
                return Place::Other(object.child(schema));
            }
        }
        Place::other(object, ["additionalProperties", "unevaluatedProperties"])
    }

    /// Whether `name` matches `pattern`. A pattern that cannot be compiled counts as a match.
    fn matches(&mut self, pattern: &'a str, name: &str) -> bool {
        let is_compiled = self.patterns.contains_key(pattern);
        if !self.spend(if is_compiled { 1 } else { STEPS_PER_PATTERN }) {
            return true;
        }
        let compile = || {
            let limits = Regex::config().nfa_size_limit(Some(PATTERN_BYTES_MAX));
            let mut builder = Regex::builder();
            builder.configure(limits.onepass(false)).build(pattern).ok()
        };
        let compiled = self.patterns.entry(pattern).or_insert_with(compile);
        compiled
            .as_ref()
            .is_none_or(|compiled| compiled.is_match(name))
    }

    /// Compares a property, or an item of a tuple.
    fn places(&mut self, what: &str, reader: Place<'a>, writer: Place<'a>) {
        use Place::{Declared, Other};
        let (change, detail) = match (reader, writer) {
            (Declared(own), Declared(other)) => return self.schemas(own, other),
            (Declared(own) | Other(own), Declared(other) | Other(other))
                if self.accepts(own, other) =>
            {
                return;
            }
            (Other(own), _) if own.facet == Facet::Nothing => (
                "REMOVED_FROM_CLOSED",
                "allows no value, but the data may have one",
            ),
            (Other(_), _) => (
                "REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN",
                "allows fewer values",
            ),
            (_, Other(other)) if other.facet == Facet::Anything => (
                "ADDED_TO_OPEN",
                "restricts a value that may be anything in the data, whose schema is not closed",
            ),
            _ => ("ADDED_NOT_COVERED_BY_PARTIALLY_OPEN", "allows fewer values"),
        };
        self.object(format_args!("{what}_{change}_CONTENT_MODEL"), detail);
    }

    fn required(&mut self, reader: Node<'a>, writer: Node<'a>) {
        let present: HashSet<_> = writer
            .list("required")
            .iter()
            .filter_map(Value::as_str)
            .collect();
        self.spend(present.len() + reader.list("required").len());
        for name in reader.list("required").iter().filter_map(Value::as_str) {
            let declared = reader.json["properties"].get(name);
            if !present.contains(name) && declared.is_some_and(|it| it.get("default").is_none()) {
                let is_new = writer.json["properties"].get(name).is_none();
                let kind = match is_new && writer.json.get("additionalProperties").is_some() {
                    true => "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL",
                    false => "REQUIRED_ATTRIBUTE_ADDED",
                };
                self.object(
                    kind,
                    format_args!("requires {name}, and has no default for it"),
                );
            }
        }
    }

    fn dependencies(&mut self, reader: Node<'a>, writer: Node<'a>) {
        let keywords = ["dependencies", "dependentRequired", "dependentSchemas"];
        for (name, own) in keywords
            .into_iter()
            .flat_map(|keyword| reader.members(keyword))
        {
            self.spend(1);
            let mut others = keywords
                .iter()
                .filter_map(|keyword| writer.json[keyword].get(name));
            let other = others.find(|other| other.is_array() == own.is_array());
            self.at(format_args!("dependencies/{name}"), |rules| {
                match (own, other) {
                    (Value::Array(own), Some(Value::Array(other))) => {
                        if rules.spend(own.len().saturating_mul(other.len()))
                            && own.iter().any(|name| !other.contains(name))
                        {
                            rules
                                .object("DEPENDENCY_ARRAY_EXTENDED", "requires further properties");
                        }
                    }
                    (_, Some(other)) => rules.schemas(reader.child(own), writer.child(other)),
                    (Value::Array(_), None) => {
                        rules.object("DEPENDENCY_ARRAY_ADDED", "has a further demand")
                    }
                    (_, None) => rules.object("DEPENDENCY_SCHEMA_ADDED", "has a further demand"),
                }
            });
        }
    }

    fn arrays(&mut self, reader: Node<'a>, writer: Node<'a>) {
        // A schema's keywords for the items of a tuple, and for the items after them.
        let keywords = |node: Node<'a>| match node.json.get("items") {
            Some(Value::Array(_)) => ("items", "additionalItems"),
            None => ("prefixItems", "additionalItems"),
            Some(_) => ("prefixItems", "items"),
        };
        let tuple = |node: Node<'a>| node.list(keywords(node).0);
        for index in 0..tuple(reader).len().max(tuple(writer).len()) {
            let [own, other] = [reader, writer].map(|node| match tuple(node).get(index) {
                Some(schema) => Place::Declared(node.child(schema)),
                None => Place::other(node, [keywords(node).1, "unevaluatedItems"]),
            });
            self.at(format_args!("items/{index}"), |rules| {
                rules.places("ITEM", own, other)
            });
        }
        self.rest(reader, writer, [keywords(reader).1, keywords(writer).1]);
        self.rest(reader, writer, ["unevaluatedItems"; 2]);
        self.bounds(reader, writer, ["minItems", "maxItems"]);
        self.bounds(reader, writer, ["minContains", "maxContains"]);
        self.demand(reader, writer, "uniqueItems", |_, _| true);
    }

    /// Compares the schemas for additional properties or items, which are not declared
    /// individually.
    fn rest(&mut self, reader: Node<'a>, writer: Node<'a>, [keyword, writers]: [&str; 2]) {
        let (own, other) = (
            reader.child(&reader.json[keyword]),
            writer.child(&writer.json[writers]),
        );
        self.at(keyword, |rules| {
            let change = match (own.facet, other.facet) {
                (Facet::Nothing, _) => "REMOVED",
                (_, Facet::Anything) => "NARROWED",
                _ => return rules.schemas(own, other),
            };
            if !rules.accepts(own, other) {
                rules.object(
                    format_args!("{}_{change}", capitals(keyword)),
                    "allows less",
                );
            }
        });
    }
}

/// The schema that applies to one property, or to one position in an array.
#[derive(Clone, Copy)]
enum Place<'a> {
    Declared(Node<'a>),
    Other(Node<'a>),
}

impl<'a> Place<'a> {
    fn other(parent: Node<'a>, [first, second]: [&str; 2]) -> Place<'a> {
        Place::Other(parent.child(parent.json.get(first).unwrap_or(&parent.json[second])))
    }
}

/// Turns `maxLength` into `MAX_LENGTH`.
fn capitals(keyword: &str) -> String {
    let letters = keyword.chars().flat_map(|letter| {
        [
            letter.is_ascii_uppercase().then_some('_'),
            Some(letter.to_ascii_uppercase()),
        ]
    });
    letters.flatten().collect()
}
