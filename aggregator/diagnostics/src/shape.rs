//! The fields that sample records have, and how an expression names them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use streamgauge_common::diagnostic::shortened;
use streamgauge_logical_plan::expression::is_bare_name;

/// The maximum number of fields collected from the samples of one input.
const FIELDS_MAX: usize = 2_000;
/// The maximum number of elements inspected per list.
const ELEMENTS_MAX: usize = 16;
/// The maximum number of values visited per record. Key/value pairs are walked twice, so the work
/// doubles at each level of nesting.
const VISITS_MAX: usize = 50_000;
/// The field name for a record whose whole value is a list.
const WHOLE_VALUE: &str = "value";
/// Without quotes, these names mean a record's metadata, in any letter case.
const METADATA: [&str; 6] = [
    "_key",
    "_offset",
    "_partition",
    "_time",
    "_timestamp",
    "_topic",
];

/// A field of the samples.
#[derive(Debug, Default)]
pub struct SampleField {
    /// The field's path from the root of the record. Lists add no element to it.
    names: Vec<String>,
    /// The number of leading `names` that `from.unnest` strips.
    unnested: usize,
    /// For each enclosing list that `from.unnest` does not cover, the length of its path.
    lists: Vec<usize>,
    /// False if the field is null wherever it is present.
    pub has_value: bool,
    /// True if one of its values is a string that begins like a JSON object.
    pub holds_json: bool,
    /// The JSON types of its values.
    pub types: BTreeSet<&'static str>,
    /// The number of records that have the field.
    pub count: usize,
    /// The number of the last record that has the field, counted from 1.
    last_record: usize,
    /// The field's first scalar value: not an object, a list or null.
    pub example: Option<Value>,
    /// The number of scalar values, and whether any differs from `example`.
    pub scalars: usize,
    pub varies: bool,
}

/// The fields of these records. `unnest` is the path in `from.unnest`, or empty.
pub fn fields_of(records: &[Value], unnest: &str) -> Vec<SampleField> {
    let mut walk = Walk {
        unnest: format!("{unnest}."),
        names: Vec::new(),
        lists: Vec::new(),
        fields: BTreeMap::new(),
        visits: 0,
        record: 0,
    };
    for record in records {
        (walk.record, walk.visits) = (walk.record + 1, 0);
        match record {
            Value::Array(_) => walk.member(WHOLE_VALUE, record),
            _ => walk.descend(record),
        }
    }
    walk.fields.into_values().collect()
}

struct Walk {
    /// The path in `from.unnest`, followed by a dot.
    unnest: String,
    names: Vec<String>,
    lists: Vec<usize>,
    fields: BTreeMap<Vec<String>, SampleField>,
    visits: usize,
    record: usize,
}

impl Walk {
    /// Collects the fields below `value`. The JSON parser has already limited the recursion depth.
    fn descend(&mut self, value: &Value) {
        self.visits += 1;
        match value {
            _ if self.visits > VISITS_MAX => {}
            Value::Object(members) => {
                for (name, member) in members {
                    self.member(name, member);
                }
            }
            Value::Array(elements) => {
                for (name, member) in elements.iter().filter_map(key_and_value) {
                    self.member(name, member);
                }
                self.lists.push(self.names.len());
                for element in elements.iter().take(ELEMENTS_MAX) {
                    self.descend(element);
                }
                self.lists.pop();
            }
            _ => {}
        }
    }

    fn member(&mut self, name: &str, value: &Value) {
        self.names.push(shortened(name));
        let is_full = self.fields.len() >= FIELDS_MAX && !self.fields.contains_key(&self.names);
        if is_full || self.visits > VISITS_MAX {
            self.names.pop();
            return;
        }
        let is_unnested = |length: &usize| {
            let list = self.names[..*length].join(".");
            self.unnest.starts_with(&format!("{list}."))
        };
        let (unnested, lists): (Vec<usize>, Vec<usize>) =
            self.lists.iter().copied().partition(is_unnested);
        let field = self.fields.entry(self.names.clone());
        let field = field.or_insert_with(|| SampleField {
            names: self.names.clone(),
            unnested: unnested.last().copied().unwrap_or(0),
            lists,
            ..SampleField::default()
        });
        field.has_value |= !value.is_null();
        field.holds_json |= value.as_str().is_some_and(|text| text.starts_with('{'));
        field.count += usize::from(field.last_record != self.record);
        field.last_record = self.record;
        let (kind, is_scalar) = match value {
            Value::Null => ("null", false),
            Value::Bool(_) => ("boolean", true),
            Value::Number(_) => ("number", true),
            Value::String(_) => ("string", true),
            Value::Array(_) => ("array", false),
            Value::Object(_) => ("object", false),
        };
        field.types.insert(kind);
        if is_scalar {
            field.scalars += 1;
            field.varies |= field.example.get_or_insert_with(|| value.clone()) != value;
        }
        self.descend(value);
        self.names.pop();
    }
}

