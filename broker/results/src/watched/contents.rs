//! A topic's results in memory, and their eviction when they exceed the memory limit.

use streamgauge_physical_plan::plan::StoredResult;

use crate::table::{Origin, Span, Table};
use crate::topic::ResultTopic;

/// What is in memory of a topic.
pub struct Contents {
    pub table: Table,
    /// The results of all windows that end after this time are there.
    pub complete_after: i64,
    /// True if there are older results that did not fit.
    pub is_cut: bool,
    /// True if there are groups that did not fit.
    pub lacks_groups: bool,
    /// `None` if the job does not report its progress.
    pub progress: Option<Progress>,
}

/// How far the results of a topic are complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The job's watermark.
    pub watermark: i64,
    /// Windows that are over at this time have results. On a quiet stream, that is by the clock and
    /// after the watermark.
    pub reported: i64,
    /// True if the job gets no records.
    pub is_quiet: bool,
}

impl Contents {
    /// With `block_rows`, the table is packed.
    pub(super) fn new(
        topic: &ResultTopic,
        complete_after: i64,
        block_rows: Option<usize>,
    ) -> Contents {
        let table = match topic.is_table() {
            true => Table::of_changes(topic.plan.numbers_per_result()),
            false if topic.plan.has_simultaneous_rows() => {
                Table::of_simultaneous_rows(topic.plan.numbers_per_result())
            }
            false => Table::new(topic.plan.numbers_per_result()),
        };
        Contents {
            table: match block_rows {
                Some(block_rows) => table.packed(block_rows),
                None => table,
            },
            complete_after,
            is_cut: false,
            lacks_groups: false,
            progress: None,
        }
    }

    /// `group` is a scratch buffer.
    pub(super) fn take(&mut self, result: &StoredResult<'_>, origin: Origin, group: &mut String) {
        if result.window_end <= self.complete_after {
            return;
        }
        group.clear();
        result.write_group(group);
        if result.value.is_none() {
            return (self.table).take_back(group, result.window_end, result.numbers());
        }
        if self.lacks_groups && !self.table.has_group(group) {
            return;
        }
        let labels = || result.labels();
        let window = Span {
            start: result.window_start.unwrap_or(result.window_end),
            end: result.window_end,
        };
        (self.table).put_from(origin, group, labels, window, result.numbers());
    }

    pub(super) fn take_change(
        &mut self,
        result: &StoredResult<'_>,
        time_ms: i64,
        group: &mut String,
    ) {
        group.clear();
        result.write_group(group);
        if !self.lacks_groups || self.table.has_group(group) {
            let row = result.value.map(|json| (json, result.numbers()));
            let labels = || result.labels();
            self.table
                .change(group, labels, time_ms, self.complete_after, row);
        }
    }

    /// Frees at least an eighth of the memory, by giving up the oldest changes, then the texts of
    /// rows, then rows.
    pub(super) fn shrink_changes(&mut self, bytes_max: usize) {
        let wanted_bytes = bytes_max / 8 * 7;
        while self.table.bytes() > wanted_bytes
            && let Some((first, last)) = self.table.extent()
            && last > self.complete_after
        {
            let first = first.max(self.complete_after);
            self.is_cut = true;
            let quarter_ms = last.saturating_sub(first) / 4 + 1;
            self.forget_until(first.saturating_add(quarter_ms).min(last));
        }
        if self.table.bytes() > wanted_bytes {
            self.table.forget_texts();
        }
        if self.table.bytes() > wanted_bytes {
            self.lacks_groups = true;
            self.table.forget_groups(wanted_bytes);
        }
    }

    pub(super) fn forget_until(&mut self, time_ms: i64) {
        self.table.forget_until(time_ms);
        self.complete_after = self.complete_after.max(time_ms);
    }

    /// Gives up the oldest windows if the contents take too much memory, and new groups if even the
    /// last window takes too much. In that case, returns its end.
    pub(super) fn fit(&mut self, bytes_max: usize) -> Option<i64> {
        while self.table.bytes() > bytes_max
            && let Some((first, last)) = self.table.extent()
        {
            if first == last {
                self.lacks_groups = true;
                return Some(last);
            }
            self.is_cut = true;
            self.forget_until(first + (last - first) / 4);
        }
        None
    }
}
