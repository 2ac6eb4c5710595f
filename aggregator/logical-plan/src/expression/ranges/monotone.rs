//! Expressions that keep or reverse the order of one column, within each [`Kind`] of value.
//!
//! Such an expression is bounded by its values at the two ends of an extent. The usual evaluator
//! computes those, one step at a time, so no function has a second implementation here.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use streamgauge_common::declared::{Conversion, DeclaredType};
use streamgauge_common::value::Value;
use streamgauge_formats::decode::{Field, PathStep, Row};

use super::extent::{Extent, Kind};
use crate::expression::function::calendar::DAY_MS;
use crate::expression::{
    AT_TIME_ZONE, Arithmetic, CastTarget, Expression, Node, TimeForm, WITH_TIME_ZONE, find_zone,
};

/// The part of a record that a monotone expression reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leaf {
    Timestamp,
    Offset,
    Field(Vec<PathStep>),
}

/// Maps a slot of the expression's input row to its value as a monotone expression, if it is one.
pub type Slots<'s> = &'s dyn Fn(usize) -> Option<Monotone>;

#[derive(Clone, Debug)]
pub struct Monotone {
    pub leaf: Leaf,
    /// The type to which the decoder converts the field.
    declared: Option<DeclaredType>,
    /// The operations applied to the leaf, innermost first.
    steps: Vec<Step>,
}

#[derive(Clone, Debug)]
struct Step {
    /// One operation, which reads its operand from slot 0.
    expression: Expression,
    reads_time: bool,
    zone: Option<TimeZone>,
}

impl From<Leaf> for Monotone {
    fn from(leaf: Leaf) -> Monotone {
        Monotone {
            leaf,
            declared: None,
            steps: Vec::new(),
        }
    }
}

impl Monotone {
    pub fn of_field(path: &[PathStep], declared: Option<DeclaredType>) -> Monotone {
        Monotone {
            declared,
            ..Leaf::Field(path.to_vec()).into()
        }
    }

    pub fn of(node: &Node, slots: Slots<'_>) -> Option<Monotone> {
        use CastTarget::{BigInt, Decimal, Double, Time};
        use TimeForm::{Epoch, Local, Sortable, Utc};
        let (mut step, mut zone) = (node.clone(), None);
        let (operand, reads_time): (&mut Node, _) = match &mut step {
            Node::Field { slot, .. } => return slots(*slot),
            Node::Timestamp => return Some(Leaf::Timestamp.into()),
            Node::Offset => return Some(Leaf::Offset.into()),
            Node::Nested(inner) => return Monotone::of(inner, slots),
            Node::EventTime(inner, field) if !field.reading.has_format() => {
                zone = field.reading.zone().cloned();
                (inner, true)
            }
            Node::Cast(inner, Time(Epoch | TimeForm::OnlyEpoch | Utc | Local | Sortable), _) => {
                (inner, true)
            }
            Node::Cast(inner, BigInt | Decimal(_) | Double, _) => (inner, false),
            Node::Arithmetic(Arithmetic::Modulo, ..) => return None,
            Node::Arithmetic(operator, left, right) => match (left.constant(), right.constant()) {
                (None, Some(other)) => (left, !other.is_number()),
                _ if matches!(operator, Arithmetic::Divide | Arithmetic::DivideIntegers) => {
                    return None;
                }
                (other, _) => (right, !other?.is_number()),
            },
            Node::Call(call) => {
                let is_variable = |it: &Node| it.constant().is_none();
                let at = call.arguments.iter().position(is_variable)?;
                if call.arguments.iter().skip(at + 1).any(is_variable) || !call.is_monotone_in(at) {
                    return None;
                }
                zone = match *call.function == AT_TIME_ZONE {
                    true => Some(find_zone(&call.arguments.get(1)?.constant()?.to_text())?),
                    false => call.zone().cloned(),
                };
                (call.arguments.get_mut(at)?, true)
            }
            _ => return None,
        };
        let mut monotone = Monotone::of(operand, slots)?;
        *operand = Node::Field {
            slot: 0,
            name: "".into(),
            declared: operand.declared_type(),
        };
        monotone.steps.push(Step {
            expression: Expression::of_node(step),
            reads_time,
            zone,
        });
        Some(monotone)
    }

