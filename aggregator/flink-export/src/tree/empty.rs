//! Exports `empty: zero`, which a job with gap filling has. Flink emits no empty windows.
//!
//! A hopping window finds the panes in which a group has not yet expired. Each such pane gets a
//! filler row with the group's keys, and NULL in every operand of an aggregate.

use streamgauge_aggregates::window::Length;
use streamgauge_logical_plan::declaration::{FORGET_AFTER_MS, Window, WindowKind};
use streamgauge_logical_plan::logical::Operator;

use super::changes;
use crate::expression::Translator;

const NOTE: &str = "empty: for each result, Flink reads all windows of its group within \
                    forget_after, so keep that short.";

impl Translator<'_> {
    /// True if the operator reports windows without records.
    pub fn reports_empty(&self, at: usize) -> bool {
        self.job.reports_empty && at == 0
    }

    /// The rows of the view `records` plus the filler rows. `groups` names its grouping columns.
    pub(super) fn with_empty_windows(
        &mut self,
        at: usize,
        records: &str,
        groups: &[String],
    ) -> Result<String, String> {
        let known = self.windows(&self.windows_of_memory(at)?, records, "`$time`", groups)?;
        self.notes.insert(NOTE);
        let operands = (0..self.nodes[at].viewed.columns.len()).map(|number| {
            match format!("`${number}`") {
                group if groups.contains(&group) => format!(", {group}"),
                // A typed NULL, since Flink rejects one without a type.
                operand => format!(", CASE WHEN FALSE THEN MAX({operand}) END"),
            }
        });
        let operands = String::from_iter(operands);
        let groups = String::from_iter(groups.iter().map(|group| format!(", {group}")));
        Ok(format!(
            "SELECT * FROM {records}\nUNION ALL SELECT window_time{operands}\nFROM {known}\n\
             GROUP BY window_start, window_end, window_time{groups}"
        ))
    }

    /// Hopping windows that end where the job's panes do, and reach back by `forget_after`.
    fn windows_of_memory(&self, at: usize) -> Result<Window, &'static str> {
        let relation = self.nodes[at].relation;
        let window = match &relation.operator {
            _ if relation.inputs.iter().any(changes) || self.job.join_window().is_some() => None,
            Operator::Aggregate(aggregate) => aggregate.window.as_ref(),
            _ => None,
        };
        let window = window.ok_or("empty: is not exported after a window join or revised rows")?;
        let (
            WindowKind::Tumbling { size: every }
            | WindowKind::Hopping { every, .. }
            | WindowKind::Cumulative { every, .. },
            None,
        ) = (&window.kind, &window.time_zone)
        else {
            return Err("empty: is exported only for windows without a time zone");
        };
        let (every, size_ms) = (*every, every.about_ms().max(1));
        let known_ms = self.job.forget_after_ms.unwrap_or(FORGET_AFTER_MS);
        let later = known_ms.saturating_add(size_ms - 1) / size_ms;
        let size = Length::Time(size_ms.saturating_mul(later.saturating_add(1)));
        Ok(Window {
            kind: WindowKind::Hopping { size, every },
            ..window.clone()
        })
    }
}
