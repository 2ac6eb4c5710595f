//! Aggregates that support retractions, for revised rows and sliding frames.
//!
//! Counts and sums subtract a retracted value, which is exact. All other functions keep a count for
//! each value. `min`, `max` and `count(DISTINCT)` read their result directly from those counts; the
//! rest recompute it.
//!
//! ```text
//! count signed | sum | values: count, each: value | second value | position | count unsigned
//! ```

use std::cmp::Ordering;
use std::collections::BTreeMap;

use streamgauge_common::codec::{CodecError, Reader, put_signed, put_unsigned};
use streamgauge_common::value::Value;

use super::average::Average;
use super::count::Count;
use super::sum::Sum;
use super::{Accumulator, AggregateFunction, Position};

/// The memory of one entry of `Retractable::values`, excluding its strings.
const VALUE_BYTES: usize = 2 * size_of::<(Counted, u64)>();

#[derive(Debug, Clone, Default)]
pub struct Retractable {
    /// For `count`, `sum` and `avg`: the number of values, excluding those kept in `values`.
    count: i64,
    sum: Sum,
    values: BTreeMap<Counted, u64>,
    bytes: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Counted {
    value: Value<'static>,
    by: Value<'static>,
    position: Position,
}

/// The arguments of an aggregate in one row.
#[derive(Debug, Clone, Copy)]
pub struct Operands<'v> {
    pub value: &'v Value<'v>,
    pub by: &'v Value<'v>,
    pub position: Position,
}

fn sortable(function: AggregateFunction, of: Operands<'_>) -> Option<Value<'static>> {
    match *of.by == super::IN_NUMBER_ORDER {
        true if function == AggregateFunction::Max => of.value.sortable_for_max(),
        true => of.value.sortable(),
        false => of.value.sortable_time(),
    }
}

impl Retractable {
    /// True if the function's result is available without iterating over all values.
    pub fn is_quick(function: AggregateFunction) -> bool {
        use AggregateFunction::{Avg, Count, CountDistinct, Max, Min, Sum};
        matches!(function, Count | Sum | Avg | Min | Max | CountDistinct)
    }

    pub fn change(&mut self, function: AggregateFunction, of: Operands<'_>, is_retraction: bool) {
        use AggregateFunction::{Avg, Count, Max, Min, Sum};
        let is_ordered = function.needs_position();
        if of.value.is_null() && !is_ordered {
            return;
        }
        let step = if is_retraction { -1 } else { 1 };
        if function == Count {
            self.count += step;
            return;
        }
        if matches!(function, Sum | Avg) {
            let Some(number) = of.value.to_number() else {
                return;
            };
            if let Some(exact) = number.as_decimal() {
                let signed = if is_retraction {
                    exact.negated()
                } else {
                    exact
                };
                self.sum.add(&Value::Decimal(signed));
                self.count += step;
                return;
            }
            // NaN and the infinities cannot be subtracted, so they go into `values` below.
            if let Value::Double(double) = number
                && double.is_finite()
            {
                self.sum.add(&Value::Double(double * step as f64));
                self.count += step;
                return;
            }
        }
        let own = || of.value.clone().into_owned();
        let (value, by) = match function {
            // For a string that sorts as a time or a number, keep the original text in `by`.
            Min | Max if !of.by.is_null() => match sortable(function, of) {
                Some(time) => (time, own()),
                None => (own(), Value::Null),
            },
            _ => (own(), of.by.clone().into_owned()),
        };
        let counted = Counted {
            value,
            by,
            position: if is_ordered {
                of.position
            } else {
                Position::default()
            },
        };
        match (self.values.get_mut(&counted), is_retraction) {
            (Some(1), true) => {
                self.bytes -= counted.bytes();
                self.values.remove(&counted);
            }
            (Some(count), _) => *count = count.saturating_add_signed(step),
            (None, false) => self.insert(counted, 1),
            (None, true) => {}
        }
    }

    fn insert(&mut self, counted: Counted, count: u64) {
        self.bytes += counted.bytes();
        self.values.insert(counted, count);
    }

    /// Builds an accumulator that has the same result as this state.
    pub fn accumulator(&self, function: AggregateFunction) -> Accumulator {
        use AggregateFunction as Function;
        let count = self.count.max(0).unsigned_abs();
        let sum = || {
            if count > 0 {
                self.sum.clone()
            } else {
                Sum::default()
            }
        };
        let mut accumulator = match function {
            Function::Count => return Accumulator::Count(Count::of(count)),
            Function::CountDistinct => {
                return Accumulator::Count(Count::of(self.values.len() as u64));
            }
            Function::Sum => Accumulator::Sum(sum()),
            Function::Avg => Accumulator::Avg(Average::of(sum(), count)),
            _ => Accumulator::new(function),
        };
        let mut add = |counted: &Counted| match function {
            Function::Min | Function::Max if !counted.by.is_null() => accumulator.add(&counted.by),
            _ => accumulator.add_at(&counted.value, &counted.by, counted.position),
        };
        match function {
            Function::Min => self.values.keys().take(1).for_each(add),
            Function::Max => self.values.keys().rev().take(1).for_each(add),
            // `values` has only NaN and the infinities here, so adding each once is enough.
            Function::Sum | Function::Avg => self.values.keys().for_each(add),
            _ => {
                for (counted, count) in &self.values {
                    (0..*count).for_each(|_| add(counted));
                }
            }
        }
        accumulator
    }

    /// Approximate memory in bytes, including the struct itself.
    #[inline]
    pub fn bytes(&self) -> usize {
        // Even the first B-tree node has room for eleven values.
        let first_node = if self.values.is_empty() {
            0
        } else {
            5 * VALUE_BYTES
        };
        size_of::<Retractable>() + self.sum.heap_bytes() + self.bytes + first_node
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.count);
        self.sum.encode(out);
        put_unsigned(out, self.values.len() as u64);
        for (counted, count) in &self.values {
            counted.value.encode_typed(out);
            counted.by.encode_typed(out);
            counted.position.encode(out);
            put_unsigned(out, *count);
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Retractable, CodecError> {
        let mut decoded = Retractable {
            count: reader.signed()?,
            sum: Sum::decode(reader)?,
            ..Retractable::default()
        };
        for _ in 0..reader.count()? {
            let counted = Counted {
                value: read_value(reader)?,
                by: read_value(reader)?,
                position: Position::decode(reader)?,
            };
            decoded.insert(counted, reader.unsigned()?);
        }
        Ok(decoded)
    }
}

/// Reads a value that [`Value::encode_typed`] has written.
pub fn read_value(reader: &mut Reader<'_>) -> Result<Value<'static>, CodecError> {
    let mut rest = reader.clone().exact(reader.remaining())?;
    let value = Value::decode(&mut rest).map_err(|error| reader.invalid(error.to_string()))?;
    reader.exact(reader.remaining() - rest.len())?;
    Ok(value.into_owned())
}

impl Counted {
    fn bytes(&self) -> usize {
        VALUE_BYTES + self.value.payload_bytes() + self.by.payload_bytes()
    }
}

impl Ord for Counted {
    fn cmp(&self, other: &Counted) -> Ordering {
        let by_values = self.value.total_cmp(&other.value);
        by_values
            .then_with(|| self.by.total_cmp(&other.by))
            .then(self.position.cmp(&other.position))
    }
}

impl PartialOrd for Counted {
    fn partial_cmp(&self, other: &Counted) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
