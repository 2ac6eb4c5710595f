//! Writes a valid Avro schema as Java's Avro does, which is the form that Confluent's registry
//! stores: no spaces, members in a fixed order, and namespaces only where they change.
//!
//! This works on the JSON, since a parsed schema has lost its docs and other properties.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};
use streamgauge_formats::schema::Reference;

use crate::Error;

/// Maximum nesting depth of types, with references inlined.
const DEPTH_MAX: usize = 200;
const PRIMITIVES: [&str; 8] = [
    "null", "boolean", "int", "long", "float", "double", "bytes", "string",
];

type Object = Map<String, Value>;

/// Rewrites a schema in the stored form. Types from `references` are inlined at their first use.
pub fn write(text: &str, references: &[Reference], sorts: bool) -> Result<String, Error> {
    let parse = |text: &str| text.parse::<Value>().map_err(Error::invalid_schema);
    let root = parse(text)?;
    let referenced = references.iter().map(|each| parse(&each.text));
    let referenced = referenced.collect::<Result<Vec<_>, _>>()?;
    let mut writer = Writer {
        definitions: HashMap::new(),
        written: HashSet::new(),
        sorts,
    };
    referenced
        .iter()
        .for_each(|schema| writer.learn(schema, ""));
    Ok(writer.any(&root, "", 0)?.to_string())
}

/// A namespace and a name within it.
type Name<'a> = (&'a str, &'a str);

struct Writer<'a> {
    definitions: HashMap<Name<'a>, &'a Object>,
    written: HashSet<Name<'a>>,
    sorts: bool,
}

impl<'a> Writer<'a> {
    fn learn(&mut self, schema: &'a Value, mut space: &'a str) {
        if let (Some(name), Some(object)) = (defined_name(schema, space), schema.as_object()) {
            self.definitions.insert(name, object);
            space = name.0;
        }
        let fields = list(&schema["fields"]).iter().map(|field| &field["type"]);
        for inner in fields
            .chain(list(schema))
            .chain(schema.get("items"))
            .chain(schema.get("values"))
        {
            self.learn(inner, space);
        }
    }

    fn any(&mut self, schema: &'a Value, space: &'a str, depth: usize) -> Result<Value, Error> {
        if depth > DEPTH_MAX {
            return Err(Error::invalid_schema(format!(
                "its types are more than {DEPTH_MAX} deep"
            )));
        }
        if let Value::Array(branches) = schema {
            return branches
                .iter()
                .map(|each| self.any(each, space, depth + 1))
                .collect();
        }
        let keyword = schema
            .get("type")
            .unwrap_or(schema)
            .as_str()
            .unwrap_or_default();
        let mut out = Object::from_iter([("type".to_owned(), keyword.into())]);
        match (schema.as_object(), defined_name(schema, space)) {
            (Some(object), Some(name)) => return self.named(object, name, space, depth),
            (Some(object), _) if matches!(keyword, "array" | "map") => {
                let member = if keyword == "map" { "values" } else { "items" };
                out.insert(member.into(), self.any(&schema[member], space, depth + 1)?);
                self.properties(object, &["name", "namespace", "doc", "aliases"], &mut out);
            }
            _ if !PRIMITIVES.contains(&keyword) => {
                let name = split(keyword, space);
                let mut meanings = [name, split(keyword, "")].into_iter();
                let meant = meanings.find(|name| {
                    self.written.contains(name) || self.definitions.contains_key(name)
                });
                return match meant.and_then(|name| Some((name, *self.definitions.get(&name)?))) {
                    Some((name, object)) => self.named(object, name, space, depth),
                    None => Ok(mention(name, space)),
                };
            }
            (Some(object), _) => {
                self.properties(object, &["name", "namespace", "doc", "aliases"], &mut out)
            }
            (None, _) => {}
        }
        Ok(if out.len() == 1 {
            keyword.into()
        } else {
            out.into()
        })
    }

    fn named(
        &mut self,
        object: &'a Object,
        name: Name<'a>,
        space: &str,
        depth: usize,
    ) -> Result<Value, Error> {
        if !self.written.insert(name) {
            return Ok(mention(name, space));
        }
        let mut out = Object::new();
        copy(object, &["type"], &mut out);
        out.insert("name".into(), name.1.into());
        if name.0 != space {
            out.insert("namespace".into(), name.0.into());
        }
        copy(object, &["doc", "symbols", "size"], &mut out);
        if let Some(fields) = object.get("fields") {
            let fields = list(fields).iter().filter_map(Value::as_object);
            let fields = fields.map(|field| self.field(field, name.0, depth));
            out.insert("fields".into(), fields.collect::<Result<_, _>>()?);
        }
        copy(object, &["default"], &mut out);
        self.properties(object, &["namespace", "doc", "aliases"], &mut out);
        self.aliases(object, name.0, &mut out);
        Ok(out.into())
    }

    fn field(&mut self, field: &'a Object, space: &'a str, depth: usize) -> Result<Value, Error> {
        let mut out = Object::new();
        copy(field, &["name"], &mut out);
        if let Some(schema) = field.get("type") {
            out.insert("type".into(), self.any(schema, space, depth + 1)?);
        }
        copy(field, &["doc", "default"], &mut out);
        if field.get("order").is_some_and(|order| order != "ascending") {
            copy(field, &["order"], &mut out);
        }
        self.aliases(field, "", &mut out);
        self.properties(field, &["doc", "order", "aliases"], &mut out);
        Ok(out.into())
    }

    fn aliases(&self, object: &Object, space: &str, out: &mut Object) {
        let aliases = object
            .get("aliases")
            .into_iter()
            .flat_map(list)
            .filter_map(Value::as_str);
        let mut aliases: Vec<_> = aliases.map(|alias| split(alias, space)).collect();
        if self.sorts {
            aliases.sort_unstable();
        }
        let written = |alias| match alias {
            ("", simple) if !space.is_empty() => format!(".{simple}").into(),
            _ => mention(alias, space),
        };
        if !aliases.is_empty() {
            out.insert("aliases".into(), aliases.into_iter().map(written).collect());
        }
    }

    /// Copies the members of `object` that `out` does not have yet, other than those in `except`.
    fn properties(&self, object: &Object, except: &[&str], out: &mut Object) {
        let rest = object
            .iter()
            .filter(|(name, _)| !out.contains_key(*name) && !except.contains(&name.as_str()));
        let mut rest: Object = rest
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        if self.sorts {
            rest.sort_keys();
            rest.values_mut().for_each(Value::sort_all_objects);
        }
        out.extend(rest);
    }
}

fn defined_name<'a>(schema: &'a Value, space: &'a str) -> Option<Name<'a>> {
    let is_named = matches!(
        schema["type"].as_str()?,
        "record" | "error" | "enum" | "fixed"
    );
    let space = schema["namespace"].as_str().unwrap_or(space);
    is_named.then_some(split(schema["name"].as_str()?, space))
}

fn split<'a>(name: &'a str, space: &'a str) -> Name<'a> {
    name.rsplit_once('.').unwrap_or((space, name))
}

fn mention((own_space, simple): Name<'_>, space: &str) -> Value {
    match own_space.is_empty() || own_space == space && !PRIMITIVES.contains(&simple) {
        true => simple.into(),
        false => format!("{own_space}.{simple}").into(),
    }
}

fn copy(from: &Object, names: &[&str], to: &mut Object) {
    for (name, value) in names.iter().filter_map(|name| from.get_key_value(*name)) {
        if !value.is_null() || name == "default" {
            to.insert(name.clone(), value.clone());
        }
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
