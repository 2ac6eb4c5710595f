//! Decides when the state of each node expires in a job with a floor, and how much of that state
//! counts towards limits.

use streamgauge_logical_plan::logical::{Firing, JoinBound};
use streamgauge_physical_plan::tree::{Kind, Node, Tree};

use super::TreeOperator;
use crate::operators::executor::{Clock, Executor, State};
use crate::state::size::{ClosedShare, ClosedState};
use crate::state::store::{AnyStore, Functions};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The node has no store that expires, or the job has no floor.
    None,
    /// State expires by the watermark, not the floor, because the node's TTL affects its results.
    Watermark,
    /// Cells are kept down to the floor. The value is a cell's lifetime in ms without a floor.
    Floor(i64),
    /// A table's replaced versions are kept down to the floor. They count towards limits, like its
    /// current rows.
    Table,
}

impl Expiry {
    pub fn of(tree: &Tree, node: &Node, firing: Firing) -> Expiry {
        let of_windows = || Expiry::Floor(tree.outermost_windows().map_or(0, |it| it.reach_ms()));
        if let Kind::Over(over) = &node.kind
            && let Some(reach) = over.reach
        {
            let window_ms = tree.outermost_windows().map_or(0, |it| it.reach_ms());
            return Expiry::Floor(reach.ms.max(window_ms));
        }
        match &node.kind {
            Kind::Match(it) if node.is_revised => {
                return Expiry::Floor(it.pattern.within_ms.unwrap_or(0));
            }
            kind @ (Kind::Over(_) | Kind::FirstSeen(_)) if node.is_revised => {
                return Expiry::Floor(kind.time_to_live_ms().unwrap_or(0));
            }
            _ => {}
        }
        if let Some(ttl_ms) = node.kind.time_to_live_ms() {
            return match tree.forgets_duplicates(node) {
                true => Expiry::Floor(ttl_ms),
                false => Expiry::Watermark,
            };
        }
        match &node.kind {
            Kind::Latest { ends_with_window } if *ends_with_window => of_windows(),
            Kind::Aggregate(_) | Kind::Rank(_) | Kind::Over(_) if firing == Firing::PerWindow => {
                of_windows()
            }
            Kind::Sink { .. } if tree.has_revised_rows() || !tree.has_unbounded_state() => {
                of_windows()
            }
            Kind::Sink { .. } => Expiry::Watermark,
            Kind::Join(join) if join.lookup.is_some() => Expiry::Table,
            Kind::Join(join) => match join.bound {
                JoinBound::Window => of_windows(),
                bound => (bound.length_ms()).map_or(Expiry::None, |ms| Expiry::Floor(2 * ms)),
            },
            _ => Expiry::None,
        }
    }
}

impl TreeOperator {
    /// Adjusts a report's clock for one node, whose state may expire by the watermark.
    pub(super) fn clock_of(&self, node: usize, clock: Clock) -> Clock {
        match self.expiries.get(node) {
            Some(Expiry::Watermark) => Clock {
                closed_at: self.reported_watermark.max(clock.closed_at),
                late_at: self.watermark.max(clock.late_at),
                ..clock
            },
            _ => clock,
        }
    }

    /// The stores that keep cells down to the floor, each with the share of it that is exempt from
    /// limits. The share is `None` for a table.
    fn closed_stores(
        &self,
    ) -> impl Iterator<Item = (&dyn Executor, &dyn AnyStore<Functions>, Option<ClosedShare>)> {
        let all = self
            .tree
            .nodes
            .iter()
            .zip(&self.executors)
            .zip(&self.expiries);
        let all = all.take_while(|_| self.keeps_closed);
        let logs = all.clone().filter_map(|((_, executor), _)| {
            let log = executor.log()?;
            let share = ClosedShare::new(log.expiry(), self.watermark, 0);
            Some((&**executor, log, Some(share)))
        });
        logs.chain(all.filter_map(|((node, executor), expiry)| {
            let State::Store(store) = executor.state() else {
                return None;
            };
            let watermark = self.watermark.saturating_sub(node.delay_ms);
            let share = match *expiry {
                Expiry::Floor(ms) => Some(ClosedShare::new(store.expiry(), watermark, ms)),
                Expiry::Table => None,
                Expiry::None | Expiry::Watermark => return None,
            };
            Some((&**executor, store, share))
        }))
    }

    /// The number of cells and bytes in the stores that are exempt from state limits.
    pub(in crate::operators) fn uncounted(&self) -> (usize, usize) {
        let stores = self.closed_stores();
        let shares = stores.filter_map(|(_, store, share)| Some((share?, store.cached())));
        shares.fold((0, 0), |(cells, bytes), (share, all)| {
            (
                cells + share.of(all.cells),
                bytes + share.of(all.logical_bytes),
            )
        })
    }

    pub(super) fn closed_state_of_stores(&self) -> impl Iterator<Item = ClosedState> {
        // Skip stores in which the floor can free nothing, like a table without replaced versions.
        let stores = self.closed_stores().filter(|it| it.1.expiry().is_some());
        stores.map(|(executor, store, share)| {
            let whole = store.as_closed();
            ClosedState {
                bytes: share.map_or(whole.bytes, |it| it.of(whole.bytes)),
                bytes_max: executor.closed_bytes_max(),
                has_table: share.is_none(),
                ..whole
            }
        })
    }
}
