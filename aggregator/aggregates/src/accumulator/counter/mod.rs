//! `increase(x)` and `rate(x)`: the growth of counters that may be reset.
//!
//! Each reading contributes its *step* from the previous reading of its series. A later partial
//! aggregate can put a reading between any two others, so all are kept. With more than
//! [`READINGS_MAX`], they are dropped and the result is NULL. NaN and the infinities are skipped.
//! [`LastReadings`] adds the step into a window.
//!
//! The second value of a record identifies its series; see [`series_value`]. With the legacy
//! planner it is NULL. A group then has one series, readings before a window are ignored, and a
//! single reading gives 0.
//!
//! ```text
//! legacy    1 too many readings | 0, count, each: position | kept value (see kept.rs)
//! current   3 too many readings, or 2 | first time signed | last time signed | after 2:
//!           count, each series: name bytes | count, each: reading
//! reading   position | provenance (see provenance.rs) | kept value | start signed
//! ```
//!
//! For `histogram_increase` (see histograms.rs), the delta histograms follow, unless the counter
//! has overflowed.

mod bounds;
mod held;
mod histograms;
mod identity;
mod last;
mod series;
mod sliding;

use std::collections::BTreeMap;

use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_signed, put_unsigned};
use streamgauge_common::decimal::Decimal;
use streamgauge_common::testing::Knob;
use streamgauge_common::value::Value;
use streamgauge_protocol::batch::header::crc32c;

use super::histogram::{Histograms, STATE_BYTES_MAX, Total};
use super::provenance::Provenance;
use super::sum::Sum;
use super::{AggregateFunction, Position, kept};
use bounds::LastBound;
use held::Held;
use identity::{Appearances, join_successive};
pub use last::{LastReadings, horizon_ms, look_back_ms, successors, successors_of};
use series::{NO_START, Reading, Series};
pub(super) use sliding::SlidingCounter;

/// The maximum number of readings of one group in one window.
const READINGS_MAX: Knob<usize> = Knob {
    production: 1_000_000,
    test: 1_000,
};

const OVERFLOWED: u8 = 1;
const HAS_TIMES: u8 = 2;

#[derive(Debug, Clone)]
pub struct Counter {
    function: AggregateFunction,
    series: BTreeMap<Box<[u8]>, Box<Series>>,
    /// The time range of all records, even those without a reading. `None` with the legacy planner.
    times: Option<Times>,
    latest_start: i64,
    readings: usize,
    series_bytes: usize,
    has_overflowed: bool,
    /// The delta histograms of `histogram_increase`. `None` for other functions.
    deltas: Option<Box<Histograms>>,
    /// The total bytes of the readings that are histograms.
    sample_bytes: usize,
    /// How far back in event time the search for previous readings went. It is set each time the
    /// window is emitted, and is `None` if steps do not cross window bounds.
    linked_since: Option<i64>,
    /// Each histogram's highest finite `le`, keyed by its `+Inf` series. Set for each emit.
    last_bounds: BTreeMap<Box<[u8]>, LastBound>,
    /// For `time_weighted_avg` and `locf`: the window and the reading before it. Set for each emit.
    held: Option<Box<Held>>,
}

/// The event times of a first and a last record.
#[derive(Debug, Clone, Copy)]
struct Times {
    first: i64,
    last: i64,
}

