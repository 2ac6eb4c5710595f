//! The state TTLs of a tree, and the state and results that they expire.

use streamgauge_aggregates::accumulator::Position;
use streamgauge_logical_plan::logical::{Firing, JoinBound};

use super::{Edge, JOINED_EVENT, Kind, Loaded, Node, Output, Stages, Tree};
use crate::events::split_source;

impl Kind {
    /// The operator's TTL: how long it keeps a key that no window or interval bounds.
    pub fn time_to_live_ms(&self) -> Option<i64> {
        match self {
            Kind::Aggregate(it) if it.firing == Firing::Continuous => it.time_to_live_ms,
            Kind::Rank(it) if it.firing == Firing::Continuous && !it.takes_retractions => {
                it.time_to_live_ms
            }
            Kind::Join(it) if it.bound == JoinBound::None => it.kept_ms,
            Kind::FirstSeen(it) => it.within_ms,
            Kind::Over(it) => it.kept_ms(),
            _ => None,
        }
    }
}

impl Tree {
    /// The TTLs of the operators that have one.
    pub fn times_to_live_ms(&self) -> impl Iterator<Item = i64> {
        let nodes = self.nodes.iter();
        nodes.filter_map(|node| node.kind.time_to_live_ms())
    }

    /// True if the node's TTL only expires deduplication state, which is needed for as long as late
    /// rows are accepted. Any other TTL determines which results exist.
    pub fn forgets_duplicates(&self, node: &Node) -> bool {
        let mut above = self
            .edges_from(node.parent)
            .map(|it| &self.nodes[it.node].kind);
        let feeds_windows = |kind: &Kind| match kind {
            Kind::Calc(_) | Kind::Unnest(_) | Kind::Sort(_) => None,
            Kind::Join(it) if it.lookup.is_some() => None,
            Kind::Aggregate(it) => Some(it.windows.is_some()),
            other => Some(matches!(other, Kind::Windows(_))),
        };
        match &node.kind {
            _ if node.kind.time_to_live_ms().is_none() => false,
            Kind::FirstSeen(_) => true,
            Kind::Rank(it) => it.limit == 1 && above.find_map(feeds_windows) == Some(true),
            _ => false,
        }
    }

    /// True if the rows of an edge reach the results without passing a stateful operator.
    pub fn reaches_results(&self, edge: Option<Edge>) -> bool {
        let mut kinds = self.edges_from(edge).map(|it| &self.nodes[it.node].kind);
        kinds.all(|kind| matches!(kind, Kind::Calc(_) | Kind::Unnest(_) | Kind::Sink { .. }))
    }

    /// The TTL, if it expires all results of a table, and some of them without a tombstone.
    pub fn undeleted_rows_ms(&self) -> Option<i64> {
        if !self.updates
            || self.has_revised_rows()
            || self
                .scans
                .iter()
                .any(|scan| self.reaches_results(Some(scan.parent)))
        {
            return None;
        }
        let mut longest_ms = None;
        for node in self
            .nodes
            .iter()
            .filter(|node| self.reaches_results(node.parent))
        {
            match &node.kind {
                Kind::Calc(_) | Kind::Unnest(_) | Kind::Sink { .. } => {}
                Kind::Rank(rank) if rank.limit > 1 => return None,
                Kind::Rank(_) | Kind::Join(_) => {
                    longest_ms = longest_ms.max(Some(node.kind.time_to_live_ms()?));
                }
                _ => return None,
            }
        }
        longest_ms
    }

    /// Returns the node input that receives an event as a row, and the row's columns. The input is
    /// `None` for the upserts of a changelog.
    pub fn row_of<'e>(
        &self,
        (position, payload): (Position, &'e [u8]),
        stages: Option<&Stages>,
    ) -> (Option<Edge>, &'e [u8]) {
        let input = split_source(position.partition).0;
        let last_step = (self.broadcast(input)).and_then(|way| way.joined_steps(stages).last());
        if let (Some(last), [JOINED_EVENT, columns @ ..]) = (last_step, payload) {
            return (self.nodes[*last].parent, columns);
        }
        let scan = self.scans.get(input).filter(|it| !it.is_changelog());
        (scan.map(|it| it.parent), payload)
    }

    /// Writes to `key` the state key of a row in the operator at `input`. Returns false if there is
    /// no key.
    pub fn state_key(
        &self,
        input: Option<Edge>,
        (position, columns): (Position, &[u8]),
        key: &mut Vec<u8>,
    ) -> bool {
        let first = input.filter(|it| it.node < self.nodes.len());
        let mut path = self.edges_from(first).map(|it| (&self.nodes[it.node], it));
        let Some((node, edge)) = path.find(|it| !matches!(it.0.kind, Kind::Sort(_))) else {
            return false;
        };
        let mut row = Loaded::new(node.names.len(), self.nulls_bad_values);
        row.has_current_planner = !self.has_legacy_planner;
        row.load(&node.slots[edge.side], columns);
        key.clear();
        let outputs = match &node.kind {
            Kind::FirstSeen(it) => &it.by,
            Kind::Rank(it) => &it.partition_by,
            Kind::Over(it) => &it.partition_by,
            Kind::Join(it) => return it.keys[edge.side].encode(&row.row, key).is_ok(),
            Kind::Aggregate(it) => {
                let mut groups = it.aggregation.group_by.iter().map(|it| &it.expression);
                return groups.all(|it| it.look(&row.row, |value| value.encode(key)).is_ok());
            }
            _ => return false,
        };
        Output::encode_key(outputs, &row, position, key).is_ok()
    }
}
