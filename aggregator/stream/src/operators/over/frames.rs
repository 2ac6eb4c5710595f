//! The sorted rows of a partition, and the ranges of them that make up a frame.

use std::cmp::Ordering;
use std::ops::Range;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};
use streamgauge_aggregates::accumulator::Position;
use streamgauge_common::sorting::{permuted, sorted_positions};
use streamgauge_common::value::Value;
use streamgauge_logical_plan::logical::{Exclusion, Frame, FrameUnit, Offset};

use super::Arguments;
use crate::operators::rows::order::Ordered;

/// A frame as three row ranges: before the excluded rows, the current row if it is kept, and after.
pub type Parts = [Range<usize>; 3];

#[derive(Debug)]
pub struct Row {
    pub ordered: Ordered,
    pub position: Position,
    /// The arguments of each window function call.
    pub arguments: Vec<Arguments>,
}

#[derive(Debug)]
pub struct Sorted {
    pub rows: Vec<Row>,
    /// The index of the first row of each peer group, followed by the number of rows.
    group_starts: Vec<usize>,
    /// The rows whose first key is not NULL.
    with_key: Range<usize>,
    is_descending: bool,
}

/// The indexes of a row and of its peer group.
#[derive(Clone, Copy, Debug, Default)]
pub struct Current {
    pub row: usize,
    pub group: usize,
}

impl Sorted {
    /// Sorts the rows. `is_descending` is the direction of the first sort key.
    pub fn new(mut rows: Vec<Row>, is_descending: bool) -> Sorted {
        let order = |one: &Row, other: &Row| one.ordered.cmp_by_offsets(&other.ordered);
        if !rows.is_sorted_by(|one, next| order(one, next).is_le()) {
            let prefix = |at: usize| rows[at].ordered.prefix(&rows[0].ordered);
            let by_keys = |one: usize, other: usize| order(&rows[one], &rows[other]);
            let positions = sorted_positions(rows.len(), prefix, by_keys);
            rows = permuted(rows, positions.into_iter());
        }
        let is_start = |at: &usize| *at == 0 || rows[at - 1].ordered.keys != rows[*at].ordered.keys;
        let starts = (0..rows.len()).filter(is_start).chain([rows.len()]);
        let has_key = |row: &Row| row.ordered.first_value().is_some();
        let first = rows.iter().position(has_key).unwrap_or(0);
        Sorted {
            group_starts: starts.collect(),
            with_key: first..first + rows.iter().filter(|row| has_key(row)).count(),
            rows,
            is_descending,
        }
    }

    pub fn after(&self, current: Current) -> Current {
        let row = current.row + 1;
        let group = current.group + usize::from(row == self.peers(current).end);
        Current { row, group }
    }

    pub fn peers(&self, current: Current) -> Range<usize> {
        self.group_starts[current.group]..self.group_starts[current.group + 1]
    }

    pub fn frame(&self, frame: Frame, current: Current) -> Parts {
        let edge = |offset, is_end| self.edge(frame.unit, offset, is_end, current);
        let start = frame.start.map_or(0, |offset| edge(offset, false));
        let end = (frame.end).map_or(self.rows.len(), |offset| edge(offset, true));
        let excluded = match frame.exclusion {
            Exclusion::NoOthers => end..end,
            Exclusion::CurrentRow => current.row..current.row + 1,
            Exclusion::Group | Exclusion::Ties => self.peers(current),
        };
        let keeps_own = frame.exclusion == Exclusion::Ties && (start..end).contains(&current.row);
        let parts = [
            (start, end.min(excluded.start)),
            (current.row, current.row + usize::from(keeps_own)),
            (start.max(excluded.end), end),
        ];
        parts.map(|(start, end)| start..end.max(start))
    }

    /// The index of a frame's first row or, with `is_end`, the index after its last row.
    fn edge(&self, unit: FrameUnit, offset: Offset, is_end: bool, current: Current) -> usize {
        let moved = |from: usize, count: i64, most: usize| {
            let to = (from as i64 + i64::from(is_end)).saturating_add(count);
            to.clamp(0, most as i64) as usize
        };
        let of_groups = |count| {
            let group = moved(current.group, count, self.group_starts.len() - 1);
            self.group_starts[group]
        };
        let own = &self.rows[current.row].ordered;
        match (unit, offset, own.first_value()) {
            (FrameUnit::Rows, Offset::Count(count), _) => {
                moved(current.row, count, self.rows.len())
            }
            (FrameUnit::Rows, ..) => moved(current.row, 0, self.rows.len()),
            (_, Offset::Count(count), _) => of_groups(count),
            // For a NULL key, any offset gives the row's own peer group.
            (_, Offset::CurrentRow, _) | (_, _, None) => of_groups(0),
            (_, offset, Some(value)) => {
                let offset = match self.is_descending {
                    true => offset.negated(),
                    false => offset,
                };
                let (bound, nanos) = (shifted(value, offset), own.first_nanos());
                let precedes = |row: &Row| {
                    let key = row.ordered.first_value().unwrap_or(&Value::Null);
                    let order = (key.total_cmp(&bound)).then(row.ordered.first_nanos().cmp(&nanos));
                    match order {
                        Ordering::Equal => is_end,
                        order => order.is_lt() != self.is_descending,
                    }
                };
                self.with_key.start + self.rows[self.with_key.clone()].partition_point(precedes)
            }
        }
    }
}

/// Adds an offset to a number or a timestamp. A time outside the date range saturates.
fn shifted(value: &Value<'_>, offset: Offset) -> Value<'static> {
    match (value, offset) {
        (Value::Timestamp(time), Offset::Milliseconds(ms)) => {
            Value::Timestamp(time.saturating_add(ms))
        }
        (Value::Timestamp(time), Offset::Months(months)) => {
            let farthest = if months < 0 { i64::MIN } else { i64::MAX };
            Value::Timestamp(add_months(*time, months).unwrap_or(farthest))
        }
        (number, Offset::Number(offset)) => {
            let exact = number.as_decimal().and_then(|it| it.checked_add(offset));
            let nearest = || Value::Double(number.to_f64().unwrap_or(f64::NAN) + offset.to_f64());
            exact.map_or_else(nearest, Value::from_decimal)
        }
        _ => value.reborrow().into_owned(),
    }
}

fn add_months(time_ms: i64, months: i64) -> Option<i64> {
    let time: DateTime = TimeZone::UTC.to_datetime(Timestamp::from_millisecond(time_ms).ok()?);
    let time = time
        .checked_add(Span::new().try_months(months).ok()?)
        .ok()?;
    Some(TimeZone::UTC.to_timestamp(time).ok()?.as_millisecond())
}
