//! A windowed aggregation of rows that are never retracted. It keeps panes and sessions as a job
//! without a tree does.

use std::sync::Arc;

use streamgauge_aggregates::accumulator::row::RowLayout;
use streamgauge_aggregates::partial::RowBytes;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_common::codec::CodecError;
use streamgauge_logical_plan::logical::Firing;
use streamgauge_physical_plan::events::Grouping;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::{Aggregate, Loaded};

use crate::operators::context::Context;
use crate::operators::executor::{Executor, State, StateMut};
use crate::operators::operator::{Added, Operator};
use crate::operators::rows::changes::Head;
use crate::operators::window::fold::Fold;
use crate::operators::window::windows_operator;

#[derive(Debug)]
pub(in crate::operators) struct WindowExecutor {
    grouping: Grouping,
    firing: Firing,
    fold: Fold,
    windows: Box<dyn Operator>,
}

impl WindowExecutor {
    pub fn new(aggregate: &Arc<Aggregate>, windows: &WindowAssigner, job: &Plan) -> Self {
        let aggregation = &aggregate.aggregation;
        let functions = &aggregation.functions;
        let layout = RowLayout::new(functions, aggregation.arguments.places());
        WindowExecutor {
            windows: windows_operator(job, Some(aggregate), windows.clone(), functions, layout),
            grouping: Grouping {
                windows: windows.clone(),
                group_by: aggregation.group_by.clone(),
                functions: functions.clone(),
                arguments: aggregation.arguments.clone(),
            },
            firing: aggregate.firing,
            fold: Fold::default(),
        }
    }
}

impl Executor for WindowExecutor {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let closed_at = context.clock.closed_at;
        let is_session = self.grouping.windows.is_session();
        if head.time() <= closed_at && is_session && !context.has_legacy_planner {
            // Add the late row on its own: only its group can check for an open session.
            self.fold.flush(&mut *self.windows, closed_at);
            (self.fold).add(&self.grouping, head.time(), head.position, &row.row)?;
            if let Some(window) = self.fold.flush_if_open(&mut *self.windows, closed_at) {
                context.late(head, row, window);
            }
            return Ok(());
        }
        if head.time() <= closed_at
            && let Some(pane) = self.grouping.windows.pane_at(head.time())
            && pane.first.is_closed_at(closed_at)
        {
            if pane.last.is_closed_at(closed_at) {
                context.late(head, row, pane.last);
                return Ok(());
            }
            context.reporter.dropped(head.time(), 1);
        }
        self.fold
            .add(&self.grouping, head.time(), head.position, &row.row)?;
        if self.fold.is_full() {
            self.fold.flush(&mut *self.windows, closed_at);
        }
        Ok(())
    }

    fn add_partial(&mut self, row: &RowBytes<'_>, late_at: i64) -> Result<Added, CodecError> {
        self.windows.add(row, late_at)
    }

    fn add_partials(&mut self, rows: &[RowBytes<'_>], late_at: i64) -> Result<u64, CodecError> {
        self.windows.add_all(rows, late_at)
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        let clock = context.clock;
        self.fold.flush(&mut *self.windows, clock.closed_at);
        let due = clock.due(self.firing);
        let is_done = self.windows.report(due, clock.late_at, context.results());
        // Pause while closed or spilled panes are loaded, so that memory limits can be enforced.
        context.is_paused = self.windows.holds_back_rows() && !context.is_full();
        !is_done
    }

    fn firing(&self) -> Firing {
        self.firing
    }

    fn state(&self) -> State<'_> {
        State::Operator(&*self.windows)
    }

    fn state_mut(&mut self) -> StateMut<'_> {
        StateMut::Operator(&mut *self.windows)
    }
}
