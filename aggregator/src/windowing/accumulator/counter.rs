//! `increase(x)` and `rate(x)`: the growth of a counter that may be reset.
//!
//! Readings are ordered by [`Position`]. A reading below its predecessor means that the counter
//! started again at zero. So the increase is the last reading minus the first, plus each reading
//! that precedes a reset. `rate` divides it by the seconds between the first and last reading.
//! Nothing is extrapolated to the bounds of the window. NaN and the infinities are skipped.
//!
//! A later partial aggregate can put a reading between any two others, so all are kept. With more
//! than [`READINGS_MAX`], they are dropped and the result is NULL.
//!
//! Encoding: 1 too many readings | 0, count, then each: position, kept value (see kept.rs).

use std::cmp::Ordering;
use std::collections::BTreeSet;

use super::sum::Sum;
use super::{AggregateFunction, Position, kept};
use crate::types::codec::{CodecError, Reader, put_bool, put_unsigned};
use crate::types::decimal::Decimal;
use crate::types::value::Value;

/// The most readings of one group in one window.
const READINGS_MAX: usize = if cfg!(test) { 1_000 } else { 1_000_000 };

#[derive(Debug, Clone)]
pub struct Counter {
    function: AggregateFunction,
    readings: BTreeSet<Reading>,
    /// The sum of the readings that precede a reset. It is a double if any reading is.
    before_resets: Sum,
    has_overflowed: bool,
}

/// Rows that come from one record share a position. They are ordered by value.
#[derive(Debug, Clone)]
struct Reading {
    position: Position,
    value: Value<'static>,
}

impl Counter {
    pub fn new(function: AggregateFunction) -> Counter {
        Counter {
            function,
            readings: BTreeSet::new(),
            before_resets: Sum::default(),
            has_overflowed: false,
        }
    }

    pub fn function(&self) -> AggregateFunction {
        self.function
    }

    pub fn add(&mut self, value: &Value<'_>, position: Position) {
        match value.to_number() {
            Some(Value::Double(number)) if !number.is_finite() => {}
            Some(value) => self.insert(Reading { position, value }),
            None => {}
        }
    }

    pub fn merge(&mut self, other: Counter) {
        if other.has_overflowed {
            return self.overflow();
        }
        for reading in other.readings {
            self.insert(reading);
        }
    }

    fn insert(&mut self, reading: Reading) {
        let next = self.readings.range(&reading..).next();
        if self.has_overflowed || next == Some(&reading) {
            return;
        }
        if self.readings.len() == READINGS_MAX {
            return self.overflow();
        }
        let previous = self.readings.range(..&reading).next_back();
        if let Some(previous) = previous {
            match (
                previous.precedes_reset(next),
                previous.precedes_reset(Some(&reading)),
            ) {
                (false, true) => _ = self.before_resets.add(&previous.value),
                (true, false) => _ = self.before_resets.add(&negated(&previous.value)),
                _ => {}
            }
        }
        if reading.precedes_reset(next) {
            self.before_resets.add(&reading.value);
        } else if reading.is_double() {
            self.before_resets.add(&Value::Double(0.0));
        }
        self.readings.insert(reading);
    }

    fn overflow(&mut self) {
        *self = Counter {
            has_overflowed: true,
            ..Counter::new(self.function)
        };
    }

