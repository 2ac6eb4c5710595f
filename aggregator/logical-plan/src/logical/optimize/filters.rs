//! Pushes the conjuncts of a filter towards the scans.
//!
//! A conjunct may guard later ones, as `b <> 0` guards `a / b > 1`. Conjuncts therefore keep their
//! order, except at a join, where each input gets those that read only its own columns.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Projection;
use streamgauge_formats::decode::naming::Naming;
use streamgauge_formats::source::BadValues;

use crate::declaration::StateFormat;
use crate::expression::Node;
use crate::logical::{ChangelogMode, ColumnRef, Firing, JoinBound, Operator, Relation, Scalar};

impl Relation {
    /// Pushes as many conjuncts as possible into the input, and removes the filter if none remain.
    pub(super) fn push_filter(&mut self, state_format: StateFormat) {
        let (Operator::Filter(condition), [input]) = (&mut self.operator, &mut self.inputs[..])
        else {
            return;
        };
        // Leave a filter directly above an aggregation in place. It is HAVING, which an aggregation
        // at the root evaluates itself.
        if let Operator::Aggregate(_) = input.operator {
            return;
        }
        let (parts, mut moved, mut left) = (condition.conjuncts(), input.clone(), Vec::new());
        for part in &parts {
            if !moved.absorb(part, !left.is_empty(), state_format) {
                left.push(part.clone());
            }
        }
        match Scalar::all(&left) {
            None => *self = moved,
            Some(rest) if left.len() < parts.len() && rest.tree().is_ok() => {
                (*condition, *input) = (rest, moved);
            }
            Some(_) => {}
        }
    }

    /// Pushes a condition down into this relation. Returns false, and changes nothing, if it
    /// cannot. `overtakes` is true if an earlier conjunct stays above this relation.
    fn absorb(&mut self, condition: &Scalar, overtakes: bool, state_format: StateFormat) -> bool {
        match &mut self.operator {
            Operator::Filter(own) => {
                if self.inputs[0].absorb(condition, true, state_format) {
                    return true;
                }
                let both = Scalar::all(&[own.clone(), condition.clone()]);
                let both = both.filter(|it| !overtakes && it.tree().is_ok());
                both.map(|both| *own = both).is_some()
            }
            Operator::Union => {
                let mut parts = self.inputs.clone();
                let is_absorbed = !overtakes
                    && parts.iter_mut().all(|part| {
                        // As in released plans, push a condition only if its names are valid in
                        // each input.
                        self.evaluates_like(part)
                            && self.types_in(condition) == part.types_in(&condition.unbound())
                            && part
                                .respelled(condition, state_format)
                                .is_some_and(|it| part.absorb(&it, false, state_format))
                    });
                is_absorbed.then(|| self.inputs = parts).is_some()
            }
            _ => {
                let below = self.below(condition);
                let Some((side, below)) =
                    below.filter(|(side, _)| self.lets_pass(condition, *side, overtakes))
                else {
                    return false;
                };
                if !self.inputs[side].absorb(&below, false, state_format) {
                    let input = self.inputs.remove(side);
                    self.inputs.insert(side, input.filtered(Some(below)));
                }
                true
            }
        }
    }

    /// Rewrites a condition over a union to use the column names of this input of the union.
    fn respelled(&self, condition: &Scalar, state_format: StateFormat) -> Option<Scalar> {
        let is_same = |name: &Scalar| name.bound(&self.naming()).as_column() == name.as_column();
        // Keep the names for the earlier planner, which reads the union's name as a field of the
        // input.
        if !state_format.binds_names() || condition.columns().iter().all(is_same) {
            return Some(condition.bound(&self.naming()));
        }
        condition.with_columns(&mut |name| match ColumnRef::of(name) {
            ColumnRef::Of(input, origin) if !is_same(name) => self.name_of(input, &origin, name),
            _ => Some(name.clone()),
        })
    }

    /// True if a condition over the columns of one input may be applied to that input.
    fn lets_pass(&self, condition: &Scalar, side: usize, overtakes: bool) -> bool {
        let input = &self.inputs[side];
        match &self.operator {
            Operator::Project(_)
            | Operator::Sort(_)
            | Operator::Windows(_)
            | Operator::Unnest(_) => !overtakes,
            Operator::Join(join) => {
                // Do not filter the NULL-padded side of an outer join: rows of the other side would
                // lose their match and be joined with NULL instead of dropped.
                let is_always_there = match side {
                    0 => !join.kind.keeps_right(),
                    // Filtering first would let another row become the nearest match.
                    _ if join.bound == JoinBound::Nearest => false,
                    _ => !join.kind.keeps_left() && !join.bound.is_temporal(),
                };
                is_always_there && self.evaluates_like(input) && !input.has_changelog()
            }
            // Push only conditions that cannot fail: an error gives NULL above an aggregation, but
            // makes the record unreadable below it.
            Operator::Aggregate(aggregate) => {
                let has_keys = self.columns_of(condition).is_ok_and(|it| !it.is_empty());
                let compiled = condition.compile(&mut self.typed_projection());
                aggregate.firing == Firing::Continuous
                    && has_keys
                    && aggregate.totals.is_empty()
                    && !input.has_changelog()
                    && compiled.is_ok_and(|it| cannot_fail(&it.node))
            }
            _ => false,
        }
    }

    /// True if any scan reads a changelog. Filters are not pushed into these, since a record on
    /// which the filter fails would leave the old row in place.
    fn has_changelog(&self) -> bool {
        self.scans().any(|it| it.changelog != ChangelogMode::Append)
    }

    /// True if expressions have the same types, and fail in the same way, over both relations.
    fn evaluates_like(&self, other: &Relation) -> bool {
        let rules = |relation: &Relation| {
            let mut all = relation.all().into_iter();
            [
                all.any(|it| matches!(it.operator, Operator::Aggregate(_))),
                relation.scans().any(|it| !it.schema.types.is_empty()),
                relation
                    .sources()
                    .any(|it| it.bad_values == BadValues::Null),
            ]
        };
        rules(self) == rules(other)
    }

    /// The declared types of the columns that a condition reads.
    fn types_in(&self, condition: &Scalar) -> Option<Vec<DeclaredType>> {
        let mut projection = self.typed_projection();
        condition.compile(&mut projection).ok()?;
        let naming = &projection.naming;
        let columns = naming.columns.iter().flatten();
        Some(columns.map(|it| naming.declared_type(it)).collect())
    }

    fn typed_projection(&self) -> Projection {
        Projection::with_naming(Naming::of_scope(self.typed_scope(false)))
    }
}

/// True if a condition cannot raise an error: it only tests for NULL, or compares declared columns
/// with literals of their type.
fn cannot_fail(node: &Node) -> bool {
    let fits = |column: &Node, literal: &Node| match (column, literal) {
        (Node::Field { declared, .. }, Node::Literal(value)) => match declared {
            DeclaredType::String => matches!(value, Value::String(_)),
            DeclaredType::Integer { .. } => matches!(value, Value::Int(_)),
            _ => false,
        },
        _ => false,
    };
    match node {
        Node::IsNull(column, _) => matches!(**column, Node::Field { .. }),
        Node::Compare(_, left, right) => fits(left, right) || fits(right, left),
        Node::InList { needle, list, .. } => list.iter().all(|it| fits(needle, it)),
        Node::Not(inner) => cannot_fail(inner),
        Node::And(parts) | Node::Or(parts) => parts.iter().all(cannot_fail),
        _ => false,
    }
}
