//! The trait that each operator of a tree implements, and behind which it keeps its state.

use std::fmt::Debug;

use streamgauge_aggregates::partial::{Event, RowBytes};
use streamgauge_aggregates::watermark::END_OF_TIME;
use streamgauge_aggregates::window::Window;
use streamgauge_common::codec::{CodecError, Reader};
use streamgauge_logical_plan::logical::Firing;
use streamgauge_physical_plan::tree::{Loaded, Node, View};

use super::context::Context;
use super::totals::Totals;
use crate::operators::operator::{Added, Due, Operator};
use crate::operators::rows::changes::{Changes, Head};
use crate::state::store::{AnyStore, Functions};
use crate::state::table::Table;

/// The most rows that a node takes in one step, and the most times that it fires.
pub(crate) const STEP_ROWS: usize = 512;
/// The most pairs that a join tries in a step. The inbox limit misses pairs that do not match.
pub(crate) const STEP_PAIRS: usize = 2_048;
/// A step ends when the next inbox has grown to this size.
pub(crate) const INBOX_BYTES: usize = 1 << 20;
/// The size limit on closed state that is kept until the floor without time slices. Each checkpoint
/// writes all of it.
pub(crate) const UNSLICED_BYTES_MAX: usize = 16 << 20;
/// The `Head::side` that marks a group's first result in a window, unless it is a plain upsert.
pub(crate) const FIRST: usize = 1;

/// The operator that runs one node of a tree, with its state.
pub(crate) trait Executor: Debug + Send {
    /// Processes one row. On error, returns why the row is unreadable and leaves the state
    /// unchanged.
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String>;

    /// Queues an insert straight from a scan. Returns false if the node does more than queue rows.
    fn enqueue(&mut self, _head: Head, _row: &[u8]) -> bool {
        false
    }

    /// The memory of rows that the node holds during a report, in addition to its state.
    fn held_bytes(&self) -> usize {
        0
    }

    /// Processes the first rows of an inbox as a batch. Returns false if it needs them one by one.
    fn take_run(&mut self, _inbox: &mut Changes, _context: &mut Context<'_>) -> bool {
        false
    }

    /// Adds the table versions in an event of a scan that has a view.
    fn add_versions(
        &mut self,
        _event: &Event<'_>,
        _view: &View,
        _context: &mut Context<'_>,
    ) -> Result<(), CodecError> {
        Err(Reader::new("event", &[]).invalid("the node has no table"))
    }

    /// The table of a lookup node. Snapshots need more of it than its store exposes.
    fn table(&mut self) -> Option<&mut Table<Functions>> {
        None
    }

    /// The left rows that a lookup keeps in addition to its table, to revise their results.
    fn log(&self) -> Option<&dyn AnyStore<Functions>> {
        None
    }

    /// Mutable access to both [`Executor::state_mut`] and [`Executor::log`].
    fn states_mut(&mut self) -> [StateMut<'_>; 2] {
        [self.state_mut(), StateMut::None]
    }

    /// Downcasts to `Totals`, whose own methods a bounded query needs.
    fn totals(&mut self) -> Option<&mut Totals> {
        None
    }

    /// Declares that the node is part of a bounded query, and gets no row after its first report.
    /// It may then spill its groups in the order of that report.
    fn report_once(&mut self) {}

    /// Adds a row that combine has pre-aggregated. See [`Operator::add`].
    fn add_partial(&mut self, _row: &RowBytes<'_>, _late_at: i64) -> Result<Added, CodecError> {
        Err(Reader::new("partial row", &[]).invalid("the job takes events"))
    }

