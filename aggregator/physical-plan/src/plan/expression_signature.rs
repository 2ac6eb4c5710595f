//! Expressions in a plan's signature: what they compute, without their spelling.

use jiff::tz::TimeZone;
use streamgauge_common::timestamp::TimeReading;
use streamgauge_formats::decode::naming::TimeField;
use streamgauge_logical_plan::expression::containment::{Bounds, Containment};
use streamgauge_logical_plan::expression::function::{Call, Constant};
use streamgauge_logical_plan::expression::{
    Arithmetic, CastTarget, Comparison, Expression, LikePattern, MatchExpression, Node, Register,
    RegisterKind,
};

use crate::canonical::{Canonical, canonical, record, tuple};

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
    // Print a constant `true` for a flag that pinned signatures have and all comparisons set.
    Node::Compare(operator, left, right) => {
        format!("Compare{}", tuple(&[("", operator), ("", left), ("", right), ("", &true)]))
    },
    Node::Between { value, low, high, negated } => format!("Between{}", record(&[
        ("value", value), ("low", low), ("high", high), ("negated", negated),
        ("infers_units", &true),
    ])),
} }
canonical! { struct Containment { value, bounds } }
canonical! { enum Bounds { Subnet(subnet), Between(low, high) } }
canonical! { struct TimeField { reading, of_literals } }
canonical! { struct MatchExpression { expression, registers } }
canonical! { struct Register { step, kind, argument, by } }
canonical! { debug CastTarget, Comparison, LikePattern, RegisterKind }

impl Canonical for Arithmetic {
    fn canonical(&self) -> String {
        // Print both subtractions alike: which one a job has depends only on its planner.
        match self {
            Arithmetic::Difference => Arithmetic::Subtract.canonical(),
            other => format!("{other:?}"),
        }
    }
}

impl Canonical for Call {
    fn canonical(&self) -> String {
        let mut constants = self.constants.clone();
        constants.retain(|it| !matches!(it, Constant::Subnets(_)));
        let fields = record(&[
            ("of", &self.arguments),
            ("constants", &constants),
            ("declared", &self.declared),
        ]);
        format!("{}{fields}", self.function.name())
    }
}

impl Canonical for Constant {
    /// Avoids the `Debug` of other crates' types, which may change with their versions.
    fn canonical(&self) -> String {
        match self {
            Constant::Pattern(pattern) => pattern.as_str().canonical(),
            Constant::InputFormat(reading) => reading.canonical(),
            Constant::Zone(zone) => zone.canonical(),
            other => format!("{other:?}"),
        }
    }
}

impl Canonical for TimeReading {
    fn canonical(&self) -> String {
        let format = self.format.as_ref().map(|(text, _)| text);
        record(&[
            ("unit", &self.unit),
            ("format", &format),
            ("zone", &self.zone),
        ])
    }
}

impl Canonical for TimeZone {
    fn canonical(&self) -> String {
        let offset = || self.to_offset(jiff::Timestamp::UNIX_EPOCH).to_string();
        self.iana_name().map_or_else(offset, str::to_owned)
    }
}
