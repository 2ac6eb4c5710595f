//! A topic's results in memory, and their eviction when they exceed the memory limit.

use streamgauge_physical_plan::plan::StoredResult;

use crate::table::{Origin, Span, Table};
use crate::topic::ResultTopic;

/// The cached results of a topic, and how complete they are.
pub struct Contents {
    pub table: Table,
    /// The table has all results of the windows that end after this time.
    pub complete_after: i64,
    /// True if older results were left out because they did not fit into memory.
    pub is_cut: bool,
    /// True if some groups were left out because they did not fit into memory.
    pub lacks_groups: bool,
    /// `None` if the job does not report its progress.
    pub progress: Option<Progress>,
}

/// How far the results of a topic are complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The job's watermark.
    pub watermark: i64,
    /// The time up to which the job has emitted its windows. On a quiet stream, it follows the
    /// clock and is ahead of the watermark.
    pub reported: i64,
    /// True if the job is receiving no records.
    pub is_quiet: bool,
}

impl Contents {
    /// Creates empty contents. The table is packed if `block_rows` is given.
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

    /// Applies a window's result or retraction to the table. `group` is a scratch buffer.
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

    /// Shrinks a table of changes to 7/8 of `bytes_max`, by evicting the oldest changes, then the
    /// JSON of rows, then whole rows.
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

    /// Evicts the oldest windows until the table fits into `bytes_max`. If the last window alone is
    /// too large, stops accepting new groups and returns that window's end.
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
