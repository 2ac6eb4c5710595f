//! Avro schemas, by the specification 1.12.
//!
//! The types of a schema are stored in one list and refer to each other by [`TypeId`]. A named type
//! has one id however often it is used, so a recursive type is a cycle, and code that walks types
//! needs a depth limit. Defaults are kept as written. An unknown or invalid logical type falls back
//! to the underlying type, as the specification requires.

mod defaults;
mod evolution;

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value as Json};

use super::{Reference, SchemaError};
pub(crate) use evolution::{Origin, ReaderField};

/// The most bytes in a full name. A namespace is written once, but copied into every name within
/// it.
const NAME_BYTES_MAX: usize = 1024;

#[derive(Clone, Debug)]
pub struct Schema {
    types: Vec<(Type, Option<Logical>)>,
    root: TypeId,
    /// The types before this position come from references.
    own_from: usize,
    /// The reader fields that each record type lacks; see [`Schema::with_readers`].
    reader_fields: HashMap<TypeId, Vec<ReaderField>>,
}

/// A type within one [`Schema`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TypeId(usize);

#[derive(Clone, Debug, PartialEq)]
pub enum Type {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record {
        name: Name,
        fields: Vec<Field>,
    },
    Enum {
        name: Name,
        symbols: Vec<String>,
        default: Option<String>,
    },
    Fixed {
        name: Name,
        size: usize,
    },
}

