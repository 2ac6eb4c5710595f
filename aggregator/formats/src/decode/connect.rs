//! The JSON of Kafka Connect's `JsonConverter`, as Debezium writes it.
//!
//! ```text
//! {"schema":{"type":"struct","fields":[…]},"payload":{"after":{"price":"B8Y="},"op":"c"}}
//! ```
//!
//! The payload is rewritten as plain JSON, in which decimals are numbers and times are strings.
//! Only the schema identifies those values. A value without the envelope is left unchanged.

use std::borrow::Cow;
use std::sync::{Arc, PoisonError, RwLock};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value as Json;

use super::binary::{date, decimal, time_of_day, timestamp};
use super::change::is_placeholder;
use super::{DecodeError, Field, PathStep, Projection, check_listable, children};

/// The cache's limits: the number of schemas, and the size of each. Others are parsed every time.
const SCHEMAS_MAX: usize = 64;
const SCHEMA_BYTES_MAX: usize = 256 << 10;

/// Parsed schemas, each with its text.
type Parsed = Vec<(Box<str>, Arc<Shape>)>;

#[derive(Clone, Debug)]
pub struct Reader {
    /// True if a path begins with `payload`, as it would with `format: json`.
    reads_payload: bool,
    /// False for the legacy planner, which truncates times to milliseconds.
    is_exact: bool,
    schemas: Arc<RwLock<Parsed>>,
}

/// The locations of the logical types in a schema. A `unit` is the number of ticks per millisecond.
#[derive(Debug, PartialEq)]
enum Shape {
    /// A value that contains no logical type.
    Plain,
    Struct(Vec<(String, Shape)>),
    Array(Box<Shape>),
    /// The shape of the values.
    Map(Box<Shape>),
    Decimal {
        scale: i64,
    },
    VariableScaleDecimal,
    /// Connect writes NaN and the infinities as strings.
    Float,
    Date,
    Time {
        unit: i64,
    },
    /// Debezium's own timestamp types are for columns without a zone, which they encode as UTC.
    Timestamp {
        unit: i64,
        has_zone: bool,
    },
}

impl Reader {
    pub fn new(projection: &Projection) -> Reader {
        let is_payload = |step: &PathStep| matches!(step, PathStep::Field(it) if it == "payload");
        let mut first_steps = projection.paths.iter().filter_map(|path| path.first());
        Reader {
            reads_payload: first_steps.any(is_payload),
            is_exact: !projection.naming.has_legacy_planner,
            schemas: Arc::default(),
        }
    }

    /// The payload as plain JSON, which need not be an object.
    pub fn to_json(&self, value: &[u8]) -> Result<String, DecodeError> {
        let text = String::from_utf8_lossy(value);
        let text = text.trim_start_matches('\u{feff}').trim();
        let mut json = String::with_capacity(text.len().min(1024));
        match self.open(text)? {
            Some((shape, payload)) => shape.write(payload.trim(), self.is_exact, &mut json),
            None => json.push_str(text),
        }
        // Old versions of Connect write a tombstone as an envelope around null.
        if json == "null" || json.is_empty() {
            return Err(DecodeError::NoData);
        }
        if !self.reads_payload {
            return Ok(json);
        }
        // Add a `payload` member first, so that a real column of that name overrides it.
        Ok(match json.strip_prefix('{').map(str::trim_start) {
            Some("}") | None => format!("{{\"payload\":{json}}}"),
            Some(members) => format!("{{\"payload\":{json},{members}"),
        })
    }

