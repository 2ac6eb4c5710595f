//! The step from a series' last reading before a window to its first one in it.
//!
//! A group keeps its records in *pieces*: panes, parts of sessions, or single rows. Before a window
//! is emitted, each series' previous reading is searched for in the earlier pieces, and then in the
//! [`LastReadings`] of the pieces that the group has dropped.
//!
//! A step counts only if it spans no more than the [horizon](horizon_ms). That is decided by event
//! times, so a result does not depend on when a series' state is dropped.
//!
//! ```text
//! count, each: 0, or 1 | first signed | last signed
//!              | count, each series: name bytes | reading | steps unsigned | falls unsigned
//! ```

use std::collections::BTreeMap;

use streamgauge_common::codec::{
    CodecError, Reader, put_bool, put_bytes, put_signed, put_unsigned,
};

use super::bounds::{LastBound, before_reset, finite_buckets, is_infinite, scraped};
use super::held::Held;
use super::series::{NO_START, Reading, Series, Steps};
use super::{Counter, Times};
use crate::accumulator::Accumulator;
use crate::window::{Window, WindowAssigner};

const HOUR_MS: i64 = 3_600_000;
/// The shortest horizon, which is long enough for daily readings.
const HORIZON_MS_MIN: i64 = 48 * HOUR_MS;
/// The period after a group's first record whose scrapes may not prove that a series was absent.
pub(super) const FIRST_SCRAPES_MS: i64 = 130_000;

/// The memory of a series, excluding its name, in a B-tree that is two thirds full.
const SERIES_BYTES: usize = size_of::<(Box<[u8]>, (Reading, Steps))>() * 3 / 2 + 16;

/// The longest time from a series' previous reading to its first one in a window for which the
/// increase still counts. `None` if it never counts: readings in the gaps between windows do not
/// reach merge, and a join repeats a reading in overlapping windows.
pub fn horizon_ms(windows: &WindowAssigner) -> Option<i64> {
    let has_gaps =
        (windows.next_ending_after(0)).is_some_and(|it| windows.pane_at(it.start() - 1).is_none());
    let has_steps = !has_gaps && !matches!(windows, WindowAssigner::Steps(_));
    has_steps.then(|| windows.reach_ms().saturating_mul(2).max(HORIZON_MS_MIN))
}

/// How far before a window of length `reach_ms` to look for the previous readings. The minimum is a
/// little over an hour, to cover hourly readings.
pub fn look_back_ms(reach_ms: i64) -> i64 {
    reach_ms
        .saturating_mul(2)
        .clamp(65 * 60_000, HORIZON_MS_MIN)
}

/// For each counter among a group's aggregates: the last reading of each series. It stays empty for
/// jobs without counters, and with the legacy planner.
#[derive(Debug, Default)]
pub struct LastReadings(Vec<Last>);

#[derive(Debug, Default)]
struct Last {
    /// The latest time range in which consecutive records are at most the horizon apart.
    times: Option<Times>,
    series: BTreeMap<Box<[u8]>, (Reading, Steps)>,
    bytes: usize,
}

impl LastReadings {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Saves the last readings of a piece that the group drops, or of a late row of such a piece.
    #[inline]
    pub fn keep(&mut self, piece: &[Accumulator], windows: &WindowAssigner) {
        let Some(horizon_ms) = horizon_for(piece, windows) else {
            return;
        };
        self.0.resize_with(counters(piece).count(), Last::default);
        for (last, counter) in self.0.iter_mut().zip(counters(piece)) {
            last.keep(counter, horizon_ms);
        }
    }

