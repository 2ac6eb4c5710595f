//! Parses JSON Schema, drafts 4 to 2020-12, as far as compatibility checks need.
//!
//! A schema may have several constraints at once, such as a type and an enum. Each of them is a
//! [`Facet`], and the schema counts as the `allOf` of its facets. A `$ref` must point into the
//! schema or one of its references: the registry fetches nothing.

use std::collections::HashMap;

use percent_encoding::percent_decode_str;
use serde_json::Value;
use streamgauge_formats::schema::{Reference, SchemaError};

/// Each type with the keywords that imply it.
const TYPES: [(&str, &[&str]); 7] = [
    (
        "object",
        &[
            "properties",
            "required",
            "additionalProperties",
            "patternProperties",
            "minProperties",
            "maxProperties",
            "dependencies",
            "dependentRequired",
            "dependentSchemas",
            "unevaluatedProperties",
        ],
    ),
    (
        "array",
        &[
            "items",
            "prefixItems",
            "additionalItems",
            "unevaluatedItems",
            "minItems",
            "maxItems",
            "uniqueItems",
            "contains",
        ],
    ),
    (
        "number",
        &[
            "minimum",
            "maximum",
            "exclusiveMinimum",
            "exclusiveMaximum",
            "multipleOf",
        ],
    ),
    ("string", &["minLength", "maxLength", "pattern", "format"]),
    ("integer", &[]),
    ("boolean", &[]),
    ("null", &[]),
];

/// A schema and those that it refers to.
pub struct Documents {
    own: Value,
    referenced: Vec<(String, Value)>,
}

/// A schema within a document, or one facet of it.
#[derive(Clone, Copy)]
pub struct Node<'a> {
    pub json: &'a Value,
    pub facet: Facet,
    /// The enclosing document, against which JSON pointers are resolved.
    root: &'a Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Facet {
    Anything,
    Nothing,
    Several,
    Type(&'static str),
    /// A list of types.
    Types,
    /// `$ref`, `enum`, `const`, `not`, `if`, `allOf`, `anyOf` or `oneOf`.
    Keyword(&'static str),
}

/// Finds the targets of `$ref`.
pub struct Index<'a> {
    pub root: Node<'a>,
    /// Schemas by the name of their reference, their id or their anchor.
    named: HashMap<String, Node<'a>>,
    /// The schemas in the main document that have a `$ref`.
    referring: Vec<Node<'a>>,
    validation_error: Option<String>,
}

impl Documents {
    pub fn parse(text: &str, references: &[Reference]) -> Result<Documents, SchemaError> {
        let parse = |text: &str| {
            let parsed = text.parse::<Value>();
            parsed.map_err(|error| SchemaError(format!("the schema is not JSON: {error}")))
        };
        let referenced = references
            .iter()
            .map(|each| Ok((each.name.clone(), parse(&each.text)?)));
        let documents = Documents {
            own: parse(text)?,
            referenced: referenced.collect::<Result<_, SchemaError>>()?,
        };
        let index = documents.index();
        if let Some(validation_error) = index.validation_error {
            return Err(SchemaError(validation_error));
        }
        if let Some(node) = index
            .referring
            .iter()
            .find(|node| index.target(**node).is_none())
        {
            let target = &node.json["$ref"];
            return Err(SchemaError(format!(
                "{target} is neither in the schema nor in its references"
            )));
        }
        Ok(documents)
    }

    pub fn write(&self, sorts: bool) -> String {
        let mut json = self.own.clone();
        if sorts {
            json.sort_all_objects();
        }
        json.to_string()
    }

    pub fn index(&self) -> Index<'_> {
        let root = Node::new(&self.own, &self.own);
        let mut index = Index {
            root,
            named: HashMap::new(),
            referring: Vec::new(),
            validation_error: None,
        };
        for (name, json) in &self.referenced {
            index.scan(Node::new(json, json));
            index.name(name, Node::new(json, json));
        }
        index.referring.clear();
        index.scan(root);
        index
    }
}