    /// Splits an envelope into its schema's shape and its payload; `None` if it is not an envelope.
    fn open<'t>(&self, text: &'t str) -> Result<Option<(Arc<Shape>, &'t str)>, DecodeError> {
        check_listable(text.as_bytes())?;
        if let Some(opened) = self.open_as_usual(text) {
            return Ok(Some(opened));
        }
        let members = members(text).unwrap_or_default();
        let member = |wanted| members.iter().find(|(name, _)| *name == wanted);
        let (Some((_, schema)), Some((_, payload)), 2) =
            (member("schema"), member("payload"), members.len())
        else {
            return Ok(None);
        };
        let shape = match self.known(|known| known == *schema) {
            Some((shape, _)) => shape,
            None => self.parse(schema)?,
        };
        Ok(Some((shape, payload)))
    }

    /// The fast path of `open`. Connect writes the schema first and without whitespace, so a cached
    /// schema is matched as a prefix instead of being scanned.
    fn open_as_usual<'t>(&self, text: &'t str) -> Option<(Arc<Shape>, &'t str)> {
        let rest = text.strip_prefix("{\"schema\":")?;
        let (shape, length) = self.known(|known| rest.starts_with(known))?;
        let payload = rest.get(length..)?.strip_prefix(",\"payload\":")?;
        let payload = payload.strip_suffix('}')?;
        members(payload).map(|_| (shape, payload))
    }

    /// The first cached schema whose text satisfies `is_wanted`, with the length of that text.
    fn known(&self, is_wanted: impl Fn(&str) -> bool) -> Option<(Arc<Shape>, usize)> {
        let schemas = self.schemas.read().unwrap_or_else(PoisonError::into_inner);
        let (text, shape) = schemas.iter().find(|(text, _)| is_wanted(text))?;
        Some((Arc::clone(shape), text.len()))
    }

    #[cold]
    fn parse(&self, text: &str) -> Result<Arc<Shape>, DecodeError> {
        let schema = serde_json::from_str(text).map_err(|_| DecodeError::InvalidSchema)?;
        let shape = Arc::new(Shape::of(&schema).ok_or(DecodeError::InvalidSchema)?);
        if text.len() <= SCHEMA_BYTES_MAX {
            let mut schemas = self.schemas.write().unwrap_or_else(PoisonError::into_inner);
            schemas.truncate(SCHEMAS_MAX - 1);
            schemas.insert(0, (text.into(), Arc::clone(&shape)));
        }
        Ok(shape)
    }
}

impl Shape {
    /// The shape of a schema; `None` if a decimal has no scale. serde_json limits the recursion
    /// depth.
    fn of(schema: &Json) -> Option<Shape> {
        let timestamp = |unit, has_zone| Shape::Timestamp { unit, has_zone };
        let name = schema["name"].as_str().unwrap_or_default();
        let of_connect = name.strip_prefix("org.apache.kafka.connect.data.");
        Some(match (of_connect, name.strip_prefix("io.debezium.")) {
            (Some("Decimal"), _) => {
                let scale = &schema["parameters"]["scale"];
                let scale = scale.as_i64().or_else(|| scale.as_str()?.parse().ok())?;
                Shape::Decimal { scale }
            }
            (_, Some("data.VariableScaleDecimal")) => Shape::VariableScaleDecimal,
            (Some("Date"), _) | (_, Some("time.Date")) => Shape::Date,
            (Some("Time"), _) | (_, Some("time.Time")) => Shape::Time { unit: 1 },
            (_, Some("time.MicroTime")) => Shape::Time { unit: 1000 },
            (_, Some("time.NanoTime")) => Shape::Time { unit: 1_000_000 },
            (Some("Timestamp"), _) => timestamp(1, true),
            (_, Some("time.Timestamp")) => timestamp(1, false),
            (_, Some("time.MicroTimestamp")) => timestamp(1000, false),
            (_, Some("time.NanoTimestamp")) => timestamp(1_000_000, false),
            _ => Shape::of_container(schema)?,
        })
    }

    fn of_container(schema: &Json) -> Option<Shape> {
        let around = |inner: &Json, container: fn(Box<Shape>) -> Shape| {
            Some(match Shape::of(inner)? {
                Shape::Plain => Shape::Plain,
                inner => container(Box::new(inner)),
            })
        };
        match schema["type"].as_str() {
            Some("float" | "double") => Some(Shape::Float),
            Some("array") => around(&schema["items"], Shape::Array),
            Some("map") => around(&schema["values"], Shape::Map),
            Some("struct") => {
                let mut shapes = Vec::new();
                for field in schema["fields"].as_array().into_iter().flatten() {
                    let (name, shape) = (field["field"].as_str(), Shape::of(field)?);
                    if let Some(name) = name.filter(|_| shape != Shape::Plain) {
                        shapes.push((name.to_owned(), shape));
                    }
                }
                Some(match shapes.is_empty() {
                    true => Shape::Plain,
                    false => Shape::Struct(shapes),
                })
            }
            _ => Some(Shape::Plain),
        }
    }

    /// Appends `value` as plain JSON. One that does not match its type is copied unchanged, so it
    /// fails only where it is used. That also covers `decimal.format=NUMERIC`.
    fn write(&self, value: &str, is_exact: bool, json: &mut String) {
        let start = json.len();
        if self.convert(value, is_exact, json).is_none() {
            json.truncate(start);
            json.push_str(value);
        }
    }

