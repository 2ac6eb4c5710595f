//! A tree that is sharded by the keys of its operators, and cut into stages where the key changes.
//!
//! ```text
//! combine -> stage 0, by key A -> exchange -> stage 1, by key B -> results
//! ```
//!
//! Combine feeds only stage 0. If a scan's operator is in a later stage, each partition of stage 0
//! forwards the scan's events to the partition with the same index in that stage. An operator
//! without a key runs in the first partition of its stage.
//!
//! `planner.rs` chooses the keys and the cuts, `results.rs` those at the root, and `route.rs` finds
//! the partition of a row. `changelogs.rs` has rollups and change events, `views.rs` the lookups in
//! views, `ranks.rs` a top-N of all records, and `orders.rs` the order of rows.
//! `stream/merge/exchange` carries the rows.

mod changelogs;
mod keys;
mod orders;
mod planner;
mod ranks;
mod replicas;
mod results;
mod route;
mod signature;
mod views;

use std::sync::Arc;

use streamgauge_logical_plan::logical::Firing;

use super::{Edge, Kind, Tree};
use crate::events::split_source;
use crate::layout::Layout;
use changelogs::LOOKUP_TABLES;
pub use changelogs::Peers;
use orders::Orders;
pub(crate) use orders::depends_on_order;
pub use orders::{Reorder, Sorting};
use planner::Planner;
use route::By;
pub use route::{Route, column_at, hash_bytes};

#[derive(Debug)]
pub struct Stages {
    pub layout: Layout,
    pub tree: Arc<Tree>,
    /// The stage and the sharding of each node.
    pub places: Vec<Place>,
    /// The route of each scan's events.
    scans: Vec<Route>,
    /// For each scan whose events become rows or versions in a stage before that of its node: the
    /// route from there to the node.
    pub normalized: Vec<Option<Route>>,
    /// Set for each scan of change events that has a sequencer: the route to its table.
    pub sequenced: Vec<Option<Route>>,
    pub exchanges: Vec<Exchange>,
    /// See [`crate::plan::Plan::writes_own_partition`].
    pub writes_own_partition: bool,
    /// Set if the last stage only collects each key's results in the task that writes them.
    pub gather: Option<Gather>,
    pub orders: Orders,
}

/// Where a node runs.
#[derive(Clone, Debug, Default)]
pub struct Place {
    pub stage: usize,
    /// Set if the node runs in a single partition; holds the reason.
    pub alone: Option<&'static str>,
    /// The names of the key parts by which the node is sharded.
    pub key: Vec<String>,
    /// True for a lookup whose partitions each have the whole table.
    pub is_replicated: bool,
    /// For an aggregation: the route of partials, by their groups.
    pub of_groups: Option<Route>,
    /// Set if every task of a lookup receives all rows of its view: the route to the one task that
    /// stores a version's columns.
    pub of_versions: Option<Route>,
}

/// A shuffle of a node's output rows to a later stage.
#[derive(Debug)]
pub struct Exchange {
    pub from: usize,
    pub to: Edge,
    pub route: Route,
}

/// The work that a sender does before an exchange, on behalf of the receiving node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Local {
    None,
    Partials,
    /// The sender runs a local rank with state, and sends the changes to its top rows.
    Rank,
    /// The sender drops rows that enough other rows of the same report outrank. With a TTL, it
    /// still sends the latest of them, because any row extends the life of the rank's partition.
    Contenders,
}

/// How the last stage restores the order of the results.
#[derive(Clone, Copy, Debug)]
pub struct Gather {
    /// True to order the results by source offset, as a single partition would write them.
    /// Otherwise they are ordered by time.
    pub is_by_offset: bool,
    /// True if a key's new row may arrive before the retraction of its old one.
    pub reorders_upserts: bool,
    /// True if the results are sharded by their key instead of their derived partition.
    pub is_by_key: bool,
}

