//! Decides whether a plan has `allowed_lateness: auto`. `engine/merge/floor.rs` has the mechanism.

use super::Plan;
use crate::compiled::tree::{Elements, Kind, OVERLAP_MAX, Tree};
use crate::query::declaration::bindings::Bindings;
use crate::query::declaration::{Declaration, DeclaredLateness, Limits};
use crate::query::logical::{Firing, JoinBound};
use crate::windowing::window::WindowAssigner;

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
        let obstacle = self.tree.as_ref().and_then(|tree| tree.final_operator());
        self.auto_lateness = match (declaration.lateness, obstacle) {
            // By a clock, no record is late.
            _ if self.event_time.follows_clock() => None,
            (DeclaredLateness::Auto, Some(operator)) => {
                return Err(format!(
                    "auto cannot revise the results of {operator}; help: write a duration instead, \
                     or raise time.max_out_of_orderness"
                ));
            }
            (DeclaredLateness::Auto, None) => Some(AutoLateness::Declared),
            _ if obstacle.is_some() || self.allowed_lateness_ms > 0 => None,
            _ if !Bindings::of(&declaration.text).auto_lateness => None,
            _ if self.defaults_to_auto_lateness(declaration) => Some(AutoLateness::Default),
            _ => Some(AutoLateness::Withdrawn),
        };
        Ok(())
    }

    /// True if the job has windows that `allowed_lateness: auto` could revise.
    pub fn supports_auto_lateness(&self) -> bool {
        let revises = |tree: &Tree| tree.final_operator().is_none() && !tree.is_stateless();
        let tree = self.tree.as_deref();
        tree.is_some_and(|tree| revises(tree) && tree.outermost_windows().is_some())
            && !self.event_time.follows_clock()
            && !self.has_legacy_planner
            // A table could no longer get a TTL in place.
            && !self.writes_table()
    }

    /// True if a new version of this declaration may get `auto` without writing it.
    pub(crate) fn defaults_to_auto_lateness(&self, declaration: &Declaration) -> bool {
        // Only plain windows can count their open state apart from the closed.
        let keeps_limits = declaration.limits == Limits::default()
            || self
                .tree
                .as_ref()
                .is_some_and(|tree| tree.is_plain_window());
        self.supports_auto_lateness()
            && declaration.lateness == DeclaredLateness::Omitted
            && !self.declares_bound()
            && declaration.late.is_none()
            && keeps_limits
    }

    /// True if the job has `time.max_out_of_orderness`, a WATERMARK or a duration of lateness.
    pub fn declares_bound(&self) -> bool {
        self.declares_disorder || self.max_out_of_orderness_ms > 0 || self.allowed_lateness_ms > 0
    }

    /// True if a result may follow those of any later window, because of `allowed_lateness: auto`.
    pub fn revises_closed_windows(&self) -> bool {
        let is_upstream = self.series.as_ref().is_some_and(|it| it.has_auto_upstream);
        self.auto_lateness.is_some() || is_upstream
    }
}

impl Tree {
    /// The name of an operator whose results a late record cannot correct, or whose state only the
    /// watermark bounds.
    fn final_operator(&self) -> Option<&'static str> {
        const FINAL: &str = "windows below an operator that needs final rows";
        const TTL: &str = "an operator with a TTL";
        let of_windows = |windows: &WindowAssigner| match windows.step_ms(0) {
            None => Some("sessions"),
            Some(step_ms) => (windows.reach_ms() / step_ms.max(1) > OVERLAP_MAX)
                .then_some("more than 1,000 overlapping windows"),
        };
        // The outermost operator is the one that the author has written.
        self.nodes.iter().rev().find_map(|node| match &node.kind {
            Kind::Over(_) => Some("OVER"),
            Kind::Match(_) => Some("a pattern"),
            Kind::Fill(_) => Some("gap filling"),
            Kind::Join(it) if it.lookup.is_some() => None,
            Kind::Join(it) if it.bound == JoinBound::None => it.kept_ms.map(|_| TTL),
            Kind::Join(_) | Kind::Interleave => Some("a join of streams by time"),
            kind if kind.time_to_live_ms().is_some() => Some(TTL),
            Kind::Aggregate(it) if it.firing == Firing::Final => Some(FINAL),
            Kind::Rank(it) if it.firing == Firing::Final => Some(FINAL),
            Kind::Aggregate(it) => it.windows.as_ref().and_then(of_windows),
            Kind::Windows(it) => of_windows(&it.assigner),
            Kind::Unnest(it) => {
                matches!(it.elements, Elements::Watermark).then_some("CURRENT_WATERMARK")
            }
            Kind::Sort(_) => {
                let parent = node.parent.and_then(|edge| self.nodes.get(edge.node));
                let is_of_lookup = parent.is_some_and(|it| matches!(it.kind, Kind::Join(_)));
                (!is_of_lookup).then_some("an operator that takes its rows in the order of time")
            }
            Kind::Calc(_) | Kind::Latest { .. } | Kind::Sink { .. } => None,
            Kind::Rank(_) | Kind::FirstSeen(_) => None,
        })
    }
}
