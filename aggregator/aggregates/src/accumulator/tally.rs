//! The distinct values of a group, each with its count. Several functions are computed from them:
//!
//! - `count(DISTINCT x)`, `sum(DISTINCT x)` and `avg(DISTINCT x)`.
//! - `percentile(x, p)` interpolates between the two values next to the rank `p * (n - 1)`, like
//!   SQL's `PERCENTILE_CONT` and Flink's `PERCENTILE`. `median(x)` is `percentile(x, 0.5)`.
//! - `approx_percentile(x, p)` does the same over values of which only the first eight binary
//!   digits are kept. So each value counts as up to 0.8 % nearer to zero than it is, and whole
//!   numbers up to 256 are exact. Memory is bounded, because there are only 128 values between a
//!   number and its double.
//! - `collect(x)` gives all values with their counts, as an object.
//! - `top_k(x, k)` gives the values that came most often; of equally frequent ones, the smaller
//!   ones.
//! - `approx_top_k(x, k)` does the same with bounded memory. When there are too many values, the
//!   count of a rare one is taken off all counts, and values without a count left are dropped
//!   (Misra and Gries). What is frequent stays.
//!
//! Values are kept in their canonical encoding, so `1` and `1.0` are one value. An integer takes
//! about 40 bytes, and no value has an allocation of its own. Encoding: the number of values, then
//! for each, sorted by bytes: value bytes, count unsigned.

use std::collections::BTreeMap;

use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_unsigned};
use streamgauge_common::decimal::Decimal;
use streamgauge_common::value::Value;

use super::AggregateFunction;
use super::average::Average;
use super::combined::{Combination, write_object};
use super::counts::Counts;
use super::function::{LIST_BYTES_MAX, Share};

#[derive(Debug, Clone)]
pub struct Tally {
    function: AggregateFunction,
    counts: Counts,
}

impl Tally {
    #[inline]
    pub fn new(function: AggregateFunction) -> Tally {
        Tally {
            function,
            counts: Counts::default(),
        }
    }

    /// A final `count(DISTINCT x)` whose values were counted elsewhere. The result is stored as the
    /// count of NULL, which a tally otherwise never contains.
    #[inline]
    pub fn counted(distinct: u64) -> Tally {
        let mut tally = Tally::new(AggregateFunction::CountDistinct);
        tally.add_counted(&Value::Null, distinct);
        tally
    }

    /// The encoded values, in the order of their bytes.
    pub fn sorted(&self) -> impl Iterator<Item = &[u8]> {
        self.counts.sorted().map(|(value, _)| value)
    }

    pub fn function(&self) -> AggregateFunction {
        self.function
    }

    pub fn add(&mut self, value: &Value<'_>) {
        if value.is_null() {
            return;
        }
        if !value.is_number() && self.function.needs_numbers() {
            return self.add(&value.to_number().unwrap_or(Value::Null));
        }
        match self.function {
            AggregateFunction::ApproxPercentile(_) => match value.to_f64() {
                Some(number) => self.counts.add(&Value::Double(shortened(number))),
                None => return,
            },
            _ => self.counts.add(value),
        }
        self.drop_rare();
    }

    /// Like [`Tally::add`], for a value from [`Value::encode_short`]. Returns false, and does
    /// nothing, if the function would have to convert the value first.
    #[inline]
    pub fn add_short(&mut self, short: (u128, usize), is_number: bool) -> bool {
        let is_as_it_is = !matches!(self.function, AggregateFunction::ApproxPercentile(_))
            && (is_number || !self.function.needs_numbers());
        if is_as_it_is {
            self.counts.add_short(short);
            self.drop_rare();
        }
        is_as_it_is
    }

    /// Adds `times` copies of a value that is already normalised for this function.
    pub(super) fn add_counted(&mut self, value: &Value<'_>, times: u64) {
        let mut encoded = Vec::new();
        value.encode(&mut encoded);
        self.counts.add_encoded(&encoded, times);
    }

    pub fn merge(&mut self, other: &Tally) {
        self.counts.merge(&other.counts);
        self.drop_rare();
    }

