//! Mergeable aggregate state. Each kind of accumulator has its own variant and file.
//!
//! The result of an accumulator does not depend on how the records are ordered or split up. So
//! combine can pre-aggregate records close to where they are stored, and merge can add up the
//! partial results. NULLs are skipped, as in SQL.
//!
//! An encoded accumulator is the code of its function ([`AggregateFunction::code`]), followed by
//! the bytes that its file describes. Parameters of the function are not repeated there.

pub mod aggregates;
pub mod average;
mod bivariate;
pub mod combined;
pub mod count;
pub mod counter;
mod counts;
pub mod distinct_sketch;
pub mod exact;
pub mod extreme;
mod function;
pub mod histogram;
mod kept;
pub mod list;
pub mod multiset;
pub mod pick;
mod position;
pub mod provenance;
pub mod retractable;
pub mod row;
pub mod sliding;
mod sorted;
pub mod spread;
pub mod sum;
pub mod summary;
pub mod tally;

use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_common::testing;
use streamgauge_common::value::Value;

use average::Average;
pub use bivariate::{Bivariate, Statistic};
use combined::{Combination, Combined};
use count::Count;
use counter::Counter;
use distinct_sketch::DistinctSketch;
pub use extreme::IN_NUMBER_ORDER;
use extreme::{Maximum, Minimum};
pub use function::{AggregateFunction, LIST_BYTES_MAX, LIST_MAX, Share, TOP_MAX};
pub use histogram::Histograms;
use list::List;
pub use multiset::MultisetFunction;
use pick::Pick;
pub use position::Position;
use spread::Spread;
use sum::Sum;
use tally::Tally;

/// The state of one aggregate of one group in one pane.
///
/// The state of common functions is stored inline. All other state is boxed, so that it does not
/// make every row larger.
#[derive(Debug, Clone)]
pub enum Accumulator {
    Count(Count),
    Sum(Sum),
    Min(Minimum),
    Max(Maximum),
    Avg(Average),
    Spread(Box<Spread>),
    Tally(Box<Tally>),
    DistinctSketch(Box<DistinctSketch>),
    Pick(Box<Pick>),
    List(Box<List>),
    Combined(Box<Combined>),
    Counter(Box<Counter>),
    Bivariate(Box<Bivariate>),
    Histograms(Box<Histograms>),
}

impl Accumulator {
    pub fn new(function: AggregateFunction) -> Accumulator {
        use AggregateFunction::*;
        match function {
            Count => Accumulator::Count(Default::default()),
            Sum => Accumulator::Sum(Default::default()),
            Min => Accumulator::Min(Default::default()),
            Max => Accumulator::Max(Default::default()),
            Avg => Accumulator::Avg(Default::default()),
            VarPop | VarSamp | StddevPop | StddevSamp => {
                Accumulator::Spread(Box::new(Spread::new(function)))
            }
            CountDistinct
            | SumDistinct
            | AvgDistinct
            | Collect
            | Percentile(_)
            | ApproxPercentile(_)
            | TopK { .. }
            | ApproxTopK { .. }
            | Combined(Combination::Multiset(_)) => {
                Accumulator::Tally(Box::new(Tally::new(function)))
            }

            Combined(Combination::Bivariate(statistic)) => {
                Accumulator::Bivariate(Box::new(bivariate::Bivariate::new(statistic)))
            }
            ApproxCountDistinct => Accumulator::DistinctSketch(Default::default()),
            FirstValue | LastValue | MinBy | MaxBy => {
                Accumulator::Pick(Box::new(Pick::new(function)))
            }
            Increase | Rate | TimeWeightedAvg | Locf | Combined(Combination::HistogramIncrease) => {
                Accumulator::Counter(Box::new(Counter::new(function)))
            }
            Combined(Combination::HistogramMerge) => Accumulator::Histograms(Box::default()),
            Combined(how) => Accumulator::Combined(Box::new(combined::Combined::new(how))),
            ArrayAgg { limit } => Accumulator::List(Box::new(List::new(limit, None))),
            ListBy { limit, order } => Accumulator::List(Box::new(List::new(limit, Some(order)))),
        }
    }

    /// The number of values in an `avg`. `None` for other functions.
    pub fn averaged(&self) -> Option<u64> {
        match self {
            Accumulator::Avg(average) => Some(average.count()),
            _ => None,
        }
    }

