//! Records that travel one by one: the inputs, selections and patterns that trees are made of, and
//! the [`Flow`], which is a flat join or pattern of the legacy planner.
//!
//! ```text
//! combine:  record -> the columns that expressions use -> event
//! merge:    events in order of time -> join -> join … -> where -> records | pattern | windows
//! ```
//!
//! This folder has the compiled job and its pure functions. `legacy/timeline` has the state.
//!
//! **Delay.** An outer join knows only at the end of its interval that a record has no partner. The
//! record keeps its event time, so everything after that join goes by a watermark that is held back
//! by the interval.

mod columns;
mod compile;
mod compiler;
mod input;
mod keys;
pub(crate) mod pattern;
mod selection;
pub(crate) mod tuple;

use std::sync::Arc;

use super::plan::{Arguments, GroupColumn};
use crate::formats::decode::{Counter, Row};
use crate::formats::encode::ColumnType;
use crate::query::declaration::{JoinKind, Within};
use crate::query::expression::{EvaluationError, Expression};
use crate::types::bounds::check_row;
use crate::types::value::Value;
use crate::windowing::accumulator::AggregateFunction;
use crate::windowing::window::{Window, WindowAssigner};

pub(crate) use columns::Events;
pub(crate) use compiler::{FlowCompiler, is_record_key, naming};
pub use input::Input;
pub(crate) use input::{Scratch, TableChange, is_in_key, may_have_time, put_result};
pub(crate) use keys::{KeyColumns, ShuffleKey};
use pattern::Pattern;
pub use selection::Written;
pub(crate) use selection::{Selection, write_object};

/// The distance between the numbers of two inputs' partitions.
const SOURCES_PER_INPUT: i32 = 1_000_000;

/// The number by which covers, positions and states name a partition of an input. The partitions of
/// `from` keep their own numbers.
pub fn source_id(input: usize, partition: i32) -> i32 {
    input as i32 * SOURCES_PER_INPUT + partition
}

/// The input and the partition of a [`source_id`].
pub fn split_source(source: i32) -> (usize, i32) {
    (
        (source / SOURCES_PER_INPUT).max(0) as usize,
        source % SOURCES_PER_INPUT,
    )
}

/// See the top of this file.
#[derive(Debug)]
pub struct Flow {
    /// `from`, then one for each join.
    pub inputs: Vec<Input>,
    pub(crate) joins: Vec<JoinStage>,
    /// The parts of `where` that no input can judge alone.
    pub(crate) filter: Conditions,
    pub(crate) sink: Sink,
    /// The windows of joins with `same window`.
    pub(crate) join_windows: Option<WindowAssigner>,
    /// The delay after the last join.
    pub(crate) delay_ms: i64,
    /// True if an input has `bad_values: null`. That then holds for all expressions after a join.
    pub(crate) nulls_bad_values: bool,
    /// The values that became NULL that way in merge, until a merger takes the count.
    pub(crate) bad_values: Counter,
    /// The number of columns in a row.
    slots: usize,
    /// The slots of `window_start` and `window_end`.
    window_slots: [Option<usize>; 2],
    /// See [`super::plan::Plan::is_copartitioned`].
    pub(crate) shuffle_key: Option<ShuffleKey>,
    /// The flow's lines of [`super::plan::Plan::state_text`].
    pub(crate) state_lines: Vec<String>,
}

/// A compiled join.
#[derive(Debug)]
pub(crate) struct JoinStage {
    pub kind: JoinKind,
    pub within: Within,
    pub left_key: JoinKey,
    pub right_key: JoinKey,
    /// True if the right key is the key of the records, and nothing else.
    pub is_by_record_key: bool,
    /// The parts of `on` beside the keys.
    pub residual: Conditions,
    /// The delay of the left side.
    pub delay_ms: i64,
}

/// The expressions on one side of a join's equalities. The flag is set for those that are compared
/// as text, because one side is a record's key.
#[derive(Debug, Default)]
pub(crate) struct JoinKey(pub Vec<(Expression, bool)>);

/// Conditions that must all be true.
#[derive(Debug, Default)]
pub(crate) struct Conditions(pub Vec<Expression>);