/// The name of a type and its aliases, each with its namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    pub full: String,
    pub aliases: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Field {
    pub name: String,
    pub aliases: Vec<String>,
    pub type_id: TypeId,
    pub default: Option<Json>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Logical {
    Decimal {
        precision: u32,
        scale: u32,
    },
    /// A decimal whose scale is part of each value.
    BigDecimal,
    /// Debezium's record of a scale and an unscaled value.
    VariableScaleDecimal,
    Uuid,
    Date,
    Time(TimeUnit),
    Timestamp(TimeUnit),
    LocalTimestamp(TimeUnit),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeUnit {
    Millis,
    Micros,
    Nanos,
}

impl Schema {
    /// Parses a schema. Each of `references` must come after its dependencies, and may be repeated.
    pub fn parse(text: &str, references: &[Reference]) -> Result<Schema, SchemaError> {
        let mut parser = Parser::default();
        let mut seen = HashSet::new();
        for reference in references {
            if seen.insert(&reference.text) {
                let parsed = parser.text(&reference.text);
                parsed.map_err(|error| error.within(&reference.name))?;
            }
        }
        let root = parser.text(text)?;
        Ok(Schema {
            types: parser.types,
            own_from: parser.own_from,
            reader_fields: HashMap::new(),
            root,
        })
    }

    pub fn root(&self) -> TypeId {
        self.root
    }

    /// Returns the type with this id, which must come from this schema.
    pub fn get(&self, id: TypeId) -> &Type {
        &self.types[id.0].0
    }

    pub fn logical(&self, id: TypeId) -> Option<Logical> {
        self.types[id.0].1
    }
}

impl Type {
    /// The name of a record, an enum or a fixed.
    pub fn name(&self) -> Option<&Name> {
        match self {
            Type::Record { name, .. } | Type::Enum { name, .. } | Type::Fixed { name, .. } => {
                Some(name)
            }
            _ => None,
        }
    }

    /// The specification's word for this kind of type.
    pub fn keyword(&self) -> &'static str {
        match self {
            Type::Null => "null",
            Type::Boolean => "boolean",
            Type::Int => "int",
            Type::Long => "long",
            Type::Float => "float",
            Type::Double => "double",
            Type::Bytes => "bytes",
            Type::String => "string",
            Type::Array(_) => "array",
            Type::Map(_) => "map",
            Type::Union(_) => "union",
            Type::Record { .. } => "record",
            Type::Enum { .. } => "enum",
            Type::Fixed { .. } => "fixed",
        }
    }

    fn primitive(keyword: &str) -> Option<Type> {
        use Type::*;
        let all = [Null, Boolean, Int, Long, Float, Double, Bytes, String];
        all.into_iter().find(|known| known.keyword() == keyword)
    }
}

impl Name {
    /// The name without its namespace.
    pub fn simple(&self) -> &str {
        self.full.rsplit('.').next().unwrap_or_default()
    }

    pub fn namespace(&self) -> &str {
        self.full.rsplit_once('.').map_or("", |(space, _)| space)
    }
}

type Object = Map<String, Json>;

/// Parses schema JSON. Its recursion is bounded by serde_json's depth limit.
#[derive(Default)]
struct Parser {
    types: Vec<(Type, Option<Logical>)>,
    named: HashMap<String, TypeId>,
    /// The position of the first type of the current text. Earlier ones come from references.
    own_from: usize,
}

impl Parser {
    fn text(&mut self, text: &str) -> Result<TypeId, SchemaError> {
        let json = serde_json::from_str(text)
            .map_err(|error| SchemaError(format!("the schema is not JSON: {error}")))?;
        self.own_from = self.types.len();
        self.any(&json, "")
    }

    fn any(&mut self, json: &Json, namespace: &str) -> Result<TypeId, SchemaError> {
        match json {
            Json::String(name) => match Type::primitive(name) {
                Some(primitive) => Ok(self.add(primitive, None)),
                None => self.find(name, namespace),
            },
            Json::Array(branches) => self.union(branches, namespace),
            Json::Object(object) => self.object(object, namespace),
            other => Err(SchemaError(format!("{other} is not a type"))),
        }
    }

    fn object(&mut self, object: &Object, namespace: &str) -> Result<TypeId, SchemaError> {
        let parsed = match text_member(object, "type")? {
            "record" | "error" => return self.record(object, namespace),
            "enum" => enumeration(object, namespace)?,
            "fixed" => Type::Fixed {
                name: name_of(object, namespace)?,
                size: number(member(object, "size")?)
                    .ok_or_else(|| SchemaError("\"size\" must be a number of bytes".into()))?
                    as usize,
            },
            "array" => Type::Array(self.any(member(object, "items")?, namespace)?),
            "map" => Type::Map(self.any(member(object, "values")?, namespace)?),
            name => match Type::primitive(name) {
                Some(primitive) => primitive,
                None => return self.find(name, namespace),
            },
        };
        if let Some(name) = parsed.name() {
            self.name_next(name)?;
        }
        let logical = logical_of(object, &parsed).or_else(|| of_debezium(object, &parsed));
        Ok(self.add(parsed, logical))
    }

    fn record(&mut self, object: &Object, namespace: &str) -> Result<TypeId, SchemaError> {
        let name = name_of(object, namespace)?;
        // Register the record before parsing its fields, since they may refer to it.
        self.name_next(&name)?;
        let id = self.add(
            Type::Record {
                name: name.clone(),
                fields: Vec::new(),
            },
            None,
        );
        let Json::Array(written) = member(object, "fields")? else {
            return Err(SchemaError("\"fields\" must be an array".into()));
        };
        let mut fields = Vec::new();
        for field in written {
            let Json::Object(field) = field else {
                return Err(SchemaError("a field must be an object".into()));
            };
            let field_name = text_member(field, "name")?;
            check_name(field_name)?;
            let type_id = member(field, "type").and_then(|json| self.any(json, name.namespace()));
            fields.push(Field {
                name: field_name.to_owned(),
                aliases: aliases_of(field)?,
                type_id: type_id.map_err(|error| error.within(field_name))?,
                default: field.get("default").cloned(),
            });
        }
        check_distinct("field", fields.iter().map(|field| field.name.as_str()))?;
        let parts = fields
            .iter()
            .map(|it| (&*it.name, &self.types[it.type_id.0].0));
        let is_decimal = name.full == "io.debezium.data.VariableScaleDecimal"
            && parts.eq([("scale", &Type::Int), ("value", &Type::Bytes)]);
        let logical = is_decimal.then_some(Logical::VariableScaleDecimal);
        self.types[id.0] = (Type::Record { name, fields }, logical);
        Ok(id)
    }

    fn union(&mut self, written: &[Json], namespace: &str) -> Result<TypeId, SchemaError> {
        if written.iter().any(Json::is_array) {
            return Err(SchemaError("a union cannot hold a union".into()));
        }
        let branches = written.iter().map(|branch| self.any(branch, namespace));
        let branches = branches.collect::<Result<Vec<_>, _>>()?;
        let types = branches.iter().map(|id| &self.types[id.0].0);
        let names = types.map(|branch| branch.name().map_or(branch.keyword(), |name| &name.full));
        check_distinct("branch", names)?;
        Ok(self.add(Type::Union(branches), None))
    }

    fn find(&self, name: &str, namespace: &str) -> Result<TypeId, SchemaError> {
        let found = self.named.get(&qualified(name, namespace)?);
        let found = found.or_else(|| self.named.get(name)).copied();
        found.ok_or_else(|| SchemaError(format!("the type {name} is not defined")))
    }

    /// Registers the name of the type that is added next. It may redefine a type from a reference,
    /// because some clients both inline a type and refer to it.
    fn name_next(&mut self, name: &Name) -> Result<(), SchemaError> {
        match self
            .named
            .insert(name.full.clone(), TypeId(self.types.len()))
        {
            Some(earlier) if earlier.0 >= self.own_from => Err(SchemaError(format!(
                "the type {} is defined twice",
                name.full
            ))),
            _ => Ok(()),
        }
    }

    fn add(&mut self, parsed: Type, logical: Option<Logical>) -> TypeId {
        self.types.push((parsed, logical));
        TypeId(self.types.len() - 1)
    }
}

fn enumeration(object: &Object, namespace: &str) -> Result<Type, SchemaError> {
    let symbols = texts_member(object, "symbols")?;
    symbols.iter().try_for_each(|symbol| check_name(symbol))?;
    check_distinct("symbol", symbols.iter().map(String::as_str))?;
    let default = object
        .get("default")
        .and_then(Json::as_str)
        .map(str::to_owned);
    if let Some(default) = default.as_ref().filter(|name| !symbols.contains(name)) {
        return Err(SchemaError(format!(
            "the default {default} is not a symbol"
        )));
    }
    Ok(Type::Enum {
        name: name_of(object, namespace)?,
        symbols,
        default,
    })
}

fn logical_of(object: &Object, underlying: &Type) -> Option<Logical> {
    use TimeUnit::*;
    Some(match (object.get("logicalType")?.as_str()?, underlying) {
        ("decimal", Type::Bytes | Type::Fixed { .. }) => {
            let precision = number(object.get("precision")?).filter(|digits| *digits > 0)?;
            let scale = object.get("scale").map_or(Some(0), number)?;
            (scale <= precision).then_some(Logical::Decimal { precision, scale })?
        }
        ("big-decimal", Type::Bytes) => Logical::BigDecimal,
        ("uuid", Type::String | Type::Fixed { size: 16, .. }) => Logical::Uuid,
        ("date", Type::Int) => Logical::Date,
        ("time-millis", Type::Int) => Logical::Time(Millis),
        ("time-micros", Type::Long) => Logical::Time(Micros),
        ("timestamp-millis", Type::Long) => Logical::Timestamp(Millis),
        ("timestamp-micros", Type::Long) => Logical::Timestamp(Micros),
        ("timestamp-nanos", Type::Long) => Logical::Timestamp(Nanos),
        ("local-timestamp-millis", Type::Long) => Logical::LocalTimestamp(Millis),
        ("local-timestamp-micros", Type::Long) => Logical::LocalTimestamp(Micros),
        ("local-timestamp-nanos", Type::Long) => Logical::LocalTimestamp(Nanos),
        _ => return None,
    })
}

/// The logical type for a Debezium time type, which Kafka Connect names in `connect.name`.
fn of_debezium(object: &Object, underlying: &Type) -> Option<Logical> {
    use TimeUnit::*;
    let name = object.get("connect.name")?.as_str()?;
    matches!(underlying, Type::Int | Type::Long).then_some(())?;
    Some(match name.strip_prefix("io.debezium.time.")? {
        "Date" => Logical::Date,
        "Time" => Logical::Time(Millis),
        "MicroTime" => Logical::Time(Micros),
        "NanoTime" => Logical::Time(Nanos),
        "Timestamp" => Logical::LocalTimestamp(Millis),
        "MicroTimestamp" => Logical::LocalTimestamp(Micros),
        "NanoTimestamp" => Logical::LocalTimestamp(Nanos),
        _ => return None,
    })
}

fn name_of(object: &Object, enclosing: &str) -> Result<Name, SchemaError> {
    let namespace = object.get("namespace").and_then(Json::as_str);
    let full = qualified(text_member(object, "name")?, namespace.unwrap_or(enclosing))?;
    let mut name = Name {
        full,
        aliases: Vec::new(),
    };
    check_name(name.simple())?;
    if Type::primitive(&name.full).is_some() {
        return Err(SchemaError(format!("no type may be named {}", name.full)));
    }
    for alias in aliases_of(object)? {
        name.aliases.push(qualified(&alias, name.namespace())?);
    }
    Ok(name)
}

fn qualified(name: &str, namespace: &str) -> Result<String, SchemaError> {
    if name.len() + namespace.len() > NAME_BYTES_MAX {
        return Err(SchemaError(format!(
            "a name has more than {NAME_BYTES_MAX} bytes"
        )));
    }
    Ok(match name.contains('.') || namespace.is_empty() {
        true => name.trim_start_matches('.').to_owned(),
        false => format!("{namespace}.{name}"),
    })
}

/// Validates a name. Like Java's parser, it accepts letters of all alphabets.
fn check_name(name: &str) -> Result<(), SchemaError> {
    let begins_well = name.starts_with(|first: char| first.is_alphabetic() || first == '_');
    if begins_well
        && name
            .chars()
            .all(|each| each.is_alphanumeric() || each == '_')
    {
        return Ok(());
    }
    Err(SchemaError(format!("{name:?} is not a valid name")))
}

fn check_distinct<'a>(
    what: &str,
    mut names: impl Iterator<Item = &'a str>,
) -> Result<(), SchemaError> {
    let mut seen = HashSet::new();
    match names.find(|name| !seen.insert(*name)) {
        Some(name) => Err(SchemaError(format!("the {what} {name} occurs twice"))),
        None => Ok(()),
    }
}

fn aliases_of(object: &Object) -> Result<Vec<String>, SchemaError> {
    match object.contains_key("aliases") {
        true => texts_member(object, "aliases"),
        false => Ok(Vec::new()),
    }
}

fn member<'a>(object: &'a Object, name: &str) -> Result<&'a Json, SchemaError> {
    let found = object.get(name);
    found.ok_or_else(|| SchemaError(format!("{name:?} is missing")))
}

fn text_member<'a>(object: &'a Object, name: &str) -> Result<&'a str, SchemaError> {
    let text = member(object, name)?.as_str();
    text.ok_or_else(|| SchemaError(format!("{name:?} must be a string")))
}

fn texts_member(object: &Object, name: &str) -> Result<Vec<String>, SchemaError> {
    serde::Deserialize::deserialize(member(object, name)?)
        .map_err(|_| SchemaError(format!("{name:?} must be an array of strings")))
}

fn number(json: &Json) -> Option<u32> {
    json.as_u64()?.try_into().ok()
}
