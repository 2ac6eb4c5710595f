//! Counters whose series do not map one to one to what is counted: several replicas report one
//! series, one series replaces another, or a series appears only with its first event.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::Counter;
use super::last::FIRST_SCRAPES_MS;
use super::series::{Growth, Reading, Series};

/// A job may start reading in the middle of a scrape. So a scrape within this time of a group's
/// first record does not prove that a series was absent.
const PARTIAL_SCRAPE_MS: i64 = 10_000;
/// A series whose first value implies a higher rate since the previous scrape is treated as an old
/// series whose earlier readings the job has not read.
const NEW_PER_SECOND_MAX: f64 = 1_000.0;

impl Series {
    /// The series without interleaved replicas: it follows one replica up to its last reading, then
    /// the one that reports next. Replicas' clocks differ, so interleaved readings would look like
    /// resets. The last reading is kept if possible, because the step into the next window begins
    /// there.
    pub(super) fn of_one_replica_at_a_time(&self) -> Cow<'_, Series> {
        if !self.has_replicas {
            return Cow::Borrowed(self);
        }
        let all = || self.origin.iter().chain(&self.readings).enumerate();
        let mut last_of = BTreeMap::new();
        last_of.extend(all().map(|(at, it)| (it.provenance.replica, at)));
        if last_of.len() == 1 {
            return Cow::Borrowed(self);
        }
        let mut kept: Vec<&Reading> = Vec::new();
        for (at, reading) in all() {
            let followed = kept.last().unwrap_or(&reading).provenance.replica;
            if followed != reading.provenance.replica && last_of.get(&followed) > Some(&at) {
                continue;
            }
            let behind = kept.iter().rposition(|it| !it.is_ahead_of(reading));
            if behind.is_some() || kept.is_empty() {
                kept.truncate(behind.map_or(0, |at| at + 1));
                kept.push(reading);
            }
        }
        let mut series = Series::default();
        series.origin.clone_from(&self.origin);
        for reading in kept.into_iter().skip(usize::from(self.origin.is_some())) {
            series.insert(reading.clone());
        }
        Cow::Owned(series)
    }
}

impl Reading {
    /// True if `next`, from another replica, has a later timestamp but a lower count, so it was
    /// really taken first. A decrease by half or more is a reset instead.
    fn is_ahead_of(&self, next: &Reading) -> bool {
        self.provenance.replica != next.provenance.replica
            && self.cmp_starts(next).is_eq()
            && next.count() < self.count()
            && self.count() < 2.0 * next.count()
    }
}

/// Joins each series to one that had ended when it began, as after a label change, so that their
/// rates are not summed. A series has ended if its next reading is overdue.
pub(super) fn join_successive(mut all: Vec<Growth>) -> impl Iterator<Item = Growth> {
    all.sort_by_key(|it| (it.end.saturating_sub(it.elapsed_ms), it.end));
    let mut by_end = BTreeMap::<(i64, usize), Growth>::new();
    for (at, mut next) in all.into_iter().enumerate() {
        if let Some(first) = by_end.first_entry()
            && first.get().end <= next.end.saturating_sub(next.elapsed_ms)
            && first.get().end.saturating_add(first.get().step_ms) < next.end
        {
            let ended = first.remove();
            next.increase.merge(&ended.increase);
            next.elapsed_ms = next.elapsed_ms.saturating_add(ended.elapsed_ms);
        }
        by_end.insert((next.end, at), next);
    }
    by_end.into_values()
}

/// The scrapes in which a series appears with no earlier reading. All samples of a scrape have the
/// same timestamp.
pub(super) struct Appearances {
    since: i64,
    /// The time of a family's previous scrape, keyed by scrape time and then by family.
    previous: BTreeMap<i64, BTreeMap<u32, i64>>,
}

impl Appearances {
    pub fn of(counter: &Counter) -> Appearances {
        let first = counter.times.map(|times| times.first);
        let since = counter.linked_since.or(first).unwrap_or(i64::MAX);
        let new = counter.series.values().filter_map(|it| it.baseline(since));
        let new = new.map(|it| (it.position.event_time, BTreeMap::<u32, i64>::new()));
        let mut previous = BTreeMap::from_iter(new);
        if previous.is_empty() {
            return Appearances { since, previous };
        }
        for series in counter.series.values() {
            let all = || series.origin.iter().chain(&series.readings);
            for (one, next) in all().zip(all().skip(1)) {
                let (before, time) = (one.position.event_time, next.position.event_time);
                let is_scrape = before < time && before != one.start;
                if let Some(families) = previous.get_mut(&time).filter(|_| is_scrape) {
                    let known = families.entry(next.provenance.family).or_insert(before);
                    *known = before.max(*known);
                }
            }
        }
        Appearances { since, previous }
    }

    /// True if the series was missing from an earlier scrape of its family, and so was zero then.
    pub fn was_absent(&self, series: &Series) -> bool {
        let Some(first) = series.baseline(self.since) else {
            return false;
        };
        let (time, family) = (first.position.event_time, first.provenance.family);
        let previous = self.previous.get(&time).and_then(|it| it.get(&family));
        previous.filter(|_| family != 0).is_some_and(|previous| {
            let seconds = time.saturating_sub(*previous) as f64 / 1e3;
            previous.saturating_sub(self.since) >= PARTIAL_SCRAPE_MS
                && first.count() <= NEW_PER_SECOND_MAX * seconds
        })
    }

    /// True if a new series starts above zero and no step counts that first value. A series is new
    /// if it appears beside older ones. Histograms are reported often, so one that appears after
    /// the first scrapes is new too, or has a new label.
    pub fn is_missed(&self, series: &Series, is_histogram: bool) -> bool {
        let first = series.baseline(self.since).filter(|it| it.count() > 0.0);
        let older = first.and_then(|it| self.previous.get(&it.position.event_time));
        let after_ms = first.map(|it| it.position.event_time.saturating_sub(self.since));
        let is_new = older.is_some_and(|it| !it.is_empty())
            || is_histogram && after_ms > Some(FIRST_SCRAPES_MS);
        is_new && !self.was_absent(series)
    }
}
