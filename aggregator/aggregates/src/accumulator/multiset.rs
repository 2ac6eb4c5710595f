//! Discrete percentiles, `mode`, bitwise aggregates and sorted lists, which are computed from the
//! value counts of a [`Tally`](super::tally).
//!
//! A sorted list encodes each element together with its sort keys as one bytes value:
//!
//! ```text
//! the element, as a typed value | for each key: flags u8, the key as a value
//! ```

use std::cmp::Ordering;

use streamgauge_common::value::Value;

use super::AggregateFunction;
use super::combined::Combination;
use super::function::{LIST_BYTES_MAX, Share};

/// The flags of a sort key.
pub const DESCENDING: u8 = 1;
pub const NULLS_FIRST: u8 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MultisetFunction {
    /// The smallest value whose cumulative fraction of all values is at least this share.
    PercentileDisc(Share),
    /// The smallest value whose cumulative fraction of all values exceeds this share.
    PercentileUpper(Share),
    /// The most frequent value. The smallest one wins a tie.
    Mode,
    BitAnd,
    BitOr,
    BitXor,
    /// A sorted `listagg`. Each element is prefixed with the separator, of `separator_bytes` bytes.
    Text {
        separator_bytes: u16,
        is_distinct: bool,
    },
    /// A sorted `array_agg`.
    Array {
        is_distinct: bool,
    },
}

type Counted<'v> = (Value<'v>, u64);

impl MultisetFunction {
    pub const fn function(self) -> AggregateFunction {
        AggregateFunction::Combined(Combination::Multiset(self))
    }

    /// True if the result is one of the values.
    pub fn picks(self) -> bool {
        matches!(
            self,
            Self::PercentileDisc(_) | Self::PercentileUpper(_) | Self::Mode
        )
    }

    pub(crate) fn is_sorted_list(self) -> bool {
        matches!(self, Self::Text { .. } | Self::Array { .. })
    }

    /// A lower bound on the bytes that `times` copies of a value add to a sorted list. With
    /// DISTINCT, it counts `new` copies instead: 1 for a new value, else 0.
    pub(super) fn listed_bytes(self, value: &Value<'_>, times: u64, new: u64) -> u64 {
        let counted = (value.reborrow(), times);
        let bytes = Entry::read(&counted).map_or(0, |it| it.element.payload_bytes() as u64);
        match self {
            Self::Text {
                is_distinct: true, ..
            } => new * bytes,
            Self::Array { is_distinct: true } => new * (bytes + 2),
            Self::Array { .. } => times.saturating_mul(bytes + 2),
            _ => times.saturating_mul(bytes),
        }
    }

    pub fn result(self, values: Vec<Counted<'_>>) -> Value<'static> {
        let count = values
            .iter()
            .fold(0, |sum: u64, it| sum.saturating_add(it.1));
        let bits = |combine: fn(i64, i64) -> i64| {
            let numbers = values.iter().filter_map(|(value, times)| match value {
                Value::Int(_) if self == Self::BitXor && times.is_multiple_of(2) => Some(0),
                Value::Int(number) => Some(*number),
                _ => None,
            });
            numbers.reduce(combine).map(Value::Int)
        };
        let result = match self {
            _ if values.is_empty() => None,
            Self::PercentileDisc(share) => nth(values, share.of(count).1.saturating_sub(1)),
            Self::PercentileUpper(share) => nth(values, share.of(count).0.min(count.max(1) - 1)),
            Self::Mode => {
                let rarer = |one: &Counted<'_>, other: &Counted<'_>| {
                    (one.1.cmp(&other.1)).then_with(|| other.0.cmp_in_time_order(&one.0))
                };
                values.into_iter().max_by(rarer).map(|it| it.0.into_owned())
            }
            Self::BitAnd => bits(|one, other| one & other),
            Self::BitOr => bits(|one, other| one | other),
            Self::BitXor => bits(|one, other| one ^ other),
            Self::Text {
                separator_bytes,
                is_distinct,
            } => {
                let text = written(&values, is_distinct, |it, out| out.push_str(&it.to_text()));
                let text = text.and_then(|it| Some(it.get(separator_bytes.into()..)?.to_owned()));
                text.map(|text| Value::String(text.into()))
            }
            Self::Array { is_distinct } => {
                let json = written(&values, is_distinct, |element, out| {
                    out.push(if out.is_empty() { '[' } else { ',' });
                    element.write_json(out);
                });
                json.map(|json| Value::List((json + "]").into()))
            }
        };
        result.unwrap_or(Value::Null)
    }
}

/// The value at a zero-based rank. Strings are ordered as numbers if all values are numeric.
fn nth(mut values: Vec<Counted<'_>>, rank: u64) -> Option<Value<'static>> {
    if values.iter().all(|it| it.0.to_number().is_some()) {
        for (value, _) in &mut values {
            *value = value.to_number()?;
        }
    }
    values.sort_unstable_by(|one, other| one.0.cmp_in_time_order(&other.0));
    let mut before = 0_u64;
    let found = values.into_iter().find(|(_, times)| {
        before = before.saturating_add(*times);
        rank < before
    });
    found.map(|(value, _)| value.into_owned())
}

/// An element of a sorted list.
struct Entry<'v> {
    element: Value<'v>,
    /// The sort keys, each with its flags.
    keys: Vec<(u8, Value<'v>)>,
    times: u64,
}

impl<'v> Entry<'v> {
    fn read((value, times): &'v Counted<'_>) -> Option<Entry<'v>> {
        let Value::Bytes(bytes) = value else {
            return None;
        };
        let mut rest: &'v [u8] = bytes;
        let (element, mut keys) = (Value::decode(&mut rest).ok()?, Vec::new());
        while let Some((flags, after)) = rest.split_first() {
            rest = after;
            let key = Value::decode(&mut rest).ok()?;
            keys.push((*flags, key.sortable_time().unwrap_or(key)));
        }
        Some(Entry {
            element,
            keys,
            times: *times,
        })
    }

    /// Compares by the sort keys, and then by the elements themselves.
    fn compare(&self, other: &Entry<'_>) -> Ordering {
        let mut orders = self
            .keys
            .iter()
            .zip(&other.keys)
            .map(|((flags, own), (_, other))| {
                let is_reversed = match own.is_null() || other.is_null() {
                    true => flags & NULLS_FIRST == 0,
                    false => flags & DESCENDING != 0,
                };
                let order = own.total_cmp(other);
                if is_reversed { order.reverse() } else { order }
            });
        let order = orders.find(|order| order.is_ne());
        order.unwrap_or_else(|| self.element.total_cmp(&other.element))
    }
}

/// Sorts the elements and writes them to a string. `None` if it reaches [`LIST_BYTES_MAX`].
fn written(
    values: &[Counted<'_>],
    is_distinct: bool,
    write: impl Fn(&Value<'_>, &mut String),
) -> Option<String> {
    let mut entries = Vec::from_iter(values.iter().filter_map(Entry::read));
    entries.sort_unstable_by(|one, other| one.compare(other));
    if is_distinct {
        entries.dedup_by(|one, other| one.element == other.element);
    }
    let mut text = String::new();
    for entry in entries {
        let times = if is_distinct { 1 } else { entry.times };
        // Cap the repetitions: more would exceed the limit anyway, unless the element is empty.
        for _ in 0..times.min(LIST_BYTES_MAX as u64 + 1) {
            write(&entry.element, &mut text);
            if text.len() >= LIST_BYTES_MAX {
                return None;
            }
        }
    }
    Some(text)
}
