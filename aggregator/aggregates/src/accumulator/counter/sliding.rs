//! A counter from which readings can be removed, for frames that slide.

use std::collections::BTreeMap;

use super::series::{Reading, Series};
use super::{Counter, READINGS_MAX, Times, reading_of};
use crate::accumulator::AggregateFunction;
use crate::accumulator::retractable::Operands;
use crate::accumulator::sliding::Outcome;
use crate::accumulator::sorted::{Multiset, Subtotals};

#[derive(Debug)]
pub(crate) struct SlidingCounter {
    counter: Counter,
    /// The event times of all rows, even those without a reading.
    times: Multiset<i64>,
    /// For each series: the sum of its readings before resets, and its duplicates, which count
    /// once.
    details: BTreeMap<Box<[u8]>, (Subtotals, Multiset<Reading>)>,
}

impl SlidingCounter {
    pub fn new(function: AggregateFunction) -> SlidingCounter {
        SlidingCounter {
            counter: Counter::new(function),
            times: Multiset::default(),
            details: BTreeMap::new(),
        }
    }

    pub fn change(&mut self, of: Operands<'_>, is_removal: bool) {
        if !of.by.is_null() {
            self.times.change(of.position.event_time, 1, is_removal);
            let ends = self.times.first().zip(self.times.last());
            self.counter.times = ends.map(|(&first, &last)| Times { first, last });
        }
        let Some((name, reading)) = reading_of(self.counter.function, of.value, of.by, of.position)
        else {
            return;
        };
        let series = self.counter.series.entry(name.into()).or_default();
        let (resets, repeated) = self.details.entry(name.into()).or_default();
        match is_removal {
            true if repeated.remove(&reading, 1) > 0 => {}
            false if series.readings.contains(&reading) => _ = repeated.add(reading, 1),
            _ => {
                self.counter.readings -= series.readings.len();
                series.change(reading, resets, is_removal);
                self.counter.readings += series.readings.len();
            }
        }
        if series.readings.is_empty() {
            self.counter.series.remove(name);
            self.details.remove(name);
        }
    }

    pub fn outcome(&self) -> Outcome {
        if self.counter.readings > READINGS_MAX.get() {
            return Outcome::overflowed();
        }
        Outcome {
            value: self.counter.result(),
            has_overflowed: false,
            mixes_series: self.counter.mixes_series(),
        }
    }

    /// The memory of the series without their readings.
    pub fn series_bytes(&self) -> usize {
        2 * self.details.len() * Series::BYTES
    }
}
