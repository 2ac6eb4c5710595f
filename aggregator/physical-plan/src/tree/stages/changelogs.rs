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
//! When a primary key changes, Debezium omits large values from the new row. The task that held the
//! old row sends them to the task of the new row, its *peer*. If the watermark finalises results,
//! the peer must wait for those values. A lookup must also know which changes follow a gap. Both
//! need a total order of all changes, which the *sequencer*, the first task of stage 0, provides
//! (`stream/operators/change_table/sequencer.rs`).

use std::ops::Range;

use streamgauge_logical_plan::logical::JoinBound;

use super::Stages;
use super::route::{AsNull, By, Route};
use crate::tree::{Kind, Scan, Tree};

/// The stage that materialises the change events of sharded lookups as tables.
pub(super) const LOOKUP_TABLES: usize = 1;

/// The tasks across which a table of change events is sharded, including the current task.
#[derive(Debug)]
pub struct Peers {
    route: Route,
    first: i32,
    own: i32,
    /// True if a sequencer notifies the tasks of the moved values that they must wait for.
    pub is_sequenced: bool,
}

impl Peers {
    pub fn all(&self) -> Range<i32> {
        self.first..self.first + self.route.partitions
    }

    /// The internal partition that holds the row with this identity.
    pub fn of(&self, identity: &[u8]) -> i32 {
        self.first + self.route.partition_of_key(identity)
    }

    /// The internal partition that holds the row, or `None` if it is the current task's.
    pub fn other(&self, identity: &[u8]) -> Option<i32> {
        Some(self.of(identity)).filter(|it| *it != self.own)
    }
}

/// Reroutes the scans that stage 0 must normalise, by record key. Returns their original routes,
/// which become [`Stages::normalized`].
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

/// Reroutes the scans that need a sequencer through it. Returns [`Stages::sequenced`].
///
/// If one table waits for moved values, all do, because a task handles all items from its peers in
/// the same way.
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
    /// True if the values moved by a primary key change must arrive before the next barrier.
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

    /// The stage that holds the table built from a scan's change events.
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

    /// The internal partitions that may exchange moved values with `partition`. The range includes
    /// `partition` itself, unless it is empty.
    pub fn peers(&self, partition: i32) -> Range<i32> {
        let mut scans = 0..self.scans.len();
        match scans.any(|scan| self.peers_of(scan, partition).is_some()) {
            true => self.layout.range(self.layout.stage_of(partition)),
            false => 0..0,
        }
    }

    /// The peers for a scan's table. `None` unless `partition` holds a shard of that table, and
    /// values can move between the shards.
    pub fn peers_of(&self, scan: usize, partition: i32) -> Option<Peers> {
        let has_share = self.tree.scans[scan].has_placeholders()
            && self.layout.stage_of(partition) == self.table_stage(scan);
        Some(self.tasks_of(scan, partition)).filter(|it| has_share && it.route.partitions > 1)
    }

    /// The tasks that hold a scan's table, if `partition` is the scan's sequencer.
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
