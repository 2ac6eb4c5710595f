//! The compact aggregate state of a row to which combine adds records.
//!
//! Functions with the same argument share a [`Summary`]. A value that does not fit it (a string, a
//! double, a very large number) goes to fallback accumulators (`beside`). Both are merged when the
//! row is emitted, with the same result as if it had used accumulators from the start.

use streamgauge_common::value::Value;

use super::summary::Summary;
use super::{Accumulator, AggregateFunction, Position};
use crate::accumulator::count::Count;

/// Where a row keeps the state of an aggregate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// In the row's record count, for `count(*)`.
    Records,
    /// In the summary with this index. Functions with the same argument share one.
    Summary(usize),
    /// In an accumulator of its own.
    Accumulator,
}

/// Where a row stores the state of each of a job's aggregates.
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

    /// The functions, each with the location of its state.
    pub fn places(&self) -> &[(AggregateFunction, Place)] {
        &self.places
    }

    /// True if a row's state can grow with the number of records, even if they are small.
    #[inline]
    pub fn grows(&self) -> bool {
        self.own
            .iter()
            .any(|function| function.grows() || function.is_counter())
    }

    /// Creates the fallback accumulators for values that do not fit the summaries, one per
    /// function. Functions without a summary get a placeholder that stays empty and uses no heap.
    pub fn empty_beside(&self) -> Vec<Accumulator> {
        let new = self.places.iter().map(|(function, place)| match place {
            Place::Summary(_) => Accumulator::new(*function),
            _ => Accumulator::new(AggregateFunction::Count),
        });
        new.collect()
    }

    /// Encodes the accumulators that [`RowLayout::accumulators`] would produce.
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

    /// Turns the state of a row into one accumulator for each function. `own` yields the row's own
    /// accumulators in order, and `beside` its fallback ones from [`RowLayout::empty_beside`].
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
            // This fails harmlessly for the empty placeholders of functions without a summary.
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
    /// A fallback accumulator for each aggregate, created once a value does not fit a summary.
    pub beside: &'r mut Option<Box<[Accumulator]>>,
    /// The heap bytes added to `beside`.
    pub beside_bytes: &'r mut usize,
}

impl RowState<'_> {
    /// Adds a record's value to a summary, or to the fallback accumulators if it does not fit.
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

    /// Adds a record to the aggregates that have accumulators of their own. `arguments` yields the
    /// first and the second argument of each.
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
