//! Windows over rows that are revised. A group keeps its rows, so it can split a session, report an
//! empty window, identify its latest window, and find the last counter reading before a window.
//! `aggregate.rs` can do none of these, but needs less memory.

mod keys;
mod packed;
mod rollup;
mod rows;
mod sessions;
mod share;
mod spans;
mod windows;

use std::sync::Arc;

use streamgauge_aggregates::accumulator::{Accumulator, encode_all};
use streamgauge_common::bounds::check_row;
use streamgauge_logical_plan::logical::Firing;
use streamgauge_physical_plan::events::failed_in;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::{Aggregate, Loaded};
use streamgauge_protocol::partitioner::partition_for_key;

use super::context::Context;
use super::executor::{Executor, State, StateMut};
use super::rows::changes::Head;
pub(crate) use rollup::LatestOperator;
use rows::{RowId, Rules};
use windows::RetractingWindows;

#[derive(Debug)]
pub(super) struct RevisedExecutor {
    aggregate: Arc<Aggregate>,
    windows: RetractingWindows,
}

impl RevisedExecutor {
    /// Returns `None` unless the aggregation needs to keep its rows.
    pub fn new(aggregate: &Arc<Aggregate>, job: &Plan) -> Option<RevisedExecutor> {
        let rules = Rules {
            windows: (aggregate.windows.clone()).filter(|_| aggregate.takes_retractions)?,
            functions: aggregate.aggregation.functions.clone(),
            forget_after_ms: job.forget_after_ms.filter(|_| aggregate.is_root),
        };
        let needs_rows = rules.windows.is_session()
            || rules.has_counters()
            || rules.forget_after_ms.is_some()
            || aggregate.is_root && job.keeps_latest_only();
        needs_rows.then(|| RevisedExecutor {
            aggregate: Arc::clone(aggregate),
            windows: RetractingWindows::new(rules),
        })
    }
}

impl Executor for RevisedExecutor {
    fn take(
        &mut self,
        head: Head,
        row: &Loaded<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        let (aggregation, closed_at) = (&self.aggregate.aggregation, context.clock.closed_at);
        let (mut group, mut computed, mut encoded) = (Vec::new(), Vec::new(), Vec::new());
        for column in &aggregation.group_by {
            let written = (column.expression).look(&row.row, |value| value.encode(&mut group));
            written.map_err(failed_in("group_by"))?;
            check_row(group.len())?;
        }
        check_row(group.len() + aggregation.arguments.read(&row.row, &mut computed)?)?;
        let functions = aggregation.functions.iter().copied();
        let mut accumulators = Vec::from_iter(functions.map(Accumulator::new));
        (aggregation.arguments).add(&row.row, &computed, head.position, &mut accumulators);
        encode_all(&accumulators, &mut encoded);
        // The results of one window share a position, so add a hash by which a retraction finds its
        // row.
        let hash = u64::from(partition_for_key(&encoded, i32::MAX).unsigned_abs()) << 32;
        let [first, last] = [0, u32::MAX].map(|number| RowId {
            position: head.position,
            index: hash + u64::from(number),
        });
        let rows = self.windows.groups.get(&group);
        let alike = rows
            .into_iter()
            .flat_map(|rows| rows.between(first..=last).rev());
        let mut alike = alike.filter(|(_, other)| !head.is_retraction() || **other == *encoded);
        let found = alike.next().map(|(id, _)| id);
        drop(alike);
        if head.is_retraction() {
            if let Some(id) = found {
                self.windows.retract(&group, id, closed_at);
            } else if let Err(Some(window)) = self.windows.expiry(&group, head.time(), closed_at) {
                context.late(head, row, window);
            }
            return Ok(());
        }
        let index = found.map_or(first.index, |id| id.index + 1);
        match self.windows.expiry(&group, head.time(), closed_at) {
            Ok(_) => (self.windows).insert(&group, RowId { index, ..first }, &encoded, closed_at),
            Err(Some(window)) => context.late(head, row, window),
            Err(None) => {}
        }
        Ok(())
    }

    fn fire(&mut self, context: &mut Context<'_>) -> bool {
        let (due, late_at) = (context.clock.due(self.firing()), context.clock.late_at);
        if !self.windows.report(due, context.results()) {
            return true;
        }
        context.is_paused = !self.windows.forget(late_at);
        context.is_paused
    }

    fn closed_bytes_max(&self) -> Option<usize> {
        self.windows.closed_bytes_max()
    }

    fn firing(&self) -> Firing {
        self.aggregate.firing
    }

    fn state(&self) -> State<'_> {
        State::Store(&self.windows.groups)
    }

    fn state_mut(&mut self) -> StateMut<'_> {
        StateMut::Store(&mut self.windows.groups)
    }
}