impl<'a> Index<'a> {
    pub fn target(&self, node: Node<'a>) -> Option<Node<'a>> {
        let address = node.json["$ref"].as_str()?;
        let (document, fragment) = address.split_once('#').unwrap_or((address, ""));
        let named = self
            .named
            .get(document)
            .or(self.named.get(file_name(document)));
        let root = match named {
            _ if document.is_empty() => node.root,
            Some(named) => named.json,
            None if document.contains("://json-schema.org/") => {
                return Some(node.child(&Value::Null));
            }
            None => return None,
        };
        let pointer = percent_decode_str(fragment).decode_utf8_lossy();
        let found = [root, self.root.json]
            .into_iter()
            .find_map(|root| Some(Node::new(root.pointer(&pointer)?, root)));
        found.or_else(|| self.named.get(&format!("#{fragment}")).copied())
    }

    /// Indexes `node` by `name`, and by its last path segment so that relative addresses resolve.
    fn name(&mut self, name: &str, node: Node<'a>) {
        let name = name.trim_end_matches('#');
        self.named.entry(file_name(name).to_owned()).or_insert(node);
        self.named.insert(name.to_owned(), node);
    }

    /// Indexes ids and anchors, and validates keywords. serde_json's depth limit bounds the
    /// recursion.
    fn scan(&mut self, node: Node<'a>) {
        if !node.json.is_object() && !node.json.is_boolean() {
            self.validation_error = Some("a schema must be an object, true or false".to_owned());
        }
        for (keyword, value) in node.json.as_object().into_iter().flatten() {
            if !is_valid(keyword, value) {
                self.validation_error =
                    Some(format!("{keyword} cannot be {:.100}", value.to_string()));
                continue;
            }
            match (keyword.as_str(), value) {
                ("$ref", _) => self.referring.push(node),
                ("$id" | "id", Value::String(id)) => self.name(id, node),
                ("$anchor" | "$dynamicAnchor", Value::String(anchor)) => {
                    self.name(&format!("#{anchor}"), node)
                }
                ("allOf" | "anyOf" | "oneOf" | "items" | "prefixItems", Value::Array(schemas)) => {
                    schemas.iter().for_each(|each| self.scan(node.child(each)));
                }
                ("properties" | "patternProperties", Value::Object(schemas)) => {
                    schemas
                        .values()
                        .for_each(|each| self.scan(node.child(each)));
                }
                (
                    "definitions" | "$defs" | "dependencies" | "dependentSchemas",
                    Value::Object(members),
                ) => {
                    let schemas = members.values().filter(|each| each.is_object());
                    schemas.for_each(|each| self.scan(node.child(each)));
                }
                ("items" | "additionalItems" | "unevaluatedItems" | "contains", _)
                | ("additionalProperties" | "unevaluatedProperties" | "propertyNames", _)
                | ("not" | "if" | "then" | "else", _) => self.scan(node.child(value)),
                _ => {}
            }
        }
    }
}

impl<'a> Node<'a> {
    fn new(json: &'a Value, root: &'a Value) -> Node<'a> {
        let has_id = json["$id"].as_str().is_some_and(|id| !id.starts_with('#'));
        let is_document = has_id && (json["$defs"].is_object() || json["definitions"].is_object());
        let root = if is_document { json } else { root };
        let facet = match facets(json, root).as_slice() {
            [] if *json == false => Facet::Nothing,
            [] => Facet::Anything,
            [only] => *only,
            _ => Facet::Several,
        };
        Node { json, facet, root }
    }

    /// A schema within this one. A missing schema allows anything.
    pub fn child(self, json: &'a Value) -> Node<'a> {
        Node::new(json, self.root)
    }

    /// The combining keyword (such as `allOf`) and the subschemas, if this schema has several
    /// parts.
    pub fn parts(self) -> Option<(&'static str, Vec<Node<'a>>)> {
        let with = |facet| Node { facet, ..self };
        Some(match self.facet {
            Facet::Several => (
                "allOf",
                facets(self.json, self.root).into_iter().map(with).collect(),
            ),
            Facet::Types => (
                "anyOf",
                self.list("type")
                    .iter()
                    .filter_map(type_facet)
                    .map(with)
                    .collect(),
            ),
            Facet::Keyword(keyword @ ("allOf" | "anyOf" | "oneOf")) => (
                keyword,
                self.list(keyword)
                    .iter()
                    .map(|each| self.child(each))
                    .collect(),
            ),
            _ => return None,
        })
    }

    pub fn list(self, keyword: &str) -> &'a [Value] {
        self.json[keyword].as_array().map_or(&[], Vec::as_slice)
    }

    pub fn members(self, keyword: &'static str) -> impl Iterator<Item = (&'a String, &'a Value)> {
        self.json[keyword].as_object().into_iter().flatten()
    }
}

fn facets(json: &Value, root: &Value) -> Vec<Facet> {
    let has = |keyword: &&str| json.get(keyword).is_some();
    // Before the draft of 2019, `$ref` hides all keywords beside it.
    if has(&"$ref")
        && !root["$schema"]
            .as_str()
            .is_some_and(|draft| draft.contains("/draft/20"))
    {
        return vec![Facet::Keyword("$ref")];
    }
    let keywords = [
        "$ref", "enum", "const", "not", "if", "allOf", "anyOf", "oneOf",
    ];
    let mut facets: Vec<_> = keywords
        .into_iter()
        .filter(has)
        .map(Facet::Keyword)
        .collect();
    match json.get("type") {
        Some(Value::Array(_)) => facets.push(Facet::Types),
        Some(name) => facets.extend(type_facet(name)),
        None => {
            let implied = TYPES
                .iter()
                .filter(|(_, keywords)| keywords.iter().any(has));
            facets.extend(implied.map(|(name, _)| Facet::Type(name)));
        }
    }
    facets
}

fn type_facet(name: &Value) -> Option<Facet> {
    let (known, _) = TYPES.iter().find(|(known, _)| name == known)?;
    Some(Facet::Type(known))
}

fn is_valid(keyword: &str, value: &Value) -> bool {
    let is_list_of = |is_item: fn(&Value) -> bool| {
        value
            .as_array()
            .is_some_and(|items| items.iter().all(is_item))
    };
    match keyword {
        "type" => type_facet(value).is_some() || is_list_of(|each| type_facet(each).is_some()),
        // Generators still put draft 3's `"required": true` on properties.
        "required" => is_list_of(Value::is_string) || value.is_boolean(),
        "enum" | "allOf" | "anyOf" | "oneOf" | "prefixItems" => value.is_array(),
        "properties" | "patternProperties" | "dependencies" => value.is_object(),
        "$ref" | "pattern" => value.is_string(),
        "uniqueItems" => value.is_boolean(),
        "minimum" | "maximum" | "multipleOf" | "minLength" | "maxLength" | "minItems"
        | "maxItems" | "minProperties" | "maxProperties" => value.is_number(),
        "exclusiveMinimum" | "exclusiveMaximum" => value.is_number() || value.is_boolean(),
        _ => true,
    }
}

fn file_name(address: &str) -> &str {
    address.rsplit('/').next().unwrap_or(address)
}
