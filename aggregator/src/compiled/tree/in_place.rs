//! Which state of a tree can go on in another one, whose query differs in its TTLs or in the
//! columns of its last aggregation.

use std::mem::discriminant;

use super::{Aggregate, Kind, Tree};
use crate::query::logical::Firing;

impl Tree {
    /// The aggregation without a window whose rows are the results.
    pub(crate) fn running_total(&self) -> Option<&Aggregate> {
        match &self.nodes.last()?.kind {
            Kind::Aggregate(root) if root.firing == Firing::Continuous => Some(root),
            _ => None,
        }
    }

    /// The nodes that do the same work here and in `new`. The node that orders the upserts of a
    /// declared key has no successor if `new` has a TTL.
    pub(crate) fn successors(&self, new: &Tree) -> Vec<(usize, usize)> {
        let [mut old, mut new] = [self, new].map(Tree::working_nodes);
        let roots = old.pop().zip(new.pop());
        old.into_iter().zip(new).chain(roots).collect()
    }

    /// All nodes but the projections below the root.
    fn working_nodes(&self) -> Vec<usize> {
        let nodes = self.nodes.iter().enumerate();
        let working = nodes.filter(|(_, node)| !matches!(node.kind, Kind::Calc(_)));
        working.map(|(at, _)| at).collect()
    }

    /// True if the state of `old` suffices for this tree, and lies in the right partitions.
    pub(crate) fn can_continue(&self, old: &Tree) -> bool {
        let pairs = old.successors(self);
        let is_alike = |(before, after): &(usize, usize)| {
            discriminant(&old.nodes[*before].kind) == discriminant(&self.nodes[*after].kind)
        };
        let is_shuffled = old.shuffle.is_none() || self.shuffle.is_some();
        if pairs.len() != self.working_nodes().len() || !pairs.iter().all(is_alike) {
            return false;
        }
        let Some((before, after)) = old.running_total().zip(self.running_total()) else {
            return is_shuffled;
        };
        // Stored rows have only the columns that the aggregation read when they came.
        let stores_rows = |(_, at): &(usize, usize)| {
            let node = &self.nodes[*at];
            let kind = &node.kind;
            node.parent.is_some() && !matches!(kind, Kind::FirstSeen(_) | Kind::Unnest(_))
        };
        let columns = |tree: &Tree| {
            let root = tree.nodes.last();
            root.map(|root| (root.names.clone(), root.slots.clone()))
        };
        // A retraction would take from a new aggregate what it never had.
        let misses_inserts = after.takes_retractions && self.predecessors(old).contains(&None);
        (after.takes_partials || is_shuffled && !before.takes_partials)
            && (!pairs.iter().any(stores_rows) || columns(old) == columns(self))
            && !misses_inserts
            && !(after.aggregation).restarts_column(&before.aggregation, &self.predecessors(old))
    }

    /// For each aggregate of the running total: its position in `old`, unless it is new. The time
    /// of a lone aggregate's results does not count.
    pub(crate) fn predecessors(&self, old: &Tree) -> Vec<Option<usize>> {
        let Some((before, after)) = old.running_total().zip(self.running_total()) else {
            return Vec::new();
        };
        let (before, after) = (&before.aggregation, &after.aggregation);
        let count = after.functions.len() - usize::from(self.is_lone_aggregate());
        let calls = after.aggregate_texts.iter().zip(&after.functions);
        let position = |call| {
            let mut known = before.aggregate_texts.iter().zip(&before.functions);
            known.position(|known| known == call)
        };
        calls.take(count).map(position).collect()
    }
}
