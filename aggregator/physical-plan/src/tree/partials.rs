//! Pre-aggregation. The scans right below an aggregate send partials instead of rows, as long as
//! their records are never retracted.
//!
//! A tree that consists only of such an aggregate is a *lone aggregate*: a plain window or table.
//! In any other tree, a partial's accumulators follow a byte, the *tag*, that identifies its
//! aggregate.

use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_formats::decode::naming::Origin;
use streamgauge_formats::decode::{PathStep, Projection};
use streamgauge_logical_plan::logical::{self, ChangelogMode, Firing, Operator, Relation};

use super::compile::Compiler;
use super::{Aggregate, Kind, Tree};
use crate::events::split_source;
use crate::plan::Aggregation;

/// A request that a scan pre-aggregate its records for an aggregate.
#[derive(Clone)]
pub(super) struct Request {
    declared: logical::Aggregate,
    windows: Option<WindowAssigner>,
    tag: Option<u8>,
}

/// The aggregate that a scan pre-aggregates. Its expressions read the scan's records.
#[derive(Debug)]
pub struct Partials {
    pub aggregation: Aggregation,
    pub windows: Option<WindowAssigner>,
    /// The position in [`Tree::tagged`]; `None` for a lone aggregate.
    pub tag: Option<u8>,
}

impl Tree {
    /// True if the tree is a single pre-aggregated aggregate. It then runs in every internal
    /// partition, each with a share of the groups.
    #[inline]
    pub fn is_lone_aggregate(&self) -> bool {
        self.lone_aggregate().is_some()
    }

    /// True for a lone aggregate with windows.
    #[inline]
    pub fn is_plain_window(&self) -> bool {
        self.lone_aggregate().is_some_and(|it| it.windows.is_some())
    }

    fn lone_aggregate(&self) -> Option<&Aggregate> {
        match &self.nodes.last()?.kind {
            Kind::Aggregate(root) if root.takes_partials && self.tagged.is_empty() => Some(root),
            _ => None,
        }
    }

    /// The aggregate that a source partition's scan pre-aggregates; `None` for a lone aggregate.
    #[inline]
    pub fn tagged_partials(&self, source: i32) -> Option<&Partials> {
        let partials = self.scans.get(split_source(source).0)?.partials.as_ref();
        partials.filter(|partials| partials.tag.is_some())
    }
}

impl Compiler<'_> {
    /// Builds the pre-aggregation request for the scan below an aggregate. `None` if the aggregate
    /// needs the individual rows.
    pub(super) fn request_partials(
        &mut self,
        input: &Relation,
        declared: &logical::Aggregate,
        windows: &Option<WindowAssigner>,
        is_root: bool,
    ) -> Option<Request> {
        let (condition, below) = match &input.operator {
            Operator::Filter(condition) => (Some(condition), input.inputs.first()?),
            _ => (None, input),
        };
        let Operator::Scan(scan) = &below.operator else {
            return None;
        };
        let forgets = windows.is_none() && self.declaration.forget_after_ms.is_some();
        // A total whose TTL was added in place still needs partials to reach its partitions.
        let is_changed_total = is_root && forgets && self.declaration.bindings.changed;
        if self.tree.has_legacy_planner && !self.tree.is_flat && !is_changed_total
            || scan.changelog != ChangelogMode::Append
            || scan.sources.is_empty()
            || windows.is_none() && declared.firing != Firing::Continuous
        {
            return None;
        }
        let is_lone = is_root && !forgets && !scan.has_several_topics();
        // Only events carry key fields and `_time`. A lone aggregate reads `_time` as a field.
        let has_key_fields = self.has_key_fields(scan);
        let needs_event = |(_, origin): &(usize, Origin)| match origin {
            Origin::EventTime => !is_lone,
            Origin::Path(path) => {
                let is_key =
                    matches!(&path[..], [PathStep::Field(first), _, ..] if first == "_key");
                has_key_fields && is_key
            }
            _ => false,
        };
        let mut slots = self.slots_over(input);
        // Compile only to find the columns that are read. The scan compiles them for the plan.
        slots.0.naming.is_for_types = true;
        Aggregation::compile(self.declaration, declared, &mut slots.0, &mut Vec::new());
        drop(condition.map(|it| it.compile(&mut slots.0)));
        let may_send_events = !self.tree.has_legacy_planner || is_changed_total;
        if may_send_events && slots.wanted().iter().any(needs_event) {
            return None;
        }
        Some(Request {
            declared: declared.clone(),
            windows: windows.clone(),
            tag: (!is_lone).then_some(self.tree.tagged.len() as u8),
        })
    }

    /// Compiles the aggregate into the projection of a scan's records.
    pub(super) fn partials(&mut self, request: &Request, projection: &mut Projection) -> Partials {
        let (declaration, declared) = (self.declaration, &request.declared);
        let mut aggregation =
            Aggregation::compile(declaration, declared, projection, &mut self.diagnostics);
        if request.tag.is_none() && request.windows.is_none() {
            let added = aggregation.add_latest_timestamp(projection);
            self.take(&Default::default(), "aggregate", added);
        }
        Partials {
            aggregation,
            windows: request.windows.clone(),
            tag: request.tag,
        }
    }
}