/// Encodes a counter call's second argument: the time at which the counter started at zero, if
/// known, its replica, and the values that identify its series. Any other argument means an unnamed
/// series.
pub fn series_value(
    start_ms: Option<i64>,
    replica: Option<&Value<'_>>,
    names: &[Value<'_>],
) -> Vec<u8> {
    let sizes = names.iter().map(|name| name.payload_bytes() + 16);
    let mut bytes = Vec::with_capacity(size_of::<i64>() + sizes.sum::<usize>());
    bytes.extend(start_ms.unwrap_or(NO_START).to_le_bytes());
    if let Some(name) = replica {
        let replica = crc32c(name.to_text().as_bytes()).max(1);
        Provenance { replica, family: 0 }.encode(&mut bytes);
    }
    for name in names {
        match sorted_object(name) {
            Some(object) => Value::Object(object.into()).encode(&mut bytes),
            None => name.encode(&mut bytes),
        }
    }
    bytes
}

/// An object's JSON with sorted keys, so that key order does not affect a series' identity.
fn sorted_object(value: &Value<'_>) -> Option<String> {
    let Value::Object(text) = value else {
        return None;
    };
    let mut object: serde_json::Value = serde_json::from_str(text).ok()?;
    object.sort_all_objects();
    Some(object.to_string())
}

impl Counter {
    pub fn new(function: AggregateFunction) -> Counter {
        Counter {
            function,
            series: BTreeMap::new(),
            times: None,
            latest_start: NO_START,
            readings: 0,
            series_bytes: 0,
            has_overflowed: false,
            deltas: function.is_histogram().then(Box::default),
            sample_bytes: 0,
            linked_since: None,
            last_bounds: BTreeMap::new(),
            held: None,
        }
    }

    pub fn function(&self) -> AggregateFunction {
        self.function
    }

    pub fn add(&mut self, value: &Value<'_>, position: Position) {
        self.add_by(value, &Value::Null, position);
    }

    /// Adds a record to the series that `series`, a [`series_value`], identifies.
    pub(super) fn add_by(&mut self, value: &Value<'_>, series: &Value<'_>, position: Position) {
        let time = position.event_time;
        self.extend_times((!series.is_null()).then_some(Times {
            first: time,
            last: time,
        }));
        if self.deltas.is_some() {
            self.add_point(value, series, position);
        } else if let Some((name, reading)) = reading_of(self.function, value, series, position) {
            self.insert(name, reading);
        }
    }

    pub fn merge(&mut self, other: Counter) {
        self.extend_times(other.times);
        if other.has_overflowed {
            return self.overflow();
        }
        if let Some((own, other)) = self.deltas.as_mut().zip(other.deltas)
            && !self.has_overflowed
        {
            own.merge(*other);
        }
        for (name, series) in other.series {
            for reading in series.readings {
                self.insert(&name, reading);
            }
        }
    }

    fn extend_times(&mut self, other: Option<Times>) {
        self.times = (self.times.into_iter().chain(other)).reduce(|one, other| Times {
            first: one.first.min(other.first),
            last: one.last.max(other.last),
        });
    }

    fn insert(&mut self, name: &[u8], reading: Reading) {
        if self.has_overflowed {
            return;
        }
        if self.function == AggregateFunction::Locf {
            if self
                .series
                .values()
                .any(|it| it.readings.last() > Some(&reading))
            {
                return;
            }
            self.series.clear();
            (self.readings, self.series_bytes, self.sample_bytes) = (0, 0, 0);
        }
        self.latest_start = self.latest_start.max(reading.start);
        let series = match self.series.get_mut(name) {
            Some(series) => series,
            None => {
                self.series_bytes += name.len() + Series::BYTES;
                self.series.entry(name.into()).or_default()
            }
        };
        let (before, sample_bytes) = (series.heap_bytes(), reading.value.payload_bytes());
        if series.insert(reading) {
            self.readings += 1;
            self.sample_bytes += sample_bytes;
        }
        self.series_bytes = (self.series_bytes + series.heap_bytes()).saturating_sub(before);
        if self.readings > READINGS_MAX.get() || self.sample_bytes > STATE_BYTES_MAX.get() {
            self.overflow();
        }
    }

    fn overflow(&mut self) {
        *self = Counter {
            has_overflowed: true,
            times: self.times,
            ..Counter::new(self.function)
        };
    }

    pub fn has_overflowed(&self) -> bool {
        self.has_overflowed
    }

    /// True if a series decreases too often or too slightly for restarts, which suggests that it is
    /// a mix of several series.
    pub fn mixes_series(&self) -> bool {
        self.times.is_some()
            && !self.function.holds_readings()
            && self
                .series
                .values()
                .any(|series| series.falls_often() || series.has_dip())
    }

    pub fn misses_first_reading(&self) -> bool {
        // A rate needs no first reading. Skip the check without a window too, because each result
        // would scan all readings.
        let needs_first =
            self.function != AggregateFunction::Rate && !self.function.holds_readings();
        if !needs_first || self.linked_since.is_none() {
            return false;
        }
        let appearances = Appearances::of(self);
        self.series
            .values()
            .any(|it| appearances.is_missed(it, self.function.is_histogram()))
    }

    pub fn result(&self) -> Value<'static> {
        if self.function.holds_readings() {
            return self.held_result();
        }
        if self.deltas.is_some() {
            return self.histogram().map_or(Value::Null, Total::into_value);
        }
        let mut total = Sum::default();
        let all = self.series.values().filter_map(|series| match self.times {
            Some(times) => series.of_one_replica_at_a_time().growth(times.first),
            None => series.growth_from(None),
        });
        if self.function == AggregateFunction::Rate {
            for it in join_successive(all.filter(|it| it.elapsed_ms != 0).collect()) {
                total.add(&per_second(&it.increase.result(), it.elapsed_ms));
            }
        } else {
            all.for_each(|it| total.merge(&it.increase));
        }
        total.result()
    }

    pub fn heap_bytes(&self) -> usize {
        let deltas = self.deltas.as_ref().map_or(0, |it| it.heap_bytes());
        size_of::<Counter>() + self.series_bytes + self.sample_bytes + deltas
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.has_overflowed) | self.times.map_or(0, |_| HAS_TIMES));
        if let Some(times) = self.times {
            put_signed(out, times.first);
            put_signed(out, times.last);
        }
        if self.has_overflowed {
            return;
        }
        if self.times.is_none() {
            put_unsigned(out, self.readings as u64);
            for reading in self.series.values().flat_map(|series| &series.readings) {
                reading.position.encode(out);
                kept::encode(Some(&reading.value), out);
            }
        } else {
            put_unsigned(out, self.series.len() as u64);
            for (name, series) in &self.series {
                put_bytes(out, name);
                put_unsigned(out, series.readings.len() as u64);
                series.readings.iter().for_each(|it| it.encode(out));
            }
        }
        self.deltas.iter().for_each(|deltas| deltas.encode(out));
    }

    pub fn decode(
        function: AggregateFunction,
        reader: &mut Reader<'_>,
    ) -> Result<Counter, CodecError> {
        let (mut counter, flags) = (Counter::new(function), reader.byte()?);
        if flags > (OVERFLOWED | HAS_TIMES) {
            return Err(reader.unknown(flags.into()));
        }
        if flags & HAS_TIMES != 0 {
            let (first, last) = (reader.signed()?, reader.signed()?);
            counter.times = Some(Times { first, last });
        }
        counter.has_overflowed = flags & OVERFLOWED != 0;
        if counter.has_overflowed {
            return Ok(counter);
        }
        for _ in 0..reader.count()? {
            if counter.times.is_none() {
                let position = Position::decode(reader)?;
                counter.add(&kept::decode(reader)?.unwrap_or(Value::Null), position);
                continue;
            }
            let name = reader.bytes()?;
            for _ in 0..reader.count()? {
                counter.insert(name, Reading::decode(reader)?);
            }
        }
        if let Some(deltas) = &mut counter.deltas {
            **deltas = Histograms::decode(reader)?;
        }
        Ok(counter)
    }
}

