//! The aggregates of a row to which combine adds records, in as little memory as most rows need.
//!
//! Functions of the same argument share a [`Summary`]. A value that does not fit it (a text, a
//! double, a very large number) goes to accumulators beside the summary. Both are merged when the
//! row leaves, so it leaves as if it had had accumulators from the start.

use streamgauge_common::value::Value;

use super::summary::Summary;
use super::{Accumulator, AggregateFunction, Position};
use crate::accumulator::count::Count;

/// Where a row keeps the state of an aggregate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// The number of records in the row, for `count(*)`.
    Records,
    /// In this summary. Functions of the same argument share one.
    Summary(usize),
    /// In an accumulator of its own.
    Accumulator,
}

/// The places of a job's aggregates.
#[derive(Debug, Clone)]
pub struct RowLayout {
    places: Vec<(AggregateFunction, Place)>,
    /// How many summaries a row has.
    pub summaries: usize,
    /// The functions that have accumulators of their own.
    pub own: Vec<AggregateFunction>,
}

impl RowLayout {
    pub fn new(functions: &[AggregateFunction], places: &[Place]) -> RowLayout {
        let places = functions.iter().copied().zip(places.iter().copied());
        let places: Vec<_> = places.collect();
        let summaries = places.iter().map(|(_, place)| match place {
            Place::Summary(summary) => summary + 1,
            _ => 0,
        });
        let own = places
            .iter()
            .filter(|(_, place)| *place == Place::Accumulator);
        RowLayout {
            summaries: summaries.max().unwrap_or(0),
            own: own.map(|(function, _)| *function).collect(),
            places,
        }
    }

    /// The functions, each with the place of its state.
    pub fn places(&self) -> &[(AggregateFunction, Place)] {
        &self.places
    }

    /// True if the state of a row can grow with every record, however small.
    #[inline]
    pub fn grows(&self) -> bool {
        self.own
            .iter()
            .any(|function| function.grows() || function.is_counter())
    }

    /// Accumulators to take what does not fit the summaries: one for each function. Those of
    /// functions without a summary stay empty, and take no memory on the heap.
    pub fn empty_beside(&self) -> Vec<Accumulator> {
        let new = self.places.iter().map(|(function, place)| match place {
            Place::Summary(_) => Accumulator::new(*function),
            _ => Accumulator::new(AggregateFunction::Count),
        });
        new.collect()
    }

    /// Encodes what [`RowLayout::accumulators`] would make.
    pub fn encode(
        &self,
        records: u64,
        summaries: &[Summary],
        own: &[Accumulator],
        beside: &[Accumulator],
        out: &mut Vec<u8>,
    ) {
        let mut own = own.iter();
        for (at, (function, place)) in self.places.iter().enumerate() {
            match place {
                Place::Records => {
                    out.push(function.code());
                    Count::of(records).encode(out);
                }
                Place::Summary(summary) => {
                    let summary = summaries.get(*summary).unwrap_or(&Summary::EMPTY);
                    let Some(beside) = beside.get(at) else {
                        summary.encode(*function, out);
                        continue;
                    };
                    let mut accumulator = summary.accumulator(*function);
                    _ = accumulator.merge(beside.clone());
                    accumulator.encode(out);
                }
                Place::Accumulator => match own.next() {
                    Some(accumulator) => accumulator.encode(out),
                    None => Accumulator::new(*function).encode(out),
                },
            }
        }
    }

    /// Turns the state of a row into one accumulator for each function. `own` gives the row's own
    /// accumulators in order, and `beside` those that [`RowLayout::empty_beside`] has made.
    pub fn accumulators(
        &self,
        records: u64,
        summaries: &[Summary],
        mut own: impl Iterator<Item = Accumulator>,
        beside: impl IntoIterator<Item = Accumulator>,
        into: &mut Vec<Accumulator>,
    ) {
        into.clear();
        into.extend(self.places.iter().map(|(function, place)| match place {
            Place::Records => Accumulator::Count(Count::of(records)),
            Place::Summary(summary) => summaries[*summary].accumulator(*function),
            Place::Accumulator => own.next().unwrap_or_else(|| Accumulator::new(*function)),
        }));
        for (accumulator, beside) in into.iter_mut().zip(beside) {
            // Those beside aggregates without a summary are empty, and may be of another function.
            _ = accumulator.merge(beside);
        }
    }
}

/// The state of one row while a record is added.
#[derive(Debug)]
pub struct RowState<'r> {
    pub layout: &'r RowLayout,
    pub summaries: &'r mut [Summary],
    pub own: &'r mut [Accumulator],
    /// An accumulator for each aggregate, once some value did not fit a summary.
    pub beside: &'r mut Option<Box<[Accumulator]>>,
    /// Heap memory that was added to `beside`.
    pub beside_bytes: &'r mut usize,
}

impl RowState<'_> {
    /// Adds a record's value of the argument that this summary stands for.
    #[inline]
    pub fn summarise(&mut self, summary: usize, value: &Value<'_>) {
        self.summarise_by(summary, value, &Value::Null);
    }

    /// Like [`RowState::summarise`], with the second argument of `min` and `max`.
    #[inline]
    pub fn summarise_by(&mut self, summary: usize, value: &Value<'_>, by: &Value<'_>) {
        if !self.summaries[summary].add(value) {
            self.add_beside(summary, value, by);
        }
    }

    /// Adds a record's values to the aggregates that have accumulators of their own. `arguments`
    /// gives for each its value and its second value.
    #[inline]
    pub fn add_to_own<'v>(
        &mut self,
        arguments: impl Iterator<Item = (&'v Value<'v>, &'v Value<'v>)>,
        position: Position,
    ) {
        for (accumulator, (value, by)) in self.own.iter_mut().zip(arguments) {
            accumulator.add_at(value, by, position);
        }
    }

    #[cold]
    fn add_beside(&mut self, summary: usize, value: &Value<'_>, by: &Value<'_>) {
        let places = &self.layout.places;
        let beside = self.beside.get_or_insert_with(|| {
            *self.beside_bytes += places.len() * size_of::<Accumulator>();
            self.layout.empty_beside().into()
        });
        for (accumulator, (_, place)) in beside.iter_mut().zip(places) {
            if *place == Place::Summary(summary) {
                let before = accumulator.heap_bytes();
                accumulator.add_at(value, by, Position::default());
                *self.beside_bytes =
                    (*self.beside_bytes + accumulator.heap_bytes()).saturating_sub(before);
            }
        }
    }
}