impl Stages {
    /// Plans the stages of a tree. `wanted` supplies every layout setting except the stages.
    pub fn plan(tree: &Arc<Tree>, wanted: &Layout) -> Stages {
        let (parallelism, targets) = (wanted.parallelism, wanted.targets);
        let mut planner = Planner::new(tree, parallelism, targets);
        planner.orders = Orders::of(tree);
        let (gather, writers) = (planner.plan_root(wanted), planner.writers());
        let (mut places, mut scans, exchanges) = planner.finish();
        let splits_rollup = wanted.is_rollup && parallelism > 1 && !tree.has_root_sessions();
        let rollup_tasks = splits_rollup.then_some(parallelism);
        let mut normalized = changelogs::normalize(tree, &mut scans, rollup_tasks);
        let sequenced = changelogs::sequence(tree, &mut scans, &normalized);
        for (at, onward) in normalized.iter_mut().enumerate() {
            *onward = (onward.take())
                .or_else(|| views::onward(tree, &places, at, &scans[at]))
                .or_else(|| planner.onward(at));
        }
        let mut arrivals = Vec::from_iter(exchanges.iter().map(|it| (it.to, &it.route)));
        for (at, scan) in tree.scans.iter().enumerate() {
            let hops = Vec::from_iter(sequenced[at].iter().chain(&normalized[at]));
            arrivals.push((scan.parent, hops.last().copied().unwrap_or(&scans[at])));
            let stage = &mut places[scan.parent.node].stage;
            *stage = hops.len().max(*stage);
        }
        let stages = place_in_stages(tree, &mut places, &scans, &exchanges);
        let mut partitions = vec![1; stages];
        for (to, route) in &arrivals {
            let count = &mut partitions[places[to.node].stage];
            *count = route.partitions.max(*count);
        }
        for (route, onward) in sequenced.iter().zip(&normalized) {
            if let (Some(route), Some(_)) = (route, onward) {
                let count = &mut partitions[LOOKUP_TABLES];
                *count = route.partitions.max(*count);
            }
        }
        let of_scans = scans.iter().map(|route| route.partitions);
        partitions[0] = of_scans.fold(partitions[0], i32::max);
        let gathers_windows = gather.is_some() && tree.root_aggregate().is_some();
        partitions.extend(gathers_windows.then_some(writers));
        let mut routes = arrivals.iter().map(|(_, route)| route);
        let is_by_target =
            gathers_windows || routes.any(|it| matches!(it.by, By::ResultKey(..) | By::Group(..)));
        Stages {
            writes_own_partition: is_by_target && partitions.last() == Some(&targets),
            layout: Layout {
                stages: partitions,
                ..wanted.clone()
            },
            tree: Arc::clone(tree),
            places,
            scans,
            normalized,
            sequenced,
            exchanges,
            gather,
            orders: planner.orders,
        }
    }

    /// True if a stage aligns barriers: it passes one only after all its senders have sent it, so
    /// that each report has exactly the rows that it would have in a single partition.
    pub fn aligns(&self, stage: usize) -> bool {
        let mut reordered = self.orders.reordered();
        stage > 0
            && (self.orders.keeps_results && self.gather.is_some()
                || reordered.any(|node| self.places[node].stage >= stage)
                || (stage..self.layout.stages.len()).any(|it| self.awaits_versions(it)))
    }

    /// The route of the events or partials of a source partition.
    #[inline]
    pub fn route_of(&self, source: i32) -> Option<&Route> {
        self.scans.get(split_source(source).0)
    }

    /// True if a node runs in this internal partition.
    pub fn runs(&self, node: usize, partition: i32) -> bool {
        let (place, range) = (&self.places[node], self.range_of(node));
        range.contains(&partition) && (place.alone.is_none() || partition == range.start)
    }

    /// The internal partitions of a node's stage.
    pub fn range_of(&self, node: usize) -> std::ops::Range<i32> {
        self.layout.range(self.places[node].stage)
    }

    /// True if stage `sender` sends data to stage `receiver`.
    pub fn feeds(&self, sender: usize, receiver: usize) -> bool {
        let stage = |node: usize| self.places[node].stage;
        let of_scans = self.tree.scans.iter().map(|it| (0, stage(it.parent.node)));
        // Combine may do a lookup itself, and send partials for the aggregation above it.
        let has_tables = self.tree.inputs.iter().any(|input| input.is_table);
        let aggregates = self.places.iter().filter(|it| it.of_groups.is_some());
        let of_lookups = aggregates.filter(|_| has_tables).map(|it| (0, it.stage));
        let exchanges = self.exchanges.iter();
        let mut all = of_scans
            .chain(of_lookups)
            .chain(
                self.sequenced_lookups()
                    .flat_map(|it| [(0, LOOKUP_TABLES), (LOOKUP_TABLES, it)]),
            )
            .chain(self.gathered_windows().map(|stage| (stage, stage + 1)))
            .chain(exchanges.map(|it| (stage(it.from), stage(it.to.node))));
        sender < receiver && all.any(|stages| stages == (sender, receiver))
    }