    /// Links each series of a window to its last reading before the window. `earlier` yields the
    /// group's remaining pieces before the window, the latest first. From `complete_from` on, no
    /// source record is missing, so a series that started since then and has no earlier reading is
    /// new.
    #[inline]
    pub fn link<P: AsRef<[Accumulator]>>(
        &self,
        (window, total): (Window, &mut [Accumulator]),
        earlier: impl Iterator<Item = P>,
        windows: &WindowAssigner,
        complete_from: Option<i64>,
    ) {
        // `locf` and `time_weighted_avg` carry a reading into windows without records too.
        let holds = || counters(total).any(|it| it.function.holds_readings());
        let horizon =
            horizon_for(total, windows).or_else(|| holds().then(|| horizon_ms(windows))?);
        let Some(horizon_ms) = horizon else {
            return;
        };
        let searches = total.iter_mut().filter_map(|it| match it {
            Accumulator::Counter(counter) => Some(counter),
            _ => None,
        });
        let searches = searches
            .enumerate()
            .map(|(at, counter)| Search::new(counter, self.0.get(at), window, horizon_ms));
        let mut searches = Vec::from_iter(searches);
        for piece in earlier {
            for (search, counter) in searches.iter_mut().zip(counters(piece.as_ref())) {
                // A piece that overflowed has dropped its readings, so treat its times as unknown.
                let times = counter.times.filter(|_| !counter.has_overflowed);
                search.look(times, &counter.series, |series| series.readings.last());
                for (name, bound) in search.last_bounds.iter_mut() {
                    let own = counter.series.get(name).into_iter();
                    let own = own.flat_map(|series| series.readings.iter().rev());
                    bound.look(name, own, &counter.series, |series| series.readings.last());
                }
            }
            if searches.iter().all(Search::is_done) {
                break;
            }
        }
        for (search, last) in searches.iter_mut().zip(&self.0) {
            search.look(last.times, &last.series, |(reading, _)| Some(reading));
            for (name, bound) in search.last_bounds.iter_mut() {
                let own = last.series.get(name).map(|it| &it.0).into_iter();
                bound.look(name, own, &last.series, |(reading, _)| Some(reading));
            }
        }
        searches.into_iter().for_each(|it| it.finish(complete_from));
    }

    /// The watermark from which no new window can need these readings. It is rounded up to the
    /// hour, so that it seldom changes for an active group.
    #[inline]
    pub fn expiry(&self, windows: &WindowAssigner) -> Option<i64> {
        let times = self.0.iter().filter_map(|last| last.times);
        let last = times.map(|times| times.last).max()?;
        let kept_ms = horizon_ms(windows)?.saturating_add(windows.reach_ms());
        let time = last.saturating_add(kept_ms);
        Some(time.saturating_add(HOUR_MS - time.rem_euclid(HOUR_MS)))
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        let bytes = self.0.iter().map(|last| size_of::<Last>() + last.bytes);
        bytes.sum()
    }

