//! Decides which state of a tree carries over to another tree, whose query differs in its TTLs or
//! in the columns of its last aggregation.

use std::mem::discriminant;

use streamgauge_logical_plan::logical::Firing;

use super::{Aggregate, Edge, Kind, Tree};

const OTHER_PARTITIONS: &str = "its keys would lie in other partitions";

/// For each column of a new row: its position in the old row, or `None` if it is new.
pub type ColumnMap = Vec<Option<usize>>;

impl Tree {
    /// The root operator, if it is an aggregation without a window.
    pub fn running_total(&self) -> Option<&Aggregate> {
        match &self.nodes.last()?.kind {
            Kind::Aggregate(root) if root.firing == Firing::Continuous => Some(root),
            _ => None,
        }
    }

    /// Pairs each node with the node that does the same work in `new`. The node that orders the
    /// upserts of a declared key has no successor if `new` has a TTL.
    pub fn successors(&self, new: &Tree) -> Vec<(usize, usize)> {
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

    /// Checks that the state of `old` suffices for this tree, and is in the right partitions.
    pub fn continue_from(&self, old: &Tree) -> Result<(), &'static str> {
        let pairs = old.successors(self);
        let is_alike = |(before, after): &(usize, usize)| {
            discriminant(&old.nodes[*before].kind) == discriminant(&self.nodes[*after].kind)
        };
        let is_shuffled = old.shuffle.is_none() || self.shuffle.is_some();
        if pairs.len() != self.working_nodes().len() || !pairs.iter().all(is_alike) {
            return Err("the new query has other operators");
        }
        let Some((before, after)) = old.running_total().zip(self.running_total()) else {
            return is_shuffled.then_some(()).ok_or(OTHER_PARTITIONS);
        };
        let stores_rows = |(_, at): &(usize, usize)| {
            let node = &self.nodes[*at];
            let kind = &node.kind;
            node.parent.is_some() && !matches!(kind, Kind::FirstSeen(_) | Kind::Unnest(_))
        };
        let columns = |tree: &Tree| {
            let root = tree.nodes.last();
            root.map(|root| (root.names.clone(), root.slots.clone()))
        };
        // Metadata columns have no names, so the old aggregates must keep their order.
        let (known, calls) = (&before.aggregation, &after.aggregation);
        let has_same_names = !(before.reads_metadata || after.reads_metadata)
            || calls.aggregate_texts.starts_with(&known.aggregate_texts);
        let mut storing = pairs.iter().filter(|pair| stores_rows(pair));
        let keeps_rows = match columns(old) == columns(self) {
            true => has_same_names || storing.next().is_none(),
            false => storing.all(|pair| has_same_names && self.can_map_rows(old, *pair)),
        };
        let predecessors = self.predecessors(old);
        Err(match () {
            () if !(after.takes_partials || is_shuffled && !before.takes_partials) => {
                OTHER_PARTITIONS
            }
            () if !keeps_rows => {
                "the stored rows of a table or of an earlier operator have only the fields that \
                 the old aggregates read, in their order"
            }
            () if after.takes_retractions && predecessors.contains(&None) => {
                "a retraction would take from a new aggregate a row that it never had"
            }
            () if (after.aggregation).restarts_column(&before.aggregation, &predecessors) => {
                "the total of a column would start again (give that column another name)"
            }
            () => return Ok(()),
        })
    }

    /// True if a node's stored rows can be mapped to different columns. A lookup table's cannot,
    /// since they would lack a new column until each was written again.
    fn can_map_rows(&self, old: &Tree, (before, after): (usize, usize)) -> bool {
        let node = &self.nodes[after];
        let table = |tree: &Tree, node| tree.column_names(Edge { node, side: 1 }).join("\n");
        !self.has_legacy_planner
            && match &node.kind {
                _ if self.is_in_table(node.parent) => true,
                Kind::Sort(keys) => keys.is_empty(),
                Kind::Join(it) => {
                    !it.bound.is_temporal() || table(old, before) == table(self, after)
                }
                _ => false,
            }
    }

    fn column_names(&self, edge: Edge) -> Vec<&str> {
        let node = &self.nodes[edge.node];
        Vec::from_iter(node.slots[edge.side].iter().map(|it| &*node.names[*it]))
    }

    /// Maps the columns of `edge` to those of `before` in `old`. `None` if they are the same.
    pub fn column_map(&self, edge: Edge, old: &Tree, before: Edge) -> Option<ColumnMap> {
        let (names, known) = (self.column_names(edge), old.column_names(before));
        let places = names.iter().enumerate().map(|(at, name)| {
            let earlier = names[..at].iter().filter(|it| *it == name).count();
            (0..known.len())
                .filter(|it| known[*it] == *name)
                .nth(earlier)
        });
        (names != known).then(|| places.collect())
    }

    /// [`Tree::column_map`] for the joined events that wait in a node of this tree.
    pub fn joined_column_map(&self, node: usize, old: &Tree) -> Option<ColumnMap> {
        let way = self.broadcasts.iter().find(|way| {
            let mut edges = self.edges_from(Some(self.scans[way.scan].parent));
            edges.any(|edge| edge.node == node)
        })?;
        self.column_map(way.consumer, old, old.broadcast(way.scan)?.consumer)
    }

    /// For each aggregate of the running total: its position in `old`, or `None` if it is new.
    /// Omits a lone aggregate's hidden timestamp aggregate.
    pub fn predecessors(&self, old: &Tree) -> Vec<Option<usize>> {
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
