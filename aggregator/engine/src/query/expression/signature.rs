//! Expressions in a plan's signature: what they compute, without their spelling.

use super::{
    Arithmetic, CastTarget, Comparison, Expression, LikePattern, MatchExpression, Node, Register,
    RegisterKind,
};
use crate::formats::decode::naming::TimeField;
use crate::types::canonical::{Canonical, canonical, record, tuple};

impl Canonical for Expression {
    fn canonical(&self) -> String {
        self.node.canonical()
    }
}

canonical! { enum Node {
    Literal(value), Field { slot, declared }, Nested(value), EventTime(value, field),
    Key, WholeValue, Timestamp, Partition, Offset, Topic, Header(name),
    Not(value), And(parts), Or(parts),
    IsNull(value, negated), IsTruth(value, truth, negated), InList { needle, list, negated },
    Like { text, pattern, negated },
    Arithmetic(operator, left, right), Negate(value), Concat(parts),
    Case { operand, branches, otherwise }, Cast(value, target, is_lenient), Call(call);
    // The pinned signatures have a flag that every comparison has now.
    Node::Compare(operator, left, right) => {
        format!("Compare{}", tuple(&[("", operator), ("", left), ("", right), ("", &true)]))
    },
    Node::Between { value, low, high, negated } => format!("Between{}", record(&[
        ("value", value), ("low", low), ("high", high), ("negated", negated),
        ("infers_units", &true),
    ])),
} }
canonical! { struct TimeField { reading, of_literals } }
canonical! { struct MatchExpression { expression, registers } }
canonical! { struct Register { step, kind, argument, by } }
canonical! { debug CastTarget, Comparison, LikePattern, RegisterKind }

impl Canonical for Arithmetic {
    fn canonical(&self) -> String {
        // The planner decides which of the two subtractions a job has.
        match self {
            Arithmetic::Difference => Arithmetic::Subtract.canonical(),
            other => format!("{other:?}"),
        }
    }
}
