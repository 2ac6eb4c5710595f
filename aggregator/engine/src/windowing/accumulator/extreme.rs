//! `min(x)` and `max(x)` by the total order of values (`Value::total_cmp`: NaN above every number,
//! `-0.0` equal to `0`, strings by their bytes), so that the result does not depend on which record
//! came first. A double and a decimal of equal value are written differently; of these two the
//! double always wins.
//!
//! If the call has a second argument that is not NULL, texts that spell times are ordered as those
//! times, and keep their spelling. Calls of the legacy planner have none.
//!
//! Encoding: 3 before a text that is ordered so | the kept value (see kept.rs), if there is one.

use std::cmp::Ordering;

use super::kept;
use crate::types::codec::{CodecError, Reader};
use crate::types::value::Value;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Minimum(Extreme);

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Maximum(Extreme);

#[derive(Debug, Clone, Default, PartialEq)]
struct Extreme {
    value: Option<Value<'static>>,
    /// True if `value` is a text that is ordered as the time that it may spell.
    is_in_time_order: bool,
}

const IN_TIME_ORDER: u8 = 3;

macro_rules! extreme {
    ($name:ident, $wins:path) => {
        impl $name {
            /// Of a single value.
            pub(super) fn of(value: Value<'static>) -> $name {
                $name(Extreme {
                    value: Some(value),
                    is_in_time_order: false,
                })
            }

            #[inline]
            pub fn add(&mut self, value: &Value<'_>) {
                self.add_by(value, &Value::Null);
            }

            #[inline]
            pub(super) fn add_by(&mut self, value: &Value<'_>, by: &Value<'_>) {
                let is_in_time_order = matches!(value, Value::String(_)) && !by.is_null();
                if !value.is_null() && self.0.yields_to(value, is_in_time_order, $wins) {
                    self.0 = Extreme {
                        value: Some(value.reborrow().into_owned()),
                        is_in_time_order,
                    };
                }
            }

            pub fn merge(&mut self, $name(other): $name) {
                if let Some(value) = &other.value
                    && self.0.yields_to(value, other.is_in_time_order, $wins)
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
                out.extend(self.0.is_in_time_order.then_some(IN_TIME_ORDER));
                kept::encode(self.0.value.as_ref(), out);
            }

            pub fn decode(reader: &mut Reader<'_>) -> Result<$name, CodecError> {
                let is_in_time_order = reader.clone().byte()? == IN_TIME_ORDER;
                reader.exact(is_in_time_order.into())?;
                Ok($name(Extreme {
                    value: kept::decode(reader)?,
                    is_in_time_order,
                }))
            }
        }
    };
}

extreme!(Minimum, Ordering::Less);
extreme!(Maximum, Ordering::Greater);

impl Extreme {
    #[inline]
    fn yields_to(&self, value: &Value<'_>, is_in_time_order: bool, wins: Ordering) -> bool {
        let Some(current) = &self.value else {
            return true;
        };
        if let (Value::Double(value), Value::Double(current)) = (value, current)
            && let Some(order) = value.partial_cmp(current)
        {
            return order == wins;
        }
        let order = match is_in_time_order || self.is_in_time_order {
            true => value.cmp_in_time_order(current),
            false => value.total_cmp(current),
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