    pub fn result(&self) -> Value<'static> {
        let (Some(first), Some(last)) = (self.readings.first(), self.readings.last()) else {
            return Value::Null;
        };
        let mut increase = self.before_resets.clone();
        increase.add(&last.value);
        increase.add(&negated(&first.value));
        let elapsed_ms = (last.position.event_time).saturating_sub(first.position.event_time);
        match self.function {
            AggregateFunction::Rate if elapsed_ms == 0 => Value::Null,
            AggregateFunction::Rate => per_second(&increase.result(), elapsed_ms),
            _ => increase.result(),
        }
    }

    pub fn heap_bytes(&self) -> usize {
        // Ascending insertions leave the nodes of the tree about half full.
        size_of::<Counter>()
            + self.readings.len() * size_of::<Reading>() * 2
            + self.before_resets.heap_bytes()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_bool(out, self.has_overflowed);
        if self.has_overflowed {
            return;
        }
        put_unsigned(out, self.readings.len() as u64);
        for reading in &self.readings {
            reading.position.encode(out);
            kept::encode(Some(&reading.value), out);
        }
    }

    pub fn decode(
        function: AggregateFunction,
        reader: &mut Reader<'_>,
    ) -> Result<Counter, CodecError> {
        let mut counter = Counter::new(function);
        counter.has_overflowed = reader.bool()?;
        if counter.has_overflowed {
            return Ok(counter);
        }
        for _ in 0..reader.count()? {
            let position = Position::decode(reader)?;
            counter.add(&kept::decode(reader)?.unwrap_or(Value::Null), position);
        }
        Ok(counter)
    }
}

impl Reading {
    fn precedes_reset(&self, next: Option<&Reading>) -> bool {
        next.is_some_and(|next| next.value.total_cmp(&self.value).is_lt())
    }

    fn is_double(&self) -> bool {
        matches!(self.value, Value::Double(_))
    }
}

impl Ord for Reading {
    fn cmp(&self, other: &Reading) -> Ordering {
        (self.position.cmp(&other.position))
            .then_with(|| self.value.total_cmp(&other.value))
            .then_with(|| self.is_double().cmp(&other.is_double()))
    }
}

impl PartialOrd for Reading {
    fn partial_cmp(&self, other: &Reading) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Reading {
    fn eq(&self, other: &Reading) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Reading {}

fn negated(number: &Value<'_>) -> Value<'static> {
    if let Value::Double(number) = number {
        return Value::Double(-number);
    }
    let exact = number.as_decimal();
    let negated = exact.and_then(|exact| Decimal::new(-exact.mantissa(), exact.scale()));
    negated.map_or(Value::Null, Value::from_decimal)
}

fn per_second(increase: &Value<'_>, elapsed_ms: i64) -> Value<'static> {
    let exact = || {
        let seconds = Decimal::new(elapsed_ms.into(), 3)?;
        Some(increase.as_decimal()?.checked_div(seconds)?.normalized())
    };
    let approximate = || Some(increase.to_f64()? / (elapsed_ms as f64 / 1000.0));
    (exact().map(Value::from_decimal))
        .or_else(|| approximate().map(Value::Double))
        .unwrap_or(Value::Null)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn counter(readings: impl IntoIterator<Item = (i64, i64)>) -> Counter {
        let mut counter = Counter::new(AggregateFunction::Increase);
        for (event_time, value) in readings {
            let position = Position {
                event_time,
                ..Position::default()
            };
            counter.add(&Value::Int(value), position);
        }
        let mut bytes = Vec::new();
        counter.encode(&mut bytes);
        Counter::decode(counter.function, &mut Reader::new("test", &bytes)).unwrap()
    }

    proptest! {
        #[test]
        fn merged_parts_agree_with_a_sorted_list(
            mut readings in prop::collection::vec((0i64..20, 0i64..9), 1..30),
            part_length in 1usize..5,
        ) {
            let mut merged = counter([]);
            for part in readings.chunks(part_length) {
                merged.merge(counter(part.iter().copied()));
            }
            readings.sort_unstable();
            let steps = readings.windows(2).map(|pair| match pair[1].1 - pair[0].1 {
                ..0 => pair[1].1,
                growth => growth,
            });
            prop_assert_eq!(merged.result(), Value::Int(steps.sum()));
        }
    }

    #[test]
    fn too_many_readings_give_null_and_free_their_memory() {
        let most = READINGS_MAX as i64;
        let mut full = counter((0..most).map(|at| (at, at)));
        assert_eq!(full.result(), Value::Int(most - 1));
        full.merge(counter([(most, 0)]));
        let mut other = counter([(0, 0)]);
        other.merge(counter((0..=most).map(|at| (at, at))));
        for counter in [full, other] {
            assert!(counter.result().is_null());
            assert_eq!(counter.heap_bytes(), size_of::<Counter>());
        }
    }
}
