//! `min(x)` and `max(x)` by the total order of values (`Value::total_cmp`: NaN above every number,
//! `-0.0` equal to `0`, strings by their bytes), so that the result does not depend on which record
//! came first. A double and a decimal of equal value are written differently; of these two the
//! double always wins.
//!
//! If the call has a second argument that is not NULL, strings that contain times are compared as
//! times, and returned unchanged. With [`IN_NUMBER_ORDER`], the same applies to strings that
//! contain numbers. Calls of the legacy planner have no second argument.
//!
//! Encoding: the [`TextOrder`], only for a string that is not ordered by its bytes, then the kept
//! value (see kept.rs), if there is one.

use std::cmp::Ordering;

use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_common::value::Value;

use super::kept;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Minimum(Extreme);

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Maximum(Extreme);

#[derive(Debug, Clone, Default, PartialEq)]
struct Extreme {
    value: Option<Value<'static>>,
    /// How `value` is compared. Always `Bytes` unless it is a string.
    order: TextOrder,
}

/// As a second argument, makes numeric strings compare as numbers. It is passed when the input is
/// not declared as STRING.
pub const IN_NUMBER_ORDER: Value<'static> = Value::Int(2);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum TextOrder {
    #[default]
    Bytes = 0,
    Times = 3,
    TimesAndNumbers = 4,
}

macro_rules! extreme {
    ($name:ident, $wins:path) => {
        impl $name {
            /// An accumulator that holds a single value.
            pub(super) fn of(value: Value<'static>) -> $name {
                $name(Extreme {
                    value: Some(value),
                    order: TextOrder::Bytes,
                })
            }

            #[inline]
            pub fn add(&mut self, value: &Value<'_>) {
                self.add_by(value, &Value::Null);
            }

            #[inline]
            pub(super) fn add_by(&mut self, value: &Value<'_>, by: &Value<'_>) {
                let order = match value {
                    Value::String(_) if *by == IN_NUMBER_ORDER => TextOrder::TimesAndNumbers,
                    Value::String(_) if !by.is_null() => TextOrder::Times,
                    _ => TextOrder::Bytes,
                };
                if !value.is_null() && self.0.yields_to(value, order, $wins) {
                    self.0 = Extreme {
                        value: Some(value.reborrow().into_owned()),
                        order,
                    };
                }
            }

            pub fn merge(&mut self, $name(other): $name) {
                if let Some(value) = &other.value
                    && self.0.yields_to(value, other.order, $wins)
                {
                    self.0 = other;
                }
            }

            pub fn result(&self) -> Value<'_> {
                self.0.value.as_ref().map_or(Value::Null, Value::reborrow)
            }

            pub fn heap_bytes(&self) -> usize {
                self.0.heap_bytes()
            }

            pub fn encode(&self, out: &mut Vec<u8>) {
                out.extend((self.0.order != TextOrder::Bytes).then_some(self.0.order as u8));
                kept::encode(self.0.value.as_ref(), out);
            }

            pub fn decode(reader: &mut Reader<'_>) -> Result<$name, CodecError> {
                let first = reader.clone().byte()?;
                let mut orders = [TextOrder::Times, TextOrder::TimesAndNumbers].into_iter();
                let order = orders.find(|it| *it as u8 == first);
                reader.exact(order.is_some().into())?;
                Ok($name(Extreme {
                    value: kept::decode(reader)?,
                    order: order.unwrap_or_default(),
                }))
            }
        }
    };
}

extreme!(Minimum, Ordering::Less);
extreme!(Maximum, Ordering::Greater);

impl Extreme {
    #[inline]
    fn yields_to(&self, value: &Value<'_>, order: TextOrder, wins: Ordering) -> bool {
        let Some(current) = &self.value else {
            return true;
        };
        if let (Value::Double(value), Value::Double(current)) = (value, current)
            && let Some(order) = value.partial_cmp(current)
        {
            return order == wins;
        }
        let order = match order.max(self.order) {
            TextOrder::Bytes => value.total_cmp(current),
            TextOrder::Times => value.cmp_in_time_order(current),
            TextOrder::TimesAndNumbers => {
                // Among numbers, a placeholder such as `n/a` must win neither `min` nor `max`.
                let loses = |it: &Value<'_>| wins.is_gt() && it.is_missing();
                (loses(current).cmp(&loses(value))).then_with(|| value.cmp_in_number_order(current))
            }
        };
        match order {
            Ordering::Equal => is_double(value) && !is_double(current),
            other => other == wins,
        }
    }

    fn heap_bytes(&self) -> usize {
        self.value.as_ref().map_or(0, Value::payload_bytes)
    }
}

fn is_double(value: &Value<'_>) -> bool {
    matches!(value, Value::Double(_))
}
