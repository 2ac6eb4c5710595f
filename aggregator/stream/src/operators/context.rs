//! The context of an executor during a step: its node, the clock, and the sinks for rows and
//! errors.

use streamgauge_aggregates::incomplete::Loss;
use streamgauge_aggregates::partial::SourceRecord;
use streamgauge_aggregates::window::Window;
use streamgauge_physical_plan::failures::Inaccuracy;
use streamgauge_physical_plan::observed::Passage;
use streamgauge_physical_plan::tree::{Loaded, Node, Tree};

use super::executor::{Clock, FirstResults, INBOX_BYTES, STEP_PAIRS, STEP_ROWS, instant};
use super::rows::reports::RowKeys;
use crate::operators::bypass::Bypass;
use crate::operators::operator::Reporter;
use crate::operators::rows::changes::{Changes, Head};

/// The inputs and outputs that a node uses during a step.
pub struct Context<'c> {
    pub node: &'c Node,
    pub clock: Clock,
    pub out: &'c mut Changes,
    pub reporter: &'c mut dyn Reporter,
    /// See [`TreeOperator::passages`].
    pub passage: Option<&'c mut Passage>,
    pub bypass: Bypass,
    /// The [`Executor::first_results`] of the node's parent.
    pub first_results: FirstResults,
    pub keys: RowKeys,
    /// True if the row is a copy of a table's row, whose errors another partition reports.
    pub is_copy: bool,
    pub nulls_bad_values: bool,
    pub has_legacy_planner: bool,
    /// Set by a node whose output fills up in the middle of a row. The row is passed to it again.
    pub is_row_unfinished: bool,
    pub pairs_tried: usize,
    /// True if the step limits do not apply, because the step cannot end in the middle of the row.
    pub is_unlimited: bool,
    /// Set by [`Executor::fire`] to pause for a flush. The step then resumes with another call to
    /// it, so the order of the steps is the same as without the pause.
    pub is_paused: bool,
}

impl<'c> Context<'c> {
    pub fn new(
        tree: &Tree,
        node: &'c Node,
        clock: Clock,
        out: &'c mut Changes,
        reporter: &'c mut dyn Reporter,
    ) -> Context<'c> {
        Context {
            node,
            clock: clock.delayed(node.delay_ms),
            out,
            reporter,
            passage: None,
            bypass: Bypass::None,
            first_results: FirstResults::Upserts,
            keys: RowKeys::default(),
            is_copy: false,
            nulls_bad_values: tree.nulls_bad_values,
            has_legacy_planner: tree.has_legacy_planner,
            is_row_unfinished: false,
            pairs_tried: 0,
            is_unlimited: false,
            is_paused: false,
        }
    }

    /// Removes the first rows of an inbox, and passes each to `take`. See
    /// [`Executor::reads_values`].
    pub(crate) fn feed(
        &mut self,
        inbox: &mut Changes,
        reads_values: bool,
        mut take: impl FnMut(Head, &Loaded<'_>, &mut Self) -> Result<(), String>,
    ) {
        let (mut row, mut taken) = (self.loaded(), 0);
        for (head, bytes) in inbox.iter().take(STEP_ROWS) {
            if self.bypass.takes(bytes) {
                break;
            }
            match reads_values {
                true => row.load(&self.node.slots[head.side], bytes),
                false => row.split(&self.node.slots[head.side], bytes),
            }
            // Report only failed inserts: a retraction fails the same way as its insert did.
            if let (Err(reason), false) = (take(head, &row, self), head.is_retraction()) {
                row.load(&self.node.slots[head.side], bytes);
                self.reporter.unreadable(reason, self.record(head, &row));
            }
            if row.row.left_out.take() > 0 && !head.is_retraction() && !self.is_copy {
                let time = head.time();
                (self.reporter).mark(Loss::Unreadable, time..time.saturating_add(1), 0);
            }
            match head.is_retraction() {
                true => _ = (row.row.take_failures(), row.row.unconverted.take()),
                false => self.count_failures(&row, &self.node.slots[head.side..=head.side]),
            }
            taken += usize::from(!std::mem::take(&mut self.is_row_unfinished));
            if self.is_full() {
                break;
            }
        }
        self.count_bad_values(&row);
        inbox.discard(taken);
    }

    /// Reports the values that have become NULL because they could not be computed.
    pub(crate) fn count_bad_values(&mut self, row: &Loaded<'_>) {
        self.count_failures(row, &self.node.slots);
        if let Some(observed) = self.reporter.observed().filter(|_| !self.is_copy) {
            observed.bad_values += row.row.bad_values.take();
        }
    }

    pub fn is_full(&self) -> bool {
        !self.is_unlimited && (self.out.bytes() >= INBOX_BYTES || self.pairs_tried >= STEP_PAIRS)
    }

    /// Counts a row that the node's condition keeps or leaves out.
    pub fn count(&mut self, is_kept: bool) {
        match &mut self.passage {
            Some(passage) => passage.count(is_kept),
            None if is_kept => {}
            None => {
                if let Some(observed) = self.reporter.observed() {
                    observed.left_out_by_having += 1;
                }
            }
        }
    }

    /// An empty row with the slots of the node.
    pub fn loaded<'a>(&self) -> Loaded<'a> {
        let mut row = Loaded::new(self.node.names.len(), self.nulls_bad_values);
        row.row.errors_are_null = self.node.is_over_results && !self.has_legacy_planner;
        row.has_current_planner = !self.has_legacy_planner;
        row
    }

    /// Reports a row's evaluation failures, with the columns of `sides` as the example.
    #[inline(always)]
    pub(crate) fn count_failures(&mut self, row: &Loaded<'_>, sides: &[Vec<usize>]) {
        if let Some((count, reason)) = row.row.unconverted.take().filter(|_| !self.is_copy) {
            self.reporter.failed(count, &reason);
        }
        if row.row.estimates.take() > 0 && !self.is_copy {
            self.reporter.inaccurate(Inaccuracy::Estimate);
        }
        if let Some((count, reason)) = row.row.take_failures() {
            self.report_failures(count, &reason, row, sides);
        }
    }

    #[cold]
    pub(crate) fn report_failures(
        &mut self,
        count: u64,
        reason: &str,
        row: &Loaded<'_>,
        sides: &[Vec<usize>],
    ) {
        let json = row.to_json(&self.node.names, &sides.concat());
        let json = String::from_utf8_lossy(&json);
        self.reporter.failed(count, &format!("{reason}, in {json}"));
    }

    /// Reports a row, or the retraction of one, whose window is closed.
    pub fn late(&mut self, head: Head, row: &Loaded<'_>, window: Window) {
        match head.is_retraction() {
            true => self.reporter.dropped(head.time(), 1),
            false => self.reporter.late(self.record(head, row), window),
        }
    }

    /// Reports the row as late and returns true if its own time is closed, as it is for a row from
    /// a closed window.
    pub(crate) fn is_late(&mut self, head: Head, row: &Loaded<'_>) -> bool {
        let closed = instant(head.time()).filter(|it| it.is_closed_at(self.clock.closed_at));
        closed
            .inspect(|window| self.late(head, row, *window))
            .is_some()
    }

    /// Builds a substitute for a row's source record, which merge does not have. Its value is a
    /// JSON object of the row's columns.
    pub fn record(&self, head: Head, row: &Loaded<'_>) -> SourceRecord {
        let json = row.to_json(&self.node.names, &self.node.slots[head.side]);
        SourceRecord::at(head.position, json)
    }
}
