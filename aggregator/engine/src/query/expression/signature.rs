//! Expressions in a plan's signature: what they compute, without their spelling.

use super::{
    Arithmetic, CastTarget, Comparison, Expression, LikePattern, MatchExpression, Node, Register,
    RegisterKind,
};
use crate::formats::decode::naming::TimeField;
use crate::types::canonical::{Canonical, canonical};

impl Canonical for Expression {
    fn canonical(&self) -> String {
        self.node.canonical()
    }
}

canonical! { enum Node {
    Literal(value), Field { slot, declared }, Nested(value), EventTime(value, field),
    Key, WholeValue, Timestamp, Partition, Offset, Topic, Header(name),
    Not(value), And(parts), Or(parts), Compare(operator, left, right, infers_units),
    IsNull(value, negated), IsTruth(value, truth, negated), InList { needle, list, negated },
    Between { value, low, high, negated, infers_units }, Like { text, pattern, negated },
    Arithmetic(operator, left, right), Negate(value), Concat(parts),
    Case { operand, branches, otherwise }, Cast(value, target, is_lenient), Call(call),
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
