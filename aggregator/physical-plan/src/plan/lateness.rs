//! Decides whether late records revise a plan's results, and how long it waits for the first ones.
//! `stream/merge/floor.rs` has the mechanism.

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
    /// Call this once the plan has its tree.
    pub(super) fn choose_lateness(&mut self, declaration: &Declaration) {
        let (bindings, lateness) = (&declaration.bindings, declaration.lateness);
        let is_written = lateness == DeclaredLateness::Auto && (!self.is_table || self.is_nested());
        self.revises_rows = declaration.revises_rows();
        // By a clock, no record is late.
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

    /// True if closed windows are kept down to a floor, which combine sets. The floor then takes
    /// the place of [`Plan::late_at`]. The same for the whole life of a version.
    pub fn has_floor(&self) -> bool {
        self.has_floor
    }

    /// False also if a version has been changed to `allowed_lateness: 0s`. It keeps the format of
    /// its state, its floor follows the watermark, and all state counts towards the limits.
    pub fn keeps_closed_windows(&self) -> bool {
        self.has_floor && !self.declares_lateness
    }

    /// True if the results of other windows are kept in blocks by time, and not by their keys.
    pub fn packs_results(&self) -> bool {
        self.packs_results
    }

    /// True for a rollup that [packs](Plan::packs_results) its source's results. Their timestamps
    /// must tell their windows, and no window may depend on others.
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

    /// True if a late record needs state that the watermark would end.
    pub fn needs_floor(&self) -> bool {
        self.tree.as_deref().is_some_and(Tree::expires_by_time)
            && !self.event_time.follows_clock()
            && !self.has_legacy_planner
    }

    /// True if only lookups wait for the watermark, and a late row would revise them. They then run
    /// as soon as all topics have been read to their ends.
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

    /// True if a new version waits for [`DEFAULT_BOUND_MS`]. The results of a job are in order.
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
        // The outermost operator is the one that the author has written.
        tree.nodes
            .iter()
            .rev()
            .find_map(|node| tree.obstacle(node, self.revises_rows))
    }

    /// The operator that makes the job drop late records, unless the job has asked for that. A
    /// query with `CURRENT_WATERMARK` has, since its results depend on the order of arrival.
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

    /// True if the job has `time.max_out_of_orderness`, a WATERMARK or a duration of lateness.
    pub fn declares_bound(&self) -> bool {
        let has_bound = self.max_out_of_orderness_ms > 0 && !self.has_default_bound;
        self.declares_disorder || has_bound || self.declares_lateness
    }

    /// True if a result may follow those of any later time.
    pub fn revises_closed_windows(&self) -> bool {
        self.has_floor || self.series.as_ref().is_some_and(|it| it.has_floor_upstream)
    }
}

impl Tree {
    /// True if the watermark ends state that a late record would need.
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

    /// True if the node puts rows in the order of time for an operator that needs that.
    fn sorts(&self, node: &Node) -> bool {
        let parent = node.parent.and_then(|edge| self.nodes.get(edge.node));
        let is_of_lookup = parent.is_some_and(|it| matches!(it.kind, Kind::Join(_)));
        matches!(node.kind, Kind::Sort(_)) && !is_of_lookup
    }

    /// Versions from before level 35 have no `revises_rows`.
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
    /// True if an operator goes by the watermark.
    pub fn can_be_late(&self) -> bool {
        let mut scans = self.tree.iter().flat_map(|tree| &tree.scans);
        scans.any(|scan| scan.waits) || self.flow.is_some() || self.has_window_aggregate()
    }

    pub fn has_window_aggregate(&self) -> bool {
        let mut nodes = self.tree.iter().flat_map(|tree| &tree.nodes);
        nodes.any(|node| matches!(&node.kind, Kind::Aggregate(it) if it.windows.is_some()))
    }
}
