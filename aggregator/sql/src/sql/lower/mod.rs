//! Lowers a bound script to a logical plan. `script.rs` handles statements, `query.rs` and
//! `sets.rs` queries, `block.rs` each SELECT, and `sources.rs` its FROM clause.

mod apply;
mod asof;
mod block;
mod condition;
mod frame;
mod gaps;
mod generated;
mod group_keys;
mod grouping;
mod grouping_sets;
mod join_order;
mod joins;
mod legacy;
mod limit;
mod outer_names;
mod over;
mod plain;
mod query;
mod row_functions;
mod script;
mod select;
mod sets;
mod sources;
mod star;
mod subquery;
mod using;
mod window;

use std::ops::Range;

use streamgauge_common::column::InternalNames;
use streamgauge_common::message::not_in_legacy_state;
use streamgauge_logical_plan::declaration::Text;
use streamgauge_logical_plan::logical::{OPERATORS_MAX, PlanError, Project, Relation, Scalar};
use streamgauge_logical_plan::syntax::{
    DEPTH_MAX, Expr, Kind, Refusal, Script, SqlText, View, Word,
};

use super::meaning::Meaning;
pub(super) use condition::{conjunction, conjuncts};
pub(super) use limit::{NO_POSITIONS, whole_number};
pub(crate) use script::Read;
use subquery::Subqueries;
pub(super) use window::window_column;

/// The operator limit of a bounded query. It can exceed a job's limit because such a query has no
/// checkpoints, which number operators with one byte.
const BOUNDED_OPERATORS_MAX: usize = 250;

#[derive(Clone, Debug)]
pub struct Lowering<'s> {
    meaning: &'s Meaning,
    views: &'s [View],
    durations: &'s [Range<usize>],
    /// The statement's time zone. `None` means UTC.
    zone: Option<&'s str>,
    internal: InternalNames,
    /// See [`Query::has_types`].
    has_types: bool,
    depth: usize,
    /// The number of tables and SELECTs lowered so far.
    parts: usize,
    subqueries: Subqueries,
    /// True while attempting to plan the statement as a flat query. See `plain.rs`.
    is_flat: bool,
    /// True in a bounded query. False in a job, and in a query with `--follow`.
    is_bounded: bool,
    /// True in an ad hoc query with `--follow`.
    is_followed: bool,
}

impl<'s> Lowering<'s> {
    pub fn new(text: &'s SqlText, script: &'s Script, meaning: &'s Meaning) -> Lowering<'s> {
        let mut taken = text.names(&(0..0));
        let word = script.queries.first().map(|it| &it.query.word);
        let is_own = |name: &str| InternalNames::is_reserved(name) && name != "$rowtime";
        taken.retain(|name| {
            is_own(name) && word.is_some_and(|it| meaning.corrects(&it.column(name)))
        });
        Lowering {
            meaning,
            views: &script.views,
            durations: &script.durations,
            zone: text.zone.as_deref(),
            internal: InternalNames::avoiding(taken),
            has_types: false,
            depth: 0,
            parts: 0,
            subqueries: Subqueries::default(),
            is_flat: false,
            is_bounded: false,
            is_followed: false,
        }
    }

    pub fn ad_hoc(self, is_bounded: bool) -> Lowering<'s> {
        Lowering {
            is_bounded,
            is_followed: !is_bounded,
            ..self
        }
    }

    /// The time zones for window alignment: the statement's, then the job's.
    fn window_zones(&self) -> [Option<&str>; 2] {
        [self.zone, self.meaning.window_zone.as_deref()]
    }

    fn is_legacy(&self) -> bool {
        self.meaning.state_format.is_legacy()
    }

    fn scalar(&self, expr: &Expr) -> Scalar {
        expr.to_scalar(self.zone)
    }

    /// True if two expressions are equivalent. Jobs of earlier planners compare only the spelling.
    fn is_same(&self, one: &Expr, other: &Expr) -> bool {
        one.is_spelled_as(other)
            || one.is_equivalent(other) && !one.is_constant() && self.meaning.corrects(one)
    }

    /// Strips enclosing parentheses, except in jobs of earlier planners, which did not strip them.
    fn without_parentheses<'e>(&self, expr: &'e Expr) -> &'e Expr {
        let is_nested = matches!(expr.kind(), Kind::Nested);
        if is_nested && self.meaning.corrects(expr) {
            expr.unnested()
        } else {
            expr
        }
    }

    /// The projection for `*`.
    pub fn all_of(&self, relation: &Relation, place: &Text) -> Project {
        relation
            .star_with(None, place, &self.internal)
            .unwrap_or_default()
    }

    /// Rejects `construct` unless the query is bounded. `remedy` suggests an alternative for jobs.
    fn require_bounded(&self, place: &Text, construct: &str, remedy: &str) -> Result<(), Refusal> {
        match self.is_bounded {
            true => Ok(()),
            false => Err(PlanError::unbounded(place, construct, remedy).into()),
        }
    }

    /// Rejects `construct` in a job of the legacy planner, which has no operator for it. An
    /// in-place change keeps a job's planner, so it could introduce such a construct.
    fn refuse_if_legacy(&self, place: &Text, construct: &str) -> Result<(), Refusal> {
        match self.is_legacy() {
            true => Err(Refusal::at(place, not_in_legacy_state(construct))),
            false => Ok(()),
        }
    }

    fn descend(&mut self, place: &Word) -> Result<(), Refusal> {
        if self.depth == DEPTH_MAX {
            return Err(place.refuse(format!("queries are nested more than {DEPTH_MAX} deep")));
        }
        self.depth += 1;
        Ok(())
    }

    /// Counts a table or SELECT against the operator limit, before it is lowered.
    fn count(&mut self, place: &Word) -> Result<(), Refusal> {
        self.parts += 1;
        self.check_count(self.parts, &place.place())
    }

    fn check_size(&self, relation: &Relation, place: &Text) -> Result<(), Refusal> {
        self.check_count(relation.all().len(), place)
    }

    fn check_count(&self, operators: usize, place: &Text) -> Result<(), Refusal> {
        let most = match self.is_bounded {
            true => BOUNDED_OPERATORS_MAX,
            false => OPERATORS_MAX,
        };
        if operators <= most {
            return Ok(());
        }
        let reason = format!("the query has more than {most} operators, with each use of a view");
        Err(Refusal::at(place, reason).suggest("declare a part of it as a topic of its own"))
    }
}