/// The key and value of an element in a list of pairs, which a path reads like an object member.
fn key_and_value(element: &Value) -> Option<(&str, &Value)> {
    let first = |names: &[&str]| names.iter().find_map(|name| element.get(name));
    let key = first(&["key", "Key", "name", "Name"])?;
    Some((key.as_str()?, first(&["value", "Value"])?))
}

impl SampleField {
    /// The field's path in an expression, without list indices or the `from.unnest` prefix.
    pub fn names(&self) -> &[String] {
        &self.names[self.unnested..]
    }

    /// For a field inside a list: the list's path for `from.unnest`, and the field's path below it.
    pub fn within_list(&self) -> Option<(String, String)> {
        let (list, rest) = self.names.split_at(*self.lists.last()?);
        Some((spelling(list), spelling(rest)))
    }

    /// If the field is inside the list at the path `list`, the number of names in that path.
    pub(crate) fn list_depth(&self, list: &str) -> Option<usize> {
        let mut depths = self
            .lists
            .iter()
            .filter_map(|it| it.checked_sub(self.unnested));
        depths.find(|depth| self.names()[..*depth].join(".") == list)
    }

    /// The field as an expression, starting from `alias`, which names an element of `list`.
    pub(crate) fn spelling_in(&self, alias: &str, list: &str) -> String {
        let depth = self.list_depth(list).unwrap_or(0);
        self.spelling_from(self.unnested + depth, alias.to_owned())
    }

    /// The `CROSS JOIN UNNEST` clauses for the field's enclosing lists, and its name after those
    /// joins. `alias` replaces the first `depth` names of its path.
    pub(crate) fn unnest_clauses(&self, depth: usize, alias: &str) -> (String, String) {
        let (mut clauses, mut path) = (String::new(), alias.to_owned());
        for (at, name) in self.names.iter().enumerate().skip(self.unnested + depth) {
            push_name(&mut path, name);
            if let Some(number) = self.lists.iter().position(|length| *length == at + 1) {
                let alias = format!("e{}", number + 1);
                clauses.push_str(&format!(" CROSS JOIN UNNEST({path}) AS {alias}"));
                path = alias;
            }
        }
        (clauses, path)
    }

    /// The field as an expression, which selects the first element of each enclosing list.
    pub fn spelling(&self) -> String {
        self.spelling_from(self.unnested, String::new())
    }

    /// Appends the field's path to `text`, starting at `names[first]`.
    fn spelling_from(&self, first: usize, mut text: String) -> String {
        for (at, name) in self.names.iter().enumerate().skip(first) {
            for _ in self
                .lists
                .iter()
                .filter(|length| **length == at && at > first)
            {
                text.push_str("[1]");
            }
            push_name(&mut text, name);
        }
        text
    }
}

fn spelling(names: &[String]) -> String {
    let mut text = String::new();
    for name in names {
        push_name(&mut text, name);
    }
    text
}

/// Appends `name` to a path, quoted if necessary. Dots need no quotes: paths match dotted keys.
fn push_name(path: &mut String, name: &str) {
    let is_plain = |part: &str| {
        let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
        part.chars().all(is_word) && part.starts_with(|first: char| !first.is_ascii_digit())
    };
    let is_metadata = || METADATA.iter().any(|it| it.eq_ignore_ascii_case(name));
    let is_keyword =
        path.is_empty() && !name.contains('.') && (is_metadata() || !is_bare_name(name));
    let is_bare = name.split('.').all(is_plain) && !is_keyword;
    let step = match (is_bare, path.is_empty()) {
        (true, true) => name.to_owned(),
        (true, false) => format!(".{name}"),
        (false, true) => format!("\"{}\"", name.replace('"', "\"\"")),
        (false, false) => format!("['{}']", name.replace('\'', "''")),
    };
    path.push_str(&step);
}
