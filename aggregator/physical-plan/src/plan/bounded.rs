//! Plan properties for bounded queries. Their aggregates emit each group once, at the end of the
//! input, so downstream operators need not keep rows for revisions.

use streamgauge_aggregates::emission::Emission;
use streamgauge_logical_plan::declaration::ResultKey;
use streamgauge_logical_plan::logical::Firing;

use super::Plan;
use crate::tree::{Kind, Tree};

impl Plan {
    /// True if, as a bounded query, the plan emits one result per group and never replaces it.
    pub fn writes_groups_once(&self) -> bool {
        let Some(tree) = self.tree.as_deref().filter(|_| self.latest.is_none()) else {
            return false;
        };
        let has_own_key = tree.logical.as_ref().is_some_and(|it| it.key.is_empty());
        let last = tree.last_aggregation().pop();
        let has_windows =
            |at: usize| matches!(&tree.nodes[at].kind, Kind::Aggregate(it) if it.windows.is_some());
        let has_final_windows = last.is_some_and(has_windows)
            && (self.emission, self.key) == (Emission::OnClose, ResultKey::Window);
        has_own_key && (has_final_windows || last.is_some_and(|it| tree.is_deferred(it)))
    }
}

impl Tree {
    /// True if `node` is an unwindowed aggregate that can emit at the end of the input, because no
    /// lookup needs its rows earlier.
    pub fn is_deferred(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        matches!(&node.kind, Kind::Aggregate(it) if it.firing == Firing::Continuous)
            && !self.is_in_table(node.parent)
    }

    /// True if all rows of `node` come from deferred aggregates, through filters and projections.
    pub fn follows_deferred(&self, node: usize) -> bool {
        let is_input = |below: &usize| self.nodes[*below].parent.is_some_and(|it| it.node == node);
        let source = |input| self.down_to_aggregation(Some(input)).pop();
        let mut sources = (0..node).filter(is_input).map(source);
        self.scans.iter().all(|scan| scan.parent.node != node)
            && sources.all(|source| source.is_some_and(|it| self.is_deferred(it)))
    }
}
