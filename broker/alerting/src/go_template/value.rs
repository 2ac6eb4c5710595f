//! The values of a template, with the fields and methods that Alertmanager gives them.

use std::collections::BTreeMap;
use std::rc::Rc;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, Zoned};

use crate::alert::ALERT_NAME;
use crate::message::{Message, annotations, ended_at, status};
use crate::state::Reported;

/// The year 1, which stands for no time in Go.
const NO_TIME_MS: i64 = -62_135_596_800_000;
/// The parts of Go's time layouts and their forms in `strftime`. The first that fits counts.
const LAYOUTS: &str = "January=%B Jan=%b Monday=%A Mon=%a MST=%Z 2006=%Y .000000000=%.9f \
    .000000=%.6f .000=%.3f .999999999=%.f .999999=%.f .999=%.f -07:00=%:z -0700=%z Z07:00=%:z \
    Z0700=%z 002=%j 01=%m 02=%d 03=%I 04=%M 05=%S 06=%y 15=%H _2=%e 1=%-m 2=%-d 3=%-I 4=%-M \
    5=%-S PM=%p pm=%P";

/// The initial value of `.`.
pub struct Data<'m> {
    pub message: &'m Message,
    pub generator_url: &'m dyn Fn(&Reported) -> String,
}

#[derive(Clone)]
pub(super) enum Value<'m> {
    Text(Vec<(String, Origin)>),
    Number(i64),
    Bool(bool),
    Time(Zoned),
    List(Rc<[Value<'m>]>),
    Map(BTreeMap<&'m str, &'m str>),
    Pair(&'m str, &'m str),
    Alert(&'m Reported),
    Message,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The operator's text may have markup.
    Operator,
    Alert,
}

impl<'m> Value<'m> {
    pub fn own(text: impl Into<String>) -> Self {
        Self::Text(vec![(text.into(), Origin::Operator)])
    }

    pub fn foreign(text: impl Into<String>) -> Self {
        Self::Text(vec![(text.into(), Origin::Alert)])
    }

    /// The value as Go prints it.
    pub fn pieces(&self) -> Result<Vec<(String, Origin)>, String> {
        Ok(vec![match self {
            Self::Text(pieces) => return Ok(pieces.clone()),
            Self::Number(number) => (number.to_string(), Origin::Operator),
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
            Self::Map(map) => {
                let entries = Vec::from_iter(map.iter().map(|(name, it)| format!("{name}:{it}")));
                (format!("map[{}]", entries.join(" ")), Origin::Alert)
            }
            Self::Alert(_) | Self::Message => return Err("a whole alert cannot be printed".into()),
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

    /// About the memory of a copy.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Text(pieces) => pieces.iter().map(|(text, _)| 32 + text.len()).sum(),
            Self::List(items) => items.iter().map(Self::bytes).sum(),
            Self::Map(map) => 32 * map.len(),
            _ => 32,
        }
    }

    pub fn is_true(&self) -> bool {
        !matches!(self, Self::Bool(false) | Self::Number(0)) && self.length() != Some(0)
    }

    /// `None` if it has no such field, or no such method for these arguments.
    pub fn member(&self, name: &str, arguments: &[Self], data: &Data<'m>) -> Option<Self> {
        Some(match (self, name, arguments) {
            (Self::Message, _, []) => of_message(data.message, name)?,
            (Self::Alert(alert), "GeneratorURL", []) => Self::foreign((data.generator_url)(alert)),
            (Self::Alert(alert), _, []) => of_alert(alert, name)?,
            (Self::Pair(text, _), "Name", []) | (Self::Pair(_, text), "Value", []) => {
                Self::foreign(*text)
            }
            (Self::List(items), "Firing" | "Resolved", []) => {
                let is_chosen = |item: &&Self| match item {
                    Self::Alert(it) => it.is_firing == (name == "Firing"),
                    _ => false,
                };
                Self::List(items.iter().filter(is_chosen).cloned().collect())
            }
            (Self::List(pairs), "Names" | "Values", []) => {
                let part = |pair: &Self| pair.member(name.trim_end_matches('s'), &[], data);
                Self::List(pairs.iter().map(part).collect::<Option<_>>()?)
            }
            (Self::Map(_), "Names" | "Values", []) => self
                .member("SortedPairs", &[], data)?
                .member(name, &[], data)?,
            (Self::Map(map), "SortedPairs", []) => {
                let mut pairs = Vec::from_iter(map);
                pairs.sort_by_key(|(name, _)| **name != ALERT_NAME);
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
            (Self::Time(time), "Add", [Self::Number(nanos)]) => {
                Self::Time(time.checked_add(SignedDuration::from_nanos(*nanos)).ok()?)
            }
            (Self::Time(time), "UTC", []) => Self::Time(time.with_time_zone(TimeZone::UTC)),
            (Self::Time(time), "Unix", []) => Self::Number(time.timestamp().as_second()),
            _ => return None,
        })
    }
}

fn of_message<'m>(message: &'m Message, name: &str) -> Option<Value<'m>> {
    let group = message.group.iter();
    Some(match name {
        "Receiver" => Value::own(&message.receiver),
        "Status" => Value::own(status(message.is_firing())),
        "ExternalURL" => Value::own(&message.external_url),
        "Alerts" => Value::List(message.alerts.iter().map(Value::Alert).collect()),
        "GroupLabels" => Value::Map(group.map(|(name, it)| (&**name, &**it)).collect()),
        "CommonLabels" => Value::Map(message.common_labels()),
        "CommonAnnotations" => Value::Map(message.common(annotations)),
        _ => return None,
    })
}

fn of_alert<'m>(alert: &'m Reported, name: &str) -> Option<Value<'m>> {
    let Reported { change, is_firing } = alert;
    let time = |at_ms| {
        let at = Timestamp::from_millisecond(at_ms).unwrap_or(Timestamp::MAX);
        Value::Time(at.to_zoned(TimeZone::UTC))
    };
    Some(match name {
        "Status" => Value::own(status(*is_firing)),
        "Labels" => Value::Map(change.all_labels()),
        "Annotations" => Value::Map(annotations(change)),
        "Fingerprint" => Value::own(change.fingerprint()),
        "StartsAt" => time(change.began_at().milliseconds()),
        "EndsAt" if *is_firing => time(NO_TIME_MS),
        "EndsAt" => time(ended_at(change).milliseconds()),
        _ => return None,
    })
}

pub(super) fn formatted<'m>(time: &Zoned, layout: &Value<'m>) -> Option<Value<'m>> {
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