/// The use of the joined records.
#[derive(Debug)]
pub(crate) enum Sink {
    Records(Selection),
    Pattern(Arc<Pattern>),
    Windows(Grouping),
}

/// The part of a plan that folds joined records into windows.
#[derive(Debug)]
pub(crate) struct Grouping {
    pub windows: WindowAssigner,
    pub group_by: Vec<GroupColumn>,
    pub functions: Vec<AggregateFunction>,
    pub arguments: Arguments,
}

impl Flow {
    /// Always false: a job without state has a tree.
    pub fn is_stateless(&self) -> bool {
        false
    }

    /// True if combine knows the partition of a record's results. Otherwise the job has a single
    /// internal partition, which writes to all partitions of the derived topic, unless
    /// [`super::plan::Plan::is_copartitioned`].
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
    pub(crate) fn columns(&self) -> Vec<(String, ColumnType)> {
        match &self.sink {
            Sink::Records(selection) => selection.columns(),
            Sink::Pattern(pattern) => pattern.columns(),
            Sink::Windows(_) => Vec::new(),
        }
    }

    /// How long after the watermark has passed a time the job may still write results of that time.
    pub fn result_delay_ms(&self) -> i64 {
        match self.join_windows.is_some() && self.aggregates() {
            // Such a record counts in the window at whose end it is found to be alone.
            true => 0,
            false => self.delay_ms,
        }
    }

    /// How far a result can lie before or after the record that completes it.
    pub(crate) fn reach_ms(&self) -> i64 {
        let within_ms = match &self.sink {
            Sink::Pattern(pattern) => pattern.within_ms.unwrap_or(0),
            _ => 0,
        };
        self.delay_ms.saturating_add(within_ms)
    }

    /// How far apart the records of one result, and the result's own time, may be.
    pub(crate) fn span_ms(&self) -> i64 {
        let of_joins = self.joins.iter().map(|join| match join.within {
            Within::Interval {
                before_ms,
                after_ms,
            } => before_ms.abs().max(after_ms.abs()),
            // The records of such a result lie in its own window.
            Within::SameWindow if self.aggregates() => 0,
            Within::SameWindow => self
                .join_windows
                .as_ref()
                .map_or(0, WindowAssigner::reach_ms),
            Within::Table => 0,
        });
        of_joins.fold(self.reach_ms() - self.delay_ms, i64::saturating_add)
    }

    /// How far a record may be behind the watermark and still find all its partners. The joins keep
    /// their records that much longer: half an interval, like Flink's. `None` without intervals.
    pub(crate) fn grace_ms(&self) -> Option<i64> {
        let halves = self.joins.iter().filter_map(|join| match join.within {
            Within::Interval {
                before_ms,
                after_ms,
            } => Some((before_ms + after_ms) / 2),
            Within::SameWindow | Within::Table => None,
        });
        halves.min()
    }

    /// If a record of this time can no longer be used at `late_at`: the span that is over.
    pub(crate) fn late_span(&self, time: i64, late_at: i64) -> Option<Window> {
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

impl JoinKey {
    /// Appends the key of a row. Returns false if a part is NULL, which equals nothing.
    pub fn encode(&self, row: &Row<'_>, out: &mut Vec<u8>) -> Result<bool, String> {
        for (expression, is_text) in &self.0 {
            match expression.evaluate(row).map_err(failed_in("on"))? {
                Value::Null => return Ok(false),
                value if *is_text => put_as_text(&value, out),
                value => value.encode(out),
            }
            check_row(out.len())?;
        }
        Ok(true)
    }
}

/// Appends a value that is compared with the key of a record.
fn put_as_text(value: &Value<'_>, out: &mut Vec<u8>) {
    match value {
        Value::String(_) | Value::Bytes(_) => value.encode(out),
        value => Value::String(value.to_json().into()).encode(out),
    }
}

impl Conditions {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// `part` is the field of the declaration that an error names.
    pub fn hold(&self, row: &Row<'_>, part: &str) -> Result<bool, String> {
        for condition in &self.0 {
            if !condition.evaluate_predicate(row).map_err(failed_in(part))? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Makes the reason why a record is unreadable.
pub(crate) fn failed_in(part: &str) -> impl Fn(EvaluationError) -> String {
    move |error| format!("{part}: {error}")
}
