//! Shards the input of a top-N without a key that takes its rows straight from insert-only scans.
//!
//! No operator below it has a key either, so the records are divided by their offsets. Each task of
//! stage 0 then sends only its [contenders](super::Local::Contenders). The rank breaks ties by
//! position, so its rows do not depend on the order in which the contenders arrive.

use streamgauge_logical_plan::logical::Firing;

use super::Stages;
use super::planner::{Key, Method, Order, Planner};
use crate::tree::{Edge, Kind, Tree};

impl Planner<'_> {
    /// True for the input of such a rank, of which the rank needs `order`.
    pub fn may_spread(&self, edge: Edge, order: Order) -> bool {
        let (tree, node) = (self.tree, &self.tree.nodes[edge.node]);
        let is_top_n = matches!(&node.kind, Kind::Rank(it)
            if it.partition_by.is_empty() && it.firing == Firing::Continuous);
        is_top_n
            && self.parallelism > 1
            && order == Order::Any
            && self.orders.reorder(edge.node).is_none()
            && !tree.is_in_table(node.parent)
            && tree.has_only_records(edge)
    }

    /// Divides the records below an edge by their offsets. `key` is that of the rank.
    pub fn spread(&mut self, edge: Edge, key: &Key) -> Option<()> {
        let (tree, by_offset) = (self.tree, self.begin(Method::Offset, Vec::new()));
        (self.draft.onward).extend(tree.scans_at(edge).map(|scan| (scan, key.clone())));
        (self.draft.cuts).extend(tree.nodes_at(edge).map(|node| (node, key.clone())));
        self.share_all(edge, &by_offset, Order::Any)
    }
}

impl Tree {
    /// True if the rows of an edge come from insert-only scans, and pass no state on their way.
    fn has_only_records(&self, edge: Edge) -> bool {
        let mut scans = self.scans_at(edge).map(|at| &self.scans[at]);
        scans.all(|scan| !scan.is_changelog() && !scan.waits)
            && self.nodes_at(edge).all(|node| {
                let kind = &self.nodes[node].kind;
                matches!(kind, Kind::Calc(_) | Kind::Unnest(_) | Kind::Windows(_))
                    && self.has_only_records(Edge { node, side: 0 })
            })
    }
}

impl Stages {
    /// True if the records of a scan are divided by their offsets.
    pub fn is_spread(&self, scan: usize) -> bool {
        self.scans[scan].is_by_offset()
    }
}
