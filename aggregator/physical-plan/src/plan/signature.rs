//! The physical signature of a plan: everything needed to interpret its stored state.
//!
//! A job stores its text, and each release plans that text again. Rows, keys and accumulators are
//! stored by position, so every release must produce the same operators with the same slots.
//! `tests/signatures` pins them. A signature excludes spelling and source positions.

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_logical_plan::declaration::{ResultKey, StoredJob};
use streamgauge_logical_plan::migrate;

use super::{Aggregate, Aggregation, GroupColumn, Latest, Plan, ResultColumn, ResultSource};
use crate::canonical::{Canonical, canonical, numbered, record};
use crate::tree::hash_bytes;
use crate::upserts::Upserts;

impl Plan {
    /// Returns the signature, with a line for each input, scan and operator. Its stages are planned
    /// for a parallelism of 3 and two derived partitions.
    pub fn signature(&self) -> Vec<String> {
        let mut lines = numbered("input", self.event_inputs().unwrap_or_default());
        match &self.tree {
            Some(tree) => lines.extend(tree.signature()),
            None => lines.push(format!("operators {}", self.operators_without_tree())),
        }
        // Include both cases: declaring the parallelism may change the stages.
        let stages = [false, true].map(|is_declared| self.stages_for(3, is_declared, 2));
        let mut stages = Vec::from_iter(stages.iter().flatten().map(Canonical::canonical));
        stages.dedup();
        lines.extend(stages.iter().map(|it| format!("stages {it}")));
        lines.push(format!("results {}", self.canonical()));
        lines
    }

    /// Returns a hash of the plan's declarations and a hash of its state layout. `None` for alert
    /// rules and legacy flows.
    pub fn layout_hash(&self, declarations: &[&StoredJob]) -> Option<(u64, u64)> {
        let tree = self.tree.as_ref().filter(|_| self.rules.is_none())?;
        let texts = String::from_iter(declarations.iter().map(|it| migrate::commented(it)));
        let input = format!("{texts}{}", self.latest.is_some());
        Some((
            hash_bytes(input.as_bytes()),
            hash_bytes(tree.layout().as_bytes()),
        ))
    }

    fn operators_without_tree(&self) -> String {
        record(&[
            ("chain", &self.flow),
            ("rules", &self.rules),
            ("decoder", &self.decoder),
            ("group_by", &self.group_by),
            ("aggregates", &self.aggregates),
            ("results", &self.results),
        ])
    }
}

canonical! { struct Plan {
    window, allowed_lateness_ms, emission, forget_after_ms, key, latest, is_table, omitted_bounds,
} }
canonical! { struct Aggregation { group_by, aggregates, arguments, results } }
canonical! { struct GroupColumn { name, expression } }
canonical! { struct Aggregate { function, argument, by } }
canonical! { struct ResultColumn { name, source } }
canonical! { enum ResultSource { Aggregate(position), Expression(value) } }
canonical! { struct Latest { upserts } }
canonical! { debug AggregateFunction, Emission, ResultKey, Upserts, WindowAssigner }