    pub fn function(&self) -> AggregateFunction {
        match self {
            Accumulator::Count(_) => AggregateFunction::Count,
            Accumulator::Sum(_) => AggregateFunction::Sum,
            Accumulator::Min(_) => AggregateFunction::Min,
            Accumulator::Max(_) => AggregateFunction::Max,
            Accumulator::Avg(_) => AggregateFunction::Avg,
            Accumulator::Spread(spread) => spread.function(),
            Accumulator::Tally(tally) => tally.function(),
            Accumulator::DistinctSketch(_) => AggregateFunction::ApproxCountDistinct,
            Accumulator::Pick(pick) => pick.function(),
            Accumulator::List(list) => list.function(),
            Accumulator::Combined(combined) => combined.function(),
            Accumulator::Counter(counter) => counter.function(),
            Accumulator::Bivariate(pairs) => pairs.function(),
            Accumulator::Histograms(_) => AggregateFunction::Combined(Combination::HistogramMerge),
        }
    }

    /// Adds one record's value. Numeric functions ([`AggregateFunction::needs_numbers`]) accept
    /// numbers and numeric strings, and skip the bad values that `from.bad_values` lets through.
    /// Order-dependent functions ([`AggregateFunction::needs_position`]) require
    /// [`Accumulator::add_at`] instead.
    #[inline]
    pub fn add(&mut self, value: &Value<'_>) {
        match self {
            Accumulator::Count(count) => count.add(value),
            Accumulator::Sum(sum) => _ = sum.add(value),
            Accumulator::Min(minimum) => minimum.add(value),
            Accumulator::Max(maximum) => maximum.add(value),
            Accumulator::Avg(average) => average.add(value),
            Accumulator::Spread(spread) => spread.add(value),
            Accumulator::Tally(tally) => tally.add(value),
            Accumulator::DistinctSketch(sketch) => sketch.add(value),
            Accumulator::Histograms(histograms) => histograms.add(value, &[]),
            Accumulator::Pick(_)
            | Accumulator::List(_)
            | Accumulator::Combined(_)
            | Accumulator::Counter(_)
            | Accumulator::Bivariate(_) => {
                debug_assert!(false, "{:?} needs a position", self.function());
            }
        }
    }

    /// Adds one record's value with the record's position. `by` is the second argument of `min_by`
    /// and `max_by`, the key of `json_objectagg`, or the `x` of a [`Statistic`]. The modules
    /// [`extreme`] and [`counter`] describe their own use of it. Otherwise it is NULL.
    pub fn add_at(&mut self, value: &Value<'_>, by: &Value<'_>, position: Position) {
        note_steps(1);
        match self {
            Accumulator::Min(minimum) => minimum.add_by(value, by),
            Accumulator::Max(maximum) => maximum.add_by(value, by),
            Accumulator::Pick(pick) => pick.add(value, by, position),
            Accumulator::List(list) => list.add(value, by, position),
            Accumulator::Combined(combined) => combined.add(value, by, position),
            Accumulator::Counter(counter) => counter.add_by(value, by, position),
            Accumulator::Bivariate(pairs) => pairs.add(value, by),
            other => other.add(value),
        }
    }

    /// Merges another accumulator into this one. If their functions differ, returns false and
    /// changes nothing.
    #[must_use]
    pub fn merge(&mut self, other: Accumulator) -> bool {
        note_steps(1);
        if self.function() != other.function() {
            return false;
        }
        match (self, other) {
            (Accumulator::Count(left), Accumulator::Count(right)) => left.merge(right),
            (Accumulator::Sum(left), Accumulator::Sum(right)) => left.merge(&right),
            (Accumulator::Min(left), Accumulator::Min(right)) => left.merge(right),
            (Accumulator::Max(left), Accumulator::Max(right)) => left.merge(right),
            (Accumulator::Avg(left), Accumulator::Avg(right)) => left.merge(&right),
            (Accumulator::Spread(left), Accumulator::Spread(right)) => left.merge(&right),
            (Accumulator::Tally(left), Accumulator::Tally(right)) => left.merge(&right),
            (Accumulator::DistinctSketch(left), Accumulator::DistinctSketch(right)) => {
                left.merge(*right);
            }
            (Accumulator::Pick(left), Accumulator::Pick(right)) => left.merge(*right),
            (Accumulator::List(left), Accumulator::List(right)) => left.merge(*right),
            (Accumulator::Combined(left), Accumulator::Combined(right)) => left.merge(*right),
            (Accumulator::Counter(left), Accumulator::Counter(right)) => left.merge(*right),
            (Accumulator::Bivariate(left), Accumulator::Bivariate(right)) => left.merge(&right),
            (Accumulator::Histograms(left), Accumulator::Histograms(right)) => left.merge(*right),
            _ => return false,
        }
        true
    }

    /// Writes the result as JSON.
    pub fn write_json(&self, out: &mut String) {
        match (self, self.function()) {
            (Accumulator::List(list), _) if !list.is_empty() => list.write_json(out),
            (
                Accumulator::Tally(tally),
                AggregateFunction::TopK { k } | AggregateFunction::ApproxTopK { k },
            ) if !tally.is_empty() => tally.write_most_frequent(k, out),
            _ => self.result().write_json(out),
        }
    }

