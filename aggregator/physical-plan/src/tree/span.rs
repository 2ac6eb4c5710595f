//! Determines which records a tree's results depend on, and so how the job can be changed.

use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_logical_plan::logical::{Firing, JoinBound};

use super::{Edge, Kind, Node, Tree};
use crate::events::split_source;

impl Tree {
    /// True if a result can depend on a record of any age.
    pub fn has_unbounded_state(&self) -> bool {
        self.stream_kinds().any(|kind| match kind {
            Kind::Latest { ends_with_window } => !ends_with_window,
            Kind::Aggregate(aggregate) => aggregate.firing == Firing::Continuous,
            Kind::Rank(rank) => rank.firing == Firing::Continuous,
            Kind::Join(join) => join.bound == JoinBound::None,
            Kind::Over(over) => over.firing.is_none_or(|it| it == Firing::Continuous),
            Kind::FirstSeen(_) | Kind::TemporalFilter { .. } => true,
            Kind::Calc(_)
            | Kind::Unnest(_)
            | Kind::Windows(_)
            | Kind::Sort(_)
            | Kind::Interleave
            | Kind::Fill(_)
            | Kind::Match(_)
            | Kind::Sink { .. } => false,
        })
    }

    /// True if only late records revise the rows, whether they have ids or a PRIMARY KEY.
    pub fn has_revised_rows(&self) -> bool {
        self.logical.as_ref().is_some_and(|it| it.has_revised_rows)
    }

    /// How long after the watermark passes a row's time the row may still be retracted. `None`
    /// means that there is no limit.
    pub fn retracted_within_ms(&self) -> Option<i64> {
        let times_to_live = self.stream_kinds().filter_map(|kind| match kind {
            Kind::Aggregate(aggregate) => aggregate.time_to_live_ms,
            Kind::Rank(rank) => rank.time_to_live_ms,
            Kind::Over(over) => over.firing.and(over.time_to_live_ms),
            Kind::Join(join) if join.bound == JoinBound::None => join.kept_ms,
            _ => None,
        });
        match self.has_unbounded_state() && !self.has_revised_rows() {
            true => times_to_live.max(),
            false => Some(0),
        }
    }

    /// True if a result's end depends on the records rather than on fixed bounds, as in a session.
    pub fn has_open_ends(&self) -> bool {
        self.stream_kinds().any(|kind| match kind {
            Kind::Match(found) => found.pattern.within_ms.unwrap_or(0) == 0,
            other => matches!(windows_of(other), Some(WindowAssigner::Session(_))),
        })
    }

    /// The maximum time span covered by the records of one result and the result's own time. The
    /// windows of a root aggregation are not counted.
    pub fn span_ms(&self) -> i64 {
        let spans = self.stream_kinds().map(|kind| match kind {
            Kind::Aggregate(aggregate) if aggregate.is_root => 0,
            Kind::Match(found) => found.pattern.within_ms.unwrap_or(0),
            Kind::Join(join) => match join.bound {
                JoinBound::Interval {
                    before_ms,
                    after_ms,
                } => before_ms.abs().max(after_ms.abs()),
                _ => 0,
            },
            // Count these windows only once: both join sides and an aggregation above share them.
            Kind::Windows(_) if self.is_flat => 0,
            Kind::Sink { .. } => self
                .join_windows
                .as_ref()
                .map_or(0, WindowAssigner::reach_ms),
            other => windows_of(other).map_or(0, WindowAssigner::reach_ms),
        });
        spans.fold(0, i64::saturating_add)
    }

    /// True if an aggregation below the root has windows.
    pub(crate) fn has_inner_windows(&self) -> bool {
        self.stream_kinds()
            .any(|kind| matches!(kind, Kind::Aggregate(it) if !it.is_root))
    }

    /// The windows that are closest to the results.
    pub fn outermost_windows(&self) -> Option<&WindowAssigner> {
        let declared = self.join_windows.as_ref();
        declared.or_else(|| self.stream_kinds().filter_map(windows_of).last())
    }

    /// True if the aggregates without a window may defer their output during a backlog. False with
    /// a TTL or in a temporal join's table, where deferring would change the results.
    pub fn holds_back_backlogs(&self) -> bool {
        let may_hold = self.nodes.iter().filter_map(|node| match &node.kind {
            Kind::Aggregate(it) if it.firing == Firing::Continuous => {
                Some(it.time_to_live_ms.is_none() && !self.is_in_table(node.parent))
            }
            _ => None,
        });
        !self.has_legacy_planner && may_hold.reduce(|all, next| all && next) == Some(true)
    }

    /// The kinds of all nodes, except those in temporal join tables if every job version reads
    /// those tables from the start. That does not hold if such a table aggregates or joins streams.
    fn stream_kinds(&self) -> impl Iterator<Item = &Kind> {
        let mut scans = self.scans.iter().zip(&self.inputs);
        let are_whole =
            scans.all(|(scan, input)| input.is_table || !self.is_in_table(Some(scan.parent)));
        let is_left_out = move |node: &&Node| are_whole && self.is_in_table(node.parent);
        let nodes = self.nodes.iter().filter(move |node| !is_left_out(node));
        nodes.map(|node| &node.kind)
    }

    pub fn is_in_table(&self, edge: Option<Edge>) -> bool {
        self.lookups_from(edge).next().is_some()
    }

    /// See [`crate::plan::Plan::lookup_depth`]. For a stream, only processing-time joins that look
    /// up its rows count, and only if its scan does not wait for the watermark.
    pub fn lookup_depth(&self, source: i32) -> usize {
        let mut inputs = self.scans.iter().zip(&self.inputs);
        let Some((scan, input)) = inputs.nth(split_source(source).0) else {
            return 0;
        };
        let is_current = |bound: &JoinBound| *bound == JoinBound::AsOfProcessingTime && !scan.waits;
        let lookups = self.lookups_from(Some(scan.parent));
        lookups
            .filter(|bound| input.is_table || is_current(bound))
            .count()
    }

    /// The bounds of the temporal joins whose table side the edge leads to.
    fn lookups_from(&self, edge: Option<Edge>) -> impl Iterator<Item = JoinBound> {
        let edges = self.edges_from(edge).filter(|edge| edge.side == 1);
        edges.filter_map(|edge| match &self.nodes.get(edge.node)?.kind {
            Kind::Join(join) => Some(join.bound).filter(|bound| bound.is_temporal()),
            _ => None,
        })
    }

    /// The edges from `first` to the root. Rows keep their side in an
    /// [interleave](Kind::Interleave).
    pub fn edges_from(&self, first: Option<Edge>) -> impl Iterator<Item = Edge> {
        std::iter::successors(first, |edge| {
            let node = self.nodes.get(edge.node)?;
            let next = node.parent?;
            Some(match node.kind {
                Kind::Interleave => Edge {
                    node: next.node,
                    ..*edge
                },
                _ => next,
            })
        })
    }
}

fn windows_of(kind: &Kind) -> Option<&WindowAssigner> {
    match kind {
        Kind::Windows(windows) => Some(&windows.assigner),
        Kind::Aggregate(aggregate) => aggregate.windows.as_ref(),
        _ => None,
    }
}
