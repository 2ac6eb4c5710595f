//! The sort order of ORDER BY. Values are compared as they appear in a result's JSON.

use std::cmp::Ordering;

use smallvec::SmallVec;
use streamgauge_common::sorting;
use streamgauge_common::value::Value;
use streamgauge_logical_plan::expression::function::order::array_key;
use streamgauge_logical_plan::expression::value_of;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_sql::OrderKey;

/// A sort value, and for a timestamp, its nanoseconds beyond the millisecond.
pub(super) type Key<'v> = (Value<'v>, u32);
/// The sort values of a row, one for each [`OrderKey`].
pub(super) type Keys<'v> = SmallVec<Key<'v>, 1>;

/// Copies the sort keys, and sets `is_declared_text` from the types in the plan.
pub(super) fn with_types(order: &[OrderKey], plan: &Plan) -> Vec<OrderKey> {
    let logical = plan.tree.iter().flat_map(|it| &it.logical);
    let is_declared =
        (logical.flat_map(|it| it.root.scans())).any(|it| !it.schema.types.is_empty());
    let mut order = order.to_vec();
    for key in &mut order {
        key.is_declared_text = is_declared || plan.has_string_column(&key.column);
    }
    order
}

/// Converts a value to its sort key. `time` is the value's [`Value::exact_instant`]. As in a job's
/// top-N, a string that contains a time or a number is sorted as that time or number.
#[inline]
pub(super) fn key_of<'v>(key: &OrderKey, value: Value<'v>, time: Option<(i64, u32)>) -> Key<'v> {
    match time {
        Some((time, nanos)) => (Value::Timestamp(time), nanos),
        None => {
            let number = (!key.is_declared_text).then(|| match key.is_descending {
                true => value.number_descending(),
                false => value.spelled_number(),
            });
            (
                number
                    .flatten()
                    .or_else(|| array_key(&value))
                    .unwrap_or(value),
                0,
            )
        }
    }
}

pub(super) fn owned(keys: &[Key<'_>]) -> Keys<'static> {
    let own = |(value, nanos): &Key<'_>| (value.reborrow().into_owned(), *nanos);
    keys.iter().map(own).collect()
}

#[inline]
pub(super) fn compare(order: &[OrderKey], one: &[Key<'_>], other: &[Key<'_>]) -> Ordering {
    for (key, (one, other)) in order.iter().zip(one.iter().zip(other)) {
        let order = match (&one.0, &other.0) {
            (Value::Int(one), Value::Int(other)) => one.cmp(other),
            (Value::Double(it), Value::Int(_) | Value::Decimal(_)) if it.is_finite() => {
                as_written(&one.0).total_cmp(&other.0)
            }
            (Value::Int(_) | Value::Decimal(_), Value::Double(it)) if it.is_finite() => {
                one.0.total_cmp(&as_written(&other.0))
            }
            _ => one.0.total_cmp(&other.0).then(one.1.cmp(&other.1)),
        };
        if order.is_ne() {
            let is_reversed = match one.0.is_null() || other.0.is_null() {
                true => !key.nulls_first,
                false => key.is_descending,
            };
            return if is_reversed { order.reverse() } else { order };
        }
    }
    Ordering::Equal
}

/// The indexes of the rows in sorted order. The sort is stable.
pub(super) fn sorted_positions<'k>(
    order: &[OrderKey],
    count: usize,
    keys: impl Fn(usize) -> &'k [Key<'k>],
) -> Vec<usize> {
    // Fast path: compare the first two keys as integers if they are all integers or all times.
    let number = |row: usize, at: usize| {
        let number = match (keys(0).get(at)?, keys(row).get(at)?) {
            ((Value::Int(_), _), (Value::Int(it), _)) => *it,
            // Give up if there are nanoseconds, which would have to sort before the second key.
            ((Value::Timestamp(_), _), (Value::Timestamp(it), nanos)) => {
                (at > 0 || order.len() == 1 || *nanos == 0).then_some(*it)?
            }
            _ => return None,
        };
        Some(if order[at].is_descending {
            !number
        } else {
            number
        })
    };
    let has_second = (0..count).all(|row| number(row, 1).is_some());
    let prefix = |row| Some((number(row, 0)?, number(row, 1).filter(|_| has_second)));
    let by_keys = |one, other| compare(order, keys(one), keys(other));
    sorting::sorted_positions(count, prefix, by_keys)
}

/// The value after a round trip through JSON. A double becomes its shortest decimal.
#[cold]
pub(super) fn as_written(value: &Value<'_>) -> Value<'static> {
    value_of(&value.to_json()).into_owned()
}

/// True if a row's sort position depends on the [`Kinds`] of the other rows' keys.
#[inline]
pub(super) fn is_ambiguous(keys: &[Key<'_>]) -> bool {
    keys.iter().any(|(value, _)| {
        matches!(value, Value::String(_))
            && (non_finite(value).is_some() || value.last_instant().is_some())
    })
}

/// The kinds of values that one sort key has across all rows.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Kinds {
    has_numbers: bool,
    has_times: bool,
}

impl Kinds {
    pub fn add(&mut self, (value, _): &Key<'_>) {
        self.has_numbers |= value.is_number();
        self.has_times |= matches!(value, Value::Timestamp(_));
    }

    /// Converts a key for NaN or an infinity, which JSON has as a string, to a double if other rows
    /// have numbers. If they have times, `infinity` becomes the latest time.
    pub fn resolve(self, key: &mut Key<'_>) {
        if let Some(number) = non_finite(&key.0).filter(|_| self.has_numbers) {
            key.0 = Value::Double(number);
        } else if let Some((time, nanos)) = key.0.last_instant().filter(|_| self.has_times) {
            *key = (Value::Timestamp(time), nanos);
        }
    }
}

/// Parses the strings that results use for NaN and the infinities.
fn non_finite(value: &Value<'_>) -> Option<f64> {
    match value {
        Value::String(text) if matches!(&**text, "NaN" | "Infinity" | "-Infinity") => {
            text.parse().ok()
        }
        _ => None,
    }
}
