//! `histogram_increase`: a counter whose readings are histograms.
//!
//! A series is identified by its point's fields and its start time. So a restarted sender begins a
//! new series, and processes that differ only in their start stay separate. Each `le` series of a
//! Prometheus histogram is a series too, because its records arrive separately. The buckets are
//! reassembled when the result is computed.
//!
//! ```text
//! name of a series   the call's names | series of the point | start i64 LE | kind u8 | le f64 LE
//! ```

use streamgauge_common::testing::Knob;
use streamgauge_common::value::Value;

use super::identity::Appearances;
use super::series::{NO_START, Reading, Series};
use super::{Counter, start_and_name};
use crate::accumulator::Position;
use crate::accumulator::histogram::{
    BUCKETS_MAX, Buckets, Explicit, Histogram, Kind, Point, Sample, TOO_MANY, Total,
};

const LACKS_INFINITY: &str = "the histograms lack their bucket le=\"+Inf\": select all buckets";
const TOO_MANY_BOUNDS: &str = "the histograms have more than 4096 values of le: use fewer buckets";
const BOUNDS_MAX: Knob<usize> = Knob {
    production: BUCKETS_MAX,
    test: 100,
};

/// The samples of all `le` series of a histogram at one time.
struct Scrape {
    /// The `+Inf` bucket.
    all: Histogram,
    /// The other bounds in ascending order, each with its count.
    up_to: Vec<(f64, f64)>,
    /// The histogram's highest bound between two resets, even if this scrape lacks it.
    last_bound: Option<f64>,
    /// True for the synthetic all-zero scrape at the histogram's start.
    is_start: bool,
}

impl Counter {
    pub(super) fn add_point(&mut self, value: &Value<'_>, series: &Value<'_>, position: Position) {
        let (Some(point), (_, names)) = (Point::of(value), start_and_name(series)) else {
            return;
        };
        if point.kind == Kind::Delta {
            if let Some(deltas) = self.deltas.as_mut().filter(|_| !self.has_overflowed) {
                deltas.add(value, names);
            }
            return;
        }
        let start = point.start_ms.unwrap_or(NO_START);
        let (kind, le) = ([point.kind as u8], point.le.to_le_bytes());
        let name = [names, &point.series, &start.to_le_bytes(), &kind, &le].concat();
        // In OpenTelemetry, a start time equal to the point's timestamp means an unknown start.
        let time = Sample::time_of(point.sample).unwrap_or(i64::MAX);
        let is_known = start < time.min(position.event_time);
        let reading = Reading {
            position,
            value: Value::Bytes(point.sample.to_vec().into()),
            start: if is_known { start } else { NO_START },
            provenance: point.provenance,
        };
        self.insert(&name, reading);
    }

    /// Sums the increases between readings, and the delta histograms. `Err` has a reason and a
    /// hint.
    pub fn histogram(&self) -> Result<Total, &'static str> {
        let deltas = self.deltas.as_ref().filter(|_| !self.has_overflowed);
        let mut total = deltas.ok_or(TOO_MANY)?.total()?;
        let since = self.times.map_or(i64::MAX, |times| times.first);
        let all = self.series.iter().filter_map(|(name, series)| {
            let (histogram, le) = name.split_last_chunk()?;
            Some((histogram, f64::from_le_bytes(*le), &**series))
        });
        let (appearances, mut lacks_infinity) = (Appearances::of(self), false);
        for group in Vec::from_iter(all).chunk_by_mut(|one, next| one.0 == next.0) {
            group.sort_by(|one, other| one.1.total_cmp(&other.1));
            let Some(((name, le, last), others)) = group.split_last() else {
                continue;
            };
            if others.len() > BOUNDS_MAX.get() {
                return Err(TOO_MANY_BOUNDS);
            }
            let mut samples = last.of_one_replica_at_a_time().samples(since);
            let first_time = |it: &Series| it.baseline(since).map(|it| it.position.event_time);
            if appearances.was_absent(last)
                && others.iter().all(|it| first_time(it.2) >= first_time(last))
            {
                samples.insert(0, (i64::MIN, None));
            }
            if name.last() != Some(&(Kind::Bucket as u8)) {
                add_steps(&samples, &mut total)?;
            } else if *le == f64::INFINITY {
                let others = others.iter().map(|it| (it.1, it.2.samples(since)));
                let mut scrapes = scrapes(samples, &Vec::from_iter(others));
                let name = [*name, &le.to_le_bytes()[..]].concat();
                let known = self.last_bounds.get(name.as_slice()).and_then(|it| it.le);
                share_last_bounds(&mut scrapes, known);
                let scrapes = without_incomplete(&scrapes, self.linked_since.is_some());
                add_scrapes(&scrapes, &mut total)?;
            } else if last.readings.len() > 2 {
                return Err(LACKS_INFINITY);
            } else {
                // The `+Inf` sample may only be late. A later step then counts these observations.
                lacks_infinity |= samples.len() > 1;
            }
        }
        match lacks_infinity && total.is_empty() {
            true => Err(LACKS_INFINITY),
            false => Ok(total),
        }
    }
}

