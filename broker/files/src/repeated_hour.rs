//! Resolves the local times that occur twice when the clocks go back, by the order of the rows.
//!
//! A run of consecutive rows within the repeated hour is split where its times jump back: the rows
//! after the jump get the later instant. Hourly data has no such jump, so its run is split in the
//! middle if it has twice as many rows as the preceding hour.

use std::ops::Range;

use jiff::Timestamp;
use jiff::civil::{DateTime, Weekday};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

use crate::error::Place;

/// The maximum number of runs tracked. Rows of further runs count as unresolved.
const RUNS_MAX: usize = 100_000;
const HOUR_MS: i64 = 3_600_000;

/// Tracks the local times of one column, to resolve those in a repeated hour.
#[derive(Clone, Debug, Default)]
pub(crate) struct RepeatedHours {
    runs: Vec<Run>,
    /// The sorted ranges of rows that get the later instant. Set by [`RepeatedHours::resolve`].
    later: Vec<Range<u64>>,
    last_ms: Option<i64>,
    /// The number of consecutive rows with the time `last_ms`.
    repeats: u64,
    is_in_run: bool,
    /// How often the time went backwards (index 0) and forwards (index 1) from row to row.
    steps: [u64; 2],
    /// For times without a zone: the first backward and forward step of under an hour at a time
    /// when summer time usually ends.
    suspects: [Option<Place>; 2],
    overflow: Option<Place>,
}

#[derive(Clone, Debug)]
struct Run {
    rows: Range<u64>,
    place: Place,
    repeats_before: u64,
    /// For backward and forward steps: their count, and the row after the last one. That row is
    /// `None` if the step was short enough to be explained by out-of-order rows.
    steps: [(u64, Option<u64>); 2],
}

impl RepeatedHours {
    pub fn add(&mut self, row: u64, place: Place, local_ms: i64, zone: Option<&TimeZone>) {
        let step_ms = self
            .last_ms
            .replace(local_ms)
            .map_or(0, |last| local_ms - last);
        let (direction, is_short) = (usize::from(step_ms > 0), step_ms.abs() < HOUR_MS);
        let is_repeated = matches!(instants(local_ms, zone), [first, second] if first != second);
        let is_full = self.runs.len() == RUNS_MAX;
        match self.runs.last_mut() {
            _ if !is_repeated => self.steps[direction] += u64::from(step_ms != 0),
            _ if is_full => self.overflow = self.overflow.or(Some(place)),
            Some(run) if self.is_in_run && is_short => {
                run.rows.end = row + 1;
                if step_ms != 0 {
                    run.steps[direction] = (
                        run.steps[direction].0 + 1,
                        (step_ms.abs() >= HOUR_MS / 3).then_some(row),
                    );
                    self.steps[direction] += 1;
                }
            }
            _ => {
                self.steps[direction] += u64::from(step_ms != 0);
                self.runs.push(Run {
                    rows: row..row + 1,
                    place,
                    repeats_before: self.repeats,
                    steps: Default::default(),
                });
            }
        }
        if step_ms != 0 && is_short && zone.is_none() && is_usual_change(local_ms) {
            self.suspects[direction].get_or_insert(place);
        }
        self.repeats = if step_ms == 0 { self.repeats + 1 } else { 1 };
        self.is_in_run = is_repeated;
    }

    /// Splits the runs, after the last row has been added. Returns a warning if times remain
    /// ambiguous.
    pub fn resolve(&mut self) -> Option<String> {
        let is_descending = self.steps[0] > self.steps[1];
        let (back, forward) = (usize::from(is_descending), usize::from(!is_descending));
        let is_sorted = self.steps[back] * 2 <= self.steps[forward];
        let mut unresolved = self.overflow;
        for run in std::mem::take(&mut self.runs) {
            let Range { start, end } = run.rows;
            let split = match (run.steps[back], run.steps[forward].0) {
                ((1, Some(row)), _) if is_sorted => row,
                ((0, _), 0) if is_sorted && end - start == 2 * run.repeats_before.max(1) => {
                    start.midpoint(end)
                }
                _ => {
                    unresolved.get_or_insert(run.place);
                    continue;
                }
            };
            self.later.push(if is_descending {
                start..split
            } else {
                split..end
            });
        }
        match (unresolved, self.suspects[back].filter(|_| is_sorted)) {
            (Some(place), _) => Some(format!(
                "the time of {place} occurs twice as the clocks go back, and the order of the rows \
                 does not show which is meant; it is read as the first"
            )),
            (_, Some(place)) => Some(format!(
                "the times repeat from {place}, as at the end of summer time; help: if they are \
                 local, name their zone, as in --time-zone Europe/Berlin"
            )),
            _ => None,
        }
    }

    pub fn instant(&self, row: u64, local_ms: i64, zone: Option<&TimeZone>) -> i64 {
        let next = self
            .later
            .get(self.later.partition_point(|it| it.end <= row));
        instants(local_ms, zone)[usize::from(next.is_some_and(|it| it.contains(&row)))]
    }
}

/// The earlier and the later instant of a local time, which differ only in a repeated hour. A time
/// that the clocks skipped uses the offset from before the change.
fn instants(local_ms: i64, zone: Option<&TimeZone>) -> [i64; 2] {
    let offset = zone.and_then(|zone| Some(zone.to_ambiguous_timestamp(civil(local_ms)?).offset()));
    let offsets = match offset {
        Some(AmbiguousOffset::Fold { before, after }) => [before, after],
        Some(
            AmbiguousOffset::Unambiguous { offset } | AmbiguousOffset::Gap { before: offset, .. },
        ) => [offset; 2],
        None => [Offset::UTC; 2],
    };
    offsets.map(|it| local_ms - i64::from(it.seconds()) * 1000)
}

/// True early on the Sundays on which Europe, North America and Australia end summer time.
fn is_usual_change(local_ms: i64) -> bool {
    (1..=3).contains(&(local_ms / HOUR_MS % 24))
        && civil(local_ms).is_some_and(|it| {
            it.weekday() == Weekday::Sunday
                && matches!((it.month(), it.day()), (10, 25..) | (4 | 11, ..=7))
        })
}

fn civil(local_ms: i64) -> Option<DateTime> {
    Some(Offset::UTC.to_datetime(Timestamp::from_millisecond(local_ms).ok()?))
}
