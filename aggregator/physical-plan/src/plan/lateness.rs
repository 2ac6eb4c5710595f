//! Decides whether late records revise a plan's results, and how long the plan waits before it
//! emits the first results. `stream/merge/floor.rs` has the mechanism.

use streamgauge_aggregates::emission::Emission;
use streamgauge_aggregates::window::WindowAssigner;
use streamgauge_logical_plan::declaration::{Declaration, DeclaredLateness};
use streamgauge_logical_plan::logical::{Firing, JoinBound};

use super::Plan;
use crate::tree::{Elements, Kind, Lookup, Node, OVERLAP_MAX, TableOrigin, Tree};
use crate::upserts::{UpsertKey, Upserts};

/// How long a job that sorts by time waits for records, unless it declares a bound.
pub const DEFAULT_BOUND_MS: i64 = 5_000;

impl Plan {
    /// Sets how the plan handles late records. Must be called after `tree` is set.
    pub(super) fn choose_lateness(&mut self, declaration: &Declaration) {
        let (bindings, lateness) = (&declaration.bindings, declaration.lateness);
        let is_written = lateness == DeclaredLateness::Auto && (!self.is_table || self.is_nested());
        self.revises_rows = declaration.revises_rows();
        // With clock-based event time, no record is late, so no floor is needed.
        self.has_floor = (bindings.auto_lateness || is_written)
            && !self.event_time.follows_clock()
            && self.allowed_lateness_ms == 0
            && self.final_operator().is_none();
        self.packs_results = bindings.packs_results && self.has_floor;
        self.declares_lateness = lateness == DeclaredLateness::Duration;
        if bindings.default_bound && self.defaults_to_bound() {
            (self.max_out_of_orderness_ms, self.has_default_bound) = (DEFAULT_BOUND_MS, true);
        }
    }

    /// True if closed windows are kept until they fall below a floor (a cleanup time) that combine
    /// sets. The floor then replaces [`Plan::late_at`]. This never changes for a version.
    pub fn has_floor(&self) -> bool {
        self.has_floor
    }

    /// True if the job has a floor and no declared lateness. A version changed to
    /// `allowed_lateness: 0s` keeps its state format, but its floor follows the watermark, and all
    /// state counts towards the limits.
    pub fn keeps_closed_windows(&self) -> bool {
        self.has_floor && !self.declares_lateness
    }

    /// True if the window results that the job reads are stored in blocks by time, not by key.
    pub fn packs_results(&self) -> bool {
        self.packs_results
    }

    /// True for a rollup that [packs](Plan::packs_results) its source's results. Their timestamps
    /// must identify their windows, and no window may depend on others.
    pub fn packs_upserts(&self) -> bool {
        let is_timed = |it: Upserts| it.key == UpsertKey::KeyAndTimestamp && it.lag_ms.is_some();
        self.packs_results
            && self.is_rollup()
            && self.latest.as_ref().is_some_and(|it| is_timed(it.upserts))
            && !self.has_linked_windows()
    }

    /// See [`Tree::updates_declared_key`].
    pub fn updates_declared_key(&self) -> bool {
        self.tree.as_deref().is_some_and(Tree::updates_declared_key)
    }

    /// True if a window's result depends on other windows of its group.
    pub fn has_linked_windows(&self) -> bool {
        self.functions.iter().any(|it| it.is_counter())
            || self.windows().is_session()
            || self.forget_after_ms.is_some()
            || self.keeps_latest_only()
    }

    /// True if late records need state that the watermark would otherwise expire.
    pub fn needs_floor(&self) -> bool {
        self.tree.as_deref().is_some_and(Tree::expires_by_time)
            && !self.event_time.follows_clock()
            && !self.has_legacy_planner
    }

    /// True if only lookups wait for the watermark, and late rows can revise their results. The
    /// lookups then run as soon as all topics have been read to their ends.
    pub fn looks_up_at_once(&self) -> bool {
        !self.declares_bound()
            && !matches!(self.emission, Emission::Every(_))
            && (self.tree.as_deref()).is_some_and(Tree::waits_only_for_lookups)
    }

    /// See [`Node::is_revised`].
    pub fn has_revised_operator(&self) -> bool {
        (self.tree.iter()).any(|tree| tree.nodes.iter().any(|it| it.is_revised))
    }

    /// True if the results are single rows that late records revise; see [`crate::row_id`].
    pub fn has_row_ids(&self) -> bool {
        self.tree.as_ref().is_some_and(|tree| tree.has_row_ids)
    }

    /// True if a new version uses [`DEFAULT_BOUND_MS`] as its out-of-orderness bound. A job that
    /// reads only other jobs' results does not, since those are in order.
    pub fn defaults_to_bound(&self) -> bool {
        let sorts = |tree: &Tree| {
            let is_sort = |it: &Node| matches!(it.kind, Kind::Match(_)) || tree.sorts(it);
            tree.nodes.iter().any(is_sort) && !tree.scans.iter().all(|it| it.ends_with_window)
        };
        self.tree.as_deref().is_some_and(sorts)
            && !self.declares_disorder
            && (self.max_out_of_orderness_ms == 0 || self.has_default_bound)
            && !self.event_time.follows_clock()
            && !self.has_legacy_planner
    }