    /// True if the stages exchange only partials of the running total.
    pub fn exchanges_only_totals(&self) -> bool {
        let (tree, root) = (&*self.tree, self.tree.nodes.len().saturating_sub(1));
        let is_folded = |it: &Exchange| it.to.node == root && self.local(root) == Local::Partials;
        let mut forwarded = (tree.scans.iter()).filter(|it| self.places[it.parent.node].stage > 0);
        tree.running_total().is_some()
            && self.exchanges.iter().all(is_folded)
            && forwarded.all(|scan| scan.parent.node == root && scan.partials.is_some())
    }

    /// True if a stage has a lookup that must apply all table versions of a round before that
    /// round's stream rows, or has a table or a view that produces such versions.
    pub fn awaits_versions(&self, stage: usize) -> bool {
        let nodes = self.tree.nodes.iter().zip(&self.places);
        let mut own = nodes.filter(|it| it.1.stage == stage).map(|it| it.0);
        own.any(|node| {
            matches!(&node.kind, Kind::Join(it) if it.bound.is_temporal())
                || stage > 0 && self.tree.is_in_table(node.parent)
        }) || stage == LOOKUP_TABLES && self.sequenced_lookups().next().is_some()
    }

    /// The stage of the root's windows, if an extra last stage without nodes gathers their results.
    pub fn gathered_windows(&self) -> Option<usize> {
        self.gather.and(self.tree.root_aggregate())?;
        Some(self.places.last()?.stage)
    }

    /// True for the nodes of a stage that only [gathers](Gather) the results.
    pub fn is_gathering(&self, node: usize) -> bool {
        self.gather.is_some() && self.places[node].stage + 1 == self.layout.stages.len()
    }

    /// The work that senders do for a node before the exchange that feeds it.
    pub fn local(&self, node: usize) -> Local {
        match &self.tree.nodes[node].kind {
            _ if self.orders.reorder(node).is_some() => Local::None,
            Kind::Aggregate(it) if it.has_panes() => {
                match it.aggregation.functions.iter().any(depends_on_order) {
                    true => Local::None,
                    false => Local::Partials,
                }
            }
            // Skip the local rank where partitions are many and small: it would double the work.
            Kind::Rank(it) if it.is_by_arrival || it.emits_each_change => Local::None,
            Kind::Rank(it) if it.firing != Firing::Continuous => Local::Rank,
            Kind::Rank(it) if !it.partition_by.is_empty() => Local::None,
            Kind::Rank(it) if it.takes_retractions => Local::Rank,
            Kind::Rank(_) => Local::Contenders,
            _ => Local::None,
        }
    }
}

/// Assigns each node to the first stage after those of its senders. Returns the stage count.
fn place_in_stages(
    tree: &Tree,
    places: &mut [Place],
    scans: &[Route],
    exchanges: &[Exchange],
) -> usize {
    let is_cut = |node: usize| exchanges.iter().any(|it| it.from == node);
    let is_sharded = scans.iter().any(|route| route.partitions > 1)
        || !tree.has_one_topic && !exchanges.is_empty();
    for (at, node) in tree.nodes.iter().enumerate() {
        // Keep a sharded total out of stage 0. It emits its row once any partition has had input,
        // which only barriers signal.
        let is_total = matches!(&node.kind, Kind::Aggregate(it)
            if it.firing == Firing::Continuous && it.aggregation.group_by.is_empty());
        places[at].stage = places[at].stage.max(usize::from(is_total && is_sharded));
        if let Some(parent) = node.parent {
            let least = places[at].stage + usize::from(is_cut(at));
            places[parent.node].stage = places[parent.node].stage.max(least);
        }
    }
    for (at, node) in tree.nodes.iter().enumerate().rev() {
        if let Some(parent) = node.parent.filter(|_| !is_cut(at)) {
            places[at].stage = places[parent.node].stage;
        }
    }
    places.last().map_or(1, |root| root.stage + 1)
}
