//! A flat join or pattern as the legacy planner compiles it. `timeline` has its state.
//!
//! ```text
//! combine:  record -> the columns that expressions use -> event
//! merge:    events in order of time -> join -> join … -> where -> records | pattern | windows
//! ```
//!
//! **Delay.** An outer join finds a record unmatched only at the end of its interval. The record
//! keeps its event time, so the operators after that join use a watermark that is delayed by the
//! interval.

pub mod columns;
mod compile;
mod input;
mod shuffle;

use std::sync::Arc;

use streamgauge_aggregates::window::{Window, WindowAssigner};
use streamgauge_formats::decode::Counter;
use streamgauge_formats::encode::ColumnType;
use streamgauge_logical_plan::declaration::{JoinKind, Within};

use super::pattern::Pattern;
use super::{Conditions, Grouping, Input, JoinKey, Selection, ShuffleKey, split_source};
pub use columns::Columns;
pub use input::TableChange;

#[derive(Debug)]
pub struct Flow {
    /// The input of `from`, followed by one input for each join.
    pub inputs: Vec<Input>,
    pub joins: Vec<JoinStage>,
    /// The parts of `where` that no input can evaluate alone.
    pub filter: Conditions,
    pub sink: Sink,
    /// The windows of joins with `same window`.
    pub join_windows: Option<WindowAssigner>,
    /// The watermark delay after the last join.
    pub delay_ms: i64,
    /// True if any input has `bad_values: null`, which then applies to all expressions after a
    /// join.
    pub nulls_bad_values: bool,
    /// Counts the values that `bad_values: null` has made NULL in merge. A merger resets it.
    pub bad_values: Counter,
    /// The number of columns in a row.
    slots: usize,
    /// The slots of `window_start` and `window_end`.
    window_slots: [Option<usize>; 2],
    /// See [`crate::plan::Plan::is_copartitioned`].
    pub shuffle_key: Option<ShuffleKey>,
    /// The flow's lines of [`crate::plan::Plan::state_text`].
    pub(crate) state_lines: Vec<String>,
}

/// A compiled join.
#[derive(Debug)]
pub struct JoinStage {
    pub kind: JoinKind,
    pub within: Within,
    pub left_key: JoinKey,
    pub right_key: JoinKey,
    /// True if the right key consists only of the Kafka record key.
    pub is_by_record_key: bool,
    /// The conjuncts of `on` other than the key equalities.
    pub residual: Conditions,
    /// The watermark delay of the left side.
    pub delay_ms: i64,
}

/// The operator that consumes the joined records.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a job has only one")]
pub enum Sink {
    Records(Selection),
    Pattern(Arc<Pattern>),
    Windows(Grouping),
}

impl Flow {
    /// Always false: a stateless job is compiled to a tree, not a flow.
    pub fn is_stateless(&self) -> bool {
        false
    }

    /// True if combine can determine the partition of a record's results. Otherwise the job has a
    /// single internal partition, which writes to all partitions of the derived topic, unless
    /// [`crate::plan::Plan::is_copartitioned`] is true.
    pub fn is_partitioned(&self) -> bool {
        self.joins.is_empty()
            && !matches!(&self.sink, Sink::Pattern(pattern) if pattern.has_own_key())
    }

    pub fn aggregates(&self) -> bool {
        matches!(self.sink, Sink::Windows(_))
    }

    pub fn is_table(&self, source: i32) -> bool {
        let input = self.inputs.get(split_source(source).0);
        input.is_some_and(|input| input.is_table)
    }

    /// The columns of the records that the job writes; empty if they are not declared.
    pub fn columns(&self) -> Vec<(String, ColumnType)> {
        match &self.sink {
            Sink::Records(selection) => selection.columns(),
            Sink::Pattern(pattern) => pattern.columns(),
            Sink::Windows(_) => Vec::new(),
        }
    }

    /// How far the timestamp of a new result may lag behind the watermark.
    pub fn result_delay_ms(&self) -> i64 {
        match self.join_windows.is_some() && self.aggregates() {
            // No delay: an unmatched record counts in the window at whose end it is emitted.
            true => 0,
            false => self.delay_ms,
        }
    }

    /// How far a result's time can be before or after that of the record that completes it.
    pub fn reach_ms(&self) -> i64 {
        let within_ms = match &self.sink {
            Sink::Pattern(pattern) => pattern.within_ms.unwrap_or(0),
            _ => 0,
        };
        self.delay_ms.saturating_add(within_ms)
    }

    /// The maximum distance in time among the records of one result and the result itself.
    pub fn span_ms(&self) -> i64 {
        let of_joins = self.joins.iter().map(|join| match join.within {
            Within::Interval {
                before_ms,
                after_ms,
            } => before_ms.abs().max(after_ms.abs()),
            // An aggregate over a window join uses only records from its own window.
            Within::SameWindow if self.aggregates() => 0,
            Within::SameWindow => self
                .join_windows
                .as_ref()
                .map_or(0, WindowAssigner::reach_ms),
            Within::Table => 0,
        });
        of_joins.fold(self.reach_ms() - self.delay_ms, i64::saturating_add)
    }

    /// How far a record may lag behind the watermark and still find all its matches: half a join
    /// interval, as in Flink. Joins keep records that much longer. `None` without interval joins.
    pub fn grace_ms(&self) -> Option<i64> {
        let halves = self.joins.iter().filter_map(|join| match join.within {
            Within::Interval {
                before_ms,
                after_ms,
            } => Some((before_ms + after_ms) / 2),
            Within::SameWindow | Within::Table => None,
        });
        halves.min()
    }

    /// If a record at `time` is late at watermark `late_at`, returns the closed span that it
    /// missed.
    pub fn late_span(&self, time: i64, late_at: i64) -> Option<Window> {
        let span = |length_ms: i64| Window::new(time, time.saturating_add(length_ms + 1));
        let of_joins = match &self.join_windows {
            Some(windows) => windows.pane_at(time).map(|pane| pane.last),
            None => self.grace_ms().and_then(span),
        };
        let of_sink = match &self.sink {
            Sink::Records(_) => None,
            Sink::Windows(_) if self.join_windows.is_some() => None,
            Sink::Pattern(_) => span(0),
            Sink::Windows(grouping) => grouping.windows.pane_at(time).map(|pane| pane.last),
        };
        let delayed = late_at.saturating_sub(self.result_delay_ms());
        let of_joins = of_joins.filter(|span| span.is_closed_at(late_at));
        of_joins.or(of_sink.filter(|span| span.is_closed_at(delayed)))
    }
}

mod signature {
    use crate::canonical::canonical;

    canonical! { struct super::Flow {
        joins, filter, sink, join_windows, delay_ms, slots, window_slots, shuffle_key,
    } }
}
