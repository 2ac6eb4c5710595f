//! Time intervals, and the times at which they mute a route.

use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, Mutex, PoisonError};

use jiff::Timestamp;
use jiff::tz::TimeZone;

pub const DAY_MINUTES: i32 = 24 * 60;
/// The maximum number of interval boundaries and midnights that one search for the end of a mute
/// period visits. For a longer period, a later search continues from there.
const EDGES_MAX: usize = 128;

/// A route's `mute_time_intervals` and `active_time_intervals`.
#[derive(Debug, Default)]
pub struct Schedule {
    mute: Vec<Arc<Named>>,
    active: Vec<Arc<Named>>,
    /// The last mute period found. It is cached because all alerts and groups of the route query
    /// it.
    known: Mutex<Range<i64>>,
}

/// A named time interval: the union of `intervals`.
#[derive(Debug)]
pub struct Named {
    pub name: String,
    pub intervals: Vec<Interval>,
}

/// A recurring time interval. A time is in it if it matches a range in every non-empty list.
#[derive(Debug)]
pub struct Interval {
    /// Times of day, in minutes after midnight.
    pub times: Vec<Range<i32>>,
    /// Sunday is 0.
    pub weekdays: Vec<RangeInclusive<i32>>,
    /// Negative days count from the end of the month, so `-1` is the last day.
    pub days_of_month: Vec<RangeInclusive<i32>>,
    pub months: Vec<RangeInclusive<i32>>,
    pub years: Vec<RangeInclusive<i32>>,
    pub location: TimeZone,
}

impl Schedule {
    pub fn new(mute: Vec<Arc<Named>>, active: Vec<Arc<Named>>) -> Schedule {
        let known = Mutex::default();
        Schedule {
            mute,
            active,
            known,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.mute.is_empty() && self.active.is_empty()
    }

    pub fn is_muted(&self, at_ms: i64) -> bool {
        let contains = |named: &Arc<Named>| named.contains(at_ms);
        self.mute.iter().any(contains)
            || !self.active.is_empty() && !self.active.iter().any(contains)
    }

    /// Returns the names of the intervals that mute the route at `at_ms`: the mute intervals that
    /// contain the time, or else all active intervals if none of them contains it.
    pub fn muted_by(&self, at_ms: i64) -> Vec<String> {
        let mut muting = Vec::from_iter(self.mute.iter().filter(|named| named.contains(at_ms)));
        if muting.is_empty() && self.is_muted(at_ms) {
            muting.extend(&self.active);
        }
        muting.iter().map(|named| named.name.clone()).collect()
    }

    /// Returns a human-readable reason why the route is muted.
    pub fn reason(&self, at_ms: i64) -> String {
        let names = self.muted_by(at_ms).join(", ");
        match self.mute.iter().any(|named| named.contains(at_ms)) {
            true => format!("muted by {names}"),
            false => format!("muted outside {names}"),
        }
    }

    /// Returns the end of the mute period that contains `at_ms`, or `None` if the route is not
    /// muted. If the search reaches [`EDGES_MAX`] first, returns the time at which it stopped.
    pub fn muted_until(&self, at_ms: i64) -> Option<i64> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if !known.contains(&at_ms) {
            *known = at_ms..self.search(at_ms, i64::MAX)?;
        }
        Some(known.end)
    }

    pub fn is_muted_throughout(&self, from_ms: i64, to_ms: i64) -> bool {
        self.search(from_ms, to_ms) >= Some(to_ms)
    }

    /// Like [`Schedule::muted_until`], but stops once it has passed `to_ms`.
    fn search(&self, from_ms: i64, to_ms: i64) -> Option<i64> {
        let mut at_ms = from_ms;
        for _ in 0..EDGES_MAX {
            if at_ms > to_ms || !self.is_muted(at_ms) {
                break;
            }
            let named = self.mute.iter().chain(&self.active);
            let intervals = named.flat_map(|named| &named.intervals);
            let edges = intervals.filter_map(|interval| interval.next_edge(at_ms));
            at_ms = edges.min().unwrap_or(i64::MAX);
        }
        (at_ms > from_ms).then_some(at_ms)
    }
}

impl Named {
    fn contains(&self, at_ms: i64) -> bool {
        let at = Timestamp::from_millisecond(at_ms);
        at.is_ok_and(|at| self.intervals.iter().any(|it| it.contains(at)))
    }
}

impl Interval {
    fn contains(&self, at: Timestamp) -> bool {
        let local = self.location.to_datetime(at);
        let has = |ranges: &[RangeInclusive<i32>], value: i32| {
            ranges.is_empty() || ranges.iter().any(|range| range.contains(&value))
        };
        let minute = i32::from(local.hour()) * 60 + i32::from(local.minute());
        let day = |written: &i32| match *written < 0 {
            true => i32::from(local.days_in_month()) + 1 + written,
            false => *written,
        };
        let days = self.days_of_month.iter();
        let days = Vec::from_iter(days.map(|range| day(range.start())..=day(range.end())));
        (self.times.is_empty() || self.times.iter().any(|range| range.contains(&minute)))
            && has(
                &self.weekdays,
                local.weekday().to_sunday_zero_offset().into(),
            )
            && has(&days, local.day().into())
            && has(&self.months, local.month().into())
            && has(&self.years, local.year().into())
    }

    /// The next time at which [`Interval::contains`] can change: an edge of `times`, midnight, or a
    /// change of the zone's offset.
    fn next_edge(&self, after_ms: i64) -> Option<i64> {
        let after = Timestamp::from_millisecond(after_ms).ok()?;
        let offset_ms = i64::from(self.location.to_offset(after).seconds()) * 1_000;
        let in_ms = |minutes: i32| i64::from(minutes) * 60_000;
        let of_day_ms = (after_ms + offset_ms).rem_euclid(in_ms(DAY_MINUTES));
        let edges = self.times.iter().flat_map(|range| [range.start, range.end]);
        let edges = edges.chain([DAY_MINUTES]).map(in_ms);
        let edge_ms = after_ms - of_day_ms + edges.filter(|it| *it > of_day_ms).min()?;
        let transitions = self.location.following(after);
        let mut transitions = transitions.map(|it| it.timestamp().as_millisecond());
        let transition_ms = transitions.find(|at_ms| *at_ms > after_ms);
        Some(edge_ms.min(transition_ms.unwrap_or(edge_ms)))
    }
}
