//! Shards the input of a keyless top-N that reads directly from insert-only scans.
//!
//! No operator below the top-N has a key either, so records are distributed by offset. Each task of
//! stage 0 then sends only its [contenders](super::Local::Contenders). The rank breaks ties by
//! position, so its rows do not depend on the order in which the contenders arrive.

use streamgauge_logical_plan::logical::Firing;

use super::Stages;
use super::planner::{Key, Method, Order, Planner};
use crate::tree::{Edge, Kind, Tree};

impl Planner<'_> {
    /// True if `edge` feeds a keyless top-N that requires `order`, and can be sharded by offset.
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

    /// Shards the records below an edge by offset. `key` is the rank's key.
    pub fn spread(&mut self, edge: Edge, key: &Key) -> Option<()> {
        let (tree, by_offset) = (self.tree, self.begin(Method::Offset, Vec::new()));
        (self.draft.onward).extend(tree.scans_at(edge).map(|scan| (scan, key.clone())));
        (self.draft.cuts).extend(tree.nodes_at(edge).map(|node| (node, key.clone())));
        self.share_all(edge, &by_offset, Order::Any)
    }
}

impl Tree {
    /// True if the rows of an edge come from insert-only scans through stateless nodes only.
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
    /// True if a scan's records are sharded by offset.
    pub fn is_spread(&self, scan: usize) -> bool {
        self.scans[scan].is_by_offset()
    }
}
