//! Shards lookups whose table is a view, so that its versions are the rows of other operators or of
//! a stream.
//!
//! | view | its rows |
//! |---|---|
//! | Each key of the view has one value of the lookup's key. | They stay in the stage of the lookup. |
//! | The same, but the versions may have substitute times. | They cross an exchange, where each sender tells all receivers its earliest such time. |
//! | Any other. | All tasks get each row, because any of them may have the version that it replaces. Only one keeps its columns. |
//!
//! In a view that revises its rows, each change is a version, and which changes occur depends on
//! the input order. So each of the view's operators shares a key with those below it, or has a
//! [`Reorder`](super::Reorder). The changes of one row must also reach the lookup in order. That
//! holds if an aggregate or a rank emits them; otherwise the lookup sorts them.
//!
//! A view that keeps the latest row per key accepts its rows in any order, unless their positions
//! are equal.

use streamgauge_logical_plan::logical::{JoinBound, RankFunction};

use super::Place;
use super::keys::{Leaf, key_parts};
use super::orders::Sorting;
use super::planner::{Key, Method, Order, Planner};
use super::route::Route;
use crate::tree::{Edge, Kind, TableOrigin, Tree};

impl Planner<'_> {
    /// Adds an exchange for the versions of a sharded lookup, if they may have substitute times.
    /// Each sender holds the keys of one receiver, so the versions stay in order.
    pub fn cut_view(&mut self, at: usize, key: &Key) {
        let tree = self.tree;
        if !tree.has_substitute_times(at) || matches!(self.method(key), Method::Alone(_)) {
            return;
        }
        for node in tree.nodes_at(Edge { node: at, side: 1 }) {
            if self.draft.cuts.iter().all(|it| it.0 != node) {
                self.cut(node, key.clone());
            }
        }
    }

    /// Shards a lookup whose table is a view, and broadcasts the view's rows to all its tasks.
    /// Returns false for any other node.
    pub fn shard_over_view(&mut self, at: usize) -> bool {
        let (tree, [left, right]) = (self.tree, [0, 1].map(|side| Edge { node: at, side }));
        if matches!(tree.origin_of(at), Some(TableOrigin::Records) | None) {
            return false;
        }
        let [order, _] = self.needs(at, Order::Any);
        let parts = 0..key_parts(&tree.nodes[at], 0).len();
        let terms = |side| {
            let leaves = parts.clone().map(|part| Leaf {
                node: at,
                side,
                part,
            });
            Vec::from_iter(leaves.map(|leaf| tree.term_as_taken(leaf)))
        };
        self.attempt(|planner| {
            let of_stream = planner.begin(Method::Hash, terms(0));
            let (sharding, terms) = (of_stream.sharding, terms(1));
            let of_versions = Key { sharding, terms };
            (planner.draft.members).push((at, sharding, parts.clone().map(Some).collect()));
            planner.narrow(&of_stream)?;
            planner.narrow(&of_versions)?;
            planner.feed(left, &of_stream, order)?;
            for node in tree.nodes_at(right) {
                planner.plan_freely(node);
                planner.cut(node, of_versions.clone());
            }
            planner.draft.views.push((at, of_versions));
            Some(())
        })
    }

    /// True for a stateful operator in a view that revises its rows. It must emit the same changes
    /// to each row as it would in one partition. A sort counts only if it feeds the lookup itself.
    pub(super) fn makes_versions(&self, at: usize) -> bool {
        let Some(table) = self.tree.revised_table_of(at) else {
            return false;
        };
        match self.tree.nodes[at].kind {
            Kind::Sort(_) => self.consumer_of(at) == Some(table),
            Kind::Interleave => false,
            _ => !self.is_stateless(at),
        }
    }

    /// True for a lookup whose view may deliver a key's new row before the old row's retraction.
    pub(super) fn may_overtake_in_view(&self, at: usize) -> bool {
        let (tree, table) = (self.tree, Some(Edge { node: at, side: 1 }));
        let nodes = (0..at).filter(|it| tree.revised_table_of(*it) == table);
        let is_by_changes = |node: usize| {
            let reorder = self.orders.reorder(node);
            reorder.is_some_and(|it| it.sorting == Some(Sorting::Changes))
        };
        let keeps_rows_by_key = |node: usize| match &tree.nodes[node].kind {
            Kind::Rank(rank) => rank.function == RankFunction::RowNumber,
            other => matches!(other, Kind::Aggregate(_)) || self.is_stateless(node),
        };
        // A revising OVER emits one partition at a time, and a row may have changed partition.
        let is_revising_over =
            |node: usize| matches!(&tree.nodes[node].kind, Kind::Over(it) if it.firing.is_some());
        let mut last = nodes.clone().filter(|it| self.consumer_of(*it) == table);
        last.clone().any(is_revising_over)
            || nodes.clone().any(is_by_changes) && !last.all(keeps_rows_by_key)
    }

    /// True for a lookup whose view keeps the latest row per key, if rows with equal positions
    /// would come from several senders. The last one wins, so the lookup must sort them.
    pub(super) fn has_ties_in_view(&mut self, at: usize) -> bool {
        let tree = self.tree;
        let has_ties = matches!(tree.origin_of(at), Some(TableOrigin::Latest(..)))
            && !tree.has_ties_of_one_key(Edge { node: at, side: 1 })
            && !self.shard(at, Method::Hash);
        self.draft = Default::default();
        has_ties
    }
}

/// The route on which stage 0 sends the rows of a scan to their lookup, if that needs an exchange.
/// `first` is the route of the scan's events.
pub(super) fn onward(tree: &Tree, places: &[Place], scan: usize, first: &Route) -> Option<Route> {
    let edge = Some(tree.scans[scan].parent).filter(|edge| edge.side == 1)?;
    let is_announced = tree.has_substitute_times(edge.node) && first.partitions > 1;
    (places[edge.node].of_versions.clone()).or_else(|| is_announced.then(|| first.clone()))
}

impl Tree {
    /// The origin of a lookup's table versions; `None` if the node is not a lookup.
    fn origin_of(&self, at: usize) -> Option<&TableOrigin> {
        match &self.nodes[at].kind {
            Kind::Join(join) => Some(&join.lookup.as_ref()?.origin),
            _ => None,
        }
    }

    /// If a node is in a view that revises its rows, returns the right input of that view's lookup.
    fn revised_table_of(&self, at: usize) -> Option<Edge> {
        let mut way = self.edges_from(self.nodes[at].parent);
        let table = way.find(|it| it.side == 1 && self.origin_of(it.node).is_some());
        table.filter(|it| matches!(self.origin_of(it.node), Some(TableOrigin::Changes)))
    }

    /// The column that holds the row key in the rows of the view that lookup `at` reads.
    pub fn view_key(&self, at: usize) -> Option<usize> {
        let node = &self.nodes[at];
        let Kind::Join(join) = &node.kind else {
            return None;
        };
        let mut slots = node.slots[1].iter();
        slots.position(|slot| Some(*slot) == join.right_key_slot)
    }

    /// True for an event-time lookup whose view may have versions with substitute times.
    pub fn has_substitute_times(&self, at: usize) -> bool {
        let Kind::Join(join) = &self.nodes[at].kind else {
            return false;
        };
        let is_timed = join.bound == JoinBound::AsOfEventTime;
        let lookup = join.lookup.as_ref().filter(|_| is_timed);
        lookup.is_some_and(|lookup| match lookup.origin {
            TableOrigin::Records => false,
            TableOrigin::Latest(..) => lookup.optional_time.is_some(),
            TableOrigin::Changes => join.has_substitute_times,
        })
    }
}
