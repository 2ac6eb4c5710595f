//! Shards the sources whose state is more than the last row of a record's key.
//!
//! | source | stage 0 | then |
//! |---|---|---|
//! | the results that a rollup reads | by record key | inserts and retractions, by group |
//! | the same, with sessions | by group; see `stream/combine/fold/upserts.rs` | |
//! | change events | by the identity of each changed row | as any changelog |
//! | change events in a lookup | a sequencer | the table by identity, and its versions by the key of the lookup |
//! | Debezium's below windows | a sequencer | the table by identity, and then as any changelog |
//!
//! When a primary key changes, Debezium leaves the large values out of the new row. The task that
//! had the old row sends them to the task of the new one, its *peer*. If the watermark makes the
//! results final, that task must wait for them. A lookup must also know which changes follow a gap.
//! Both need one order of all changes, which the first task of stage 0 gives them as their
//! *sequencer* (`stream/operators/change_table/sequencer.rs`).

use std::ops::Range;

use streamgauge_logical_plan::logical::JoinBound;

use super::Stages;
use super::route::{AsNull, By, Route};
use crate::tree::{Kind, Scan, Tree};

/// The stage that keeps the change events of sharded lookups as tables.
pub(super) const LOOKUP_TABLES: usize = 1;

/// The tasks among which a table of change events is sharded, as one of them sees them.
#[derive(Debug)]
pub struct Peers {
    route: Route,
    first: i32,
    own: i32,
    /// True if a sequencer tells the tasks which moves to await.
    pub is_sequenced: bool,
}

impl Peers {
    pub fn all(&self) -> Range<i32> {
        self.first..self.first + self.route.partitions
    }

    /// The internal partition with the row of this identity.
    pub fn of(&self, identity: &[u8]) -> i32 {
        self.first + self.route.partition_of_key(identity)
    }

    /// The same, unless that is the task's own.
    pub fn other(&self, identity: &[u8]) -> Option<i32> {
        Some(self.of(identity)).filter(|it| *it != self.own)
    }
}

/// Gives stage 0 the scans that it normalizes. Returns [`Stages::normalized`].
pub(super) fn normalize(
    tree: &Tree,
    routes: &mut [Route],
    rollup_tasks: Option<i32>,
) -> Vec<Option<Route>> {
    let routes = tree.scans.iter().zip(routes);
    let onward = routes.map(|(scan, route)| {
        let is_looked_up = scan.has_change_events() && scan.view.is_some();
        let first = Route {
            partitions: rollup_tasks.or((is_looked_up && route.partitions > 1).then_some(1))?,
            by: By::RecordKey,
            as_null: AsNull::None,
        };
        Some(std::mem::replace(route, first))
    });
    onward.collect()
}

/// Gives the sequencer the scans that need it. Returns [`Stages::sequenced`].
///
/// If one table awaits its moves, all do, because a task takes the items of its peers in one way.
pub(super) fn sequence(
    tree: &Tree,
    routes: &mut [Route],
    normalized: &[Option<Route>],
) -> Vec<Option<Route>> {
    let is_sharded = |at: usize| normalized[at].as_ref().unwrap_or(&routes[at]).partitions > 1;
    let mut scans = tree.scans.iter().enumerate();
    let awaits = scans.any(|(at, scan)| is_sharded(at) && tree.awaits_moved_values(scan));
    let scans = tree.scans.iter().zip(routes).zip(normalized);
    let sequenced = scans.map(|((scan, route), onward)| {
        let partitions = match onward {
            Some(onward) => scan.view.as_ref().map(|_| onward.partitions)?,
            None if awaits && scan.has_placeholders() && route.partitions > 1 => {
                std::mem::replace(&mut route.partitions, 1)
            }
            None => return None,
        };
        route.by = By::RecordKey;
        Some(Route {
            partitions,
            by: By::Identity,
            as_null: AsNull::None,
        })
    });
    sequenced.collect()
}

impl Tree {
    /// True if the values of a row whose primary key has changed must not arrive after a barrier.
    fn awaits_moved_values(&self, scan: &Scan) -> bool {
        let converges = |kind: &Kind| match kind {
            Kind::Aggregate(it) => it.windows.is_none(),
            Kind::Join(it) => it.bound == JoinBound::None,
            Kind::Calc(_) | Kind::Unnest(_) | Kind::Latest { .. } | Kind::Rank(_) => true,
            other => matches!(other, Kind::Sink { .. }),
        };
        let mut way = self.edges_from(Some(scan.parent));
        scan.has_placeholders() && !way.all(|edge| converges(&self.nodes[edge.node].kind))
    }
}

impl Stages {
    /// True for a rollup in several tasks, each of which keeps the source's keys for its groups.
    pub fn keeps_keys_by_group(&self) -> bool {
        self.layout.is_rollup && self.layout.sources() > 1 && self.tree.has_root_sessions()
    }

    /// The stage that keeps the table of a scan of change events.
    pub fn table_stage(&self, scan: usize) -> usize {
        match self.normalized[scan] {
            Some(_) => LOOKUP_TABLES,
            None => self.places[self.tree.scans[scan].parent.node].stage,
        }
    }

    /// The stage of each lookup whose table has a sequencer.
    pub(super) fn sequenced_lookups(&self) -> impl Iterator<Item = usize> {
        let scans = self.tree.scans.iter().zip(&self.sequenced);
        let tables = scans.filter(|(scan, route)| scan.view.is_some() && route.is_some());
        tables.map(|(scan, _)| self.places[scan.parent.node].stage)
    }

    /// The internal partitions that may send moved values to this one, and take them from it. They
    /// include itself, unless there are none.
    pub fn peers(&self, partition: i32) -> Range<i32> {
        let mut scans = 0..self.scans.len();
        match scans.any(|scan| self.peers_of(scan, partition).is_some()) {
            true => self.layout.range(self.layout.stage_of(partition)),
            false => 0..0,
        }
    }

    /// `None` unless the partition has a share of a table in which values can move.
    pub fn peers_of(&self, scan: usize, partition: i32) -> Option<Peers> {
        let has_share = self.tree.scans[scan].has_placeholders()
            && self.layout.stage_of(partition) == self.table_stage(scan);
        Some(self.tasks_of(scan, partition)).filter(|it| has_share && it.route.partitions > 1)
    }

    /// The tasks of a scan's table, if the partition is its sequencer.
    pub fn divided_by(&self, scan: usize, partition: i32) -> Option<Peers> {
        (self.sequenced[scan].is_some() && partition == 0).then(|| self.tasks_of(scan, partition))
    }

    fn tasks_of(&self, scan: usize, own: i32) -> Peers {
        let sequenced = self.sequenced[scan].as_ref();
        Peers {
            route: sequenced.unwrap_or(&self.scans[scan]).clone(),
            first: self.layout.range(self.table_stage(scan)).start,
            own,
            is_sequenced: sequenced.is_some(),
        }
    }
}