/// Sets each scrape's `last_bound` to the highest one among the scrapes between the same two
/// resets. `known` is the highest bound from before the first scrape.
fn share_last_bounds(scrapes: &mut [Scrape], mut known: Option<f64>) {
    for run in scrapes.chunk_by_mut(|one, next| one.all.count() <= next.all.count()) {
        let bounds = run.iter().filter_map(|it| it.last_bound);
        let last_bound = bounds.chain(known.take()).reduce(f64::max);
        run.iter_mut().for_each(|it| it.last_bound = last_bound);
    }
}

/// A time, and the histogram at that time. `None` stands for the zeros at a series' start.
type Timed = (i64, Option<Histogram>);

impl Series {
    /// The samples of the origin and the readings, sorted by the sender's timestamps. For `since`,
    /// see [`Series::zero`].
    fn samples(&self, since: i64) -> Vec<Timed> {
        let timed = |reading: &Reading| {
            let sample = match &reading.value {
                Value::Bytes(bytes) => Sample::of(bytes),
                _ => None,
            };
            let time = sample.as_ref().and_then(|it| it.time_ms);
            let time = time.unwrap_or(reading.position.event_time);
            (time, sample.map(|it| it.histogram))
        };
        let origin = self.origin.clone().or_else(|| self.zero(since));
        let origin = origin.as_ref().map(timed);
        let mut samples = Vec::from_iter(self.readings.iter().map(timed));
        samples.retain(|it| origin.as_ref().is_none_or(|origin| origin.0 <= it.0));
        let count = |it: &Timed| it.1.as_ref().map_or(0.0, Histogram::count);
        samples
            .sort_by(|one, other| (one.0.cmp(&other.0)).then(count(one).total_cmp(&count(other))));
        // Drop duplicate samples, which must not count as a step.
        samples.dedup();
        origin.into_iter().chain(samples).collect()
    }
}

fn add_steps(samples: &[Timed], total: &mut Total) -> Result<(), &'static str> {
    for ((_, earlier), (_, later)) in samples.iter().zip(samples.iter().skip(1)) {
        if let Some(later) = later {
            let step = earlier.as_ref().and_then(|earlier| later.since(earlier));
            total.add(step.unwrap_or_else(|| later.clone()))?;
        }
    }
    Ok(())
}

/// Builds a [`Scrape`] for each time at which the `+Inf` bucket has a sample.
fn scrapes(mut infinite: Vec<Timed>, others: &[(f64, Vec<Timed>)]) -> Vec<Scrape> {
    infinite.dedup_by_key(|it| it.0);
    let scrape = |(time, all): Timed| {
        let up_to = others.iter().filter_map(|(le, samples)| {
            let found = samples.get(samples.partition_point(|it| it.0 < time));
            let (_, sample) = found.filter(|it| it.0 == time)?;
            Some((*le, sample.as_ref().map_or(0.0, Histogram::count)))
        });
        let up_to = Vec::from_iter(up_to);
        Scrape {
            last_bound: up_to.last().map(|it| it.0),
            is_start: all.is_none(),
            all: all.unwrap_or_else(|| Histogram::of_count(String::new(), None, 0.0)),
            up_to,
        }
    };
    infinite.into_iter().map(scrape).collect()
}

/// Drops the scrapes with fewer buckets than their neighbours, so that one step spans them.
/// `keeps_ends` keeps the first and the last scrape, where steps across windows begin and end.
fn without_incomplete(scrapes: &[Scrape], keeps_ends: bool) -> Vec<&Scrape> {
    let is_kept = |(at, scrape): &(usize, &Scrape)| {
        let before = at.checked_sub(1).and_then(|at| scrapes.get(at));
        let mut neighbours = [before, scrapes.get(at + 1)].into_iter().flatten();
        let has_more = |other: &Scrape| other.up_to.len() > scrape.up_to.len();
        scrape.is_start || keeps_ends && neighbours.clone().count() < 2 || !neighbours.all(has_more)
    };
    Vec::from_iter(scrapes.iter().enumerate().filter(is_kept).map(|it| it.1))
}

fn add_scrapes(scrapes: &[&Scrape], total: &mut Total) -> Result<(), &'static str> {
    let mut pairs = scrapes.iter().zip(scrapes.iter().skip(1));
    pairs.try_for_each(|(earlier, later)| total.add(later.since(earlier)))
}

impl Scrape {
    /// The observations since `earlier`, with the bounds that both scrapes have. A decrease in any
    /// bucket counts as a reset of all buckets.
    fn since(&self, earlier: &Scrape) -> Histogram {
        let grown = self.up_to.iter().filter_map(|(le, count)| {
            let at = earlier.up_to.binary_search_by(|it| it.0.total_cmp(le));
            Some((*le, count - earlier.up_to.get(at.ok()?)?.1))
        });
        let (mut up_to, mut count) = (
            Vec::from_iter(grown),
            self.all.count() - earlier.all.count(),
        );
        if earlier.is_start || count < 0.0 || up_to.iter().any(|it| it.1 < 0.0) {
            (up_to, count) = (self.up_to.clone(), self.all.count());
        }
        if (up_to.last()).is_some_and(|it| Some(it.0) < self.last_bound && it.1 < count) {
            // Drop the bounds, or the missing buckets' observations would count as the last bound.
            up_to.clear();
        }
        Histogram {
            buckets: Buckets::Explicit(Explicit::of_cumulative(&up_to, count)),
            ..self.all.clone()
        }
    }
}
