//! Decides whether a plan has `allowed_lateness: auto`, and its default bound on out-of-orderness.
//! `engine/merge/floor.rs` has the mechanism.

use super::Plan;
use crate::compiled::tree::{Elements, Kind, Node, OVERLAP_MAX, Tree};
use crate::query::declaration::{Declaration, DeclaredLateness, Limits};
use crate::query::logical::{Firing, JoinBound, Operator};
use crate::windowing::window::WindowAssigner;

/// How long a job that sorts by time waits for records, unless it declares a bound.
pub(crate) const DEFAULT_BOUND_MS: i64 = 5_000;

/// The origin of a job's `allowed_lateness: auto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AutoLateness {
    Declared,
    Default,
    /// The version began with the default, and a compatible change has declared something else.
    /// It keeps the format of its state, and its floor follows the watermark.
    Withdrawn,
}

impl Plan {
    /// Sets [`Plan::auto_lateness`] once the plan has its tree. An error is a validation error.
    pub(super) fn choose_lateness(&mut self, declaration: &Declaration) -> Result<(), String> {
        let (obstacle, bindings) = (self.final_operator(), &declaration.bindings);
        self.auto_lateness = match (declaration.lateness, obstacle) {
            // By a clock, no record is late.
            _ if self.event_time.follows_clock() => None,
            (DeclaredLateness::Auto, Some(operator)) => {
                return Err(format!(
                    "auto cannot revise the results of {operator}; help: remove it, and set \
                     time.max_out_of_orderness to wait for late records"
                ));
            }
            (DeclaredLateness::Auto, None) if self.is_table && !self.is_nested() => None,
            (DeclaredLateness::Auto, None) => Some(AutoLateness::Declared),
            _ if obstacle.is_some() || self.allowed_lateness_ms > 0 => None,
            _ if !bindings.auto_lateness => None,
            _ if self.defaults_to_auto_lateness(declaration) => Some(AutoLateness::Default),
            _ => Some(AutoLateness::Withdrawn),
        };
        self.has_over_on_windows = obstacle == Some("OVER") && self.may_revise_over(declaration);
        if bindings.default_bound && self.defaults_to_bound() {
            (self.max_out_of_orderness_ms, self.has_default_bound) = (DEFAULT_BOUND_MS, true);
        }
        Ok(())
    }

    /// True if `auto` would turn each OVER into one that revises, and leave no other obstacle.
    fn may_revise_over(&self, declaration: &Declaration) -> bool {
        let (Some(tree), Some(logical)) = (&self.tree, &declaration.tree) else {
            return false;
        };
        let mut root = logical.root.clone();
        let yields = |node: &Node| match &node.kind {
            Kind::Over(_) | Kind::Sort(_) => true,
            Kind::Aggregate(it) if it.firing == Firing::Final => true,
            _ => tree.obstacle(node).is_none(),
        };
        root.revise_over_windows()
            && !(root.all().iter()).any(|it| matches!(it.operator, Operator::Sort(_)))
            && tree.nodes.iter().all(yields)
    }

    /// True if `allowed_lateness: auto` would correct the job's results for late records.
    pub fn supports_auto_lateness(&self) -> bool {
        let revises = |tree: &Tree| tree.final_operator().is_none() && tree.expires_by_time();
        (self.has_over_on_windows || self.tree.as_deref().is_some_and(revises))
            && !self.event_time.follows_clock()
            && !self.has_legacy_planner
    }

    /// True if a new version of this declaration may get `auto` without writing it.
    pub(crate) fn defaults_to_auto_lateness(&self, declaration: &Declaration) -> bool {
        self.supports_auto_lateness()
            && declaration.lateness == DeclaredLateness::Omitted
            && !self.declares_bound()
            && declaration.late.is_none()
            // A revised session has another key, so consumers would get tombstones.
            && !self.has_sessions()
            // Its rows would become a table; but see `binding::with_defaults`.
            && !self.has_over_on_windows
            && !self.stores_records_to_floor()
    }

    /// True if `auto` would write an entry for each record to disk, which costs too much CPU for a
    /// default. The bench `jobs` measures it.
    pub(crate) fn stores_records_to_floor(&self) -> bool {
        self.kinds().any(|kind| match kind {
            Kind::Join(it) => matches!(it.bound, JoinBound::Interval { .. }) && it.lookup.is_none(),
            Kind::FirstSeen(it) => it.within_ms.is_some(),
            _ => false,
        })
    }

