//! `min(x)` and `max(x)` by the total order of values (`Value::total_cmp`: NaN above every number,
//! `-0.0` equal to `0`, strings by their bytes), so that the result does not depend on which record
//! came first. A double and a decimal of equal value are written differently; of these two the
//! double always wins.
//!
//! Encoding: the kept value (see kept.rs), if there is one.

use std::cmp::Ordering;

use super::kept;
use crate::types::codec::{CodecError, Reader};
use crate::types::value::Value;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Minimum(Extreme);

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Maximum(Extreme);

#[derive(Debug, Clone, Default, PartialEq)]
struct Extreme(Option<Value<'static>>);

macro_rules! extreme {
    ($name:ident, $wins:path) => {
        impl $name {
            /// Of a single value.
            pub(super) fn of(value: Value<'static>) -> $name {
                $name(Extreme(Some(value)))
            }

            #[inline]
            pub fn add(&mut self, value: &Value<'_>) {
                if !value.is_null() && self.0.yields_to(value, $wins) {
                    self.0.0 = Some(value.reborrow().into_owned());
                }
            }

            pub fn merge(&mut self, other: $name) {
                if let Some(value) = other.0.0 {
                    if self.0.yields_to(&value, $wins) {
                        self.0.0 = Some(value);
                    }
                }
            }

            pub fn result(&self) -> Value<'_> {
                self.0.0.as_ref().map_or(Value::Null, Value::reborrow)
            }

            pub fn heap_bytes(&self) -> usize {
                self.0.heap_bytes()
            }

            pub fn encode(&self, out: &mut Vec<u8>) {
                kept::encode(self.0.0.as_ref(), out);
            }

            pub fn decode(reader: &mut Reader<'_>) -> Result<$name, CodecError> {
                Ok($name(Extreme(kept::decode(reader)?)))
            }
        }
    };
}

extreme!(Minimum, Ordering::Less);
extreme!(Maximum, Ordering::Greater);

impl Extreme {
    #[inline]
    fn yields_to(&self, value: &Value<'_>, wins: Ordering) -> bool {
        let Some(current) = &self.0 else { return true };
        if let (Value::Double(value), Value::Double(current)) = (value, current)
            && let Some(order) = value.partial_cmp(current)
        {
            return order == wins;
        }
        match value.total_cmp(current) {
            Ordering::Equal => is_double(value) && !is_double(current),
            other => other == wins,
        }
    }

    fn heap_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, kept::heap_bytes)
    }
}

fn is_double(value: &Value<'_>) -> bool {
    matches!(value, Value::Double(_))
}