    fn convert(&self, value: &str, is_exact: bool, json: &mut String) -> Option<()> {
        let number = || value.parse::<i64>().ok();
        let field = match self {
            Shape::Plain => return None,
            Shape::Struct(shapes) => {
                return write_object(value, is_exact, json, |name| {
                    let found = shapes.iter().find(|(known, _)| known == name);
                    found.map_or(&Shape::Plain, |(_, shape)| shape)
                });
            }
            // Connect writes a map with non-string keys as a list of pairs.
            Shape::Map(values) if value.starts_with('[') => {
                return write_array(value, json, |pair, json| {
                    let [key, value] = elements(pair)?[..] else {
                        return None;
                    };
                    json.extend(["[", key, ","]);
                    values.write(value, is_exact, json);
                    json.push(']');
                    Some(())
                });
            }
            Shape::Map(values) => return write_object(value, is_exact, json, |_| values),
            Shape::Array(_) if is_exact && is_placeholder(value) => return None,
            Shape::Array(items) => {
                return write_array(value, json, |item, json| {
                    items.write(item, is_exact, json);
                    Some(())
                });
            }
            Shape::Decimal { scale } => base64_decimal(value, *scale)?,
            Shape::VariableScaleDecimal => {
                let members = members(value)?;
                let member = |wanted| members.iter().find(|(name, _)| *name == wanted);
                base64_decimal(member("value")?.1, member("scale")?.1.parse().ok()?)?
            }
            Shape::Float => {
                let is_non_finite = matches!(value, "\"NaN\"" | "\"Infinity\"" | "\"-Infinity\"");
                return is_non_finite.then(|| json.push_str("null"));
            }
            Shape::Date => date(number()?),
            Shape::Time { unit } if is_exact => time_of_day(number()?, *unit),
            Shape::Time { unit } => time_of_day(number().filter(|it| *it >= 0)? / unit, 1),
            Shape::Timestamp { unit, has_zone } if is_exact => {
                timestamp(number()?, *unit, *has_zone)
            }
            Shape::Timestamp { unit, has_zone } => {
                timestamp(number()?.div_euclid(*unit), 1, *has_zone)
            }
        };
        field.write_json(json)
    }
}

fn base64_decimal(value: &str, scale: i64) -> Option<Field<'static>> {
    let text = unescaped(value.strip_prefix('"')?.strip_suffix('"')?);
    let unscaled = BASE64_STANDARD.decode(&*text).ok()?;
    (!unscaled.is_empty()).then(|| decimal(&unscaled, scale))
}

fn write_object<'s>(
    value: &str,
    is_exact: bool,
    json: &mut String,
    shape_of: impl Fn(&str) -> &'s Shape,
) -> Option<()> {
    json.push('{');
    for (at, (name, value)) in members(value)?.into_iter().enumerate() {
        json.extend([if at == 0 { "\"" } else { ",\"" }, name, "\":"]);
        shape_of(&unescaped(name)).write(value, is_exact, json);
    }
    json.push('}');
    Some(())
}

fn write_array(
    value: &str,
    json: &mut String,
    write: impl Fn(&str, &mut String) -> Option<()>,
) -> Option<()> {
    json.push('[');
    for (at, element) in elements(value)?.into_iter().enumerate() {
        json.push_str(if at == 0 { "" } else { "," });
        write(element, json)?;
    }
    json.push(']');
    Some(())
}

/// The members of a JSON object; `None` for any other value, or if text follows the object.
fn members(text: &str) -> Option<Vec<(&str, &str)>> {
    let members = children(text.starts_with('{').then_some(text)?)?;
    let end = members.last().map_or(1, |(_, last)| {
        last.as_ptr().addr() - text.as_ptr().addr() + last.len()
    });
    (text.get(end..)?.trim() == "}").then_some(members)
}

fn elements(text: &str) -> Option<Vec<&str>> {
    let elements = children(text.starts_with('[').then_some(text)?)?;
    Some(elements.into_iter().map(|(_, element)| element).collect())
}

/// Unescapes the text between the quotes of a JSON string.
fn unescaped(raw: &str) -> Cow<'_, str> {
    let parsed = raw
        .contains('\\')
        .then(|| serde_json::from_str(&format!("\"{raw}\"")).ok());
    parsed.flatten().map_or(Cow::Borrowed(raw), Cow::Owned)
}
