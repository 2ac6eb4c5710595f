//! The readings of one counter, ordered by [`Position`].
//!
//! A reading below its predecessor, or with another start, means that the counter started again at
//! zero. So the increase is the last reading minus the first, plus each reading that precedes a
//! reset. Nothing is extrapolated to the bounds of the window.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use streamgauge_common::codec::{CodecError, Reader, put_signed};
use streamgauge_common::decimal::Decimal;
use streamgauge_common::value::Value;

use crate::accumulator::histogram::Sample;
use crate::accumulator::provenance::Provenance;
use crate::accumulator::sorted::Subtotals;
use crate::accumulator::sum::Sum;
use crate::accumulator::{Position, kept};

/// The `start` of a reading whose counter has an unknown start time.
pub(super) const NO_START: i64 = i64::MIN;

#[derive(Debug, Clone, Default)]
pub(super) struct Series {
    pub readings: BTreeSet<Reading>,
    /// The sum of the readings that precede a reset. It is a double if any reading is.
    before_resets: Sum,
    /// The number of steps for which [`Reading::falls_to`] is true.
    falls: u32,
    /// The number of steps for which [`Reading::dips_to`] is true.
    dips: u32,
    /// True if the aggregate call identifies the replica that sent each reading.
    pub has_replicas: bool,
    /// The last reading before the window, and the step counts up to it. Both are set for each
    /// emit.
    pub origin: Option<Reading>,
    pub earlier: Steps,
}

/// One sample of a counter. Rows from one record share a position, and are ordered by value.
#[derive(Debug, Clone)]
pub struct Reading {
    pub position: Position,
    pub value: Value<'static>,
    pub start: i64,
    pub provenance: Provenance,
}

/// The total increase of a series, and the time that it spans.
pub(super) struct Growth {
    pub increase: Sum,
    pub elapsed_ms: i64,
    /// The mean time between two readings.
    pub step_ms: i64,
    /// The time of the last reading.
    pub end: i64,
}

/// A number of steps between readings, and how many of them are unexplained resets (`falls`).
#[derive(Debug, Clone, Copy, Default)]
pub struct Steps {
    pub count: u32,
    pub falls: u32,
}

impl Series {
    /// The memory of a series without readings. A B-tree node has room for eleven values.
    pub const BYTES: usize = size_of::<Series>() + 64 + 9 * size_of::<Reading>();

    /// Inserts a reading. Returns false if the series already contains it.
    pub fn insert(&mut self, reading: Reading) -> bool {
        self.has_replicas |= reading.provenance.replica != 0;
        let (previous, next) = match self.readings.last() {
            Some(last) if *last >= reading => (
                self.readings.range(..&reading).next_back(),
                self.readings.range(&reading..).next(),
            ),
            last => (last, None),
        };
        if next == Some(&reading) {
            return false;
        }
        if let Some(previous) = previous {
            match (
                previous.precedes_reset(next),
                previous.precedes_reset(Some(&reading)),
            ) {
                (false, true) => _ = self.before_resets.add(&previous.value),
                (true, false) => _ = self.before_resets.add(&negated(&previous.value)),
                _ => {}
            }
            self.falls += u32::from(previous.falls_to(Some(&reading)));
            self.falls -= u32::from(previous.falls_to(next));
            self.dips += u32::from(previous.dips_to(Some(&reading)));
            self.dips -= u32::from(previous.dips_to(next));
        }
        self.falls += u32::from(reading.falls_to(next));
        self.dips += u32::from(reading.dips_to(next));
        if reading.precedes_reset(next) {
            self.before_resets.add(&reading.value);
        } else if reading.is_double() {
            self.before_resets.add(&Value::Double(0.0));
        }
        self.readings.insert(reading)
    }

    /// Inserts a new reading, or removes an existing one. `resets` mirrors
    /// [`Series::before_resets`] in a form that supports subtraction, so all changes to the series
    /// must go through this method.
    pub fn change(&mut self, reading: Reading, resets: &mut Subtotals, is_removal: bool) {
        self.has_replicas |= reading.provenance.replica != 0;
        self.readings.remove(&reading);
        let previous = self.readings.range(..&reading).next_back();
        let next = self.readings.range(&reading..).next();
        // The steps into and out of the reading replace the one across it.
        let steps = [
            (previous, next, !is_removal),
            (previous, Some(&reading), is_removal),
            (Some(&reading), next, is_removal),
        ];
        for (from, to, is_removed) in steps {
            let Some(from) = from.filter(|from| from.precedes_reset(to)) else {
                continue;
            };
            resets.change(&from.value, is_removed);
            let sign = if is_removed { -1 } else { 1 };
            self.falls = (self.falls).saturating_add_signed(sign * i32::from(from.falls_to(to)));
            self.dips = (self.dips).saturating_add_signed(sign * i32::from(from.dips_to(to)));
        }
        if reading.is_double() {
            resets.change(&Value::Double(0.0), is_removal);
        }
        self.before_resets = resets.total();
        self.readings.extend((!is_removal).then_some(reading));
    }

    /// The series' increase, or `None` if there is no step. For `since`, see [`Series::zero`].
    pub fn growth(&self, since: i64) -> Option<Growth> {
        let origin = self.origin.clone().or_else(|| self.zero(since));
        (origin.is_some() || self.readings.len() > 1).then(|| self.growth_from(origin.as_ref()))?
    }

