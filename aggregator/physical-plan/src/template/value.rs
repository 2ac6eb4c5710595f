//! The values of a template, with the fields and methods that Alertmanager gives them.

use std::collections::BTreeMap;
use std::rc::Rc;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, ZonedDateTime};
use serde_json::Value as Json;

use super::numbers::float_text;

/// The elements of Go's time layouts, with their `strftime` equivalents. The first match wins.
const LAYOUTS: &str = "January=%B Jan=%b Monday=%A Mon=%a MST=%Z 2006=%Y .000000000=%.9f \
    .000000=%.6f .000=%.3f .999999999=%.f .999999=%.f .999=%.f -07:00=%:z -0700=%z Z07:00=%:z \
    Z0700=%z 002=%j 01=%m 02=%d 03=%I 04=%M 05=%S 06=%y 15=%H _2=%e 1=%-m 2=%-d 3=%-I 4=%-M \
    5=%-S PM=%p pm=%P";

/// Looks up a field by its name.
type Fields<'m> = Rc<dyn Fn(&str) -> Option<Value<'m>> + 'm>;

#[derive(Clone)]
pub enum Value<'m> {
    Text(Vec<(String, Origin)>),
    Number(f64),
    /// A number and its rounded text. Functions use the exact number, and output uses the text.
    Rounded(f64, String),
    /// A missing value, with the text to print. It is false, and unordered with other values.
    NoData(&'static str),
    Bool(bool),
    Time(ZonedDateTime),
    List(Rc<[Value<'m>]>),
    /// A row or a map in a result.
    Row(Rc<[(String, Value<'m>)]>),
    Map(BTreeMap<&'m str, &'m str>),
    Pair(&'m str, &'m str),
    /// An alert or a message.
    Object(Fields<'m>),
}

/// The source of a piece of text, which determines how it is escaped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// Text written by the template's author, which may contain markup.
    Operator,
    Alert,
    /// Text from an alert's annotation, which may span several lines or be a URL.
    Annotation,
    /// An alert's runbook URL, which is already percent-encoded.
    Runbook,
    /// The link to an alert's chart. It is already percent-encoded, and has its own size limit.
    Link,
}

impl<'m> Value<'m> {
    /// The value of a field that is missing from a result.
    pub const NO_DATA: Self = Self::NoData("no data");

    pub fn own(text: impl Into<String>) -> Self {
        Self::Text(vec![(text.into(), Origin::Operator)])
    }

    pub fn foreign(text: impl Into<String>) -> Self {
        Self::Text(vec![(text.into(), Origin::Alert)])
    }

    pub fn object(fields: impl Fn(&str) -> Option<Self> + 'm) -> Self {
        Self::Object(Rc::new(fields))
    }

    /// Creates a value for a result column, which prints as `text`.
    pub fn shown(number: Option<f64>, text: String) -> Self {
        match number {
            Some(number) => Self::Rounded(number, text),
            None => text
                .parse()
                .map_or_else(|_| Self::foreign(text), Self::Bool),
        }
    }

    /// Converts a JSON value from a result. `text` formats each scalar in it.
    pub fn of_json(json: &Json, text: &dyn Fn(&Json) -> String) -> Self {
        let of = |it| Self::of_json(it, text);
        match json {
            Json::Null => Self::NO_DATA,
            Json::Array(items) => Self::List(items.iter().map(of).collect()),
            Json::Object(all) => Self::Row(all.iter().map(|it| (it.0.clone(), of(it.1))).collect()),
            _ => Self::shown(json.as_f64(), text(json)),
        }
    }

    pub fn number(&self) -> Option<f64> {
        match self {
            Self::Number(number) | Self::Rounded(number, _) => Some(*number),
            _ => None,
        }
    }

    /// Formats the value as Go does, as pieces of text with their origins.
    pub fn pieces(&self) -> Result<Vec<(String, Origin)>, String> {
        Ok(vec![match self {
            Self::Text(pieces) => return Ok(pieces.clone()),
            Self::Number(it) if *it == *it as i64 as f64 => {
                ((*it as i64).to_string(), Origin::Operator)
            }
            Self::Number(it) => (float_text(*it, "g", None), Origin::Operator),
            Self::Rounded(_, text) => (text.clone(), Origin::Alert),
            Self::NoData(text) => ((*text).to_owned(), Origin::Alert),
            Self::Bool(flag) => (flag.to_string(), Origin::Operator),
            Self::Time(time) => (
                time.strftime("%F %T%.f %z %Z").to_string(),
                Origin::Operator,
            ),
            Self::Pair(name, value) => (format!("{{{name} {value}}}"), Origin::Alert),
            Self::List(items) => {
                let items: Result<Vec<_>, _> = items.iter().map(Self::text).collect();
                (format!("[{}]", items?.join(" ")), Origin::Alert)
            }
            Self::Row(members) => {
                let entries = members
                    .iter()
                    .map(|(name, it)| Ok(format!("{name}:{}", it.text()?)));
                let entries: Result<Vec<_>, String> = entries.collect();
                (format!("map[{}]", entries?.join(" ")), Origin::Alert)
            }
            Self::Map(map) => {
                let entries = Vec::from_iter(map.iter().map(|(name, it)| format!("{name}:{it}")));
                (format!("map[{}]", entries.join(" ")), Origin::Alert)
            }
            Self::Object(_) => return Err("a whole alert cannot be printed".into()),
        }])
    }

    pub fn text(&self) -> Result<String, String> {
        Ok(self.pieces()?.into_iter().map(|(text, _)| text).collect())
    }

    pub fn length(&self) -> Option<usize> {
        match self {
            Self::Text(pieces) => Some(pieces.iter().map(|(text, _)| text.len()).sum()),
            Self::List(items) => Some(items.len()),
            Self::Map(map) => Some(map.len()),
            _ => None,
        }
    }

    /// The approximate size of a copy, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Text(pieces) => pieces.iter().map(|(text, _)| 32 + text.len()).sum(),
            Self::List(items) => items.iter().map(Self::bytes).sum(),
            Self::Row(members) => members.iter().map(|it| it.0.len() + it.1.bytes()).sum(),
            Self::Map(map) => 32 * map.len(),
            _ => 32,
        }
    }

    pub(super) fn is_true(&self) -> bool {
        let is_empty = self.number() == Some(0.0) || self.length() == Some(0);
        !is_empty && !matches!(self, Self::Bool(false) | Self::NoData(_))
    }

    /// Reads a field or calls a method. `None` if there is none with this name and these arguments.
    pub fn member(&self, name: &str, arguments: &[Self]) -> Option<Self> {
        Some(match (self, name, arguments) {
            (Self::Object(fields), _, []) => fields(name)?,
            (Self::Row(members), _, []) => {
                let found = members.iter().find(|it| it.0 == name);
                found.map_or(Self::NO_DATA, |it| it.1.clone())
            }
            (Self::NoData(_), _, []) => self.clone(),
            (Self::Pair(text, _), "Name", []) | (Self::Pair(_, text), "Value", []) => {
                Self::foreign(*text)
            }
            (Self::List(items), "Firing" | "Resolved", []) => {
                let status = |item: &Self| item.member("Status", &[])?.text().ok();
                let is_chosen = |item: &&Self| status(item) == Some(name.to_lowercase());
                Self::List(items.iter().filter(is_chosen).cloned().collect())
            }
            (Self::List(pairs), "Names" | "Values", []) => {
                let part = |pair: &Self| pair.member(name.trim_end_matches('s'), &[]);
                Self::List(pairs.iter().map(part).collect::<Option<_>>()?)
            }
            (Self::Map(_), "Names" | "Values", []) => {
                self.member("SortedPairs", &[])?.member(name, &[])?
            }
            (Self::Map(map), "SortedPairs", []) => {
                let mut pairs = Vec::from_iter(map);
                pairs.sort_by_key(|(name, _)| **name != "alertname");
                Self::List(
                    pairs
                        .into_iter()
                        .map(|(name, it)| Self::Pair(name, it))
                        .collect(),
                )
            }
            (Self::Map(map), "Remove", [Self::List(names)]) => {
                let mut map = map.clone();
                for name in names.iter() {
                    map.remove(name.text().ok()?.as_str());
                }
                Self::Map(map)
            }
            (Self::Map(map), _, []) => Self::foreign(map.get(name).copied().unwrap_or_default()),
            (Self::Time(time), "Format", [layout]) => formatted(time, layout)?,
            (Self::Time(time), "Add", [Self::Number(nanos)]) => Self::Time(
                time.checked_add(SignedDuration::from_nanos(*nanos as i64))
                    .ok()?,
            ),
            (Self::Time(time), "UTC", []) => Self::Time(time.with_time_zone(TimeZone::UTC)),
            (Self::Time(time), "Unix", []) => Self::Number(time.timestamp().as_second() as f64),
            _ => return None,
        })
    }
}

pub(super) fn formatted<'m>(time: &ZonedDateTime, layout: &Value<'m>) -> Option<Value<'m>> {
    let [(layout, origin)] = <[_; 1]>::try_from(layout.pieces().ok()?).ok()?;
    let (mut text, mut rest) = (String::new(), layout.as_str());
    while let Some(letter) = rest.chars().next() {
        let mut parts = LAYOUTS.split(' ').filter_map(|part| part.split_once('='));
        let part = parts.find(|(part, _)| rest.starts_with(part));
        match part.filter(|_| letter != 'Z' || time.offset().seconds() != 0) {
            Some((_, format)) => text += &jiff::fmt::strtime::format(format, time).ok()?,
            None => text.push(letter),
        }
        rest = rest.get(part.map_or(letter.len_utf8(), |(part, _)| part.len())..)?;
    }
    Some(Value::Text(vec![(text, origin)]))
}