    /// See [`Operator::add_all`].
    fn add_partials(&mut self, rows: &[RowBytes<'_>], late_at: i64) -> Result<u64, CodecError> {
        rows.iter()
            .map(|row| Ok(u64::from(self.add_partial(row, late_at)? != Added::Counted)))
            .sum()
    }

    /// Creates the single row of an ungrouped aggregation if it is missing. SQL returns that row
    /// even if the aggregation has no input.
    fn open_total(&mut self, _time: i64, _closed_at: i64) {}

    /// See [`crate::state::size::ClosedState::bytes_max`].
    fn closed_bytes_max(&self) -> Option<usize> {
        None
    }

    /// Notifies the node that it may not have seen all rows up to this time: they passed before a
    /// restart, or combine joined them.
    fn note_unseen_rows(&mut self, _time: i64) {}

    /// See [`TreeOperator::expired_to`].
    fn set_expired_to(&mut self, _time: i64) {}

    /// Emits a small part of the due output. If none is left, drops expired state and returns
    /// false.
    fn fire(&mut self, _context: &mut Context<'_>) -> bool {
        false
    }

    /// Prefetches into the CPU cache the state that the first rows of the inbox will need.
    fn prefetch(&self, _node: &Node, _inbox: &Changes) {}

    /// The form in which the node takes the first results of the windows below it.
    fn first_results(&self) -> FirstResults {
        FirstResults::Upserts
    }

    /// False if the node only copies columns, so that they need not be decoded.
    fn reads_values(&self) -> bool {
        true
    }

    fn firing(&self) -> Firing {
        Firing::PerWindow
    }

    fn state(&self) -> State<'_> {
        State::None
    }

    fn state_mut(&mut self) -> StateMut<'_> {
        StateMut::None
    }
}

pub(crate) enum State<'s> {
    None,
    Store(&'s dyn AnyStore<Functions>),
    Operator(&'s dyn Operator),
}

pub(crate) enum StateMut<'s> {
    None,
    Store(&'s mut dyn AnyStore<Functions>),
    Operator(&'s mut dyn Operator),
}

/// See [`Executor::first_results`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstResults {
    Upserts,
    /// Upserts on the side [`FIRST`].
    Marked,
    /// Rows on the side `FIRST` without a key, either in front or as their last column.
    Keyless,
}

/// The times of a report, reduced by the delay of a node.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// Rows of windows that are closed at this time are late.
    pub closed_at: i64,
    /// Windows that are over at this time emit their rows. The broker's clock can move it.
    pub over_at: i64,
    /// Windows that are closed at this time receive no more rows.
    pub late_at: i64,
    /// True if open windows emit their rows too.
    pub and_open: bool,
    /// True if continuous aggregates keep their changed rows for a later report.
    pub holds_back: bool,
}

impl Clock {
    pub(crate) fn delayed(self, delay_ms: i64) -> Clock {
        Clock {
            closed_at: self.closed_at.saturating_sub(delay_ms),
            over_at: self.over_at.saturating_sub(delay_ms),
            late_at: self.late_at.saturating_sub(delay_ms),
            ..self
        }
    }

    /// True at the end of a bounded input. The rows are then the result, and no TTL deletes them.
    pub fn has_ended(self) -> bool {
        has_ended(self.late_at)
    }

    /// The windows that are due.
    pub(crate) fn due(self, firing: Firing) -> Due {
        let is_final = firing == Firing::Final;
        Due {
            over_at: if is_final { self.late_at } else { self.over_at },
            and_open: self.and_open && !is_final,
        }
    }

    /// The time up to which deadlines are due.
    pub(crate) fn due_at(self, firing: Firing) -> i64 {
        match firing {
            Firing::Final => self.late_at,
            Firing::PerWindow if !self.and_open => self.over_at,
            Firing::PerWindow | Firing::Continuous => i64::MAX,
        }
    }
}

/// See [`Clock::has_ended`].
pub(crate) fn has_ended(late_at: i64) -> bool {
    late_at > END_OF_TIME / 2
}

/// True if `later` is in a later rewrite period than `time`; see [`Tree::rewrite_ms`].
pub(crate) fn is_rewrite_due(rewrite_ms: Option<i64>, time: i64, later: i64) -> bool {
    rewrite_ms.is_some_and(|ms| time.checked_div_euclid(ms) < later.checked_div_euclid(ms))
}

/// The window of a single millisecond.
pub(crate) fn instant(time: i64) -> Option<Window> {
    Window::new(time, time.saturating_add(1))
}

/// Implements [`Executor::state`] and [`Executor::state_mut`] for a field.
macro_rules! state_in {
    ($kind:ident, $field:ident) => {
        fn state(&self) -> crate::operators::executor::State<'_> {
            crate::operators::executor::State::$kind(&self.$field)
        }

        fn state_mut(&mut self) -> crate::operators::executor::StateMut<'_> {
            crate::operators::executor::StateMut::$kind(&mut self.$field)
        }
    };
}
pub(crate) use state_in;