    /// The aggregate's value. If no value was counted it is NULL, or 0 for the counts. A list
    /// ([`AggregateFunction::is_list`]) has no single value, so this is NULL for it.
    pub fn result(&self) -> Value<'_> {
        match self {
            Accumulator::Count(count) => count.result(),
            Accumulator::Sum(sum) => sum.result(),
            Accumulator::Min(minimum) => minimum.result(),
            Accumulator::Max(maximum) => maximum.result(),
            Accumulator::Avg(average) => average.result(),
            Accumulator::Spread(spread) => spread.result(),
            Accumulator::Tally(tally) => tally.result(),
            Accumulator::DistinctSketch(sketch) => sketch.result(),
            Accumulator::Pick(pick) => pick.result(),
            Accumulator::List(_) => Value::Null,
            Accumulator::Combined(combined) => combined.result(),
            Accumulator::Counter(counter) => counter.result(),
            Accumulator::Bivariate(pairs) => pairs.result(),
            Accumulator::Histograms(histograms) => histograms.result(),
        }
    }

    /// Like [`Accumulator::result`], but returns a list as a `Value::List` instead of NULL.
    pub fn value(&self) -> Value<'_> {
        if !self.function().is_list() {
            return self.result();
        }
        let mut json = String::new();
        self.write_json(&mut json);
        match json.starts_with('[') {
            true => Value::List(json.into()),
            false => Value::Null,
        }
    }

    /// True if the result is NULL because the values exceed the limits of a list or a counter.
    #[inline]
    pub fn has_overflowed(&self) -> bool {
        match self {
            Accumulator::Combined(combined) => combined.has_overflowed(),
            Accumulator::Counter(counter) => counter.has_overflowed(),
            Accumulator::Tally(tally) if tally.function() == AggregateFunction::Collect => {
                // Skip computing the result of a small tally: JSON escapes grow text at most
                // sixfold.
                tally.heap_bytes() > LIST_BYTES_MAX / 8 && tally.result().is_null()
            }
            Accumulator::Tally(tally) => {
                tally
                    .function()
                    .multiset()
                    .is_some_and(MultisetFunction::is_sorted_list)
                    && !tally.is_empty()
                    && tally.result().is_null()
            }
            _ => false,
        }
    }

    /// The reason why the result is NULL although there were values.
    #[inline]
    pub fn failure(&self) -> Option<&'static str> {
        match self {
            Accumulator::Histograms(histograms) => histograms.total().err(),
            Accumulator::Counter(it) if it.function().is_histogram() => it.histogram().err(),
            _ => (self.has_overflowed()).then_some("the group has too many values"),
        }
    }

    /// True for a list with a limit that has dropped values.
    #[inline]
    pub fn is_cut_list(&self) -> bool {
        matches!(self, Accumulator::List(list) if list.complete().is_none())
    }

    /// True for an array that [`LIST_BYTES_MAX`] truncated below its declared limit.
    #[inline]
    pub fn is_truncated(&self) -> bool {
        match self {
            Accumulator::List(list) => list.is_truncated(),
            Accumulator::Tally(tally) => tally.is_truncated(),
            _ => false,
        }
    }

    /// True for a counter with suspicious resets, which suggest a mix of several series.
    #[inline]
    pub fn mixes_series(&self) -> bool {
        matches!(self, Accumulator::Counter(counter) if counter.mixes_series())
    }

    /// True for a counter whose result omits the first reading of a new series.
    #[inline]
    pub fn misses_first_reading(&self) -> bool {
        matches!(self, Accumulator::Counter(counter) if counter.misses_first_reading())
    }

    /// Approximate number of bytes on the heap, computed in constant time.
    pub fn heap_bytes(&self) -> usize {
        match self {
            Accumulator::Count(_) => 0,
            Accumulator::Sum(sum) => sum.heap_bytes(),
            Accumulator::Min(minimum) => minimum.heap_bytes(),
            Accumulator::Max(maximum) => maximum.heap_bytes(),
            Accumulator::Avg(average) => average.heap_bytes(),
            Accumulator::Spread(spread) => spread.heap_bytes(),
            Accumulator::Tally(tally) => tally.heap_bytes(),
            Accumulator::DistinctSketch(sketch) => sketch.heap_bytes(),
            Accumulator::Pick(pick) => pick.heap_bytes(),
            Accumulator::List(list) => list.heap_bytes(),
            Accumulator::Combined(combined) => combined.heap_bytes(),
            Accumulator::Counter(counter) => counter.heap_bytes(),
            Accumulator::Bivariate(pairs) => pairs.heap_bytes(),
            Accumulator::Histograms(histograms) => histograms.heap_bytes(),
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.function().code());
        match self {
            Accumulator::Count(count) => count.encode(out),
            Accumulator::Sum(sum) => sum.encode(out),
            Accumulator::Min(minimum) => minimum.encode(out),
            Accumulator::Max(maximum) => maximum.encode(out),
            Accumulator::Avg(average) => average.encode(out),
            Accumulator::Spread(spread) => spread.encode(out),
            Accumulator::Tally(tally) => tally.encode(out),
            Accumulator::DistinctSketch(sketch) => sketch.encode(out),
            Accumulator::Pick(pick) => pick.encode(out),
            Accumulator::List(list) => list.encode(out),
            Accumulator::Combined(combined) => combined.encode(out),
            Accumulator::Counter(counter) => counter.encode(out),
            Accumulator::Bivariate(pairs) => pairs.encode(out),
            Accumulator::Histograms(histograms) => histograms.encode(out),
        }
    }

    /// Decodes an accumulator of `function`. Returns an error if it belongs to another function.
    pub fn decode(
        function: AggregateFunction,
        reader: &mut Reader<'_>,
    ) -> Result<Accumulator, CodecError> {
        use AggregateFunction::*;
        function.read_code(reader)?;
        Ok(match function {
            Count => Accumulator::Count(count::Count::decode(reader)?),
            Sum => Accumulator::Sum(sum::Sum::decode(reader)?),
            Min => Accumulator::Min(Minimum::decode(reader)?),
            Max => Accumulator::Max(Maximum::decode(reader)?),
            Avg => Accumulator::Avg(Average::decode(reader)?),
            VarPop | VarSamp | StddevPop | StddevSamp => {
                Accumulator::Spread(Box::new(Spread::decode(function, reader)?))
            }
            CountDistinct
            | SumDistinct
            | AvgDistinct
            | Collect
            | Percentile(_)
            | ApproxPercentile(_)
            | TopK { .. }
            | ApproxTopK { .. }
            | Combined(Combination::Multiset(_)) => {
                Accumulator::Tally(Box::new(Tally::decode(function, reader)?))
            }

            Combined(Combination::Bivariate(statistic)) => {
                Accumulator::Bivariate(Box::new(bivariate::Bivariate::decode(statistic, reader)?))
            }
            ApproxCountDistinct => {
                Accumulator::DistinctSketch(Box::new(DistinctSketch::decode(reader)?))
            }
            FirstValue | LastValue | MinBy | MaxBy => {
                Accumulator::Pick(Box::new(Pick::decode(function, reader)?))
            }
            Increase | Rate | TimeWeightedAvg | Locf | Combined(Combination::HistogramIncrease) => {
                Accumulator::Counter(Box::new(Counter::decode(function, reader)?))
            }
            Combined(Combination::HistogramMerge) => {
                Accumulator::Histograms(Box::new(Histograms::decode(reader)?))
            }
            Combined(how) => {
                Accumulator::Combined(Box::new(combined::Combined::decode(how, reader)?))
            }
            ArrayAgg { limit } => Accumulator::List(Box::new(List::decode(limit, None, reader)?)),
            ListBy { limit, order } => {
                Accumulator::List(Box::new(List::decode(limit, Some(order), reader)?))
            }
        })
    }
}