    /// Drops rare values to bound the memory of `approx_top_k`. A count is underestimated by at
    /// most the total count divided by [`AggregateFunction::counters`].
    #[inline]
    fn drop_rare(&mut self) {
        // Allow twice the number of counters, so that pruning is infrequent.
        if let Some(counters) = self.function.counters()
            && self.counts.len() > 2 * counters
        {
            self.drop_all_but(counters);
        }
    }

    #[cold]
    fn drop_all_but(&mut self, counters: usize) {
        let mut counts: Vec<u64> = self.counts.iter().map(|(_, times)| times).collect();
        let (_, rare, _) = counts.select_nth_unstable_by(counters, |left, right| right.cmp(left));
        let rare = *rare;
        let before = std::mem::replace(self, Tally::new(self.function));
        for (value, times) in before.counts.iter().filter(|(_, times)| *times > rare) {
            self.counts.add_encoded(value, times - rare);
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.counts.len() == 0
    }

    /// The result as a single value; NULL for `top_k`, whose result is a list.
    pub fn result(&self) -> Value<'static> {
        match self.function {
            AggregateFunction::Percentile(share) | AggregateFunction::ApproxPercentile(share) => {
                self.percentile(share)
            }
            AggregateFunction::TopK { .. } | AggregateFunction::ApproxTopK { .. } => Value::Null,
            AggregateFunction::Collect => self.multiset(),
            AggregateFunction::Combined(Combination::Multiset(function)) => {
                function.result(self.values())
            }
            AggregateFunction::SumDistinct => self.each_once().sum().result(),
            AggregateFunction::AvgDistinct => self.each_once().result(),
            _ => Value::Int(match self.counts.iter().next() {
                // `Tally::counted` stores a precomputed result as the count of NULL.
                Some(([0], distinct)) if self.counts.len() == 1 => distinct as i64,
                _ => self.counts.len() as i64,
            }),
        }
    }

    fn each_once(&self) -> Average {
        let mut average = Average::default();
        for (value, _) in self.values() {
            average.add(&value);
        }
        average
    }