    /// True if the expression returns the leaf's values unchanged.
    pub fn is_plain(&self) -> bool {
        self.declared.is_none() && self.steps.iter().all(Step::only_sets_zone)
    }

    pub fn reads_time(&self) -> bool {
        self.steps
            .iter()
            .any(|it| it.reads_time && !it.only_sets_zone())
    }

    /// Maps an extent of the leaf to the extents of the expression's values. Unless the expression
    /// [is plain](Self::is_plain), any value may also become NULL.
    pub fn image(&self, extent: Extent) -> impl Iterator<Item = Extent> {
        // Also treat the range as instants: a declared timestamp column reads the less common
        // formats of wall-clock times as UTC.
        let in_utc = (extent.kind == Kind::WallClock && self.declared.is_some())
            .then_some(Kind::Instant.between(extent.min, extent.max));
        let images = [extent].into_iter().chain(in_utc).map(|it| self.apply(it));
        images.map(|it| it.unwrap_or(Kind::Unknown.into()))
    }

    fn apply(&self, extent: Extent) -> Option<Extent> {
        match extent.kind {
            // The result is unknown for numeric casts, which accept `true` and `NaN`.
            Kind::Invalid if self.declared == Some(DeclaredType::Double) => return None,
            Kind::Invalid if self.steps.iter().any(Step::casts_to_number) => return None,
            Kind::Null | Kind::Invalid | Kind::Unreadable => return Some(extent),
            _ => {}
        }
        let mut ends = extent.ends()?;
        if let Some(declared) = &self.declared {
            match (declared, extent.kind) {
                (DeclaredType::String, kind) if kind.is_number() => return None,
                (_, Kind::Number) if declared.is_time() => return None,
                _ => {}
            }
            for end in &mut ends {
                match declared.convert(end) {
                    Conversion::Unchanged => {}
                    Conversion::Converted(value) => *end = value,
                    Conversion::Invalid => return None,
                }
            }
        }
        for step in &self.steps {
            ends = step.apply(ends)?;
        }
        Extent::spanning(&ends)
    }
}

impl Step {
    fn only_sets_zone(&self) -> bool {
        matches!(&self.expression.node, Node::Call(call) if *call.function == WITH_TIME_ZONE)
    }

    fn casts_to_number(&self) -> bool {
        !self.reads_time && matches!(self.expression.node, Node::Cast(..))
    }

    fn apply(&self, ends: [Value<'static>; 2]) -> Option<[Value<'static>; 2]> {
        let kind = Extent::spanning(&ends)?.kind;
        if self.only_sets_zone() && kind != Kind::WallClock {
            return Some(ends);
        }
        if self.reads_time && kind == Kind::Number || self.clocks_change_near(&ends) {
            return None;
        }
        let mut row = Row::new();
        let [first, last] = ends.map(|end| {
            row.fields = vec![Field::Value(end)];
            self.expression.evaluate(&row).ok().map(Value::into_owned)
        });
        Some([first?, last?]).filter(|ends| !self.clocks_change_near(ends))
    }

    /// True if the zone's offset changes between `ends` or within a day of them. Only there can
    /// local times and instants differ in order.
    fn clocks_change_near(&self, ends: &[Value<'_>; 2]) -> bool {
        let Some(zone) = &self.zone else {
            return false;
        };
        let [Some((one, _)), Some((other, _))] = ends.each_ref().map(Value::exact_time) else {
            return false;
        };
        let Ok(start) = Timestamp::from_millisecond(one.min(other) - DAY_MS) else {
            return true;
        };
        let change = zone.following(start).next();
        change.is_some_and(|it| it.timestamp().as_millisecond() <= one.max(other) + DAY_MS)
    }
}
