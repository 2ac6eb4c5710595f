//! Divides a chart's time range into steps, and ranks groups by their values in these steps.

use std::ops::Range;

use crate::table::Group;
use crate::topic::{Merge, ResultTopic};

/// The steps of a chart, in order. A step has the windows that end after its start, and at or
/// before its end.
pub(super) struct Steps {
    pub step_ms: i64,
    /// True if a step may have several windows.
    pub are_merged: bool,
    pub starts: Vec<i64>,
    pub ends: Vec<i64>,
    /// The interval between consecutive window ends, if it is regular.
    pub distance_ms: Option<i64>,
    /// `(after, until)`: the results are complete for the windows that end after `after` and at or
    /// before `until`.
    pub complete: (i64, i64),
}

impl Steps {
    /// Appends a step that ends at `end`. `time` is the end of the previous window, which may have
    /// no step.
    pub fn push(&mut self, end: i64, time: i64) {
        let start = match self.ends.last() {
            Some(last) if *last == time && time < end => time,
            _ => end.saturating_sub(self.step_ms),
        };
        self.starts.push(start);
        self.ends.push(end);
    }

    /// Returns `(after, until)`: the steps cover the windows that end after `after` and at or
    /// before `until`.
    pub fn bounds(&self) -> (i64, i64) {
        let after = self.starts.first().copied().unwrap_or(0);
        (after, self.ends.last().copied().unwrap_or(0))
    }

    /// Computes a value for each step that contains some of the window `ends`. `value` is called
    /// with the step's index and the index range of its windows in `ends`.
    pub fn map(
        &self,
        ends: &[i64],
        value: impl Fn(usize, Range<usize>) -> f64,
    ) -> Vec<Option<f64>> {
        let after = |time: &i64| ends.partition_point(|end| end <= time);
        let rows = self
            .starts
            .iter()
            .zip(&self.ends)
            .map(|(start, end)| after(start)..after(end));
        Vec::from_iter(
            rows.enumerate()
                .map(|(at, rows)| (!rows.is_empty()).then(|| value(at, rows))),
        )
    }

    /// The number of windows in a merged step whose results are complete, so that a missing result
    /// means that there were no records.
    pub fn closed_windows(&self, step: usize) -> usize {
        let Some(distance_ms) = self.distance_ms.filter(|_| self.are_merged) else {
            return 0;
        };
        let (start, end) = (self.starts[step], self.ends[step]);
        let until = |time: i64| (time.min(end).max(start) - start) / distance_ms.max(1);
        (until(self.complete.1) - until(self.complete.0)).max(0) as usize
    }

    /// The size by which a group is ranked. `None` if it has no value in these steps.
    pub fn rank(
        &self,
        topic: &ResultTopic,
        column: usize,
        is_percentile: bool,
        group: &Group,
    ) -> Option<f64> {
        match topic.is_table() {
            true => self.size_of_row(column, group),
            false => self.size(topic, column, is_percentile, group),
        }
    }

    /// For a table: the value at the end of each step; NaN if there is no row.
    fn sample(&self, column: usize, group: &Group) -> impl Iterator<Item = f64> {
        let value = move |end: &i64| group.value_at(*end, column).unwrap_or(f64::NAN);
        self.ends.iter().map(value)
    }

    /// For a table: the group's last value, for ranking. Deleted rows rank after all others. `None`
    /// if the group has no value in these steps.
    fn size_of_row(&self, column: usize, group: &Group) -> Option<f64> {
        let last = group.value_at(*self.ends.last()?, column);
        let has_any = || self.sample(column, group).any(|value| !value.is_nan());
        last.or_else(|| has_any().then_some(f64::NEG_INFINITY))
    }

    /// A group's size for ranking: the sum of `column` if it is additive, otherwise the sum of
    /// another column that is. A percentile uses its mean, so that the slowest groups come first.
    /// `None` if the group has no results in these steps.
    fn size(
        &self,
        topic: &ResultTopic,
        column: usize,
        is_percentile: bool,
        group: &Group,
    ) -> Option<f64> {
        let adds_up = |at: usize| {
            topic
                .columns
                .get(at)
                .is_some_and(|it| it.adds_up || it.merge == Merge::Sum)
        };
        let other = || (0..topic.columns.len()).find(|at| adds_up(*at));
        let by = match adds_up(column) {
            true => Some(column),
            false if is_percentile => None,
            false => topic.records_column.or_else(other),
        };
        let (after, until) = self.bounds();
        let totals = group.totals(after, until, by.unwrap_or(column));
        let sum = if totals.sum.is_nan() { 0.0 } else { totals.sum };
        (totals.rows > 0).then(|| by.map_or(sum / totals.rows as f64, |_| sum))
    }
}