    /// For `collect`: a JSON object of each value's count. NULL if it exceeds [`LIST_BYTES_MAX`].
    fn multiset(&self) -> Value<'static> {
        if self.is_empty() || self.counts.len() > LIST_BYTES_MAX {
            return Value::Null;
        }
        let (mut counts, mut key_bytes) = (BTreeMap::<String, u64>::new(), 0);
        for (value, times) in self.values() {
            let count = counts
                .entry(value.to_text().into_owned())
                .or_insert_with_key(|key| {
                    key_bytes += key.len();
                    0
                });
            *count = count.saturating_add(times);
            if key_bytes > LIST_BYTES_MAX {
                return Value::Null;
            }
        }
        let count = |times| Value::Int(i64::try_from(times).unwrap_or(i64::MAX));
        let mut json = String::new();
        write_object(
            counts.into_iter().map(|(key, times)| (key, count(times))),
            &mut json,
        );
        match json.len() <= LIST_BYTES_MAX {
            true => Value::Object(json.into()),
            false => Value::Null,
        }
    }

    /// Writes the `k` most frequent values as `[{"value":"a","count":3},…]`, with at most
    /// [`LIST_BYTES_MAX`] bytes.
    pub fn write_most_frequent(&self, k: u32, out: &mut String) {
        self.write_top(k, out);
    }

    #[inline]
    pub fn is_truncated(&self) -> bool {
        use AggregateFunction::{ApproxTopK, TopK};
        let (TopK { k } | ApproxTopK { k }) = self.function else {
            return false;
        };
        // Upper bound: a byte escapes to at most 6, and the rest of an element is under 64 bytes.
        let is_long = |value: &[u8]| (value.len() * 6 + 64) * k as usize >= LIST_BYTES_MAX;
        self.counts.iter().any(|(value, _)| is_long(value))
            && !self.write_top(k, &mut String::new())
    }

    /// Writes the `k` most frequent values as JSON. Returns false if some of them did not fit.
    fn write_top(&self, k: u32, out: &mut String) -> bool {
        let mut values = self.values();
        let order = |left: &(Value<'_>, u64), right: &(Value<'_>, u64)| {
            (right.1.cmp(&left.1)).then_with(|| left.0.total_cmp(&right.0))
        };
        let k = k as usize;
        if k < values.len() {
            values.select_nth_unstable_by(k, order);
            values.truncate(k);
        }
        values.sort_unstable_by(order);
        out.push('[');
        let start = out.len() - 1;
        for (at, (value, times)) in values.iter().enumerate() {
            let before = out.len();
            out.push_str(if at == 0 {
                "{\"value\":"
            } else {
                ",{\"value\":"
            });
            value.write_json(out);
            out.push_str(",\"count\":");
            Value::Int(i64::try_from(*times).unwrap_or(i64::MAX)).write_json(out);
            out.push('}');
            if out.len() - start >= LIST_BYTES_MAX {
                out.truncate(before);
                out.push(']');
                return false;
            }
        }
        out.push(']');
        true
    }

    fn percentile(&self, share: Share) -> Value<'static> {
        let mut values = self.values();
        values.sort_unstable_by(|left, right| match (&left.0, &right.0) {
            (Value::Int(left), Value::Int(right)) => left.cmp(right),
            (left, right) => left.total_cmp(right),
        });
        let add = |sum: u64, (_, times): &(Value<'_>, u64)| sum.saturating_add(*times);
        let count = values.iter().fold(0, add);
        let (rank, towards_next) = share.rank(count);
        let at = |rank: u64| {
            let mut before = 0;
            let found = values.iter().find(|value| {
                before = add(before, value);
                rank < before
            });
            found.map_or(&Value::Null, |(value, _)| value)
        };
        let low = at(rank);
        if towards_next.is_zero() {
            return low.reborrow().into_owned();
        }
        between(low, at(rank + 1), towards_next)
    }

    pub fn values(&self) -> Vec<(Value<'_>, u64)> {
        super::note_steps(self.counts.len());
        let decoded = self.counts.iter().map(|(mut bytes, times)| {
            // Decoding cannot fail: the bytes were encoded here, or validated when read.
            (Value::decode(&mut bytes).unwrap_or(Value::Null), times)
        });
        decoded.collect()
    }

    #[inline]
    pub fn heap_bytes(&self) -> usize {
        size_of::<Tally>() + self.counts.heap_bytes()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.counts.len() as u64);
        for (value, times) in self.counts.sorted() {
            put_bytes(out, value);
            put_unsigned(out, times);
        }
    }

    pub fn decode(
        function: AggregateFunction,
        reader: &mut Reader<'_>,
    ) -> Result<Tally, CodecError> {
        let values = reader.count()?;
        let mut counts = Counts::with_capacity(values);
        for _ in 0..values {
            let value = reader.bytes()?;
            let mut rest = value;
            if Value::decode(&mut rest).is_err() || !rest.is_empty() {
                return Err(reader.invalid("a damaged value"));
            }
            counts.add_encoded(value, reader.unsigned()?);
        }
        Ok(Tally { function, counts })
    }
}

/// Interpolates linearly from `low` to `high` by the fraction `part`.
pub(super) fn between(low: &Value<'_>, high: &Value<'_>, part: Decimal) -> Value<'static> {
    if low == high {
        return low.reborrow().into_owned();
    }
    let exact = || {
        let (low, high) = (low.as_decimal()?, high.as_decimal()?);
        low.checked_add(high.checked_sub(low)?.checked_mul(part)?)
    };
    match (exact(), low.to_f64(), high.to_f64()) {
        (Some(decimal), ..) => Value::from_decimal(decimal.normalized()),
        (None, Some(low), Some(high)) => Value::Double(low + (high - low) * part.to_f64()),
        _ => Value::Null,
    }
}

/// Truncates a number to its eight most significant bits.
pub(super) fn shortened(number: f64) -> f64 {
    const DIGITS_AFTER_FIRST: u32 = 7;
    let dropped = f64::MANTISSA_DIGITS - 1 - DIGITS_AFTER_FIRST;
    if number.is_nan() {
        return number;
    }
    f64::from_bits(number.to_bits() >> dropped << dropped)
}