    /// Encodes the readings. Writes nothing if there are none, so they must come last in a state.
    pub fn encode(&self, out: &mut Vec<u8>) {
        if self.is_empty() {
            return;
        }
        put_unsigned(out, self.0.len() as u64);
        for last in &self.0 {
            put_bool(out, last.times.is_some());
            let Some(times) = last.times else { continue };
            put_signed(out, times.first);
            put_signed(out, times.last);
            put_unsigned(out, last.series.len() as u64);
            for (name, (reading, steps)) in &last.series {
                put_bytes(out, name);
                reading.encode(out);
                put_unsigned(out, steps.count.into());
                put_unsigned(out, steps.falls.into());
            }
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<LastReadings, CodecError> {
        let count = if reader.is_empty() {
            0
        } else {
            reader.count()?
        };
        let all = (0..count).map(|_| Last::decode(reader));
        all.collect::<Result<_, _>>().map(LastReadings)
    }
}

/// Returns the keys of the pieces whose counter results may change when `row` is added or removed.
/// `later` yields the row's own piece and the following ones, in time order.
pub fn successors<T, P: AsRef<[Accumulator]>>(
    row: &[Accumulator],
    later: impl Iterator<Item = (T, P)>,
) -> Vec<T> {
    successors_of(row, later, true)
}

/// Like [`successors`]. If `may_be_first` is false, the group is known to have records just before
/// the row, so the row does not affect series that start later.
pub fn successors_of<T, P: AsRef<[Accumulator]>>(
    row: &[Accumulator],
    later: impl Iterator<Item = (T, P)>,
    may_be_first: bool,
) -> Vec<T> {
    let open = counters(row).filter_map(|it| Some((it, it.times?, Vec::from_iter(&it.series))));
    let (mut open, mut found) = (Vec::from_iter(open), Vec::new());
    if open.is_empty() {
        return found;
    }
    let all = open.iter().flat_map(|it| &it.2);
    let mut readings = all.filter_map(|it| it.1.readings.first());
    let may_show_absence = may_be_first && readings.any(|it| it.provenance.family != 0);
    let mut next_time = None;
    for (place, piece) in later {
        let (mut follows, mut is_over) = (false, true);
        for ((own, times, series), later) in open.iter_mut().zip(counters(piece.as_ref())) {
            let count = series.len();
            series.retain(|(name, series)| {
                let next = later.series.get(*name).and_then(|it| it.readings.last());
                next <= series.readings.last()
            });
            follows |= count > 0 && own.function.holds_readings();
            // The row may also prove that the group had records when a later series started.
            follows |= series.len() < count || later.latest_start >= times.first;
            let has_starts = own.latest_start.max(later.latest_start) != NO_START;
            is_over &= series.is_empty() && !(may_be_first && has_starts);
            if let Some(time) = later.times.map(|it| it.first).filter(|_| may_show_absence)
                && (time <= times.last
                    || time.saturating_sub(*next_time.get_or_insert(time)) <= FIRST_SCRAPES_MS)
            {
                (follows, is_over) = (true, false);
            }
        }
        found.extend(follows.then_some(place));
        if is_over {
            break;
        }
    }
    found
}

fn counters(accumulators: &[Accumulator]) -> impl Iterator<Item = &Counter> {
    accumulators.iter().filter_map(|it| match it {
        Accumulator::Counter(counter) => Some(&**counter),
        _ => None,
    })
}

/// The [`horizon_ms`], or `None` if no counter uses readings from before its window.
#[inline]
fn horizon_for(accumulators: &[Accumulator], windows: &WindowAssigner) -> Option<i64> {
    counters(accumulators).next()?.times?;
    horizon_ms(windows)
}

impl Last {
    fn keep(&mut self, piece: &Counter, horizon_ms: i64) {
        let Some(times) = piece.times.filter(|_| !piece.has_overflowed) else {
            self.forget_until(piece.times.map_or(i64::MAX, |it| it.last));
            return;
        };
        let known = self.times.unwrap_or(times);
        let gap_ms = times
            .first
            .max(known.first)
            .saturating_sub(times.last.min(known.last));
        self.times = Some(Times {
            first: match gap_ms > horizon_ms {
                true => known.first.max(times.first),
                false => known.first.min(times.first),
            },
            last: known.last.max(times.last),
        });
        let mut resets = Vec::new();
        for (name, series) in &piece.series {
            let Some(last) = series.readings.last() else {
                continue;
            };
            if piece.deltas.is_some() && is_infinite(name) {
                let known = self.series.get(name).map(|it| &it.0);
                let newer = series
                    .readings
                    .iter()
                    .rev()
                    .take_while(|it| Some(*it) > known);
                let earlier = newer.chain(known).skip(1);
                resets.extend(before_reset(last, earlier).map(|time| (name, time)));
            }
            match self.series.get_mut(name) {
                Some((known, steps)) if *known < *last => {
                    *steps = series.steps(Some(known)).after(*steps);
                    self.bytes += last.value.payload_bytes();
                    self.bytes -= known.value.payload_bytes();
                    known.clone_from(last);
                }
                Some(_) => {}
                None => self.insert(name, last.clone(), series.steps(None)),
            }
        }
        for (name, time) in resets {
            self.forget_buckets(name, time);
        }
        // Expire series once per hour of event time: a pass per piece is too slow for short panes.
        if times.last.div_euclid(HOUR_MS) > known.last.div_euclid(HOUR_MS) {
            self.forget_series_before(times.last.saturating_sub(horizon_ms));
        }
    }

    /// Drops the saved readings and the time range up to and including `time`.
    fn forget_until(&mut self, time: i64) {
        match self.times.as_mut().filter(|known| known.last > time) {
            Some(known) => {
                known.first = known.first.max(time + 1);
                self.forget_series_before(time + 1);
            }
            None => *self = Last::default(),
        }
    }

    fn forget_series_before(&mut self, time: i64) {
        self.series.retain(|name, (reading, _)| {
            let is_kept = reading.position.event_time >= time;
            if !is_kept {
                self.bytes -= name.len() + SERIES_BYTES + reading.value.payload_bytes();
            }
            is_kept
        });
    }

    /// Drops the finite buckets of the `+Inf` series `name` that have no sample after `time`,
    /// because a restarted sender may use other bounds.
    fn forget_buckets(&mut self, name: &[u8], time: i64) {
        let ended = finite_buckets(name, &self.series).filter(|it| scraped(&it.2.0) <= time);
        for name in Vec::from_iter(ended.map(|it| it.0.to_vec())) {
            if let Some((reading, _)) = self.series.remove(name.as_slice()) {
                self.bytes -= name.len() + SERIES_BYTES + reading.value.payload_bytes();
            }
        }
    }

    fn insert(&mut self, name: &[u8], reading: Reading, steps: Steps) {
        self.bytes += name.len() + SERIES_BYTES + reading.value.payload_bytes();
        self.series.insert(name.into(), (reading, steps));
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Last, CodecError> {
        let mut decoded = Last::default();
        if !reader.bool()? {
            return Ok(decoded);
        }
        let (first, last) = (reader.signed()?, reader.signed()?);
        decoded.times = Some(Times { first, last });
        for _ in 0..reader.count()? {
            let (name, reading) = (reader.bytes()?, Reading::decode(reader)?);
            let (count, falls) = (reader.unsigned32()?, reader.unsigned32()?);
            decoded.insert(name, reading, Steps { count, falls });
        }
        Ok(decoded)
    }
}

/// A backward search from a window for the previous reading of each series of one counter.
struct Search<'c> {
    /// The series whose previous reading has not been found yet.
    open: Vec<(&'c [u8], &'c mut Series)>,
    last_bounds: &'c mut BTreeMap<Box<[u8]>, LastBound>,
    held: Option<&'c mut Held>,
    /// `first` is the window's first event time, and `since` the earliest one searched so far.
    first: i64,
    since: &'c mut i64,
    horizon_ms: i64,
    is_over: bool,
}

impl<'c> Search<'c> {
    fn new(
        counter: &'c mut Counter,
        last: Option<&Last>,
        window: Window,
        horizon_ms: i64,
    ) -> Search<'c> {
        let first = counter.times.map_or(i64::MAX, |times| times.first);
        let holds = counter.function.holds_readings();
        counter.held = holds.then(|| Box::new(Held::new(window, horizon_ms)));
        if counter.deltas.is_some() {
            let infinite = counter.series.iter().filter(|(name, _)| is_infinite(name));
            let bounds = infinite.filter_map(|(name, series)| {
                let bound = LastBound::new(series.readings.first()?, horizon_ms);
                Some((name.clone(), bound))
            });
            counter.last_bounds = bounds.collect();
        }
        let open = counter.series.iter_mut().map(|(name, series)| {
            let known = last.and_then(|last| last.series.get(name));
            series.origin = None;
            series.earlier = known.map_or_else(Steps::default, |(_, steps)| *steps);
            (&**name, &mut **series)
        });
        Search {
            open: open.filter(|_| !holds).collect(),
            held: counter.held.as_deref_mut(),
            last_bounds: &mut counter.last_bounds,
            first,
            since: counter.linked_since.insert(first),
            horizon_ms,
            is_over: false,
        }
    }

    fn look<S>(
        &mut self,
        times: Option<Times>,
        piece: &BTreeMap<Box<[u8]>, S>,
        last_of: fn(&S) -> Option<&Reading>,
    ) {
        if let Some(held) = &mut self.held {
            held.look(times, piece.values().next().and_then(last_of));
            self.is_over = held.is_final;
            return;
        }
        let horizon_ms = self.horizon_ms;
        let is_near = |times: &Times| self.since.saturating_sub(times.last) <= horizon_ms;
        let Some(times) = times.filter(|times| !self.is_over && is_near(times)) else {
            self.is_over = true;
            return;
        };
        *self.since = times.first.min(*self.since);
        self.open.retain_mut(|(name, series)| {
            !series.follow(piece.get(*name).and_then(last_of).cloned(), horizon_ms)
        });
        self.is_over = self.open.is_empty() || self.first.saturating_sub(*self.since) > horizon_ms;
    }

    fn is_done(&self) -> bool {
        self.is_over && self.last_bounds.values().all(LastBound::is_final)
    }

    fn finish(self, complete_from: Option<i64>) {
        let since = complete_from.map_or(*self.since, |it| it.min(*self.since));
        for (_, series) in self.open {
            series.follow(series.zero(since), self.horizon_ms);
        }
    }
}

impl Series {
    /// Sets `origin` as the previous reading if it is within the horizon. Returns true if it was
    /// set.
    fn follow(&mut self, origin: Option<Reading>, horizon_ms: i64) -> bool {
        let first = self.readings.first();
        self.origin = origin.filter(|origin| {
            let step_ms = |first: &Reading| {
                (first.position.event_time).saturating_sub(origin.position.event_time)
            };
            first.is_some_and(|first| (1..=horizon_ms).contains(&step_ms(first)))
        });
        self.origin.is_some()
    }
}