    /// True if a new version waits for [`DEFAULT_BOUND_MS`]. The results of a job are in order.
    pub(crate) fn defaults_to_bound(&self) -> bool {
        let sorts = |tree: &Tree| {
            let is_sort = |node| {
                matches!(
                    node,
                    &Node {
                        kind: Kind::Match(_),
                        ..
                    }
                ) || tree.sorts(node)
            };
            tree.nodes.iter().any(is_sort) && !tree.scans.iter().all(|it| it.ends_with_window)
        };
        self.tree.as_deref().is_some_and(sorts)
            && !self.declares_disorder
            && (self.max_out_of_orderness_ms == 0 || self.has_default_bound)
            && !self.event_time.follows_clock()
            && !self.has_legacy_planner
    }

    /// True if only windows would keep state for late records. Such a job inherits `auto`.
    pub(crate) fn can_inherit_lateness(&self) -> bool {
        let ends_with_windows = |tree: &Tree| {
            let keeps_limits = self.limits == Limits::default() || tree.is_plain_window();
            tree.outermost_windows().is_some() && keeps_limits
        };
        let has_other_state = self.kinds().any(|kind| match kind {
            Kind::Join(it) if it.bound != JoinBound::None => it.lookup.is_none(),
            Kind::Over(_) => true,
            other => other.time_to_live_ms().is_some(),
        });
        self.tree.as_deref().is_some_and(ends_with_windows)
            && !self.writes_table()
            && !self.has_sessions()
            && !has_other_state
    }

    /// The name of an operator whose results a late record cannot correct.
    pub(crate) fn final_operator(&self) -> Option<&'static str> {
        self.tree.as_ref()?.final_operator()
    }

    /// True if the job has `time.max_out_of_orderness`, a WATERMARK or a duration of lateness.
    pub fn declares_bound(&self) -> bool {
        let has_bound = self.max_out_of_orderness_ms > 0 && !self.has_default_bound;
        self.declares_disorder || has_bound || self.allowed_lateness_ms > 0
    }

    /// True if a result may follow those of any later window, because of `allowed_lateness: auto`.
    pub fn revises_closed_windows(&self) -> bool {
        let is_upstream = self.series.as_ref().is_some_and(|it| it.has_auto_upstream);
        self.auto_lateness.is_some() || is_upstream
    }
}

impl Tree {
    /// True if the watermark ends state that a late record would need.
    fn expires_by_time(&self) -> bool {
        let is_timed = self.scans.iter().any(|it| it.waits || it.ends_with_window);
        let is_timed = is_timed || self.outermost_windows().is_some();
        is_timed && !self.is_stateless() || self.nodes.iter().any(|it| self.forgets_duplicates(it))
    }

    /// True if the node puts rows in the order of time for an operator that needs that.
    fn sorts(&self, node: &Node) -> bool {
        let parent = node.parent.and_then(|edge| self.nodes.get(edge.node));
        let is_of_lookup = parent.is_some_and(|it| matches!(it.kind, Kind::Join(_)));
        matches!(node.kind, Kind::Sort(_)) && !is_of_lookup
    }

    fn final_operator(&self) -> Option<&'static str> {
        // The outermost operator is the one that the author has written.
        self.nodes.iter().rev().find_map(|node| self.obstacle(node))
    }

    fn obstacle(&self, node: &Node) -> Option<&'static str> {
        const FINAL: &str = "windows below an operator that needs final rows";
        let of_windows = |windows: &WindowAssigner| {
            let overlaps = windows.reach_ms() / windows.step_ms(0)?.max(1);
            (overlaps > OVERLAP_MAX).then_some("more than 1,000 overlapping windows")
        };
        match &node.kind {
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
                (node.functions.iter().any(|it| it.is_counter()))
                    .then_some("sessions with counters")
            }
            Kind::Aggregate(it) => it.windows.as_ref().and_then(of_windows),
            Kind::Windows(it) => of_windows(&it.assigner),
            Kind::Unnest(it) => {
                matches!(it.elements, Elements::Watermark).then_some("CURRENT_WATERMARK")
            }
            Kind::Sort(_) => {
                (self.sorts(node)).then_some("an operator that sorts its rows by time")
            }
            Kind::Calc(_) | Kind::Latest { .. } | Kind::Sink { .. } => None,
            Kind::Join(_) | Kind::Interleave | Kind::Rank(_) | Kind::FirstSeen(_) => None,
        }
    }
}