    /// The name of an operator whose results a late record cannot correct.
    pub fn final_operator(&self) -> Option<&'static str> {
        let tree = self.tree.as_ref()?;
        // Search from the outermost operator, which is the one that the user wrote.
        tree.nodes
            .iter()
            .rev()
            .find_map(|node| tree.obstacle(node, self.revises_rows))
    }

    /// The operator that makes the job drop late records, unless the user has opted into that.
    /// `CURRENT_WATERMARK` counts as opting in, since its results depend on arrival order.
    pub fn undeclared_final_operator(&self) -> Option<&'static str> {
        let is_declared = self.declares_lateness || self.reads_watermark();
        self.final_operator()
            .filter(|_| self.needs_floor() && !is_declared)
    }

    pub fn reads_watermark(&self) -> bool {
        let mut nodes = self.tree.iter().flat_map(|tree| &tree.nodes);
        nodes.any(|node| match &node.kind {
            Kind::Unnest(it) => matches!(it.elements, Elements::Watermark),
            _ => false,
        })
    }

    /// True if the job declares `time.max_out_of_orderness`, a WATERMARK or a lateness duration.
    pub fn declares_bound(&self) -> bool {
        let has_bound = self.max_out_of_orderness_ms > 0 && !self.has_default_bound;
        self.declares_disorder || has_bound || self.declares_lateness
    }

    /// True if a result may be written after results with arbitrarily later times.
    pub fn revises_closed_windows(&self) -> bool {
        self.has_floor || self.series.as_ref().is_some_and(|it| it.has_floor_upstream)
    }
}

impl Tree {
    /// True if the watermark expires state that a late record would need.
    fn expires_by_time(&self) -> bool {
        let is_timed = self.scans.iter().any(|it| it.waits || it.ends_with_window);
        let is_timed = is_timed || self.outermost_windows().is_some();
        is_timed && !self.is_stateless() || self.nodes.iter().any(|it| self.forgets_duplicates(it))
    }

    fn waits_only_for_lookups(&self) -> bool {
        let is_lookup = |node: &Node| {
            let is_of_records = |it: &Lookup| matches!(it.origin, TableOrigin::Records);
            node.is_revised
                && matches!(&node.kind, Kind::Join(it) if it.lookup.as_ref().is_some_and(is_of_records))
        };
        let needs_no_watermark = |node: &Node| match &node.kind {
            Kind::Sort(_) => node
                .parent
                .is_some_and(|it| is_lookup(&self.nodes[it.node])),
            Kind::Aggregate(it) => it.firing == Firing::Continuous,
            Kind::Rank(it) => it.firing == Firing::Continuous,
            Kind::Calc(_) | Kind::Unnest(_) | Kind::TemporalFilter { .. } | Kind::Sink { .. } => {
                true
            }
            _ => is_lookup(node),
        };
        self.nodes.iter().any(is_lookup) && self.nodes.iter().all(needs_no_watermark)
    }

    /// True if the node sorts rows by time for an operator other than a lookup join.
    fn sorts(&self, node: &Node) -> bool {
        let parent = node.parent.and_then(|edge| self.nodes.get(edge.node));
        let is_of_lookup = parent.is_some_and(|it| matches!(it.kind, Kind::Join(_)));
        matches!(node.kind, Kind::Sort(_)) && !is_of_lookup
    }

    /// Describes the node if late records cannot revise its results. `revises_rows` is false for
    /// versions from before level 35.
    fn obstacle(&self, node: &Node, revises_rows: bool) -> Option<&'static str> {
        const FINAL: &str = "windows below an operator that needs final rows";
        let of_windows = |windows: &WindowAssigner| {
            let overlaps = windows.reach_ms() / windows.step_ms(0)?.max(1);
            (overlaps > OVERLAP_MAX && !revises_rows)
                .then_some("more than 1,000 overlapping windows")
        };
        match &node.kind {
            _ if node.is_revised => None,
            Kind::Over(it) => it
                .firing
                .is_none_or(|it| it == Firing::Final)
                .then_some("OVER"),
            Kind::Match(_) => Some("a pattern"),
            Kind::Fill(_) => Some("gap filling"),
            Kind::Join(it) if it.kind.keeps_left() || it.kind.keeps_right() => match it.bound {
                JoinBound::Interval { .. } => Some("an outer interval join"),
                JoinBound::Window if !it.updates => Some("an outer window join of records"),
                _ => None,
            },
            Kind::Aggregate(it) if it.firing == Firing::Final => Some(FINAL),
            Kind::Rank(it) if it.firing == Firing::Final => Some(FINAL),
            Kind::Aggregate(it) if it.windows.as_ref().is_some_and(|it| it.is_session()) => {
                (node.functions.iter().any(|it| it.is_counter()) && !it.takes_retractions)
                    .then_some("sessions with counters")
            }
            Kind::Aggregate(it) => it.windows.as_ref().and_then(of_windows),
            Kind::Windows(it) => of_windows(&it.assigner),
            Kind::Unnest(it) => {
                matches!(it.elements, Elements::Watermark).then_some("CURRENT_WATERMARK")
            }
            Kind::Sort(_) => {
                let mut above = self.edges_from(node.parent).map(|it| &self.nodes[it.node]);
                let is_replayed = above.find(|it| !it.kind.is_stateless());
                (self.sorts(node) && !is_replayed.is_some_and(|it| it.is_revised))
                    .then_some("an operator that sorts its rows by time")
            }
            Kind::Calc(_) | Kind::Latest { .. } | Kind::Sink { .. } => None,
            Kind::TemporalFilter { .. } => None,
            Kind::Join(_) | Kind::Interleave | Kind::Rank(_) | Kind::FirstSeen(_) => None,
        }
    }
}

impl Plan {
    /// True if records can be late, because some operator depends on the watermark.
    pub fn can_be_late(&self) -> bool {
        let mut scans = self.tree.iter().flat_map(|tree| &tree.scans);
        scans.any(|scan| scan.waits) || self.flow.is_some() || self.has_window_aggregate()
    }

    pub fn has_window_aggregate(&self) -> bool {
        let mut nodes = self.tree.iter().flat_map(|tree| &tree.nodes);
        nodes.any(|node| matches!(&node.kind, Kind::Aggregate(it) if it.windows.is_some()))
    }
}