/// The aggregates of a window without records. Unlike in SQL, sums are 0 there.
pub fn empty_row(functions: &[AggregateFunction]) -> Vec<Accumulator> {
    let empty = functions.iter().map(|function| {
        let mut accumulator = Accumulator::new(*function);
        if let AggregateFunction::Sum = function {
            accumulator.add(&Value::Int(0));
        }
        accumulator
    });
    empty.collect()
}

/// Encodes the accumulators of a row: one for each of the job's aggregates, in order.
#[inline]
pub fn encode_all(accumulators: &[Accumulator], out: &mut Vec<u8>) {
    for accumulator in accumulators {
        accumulator.encode(out);
    }
}

/// Reads a row's accumulators. Returns an error unless there is exactly one for each of the job's
/// aggregates, in order.
pub fn decode_all(
    functions: &[AggregateFunction],
    bytes: &[u8],
    into: &mut Vec<Accumulator>,
) -> Result<(), CodecError> {
    into.clear();
    let mut reader = Reader::new("accumulators", bytes);
    for function in functions {
        into.push(Accumulator::decode(*function, &mut reader)?);
    }
    reader.finish()
}

thread_local! {
    /// For complexity tests: the number of values that were added, merged, compared or read.
    pub static STEPS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

#[inline(always)]
fn note_steps(count: usize) {
    if testing::is_enabled() {
        STEPS.set(STEPS.get() + count);
    }
}

#[cfg(test)]
pub(crate) mod test_values;
#[cfg(test)]
pub(crate) mod tests;
