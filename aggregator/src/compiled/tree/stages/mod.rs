//! A tree that is sharded by the keys of its operators, and cut into stages where the key changes.
//!
//! ```text
//! combine -> stage 0, by key A -> exchange -> stage 1, by key B -> results
//! ```
//!
//! Combine feeds only stage 0. If a scan's operator is in a later stage, each partition of stage 0
//! forwards what it gets to the partition with the same number there. An operator without a key
//! runs in the first partition of its stage.
//!
//! `planner.rs` chooses the keys and the cuts, `results.rs` those at the root, and `route.rs` finds
//! the partition of a row. `merge/exchange` carries the rows.

mod keys;
mod planner;
mod results;
mod route;

use std::sync::Arc;

use super::{Edge, Kind, Tree};
use crate::compiled::flow::split_source;
use crate::compiled::layout::Layout;
use crate::query::logical::Firing;
use crate::windowing::accumulator::AggregateFunction;
use planner::Planner;
use route::By;
pub(crate) use route::Route;

/// See the top of this file.
#[derive(Debug)]
pub struct Stages {
    pub(crate) layout: Layout,
    pub(crate) tree: Arc<Tree>,
    /// The place of each node among the stages.
    pub(crate) places: Vec<Place>,
    /// The route of each scan's events.
    scans: Vec<Route>,
    pub(crate) exchanges: Vec<Exchange>,
    /// See [`crate::compiled::plan::Plan::writes_own_partition`].
    pub(crate) writes_own_partition: bool,
    /// Set if the last stage only gathers the results of each key for their writer.
    pub(crate) gather: Option<Gather>,
}

/// Where a node runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Place {
    pub stage: usize,
    /// Set if it runs in one partition, with the reason.
    pub alone: Option<&'static str>,
    /// The names of the parts of its key by which it is sharded.
    pub key: Vec<String>,
    /// For an aggregation: the route of partials, by their groups.
    pub of_groups: Option<Route>,
}

/// The rows of a node on their way to a later stage.
#[derive(Debug)]
pub(crate) struct Exchange {
    pub from: usize,
    pub to: Edge,
    pub route: Route,
}

/// The work that a sender does for the node behind an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Local {
    None,
    Partials,
    /// A rank with state, which sends the changes of its first rows.
    Rank,
    /// Leaves out the rows that enough others of the same report beat.
    Contenders,
}

/// How the last stage restores the order of the results.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gather {
    /// True if one partition would write them in the order of their source records. Otherwise that
    /// is the order of their times.
    pub is_by_offset: bool,
    /// True if a key's new row may arrive before the retraction of its old one.
    pub reorders_upserts: bool,
}

impl Stages {
    pub(crate) fn plan(
        tree: &Arc<Tree>,
        parallelism: i32,
        is_declared: bool,
        targets: i32,
    ) -> Stages {
        let mut planner = Planner::new(tree, parallelism, targets);
        let gather = planner.plan_root(is_declared);
        let (mut places, scans, exchanges) = planner.finish();
        let stages = place_in_stages(tree, &mut places, &scans, &exchanges);
        let mut partitions = vec![1; stages];
        let of_scans = tree.scans.iter().map(|scan| scan.parent).zip(&scans);
        for (to, route) in of_scans.chain(exchanges.iter().map(|it| (it.to, &it.route))) {
            let count = &mut partitions[places[to.node].stage];
            *count = route.partitions.max(*count);
        }
        let of_scans = scans.iter().map(|route| route.partitions);
        partitions[0] = of_scans.fold(partitions[0], i32::max);
        let mut routes = scans.iter().chain(exchanges.iter().map(|it| &it.route));
        let is_by_target = routes.any(|it| matches!(it.by, By::ResultKey(..) | By::Group(..)));
        Stages {
            writes_own_partition: is_by_target && partitions.last() == Some(&targets),
            layout: Layout::new(parallelism, is_declared, targets, partitions),
            tree: Arc::clone(tree),
            places,
            scans,
            exchanges,
            gather,
        }
    }

    /// The route of the events or partials of a source partition.
    #[inline]
    pub(crate) fn route_of(&self, source: i32) -> Option<&Route> {
        self.scans.get(split_source(source).0)
    }

    /// True if a node runs in this internal partition.
    pub(crate) fn runs(&self, node: usize, partition: i32) -> bool {
        let (place, range) = (&self.places[node], self.range_of(node));
        range.contains(&partition) && (place.alone.is_none() || partition == range.start)
    }

    /// The internal partitions of a node's stage.
    pub(crate) fn range_of(&self, node: usize) -> std::ops::Range<i32> {
        self.layout.range(self.places[node].stage)
    }

    /// True if one stage sends to another.
    pub(crate) fn feeds(&self, sender: usize, receiver: usize) -> bool {
        let stage = |node: usize| self.places[node].stage;
        let of_scans = self.tree.scans.iter().map(|it| (0, stage(it.parent.node)));
        // Combine may do a lookup itself, and send partials for the aggregation above it.
        let has_tables = self.tree.inputs.iter().any(|input| input.is_table);
        let aggregates = self.places.iter().filter(|it| it.of_groups.is_some());
        let of_lookups = aggregates.filter(|_| has_tables).map(|it| (0, it.stage));
        let exchanges = self.exchanges.iter();
        let mut all = of_scans
            .chain(of_lookups)
            .chain(exchanges.map(|it| (stage(it.from), stage(it.to.node))));
        sender < receiver && all.any(|stages| stages == (sender, receiver))
    }

    /// True for the nodes of a stage that only [gathers](Gather) the results.
    pub(crate) fn is_gathering(&self, node: usize) -> bool {
        self.gather.is_some() && self.places[node].stage + 1 == self.layout.stages.len()
    }

    /// The work that senders do for a node in front of its exchange.
    pub(crate) fn local(&self, node: usize) -> Local {
        match &self.tree.nodes[node].kind {
            Kind::Aggregate(it) if !it.takes_retractions => {
                let has_panes = match &it.windows {
                    Some(windows) => !windows.is_session(),
                    None => it.firing == Firing::Continuous,
                };
                let mut functions = it.aggregation.functions.iter();
                match has_panes && !functions.any(depends_on_order) {
                    true => Local::Partials,
                    false => Local::None,
                }
            }
            // Where the partitions of a rank are many and small, its work would only be doubled.
            Kind::Rank(it) if it.is_by_arrival || it.emits_each_change => Local::None,
            Kind::Rank(it) if it.firing != Firing::Continuous => Local::Rank,
            Kind::Rank(it) if !it.partition_by.is_empty() => Local::None,
            Kind::Rank(it) if it.takes_retractions => Local::Rank,
            // Any row extends the life of the rank's partition.
            Kind::Rank(it) if it.time_to_live_ms.is_none() => Local::Contenders,
            _ => Local::None,
        }
    }
}

/// True if the result depends on the order in which values and partials are added.
fn depends_on_order(function: &AggregateFunction) -> bool {
    matches!(function, AggregateFunction::ApproxTopK { .. })
}

/// Gives each node the first stage that follows those of its senders. Returns the number of stages.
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
        // A total gets its row once any partition has had input, and only barriers tell it that.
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