/// Splits a [`series_value`] into the start time and the series name.
fn start_and_name<'s>(series: &'s Value<'_>) -> (i64, &'s [u8]) {
    let parts = match series {
        Value::Bytes(bytes) => bytes.split_first_chunk(),
        _ => None,
    };
    parts.map_or((NO_START, &[]), |(start, name)| {
        (i64::from_le_bytes(*start), name)
    })
}

/// The name of a record's series, and its reading. `None` if the record has no usable value.
fn reading_of<'s>(
    function: AggregateFunction,
    value: &Value<'_>,
    series: &'s Value<'_>,
    position: Position,
) -> Option<(&'s [u8], Reading)> {
    let (start, name) = start_and_name(series);
    let (provenance, name) = Provenance::split(name);
    let value = match function {
        AggregateFunction::Locf => (!value.is_null()).then(|| value.clone().into_owned())?,
        _ => value.to_number()?,
    };
    let is_finite = !matches!(value, Value::Double(number) if !number.is_finite());
    // In OpenTelemetry, a start time equal to the point's timestamp means an unknown start.
    let is_known = start < position.event_time;
    let reading = Reading {
        position,
        value,
        start: if is_known { start } else { NO_START },
        provenance,
    };
    is_finite.then_some((name, reading))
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
        #![proptest_config(test_scale::cases(256))]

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
        let most = READINGS_MAX.get() as i64;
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