    pub fn growth_from(&self, origin: Option<&Reading>) -> Option<Growth> {
        let (first, last) = (self.readings.first()?, self.readings.last()?);
        let mut increase = self.before_resets.clone();
        increase.add(&last.value);
        let steps = self.steps(origin).count.max(1);
        let origin = origin.unwrap_or(first);
        if !origin.precedes_reset(Some(first)) {
            increase.add(&negated(&origin.value));
        }
        let elapsed_ms = (last.position.event_time).saturating_sub(origin.position.event_time);
        Some(Growth {
            increase,
            elapsed_ms,
            step_ms: elapsed_ms / i64::from(steps),
            end: last.position.event_time,
        })
    }

    /// The first reading, if there is no earlier reading or known zero to subtract from it.
    pub fn baseline(&self, since: i64) -> Option<&Reading> {
        let has_step = self.origin.is_some() || self.zero(since).is_some();
        self.readings.first().filter(|_| !has_step)
    }

    /// A synthetic zero reading at the counter's start, unless that is before `since`, from when
    /// the group has all its records. The first reading of an older counter may include any amount
    /// of growth from before the job began.
    pub fn zero(&self, since: i64) -> Option<Reading> {
        let Reading {
            start, provenance, ..
        } = *self.readings.first()?;
        (start != NO_START && start >= since).then(|| Reading {
            position: Position {
                event_time: start,
                ..Position::default()
            },
            value: Value::Int(0),
            start,
            provenance,
        })
    }

    /// Counts the steps and falls of the readings, including the step from `origin`.
    pub fn steps(&self, origin: Option<&Reading>) -> Steps {
        let falls_first = origin.is_some_and(|origin| origin.falls_to(self.readings.first()));
        Steps {
            count: self.readings.len().saturating_sub(1) as u32 + u32::from(origin.is_some()),
            falls: self.falls + u32::from(falls_first),
        }
    }

    /// True if the series has a fall in this window, and has recently had at least three, in at
    /// least an eighth of its steps. Restarts are seldom that frequent.
    pub fn falls_often(&self) -> bool {
        let own = self.steps(self.origin.as_ref());
        let all = own.after(self.earlier);
        own.falls > 0 && all.falls >= 3 && all.falls >= all.count.div_ceil(8)
    }

    pub fn has_dip(&self) -> bool {
        self.dips > 0 || (self.origin.as_ref()).is_some_and(|it| it.dips_to(self.readings.first()))
    }

    pub fn heap_bytes(&self) -> usize {
        // Ascending insertions leave the nodes of the tree about half full.
        self.readings.len() * size_of::<Reading>() * 2 + self.before_resets.heap_bytes()
    }
}

impl Steps {
    /// Adds the `earlier` counts, scaled down to under 64 steps so that old history decays.
    pub fn after(self, earlier: Steps) -> Steps {
        let divisor = earlier.count / 64 + 1;
        Steps {
            count: self.count + earlier.count / divisor,
            falls: self.falls.saturating_add(earlier.falls / divisor),
        }
    }
}

impl Reading {
    pub fn precedes_reset(&self, next: Option<&Reading>) -> bool {
        next.is_some_and(|next| {
            self.cmp_starts(next).is_ne() || next.value.total_cmp(&self.value).is_lt()
        })
    }

    /// True for a reset that neither a later start nor another replica explains.
    fn falls_to(&self, next: Option<&Reading>) -> bool {
        self.precedes_reset(next)
            && next.is_some_and(|next| {
                self.cmp_starts(next).is_ge() && self.provenance.replica == next.provenance.replica
            })
    }

    /// True for a fall by less than a tenth, which suggests rounding or disorder.
    fn dips_to(&self, next: Option<&Reading>) -> bool {
        self.falls_to(next)
            && next.and_then(|it| it.value.to_f64()) > self.value.to_f64().map(|it| it * 0.9)
    }

    /// Compares the start times. An unknown start is equal to any other.
    pub fn cmp_starts(&self, other: &Reading) -> Ordering {
        match self.start.min(other.start) {
            NO_START => Ordering::Equal,
            _ => self.start.cmp(&other.start),
        }
    }

    /// The reading's value as a double. For a histogram, its number of observations.
    pub fn count(&self) -> f64 {
        let count = match &self.value {
            Value::Bytes(sample) => Sample::count_of(sample),
            number => number.to_f64(),
        };
        count.unwrap_or(0.0)
    }

    fn is_double(&self) -> bool {
        matches!(self.value, Value::Double(_))
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        self.position.encode(out);
        self.provenance.encode(out);
        kept::encode(Some(&self.value), out);
        // Subtract `NO_START`, so that an unknown start is encoded as 0, in one byte.
        put_signed(out, self.start.wrapping_sub(NO_START));
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Reading, CodecError> {
        Ok(Reading {
            position: Position::decode(reader)?,
            provenance: Provenance::decode(reader)?,
            value: kept::decode(reader)?.unwrap_or(Value::Null),
            start: reader.signed()?.wrapping_add(NO_START),
        })
    }
}

impl Ord for Reading {
    fn cmp(&self, other: &Reading) -> Ordering {
        (self.position.cmp(&other.position))
            .then_with(|| self.value.total_cmp(&other.value))
            .then_with(|| self.is_double().cmp(&other.is_double()))
            .then(self.start.cmp(&other.start))
            .then(self.provenance.cmp(&other.provenance))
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
