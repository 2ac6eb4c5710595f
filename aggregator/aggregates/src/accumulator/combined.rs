//! `listagg`, `json_arrayagg`, `json_objectagg` and `array_agg(x)`: all values of a group,
//! combined into one value.
//!
//! The values are kept in a [`List`], with its limits and its encoding. If they do not all fit, the
//! result is NULL: these calls have no limit argument, so a truncated result would look complete.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_common::value::{Value, write_json_string};

use super::list::{List, Order};
use super::{AggregateFunction, LIST_MAX, MultisetFunction, Position, Statistic};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Combination {
    /// `listagg`. Each value is a string prefixed with the separator, of `separator_bytes` bytes.
    Text {
        separator_bytes: u16,
    },
    JsonArray,
    /// `json_objectagg`. The second value of each record is its key, as text.
    JsonObject,
    /// `array_agg` without a limit.
    Array,
    /// `corr` and related statistics, whose state is a [`super::Bivariate`].
    Bivariate(Statistic),
    /// A multiset function, whose state is a [`super::tally::Tally`].
    Multiset(MultisetFunction),
    /// `histogram_increase`, whose state is a [`super::counter::Counter`].
    HistogramIncrease,
    /// `histogram_merge`, whose state is a [`super::Histograms`].
    HistogramMerge,
}

#[derive(Debug, Clone)]
pub struct Combined {
    combination: Combination,
    list: List,
}

impl Combination {
    /// True if the state is a [`Combined`].
    pub fn is_list(self) -> bool {
        use Combination::{Array, JsonArray, JsonObject, Text};
        matches!(self, Text { .. } | JsonArray | JsonObject | Array)
    }

    pub fn is_text(self) -> bool {
        matches!(self, Combination::Text { .. })
    }

    fn order(self) -> Option<Order> {
        (self == Combination::JsonObject).then_some(Order::Least)
    }
}

impl Combined {
    pub fn new(combination: Combination) -> Combined {
        let list = List::new(LIST_MAX, combination.order());
        Combined { combination, list }
    }

    pub fn function(&self) -> AggregateFunction {
        AggregateFunction::Combined(self.combination)
    }

    pub fn add(&mut self, value: &Value<'_>, key: &Value<'_>, position: Position) {
        self.list.add(value, key, position);
    }

    pub fn merge(&mut self, other: Combined) {
        self.list.merge(other.list);
    }

    pub fn result(&self) -> Value<'static> {
        let Some(entries) = self.list.complete().filter(|_| !self.list.is_empty()) else {
            return Value::Null;
        };
        let mut text = String::new();
        match self.combination {
            Combination::Text { separator_bytes } => {
                text.extend(entries.map(|(_, value)| value.to_text()));
                text = text.get(separator_bytes.into()..).unwrap_or("").to_owned();
            }
            Combination::JsonArray => self.list.write_json(&mut text),
            Combination::Bivariate(_)
            | Combination::Multiset(_)
            | Combination::HistogramIncrease
            | Combination::HistogramMerge => return Value::Null,
            Combination::Array => {
                self.list.write_json(&mut text);
                return Value::List(text.into());
            }
            Combination::JsonObject => {
                // Duplicate keys are in record order, so the map keeps the value of the last
                // record.
                let members = entries.filter_map(|(key, value)| Some((key?.to_text(), value)));
                write_object(BTreeMap::from_iter(members), &mut text);
            }
        }
        Value::String(text.into())
    }

    pub fn has_overflowed(&self) -> bool {
        self.list.complete().is_none()
    }

    pub fn heap_bytes(&self) -> usize {
        size_of::<Combined>() - size_of::<List>() + self.list.heap_bytes()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        self.list.encode(out);
    }

    pub fn decode(
        combination: Combination,
        reader: &mut Reader<'_>,
    ) -> Result<Combined, CodecError> {
        let list = List::decode(LIST_MAX, combination.order(), reader)?;
        Ok(Combined { combination, list })
    }
}

/// Appends a JSON object.
pub(super) fn write_object<'v>(
    members: impl IntoIterator<Item = (impl AsRef<str>, impl Borrow<Value<'v>>)>,
    out: &mut String,
) {
    out.push('{');
    for (at, (key, value)) in members.into_iter().enumerate() {
        out.extend((at > 0).then_some(','));
        write_json_string(key.as_ref(), out);
        out.push(':');
        value.borrow().write_json(out);
    }
    out.push('}');
}
