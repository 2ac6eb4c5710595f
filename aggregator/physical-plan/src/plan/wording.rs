//! The names of clauses and fields, for use in hints about a plan.

use super::{Plan, Wording};
use crate::tree::Tree;

impl Tree {
    /// Returns the keyword, `having` or `where`, of the filters in `nodes`, whose last is an
    /// aggregation.
    pub fn clause_above(&self, nodes: &[usize], wording: &Wording) -> &'static str {
        let place = nodes.last().and_then(|at| self.nodes[*at].place.as_ref());
        let has_having = match place {
            Some(place) if !self.is_flat => wording.having.contains(&(place.line, place.column)),
            _ => true,
        };
        if has_having { "having" } else { "where" }
    }
}

impl Plan {
    /// The clause that leaves out results of the job's last aggregation: `having`, or the `where`
    /// of an outer query.
    pub fn result_filter(&self) -> &'static str {
        self.tree.as_ref().map_or("having", |tree| {
            tree.clause_above(&tree.last_aggregation(), &self.wording)
        })
    }

    /// True if the job is declared in YAML, and so can have fields that SQL has no clause for.
    pub fn is_declared_in_yaml(&self) -> bool {
        self.wording.form.has_fields()
    }
}
