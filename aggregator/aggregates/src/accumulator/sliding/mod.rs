//! Aggregates over the frames of OVER, which need a result after every row. No result scans the
//! frame: a row costs O(1) or O(log n), plus, for a list, the list's bounded length.
//!
//! | functions | method |
//! |---|---|
//! | those with state of a fixed size | the queue of two stacks, in `queue.rs` |
//! | percentiles, `top_k`, `mode`, those with DISTINCT or ORDER BY | sorted counts, in `values.rs` |
//! | lists | the rows in the order of the list, in `listed.rs` |
//! | `approx_count_distinct` | sorted hashes, in `distinct_sketch.rs` |
//! | `increase`, `rate` | the readings of each series, in `counter/sliding.rs` |
//!
//! A result depends only on the rows in the frame, and not on those that have left it. So the state
//! is never encoded, but rebuilt from the rows.

mod listed;
mod queue;
mod values;

use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_common::value::Value;

use super::counter::SlidingCounter;
use super::distinct_sketch::SlidingSketch;
use super::retractable::Operands;
use super::{Accumulator, AggregateFunction};
use listed::Listed;
use queue::Queue;
use values::Values;

/// The usual upper limit on a [`Sliding`]'s memory per row, excluding the row's strings.
pub const SLIDING_ROW_BYTES: usize = 256;

/// The aggregate of a frame that rows enter and leave.
///
/// EXCLUDE splits a frame into several *parts*. The rows of each part leave in FIFO order.
#[derive(Debug)]
pub struct Sliding {
    function: AggregateFunction,
    state: State,
    bytes: usize,
}

#[derive(Debug)]
enum State {
    /// One queue for each part of the frame.
    Queues(Vec<Queue>),
    Values(Box<Values>),
    Listed(Listed),
    Sketch(Box<SlidingSketch>),
    Counter(Box<SlidingCounter>),
}

/// The aggregate of a frame that no row leaves. It is encoded as an [`Accumulator`].
#[derive(Debug)]
pub struct Running(Growing);

#[derive(Debug)]
enum Growing {
    Plain(Accumulator),
    Values(Box<Values>),
}

/// An aggregate's result, with flags for the problems that affect it.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub value: Value<'static>,
    /// See [`Accumulator::has_overflowed`].
    pub has_overflowed: bool,
    /// See [`Accumulator::mixes_series`].
    pub mixes_series: bool,
}

impl Sliding {
    pub fn new(function: AggregateFunction) -> Sliding {
        let state = match Values::new(function) {
            Some(values) => State::Values(Box::new(values)),
            None if function.is_counter() => State::Counter(SlidingCounter::new(function).into()),
            None if function == AggregateFunction::ApproxCountDistinct => {
                State::Sketch(Box::default())
            }
            None if function.grows() => State::Listed(Listed::default()),
            None => State::Queues(Vec::new()),
        };
        Sliding {
            function,
            state,
            bytes: 0,
        }
    }

    /// Adds a row to a part of the frame, or removes the oldest row of that part.
    pub fn change(&mut self, part: usize, of: Operands<'_>, is_removal: bool) {
        let bytes = SLIDING_ROW_BYTES + of.value.payload_bytes() + of.by.payload_bytes();
        self.bytes = match is_removal {
            true => self.bytes.saturating_sub(bytes),
            false => self.bytes + bytes,
        };
        match &mut self.state {
            State::Queues(queues) => {
                queues.resize_with(queues.len().max(part + 1), Queue::default);
                match is_removal {
                    true => queues[part].pop(),
                    false => queues[part].push(self.function, of),
                }
            }
            State::Values(values) => values.change(of.value, 1, is_removal),
            State::Listed(listed) => listed.change(self.function, of, is_removal),
            State::Sketch(sketch) => sketch.change(of.value, is_removal),
            State::Counter(counter) => counter.change(of, is_removal),
        }
    }

    pub fn outcome(&self) -> Outcome {
        match &self.state {
            State::Queues(queues) => {
                let mut total = Accumulator::new(self.function);
                queues.iter().for_each(|queue| queue.add_to(&mut total));
                Outcome::of(&total)
            }
            State::Values(values) => values.outcome(),
            State::Listed(listed) => listed.outcome(self.function),
            State::Sketch(sketch) => Outcome::plain(sketch.result()),
            State::Counter(counter) => counter.outcome(),
        }
    }

    /// Approximate memory in bytes. It depends only on the rows in the frame.
    #[inline]
    pub fn bytes(&self) -> usize {
        let of_series = match &self.state {
            State::Counter(counter) => counter.series_bytes(),
            _ => 0,
        };
        size_of::<Sliding>() + self.bytes + of_series
    }
}

impl Running {
    #[inline]
    pub fn new(function: AggregateFunction) -> Running {
        Running::of(Accumulator::new(function))
    }

    fn of(accumulator: Accumulator) -> Running {
        use AggregateFunction::{ApproxTopK, CountDistinct};
        // These need no index: `count(DISTINCT)` is O(1), and `approx_top_k` must bound its memory.
        let is_plain = matches!(accumulator.function(), CountDistinct | ApproxTopK { .. });
        let values = match &accumulator {
            Accumulator::Tally(tally) if !is_plain => Values::of(tally),
            _ => None,
        };
        Running(values.map_or(Growing::Plain(accumulator), |it| Growing::Values(it.into())))
    }

    #[inline]
    pub fn add(&mut self, of: Operands<'_>) {
        match &mut self.0 {
            Growing::Plain(accumulator) => accumulator.add_at(of.value, of.by, of.position),
            Growing::Values(values) => values.change(of.value, 1, false),
        }
    }

    pub fn outcome(&self) -> Outcome {
        match &self.0 {
            Growing::Plain(accumulator) => Outcome::of(accumulator),
            Growing::Values(values) => values.outcome(),
        }
    }

    #[inline]
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Growing::Plain(accumulator) => accumulator.heap_bytes(),
            Growing::Values(values) => values.bytes(),
        }
    }

    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        match &self.0 {
            Growing::Plain(accumulator) => accumulator.encode(out),
            Growing::Values(values) => values.accumulator().encode(out),
        }
    }

    #[inline]
    pub fn decode(
        function: AggregateFunction,
        reader: &mut Reader<'_>,
    ) -> Result<Running, CodecError> {
        Accumulator::decode(function, reader).map(Running::of)
    }
}

impl Outcome {
    #[inline]
    pub fn of(accumulator: &Accumulator) -> Outcome {
        Outcome {
            value: accumulator.value().into_owned(),
            has_overflowed: accumulator.has_overflowed(),
            mixes_series: accumulator.mixes_series(),
        }
    }

    fn plain(value: Value<'static>) -> Outcome {
        Outcome {
            value,
            has_overflowed: false,
            mixes_series: false,
        }
    }

    pub(super) fn overflowed() -> Outcome {
        Outcome {
            has_overflowed: true,
            ..Outcome::plain(Value::Null)
        }
    }
}

#[cfg(test)]
mod tests;
