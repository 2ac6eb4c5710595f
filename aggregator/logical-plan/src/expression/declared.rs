//! Infers the types of expressions where they affect results: integers use integer division, an
//! array, a map or a row counts as one value, and times of different types are converted when they
//! are combined.

use streamgauge_aggregates::accumulator::combined::Combination;
use streamgauge_aggregates::accumulator::{AggregateFunction, Statistic};
use streamgauge_common::decimal::DECIMAL_DIGITS_MAX;
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::value::Value;

use super::function::TimeForm;
use super::{Arithmetic, CastTarget, Expression, Node, Returns};

impl Expression {
    pub fn declared_type(&self) -> DeclaredType {
        self.node.declared_type()
    }

    /// Like [`Expression::declared_type`], for a column that may be part of a union. Unless
    /// `is_untyped`, a NULL literal has the type `Null`, which adapts to the other parts.
    pub fn column_type(&self, is_untyped: bool) -> DeclaredType {
        match self.node.is_null_literal() && !is_untyped {
            true => DeclaredType::Null,
            false => self.declared_type(),
        }
    }
}

impl Node {
    /// True for a STRING, an array of STRING, or an expression computed from either.
    pub fn is_declared_text(&self) -> bool {
        match self {
            Node::Case {
                branches,
                otherwise,
                ..
            } => otherwise.is_declared_text() || branches.iter().any(|it| it.1.is_declared_text()),
            Node::Call(call) => call.arguments.iter().any(Node::is_declared_text),
            Node::Concat(parts) => parts.iter().any(Node::is_declared_text),
            other => {
                let declared = other.declared_type();
                [&declared, declared.element()].contains(&&DeclaredType::String)
            }
        }
    }

    pub fn declared_type(&self) -> DeclaredType {
        match self {
            Node::Field { declared, .. } => declared.clone(),
            Node::Nested(inner) | Node::Negate(inner) => inner.declared_type(),
            Node::Literal(Value::Int(_))
            | Node::Timestamp
            | Node::Partition
            | Node::Offset
            | Node::Arithmetic(Arithmetic::DivideIntegers, ..)
            | Node::Cast(_, CastTarget::BigInt | CastTarget::SmallInt | CastTarget::TinyInt, _) => {
                DeclaredType::BIGINT
            }
            Node::Literal(Value::Timestamp(_)) => DeclaredType::INSTANT,
            Node::Cast(inner, CastTarget::Time(TimeForm::Epoch | TimeForm::OnlyEpoch), _) => {
                Some(inner.declared_type())
                    .filter(DeclaredType::is_time)
                    .unwrap_or_default()
            }
            Node::Cast(inner, CastTarget::Time(form), _) => form.type_of([inner.declared_type()]),
            Node::Cast(_, CastTarget::String | CastTarget::Varchar(_) | CastTarget::Char(_), _) => {
                DeclaredType::String
            }
            Node::Cast(_, CastTarget::Double, _) => DeclaredType::Double,
            Node::Cast(_, CastTarget::Decimal(Some(scale)), _) => DeclaredType::Decimal {
                precision: DECIMAL_DIGITS_MAX,
                scale: *scale,
            },
            Node::Literal(Value::Bool(_))
            | Node::Cast(_, CastTarget::Truth, _)
            | Node::Not(_)
            | Node::And(_)
            | Node::Or(_)
            | Node::Compare(..)
            | Node::IsNull(..)
            | Node::IsTruth(..)
            | Node::InList { .. }
            | Node::Between { .. }
            | Node::Like { .. } => DeclaredType::Boolean,
            Node::Arithmetic(operator, left, right) => {
                match (left.declared_type(), right.declared_type()) {
                    (DeclaredType::Double, _) | (_, DeclaredType::Double) => DeclaredType::Double,
                    _ if *operator == Arithmetic::Divide => DeclaredType::Unknown,
                    (left, right) if left.is_integer() && right.is_integer() => {
                        DeclaredType::BIGINT
                    }
                    _ => DeclaredType::Unknown,
                }
            }
            Node::Case {
                branches,
                otherwise,
                ..
            } => type_of_all(branches.iter().map(|it| &it.1).chain([&**otherwise])),
            Node::Call(call) => match (&call.declared, call.function.returns) {
                (Some(inferred), _) => inferred.clone(),
                (None, Returns::Integer) => DeclaredType::BIGINT,
                (None, Returns::Alike | Returns::Number) => Some(type_of_all(&call.arguments))
                    .filter(|common| common.is_integer() || *common == DeclaredType::Double)
                    .unwrap_or_default(),
                (None, _) => DeclaredType::Unknown,
            },
            _ => DeclaredType::Unknown,
        }
    }

    pub(super) fn is_null_literal(&self) -> bool {
        matches!(self, Node::Literal(Value::Null))
    }
}

/// The type that all of these nodes have, apart from the literal NULL.
fn type_of_all<'n>(nodes: impl IntoIterator<Item = &'n Node>) -> DeclaredType {
    let values = nodes.into_iter().filter(|node| !node.is_null_literal());
    common_type(values.map(Node::declared_type))
}

/// The type of a value that may have any of `types` and is not converted, or `Unknown`.
pub(crate) fn common_type(types: impl IntoIterator<Item = DeclaredType>) -> DeclaredType {
    use DeclaredType::{Double, Unknown};
    let types = types.into_iter().filter(|it| *it != DeclaredType::Null);
    let common = types.reduce(|one, other| match (&one, &other) {
        _ if one == other => one,
        _ if one.is_integer() && other.is_integer() => DeclaredType::BIGINT,
        (Double, number) | (number, Double) if number.scale().is_some() => Double,
        _ if !are_like_times(&one, &other) => Unknown,
        _ => std::cmp::max_by_key(one, other, DeclaredType::digits),
    });
    common.unwrap_or_default()
}

/// Like [`common_type`], after the conversion of [`TimeForm::of_mix`].
pub(crate) fn mixed_type(types: Vec<DeclaredType>) -> DeclaredType {
    match TimeForm::of_mix(&types) {
        Some(form) => form.type_of(types),
        None => common_type(types),
    }
}

/// True for two time types that differ at most in their precision.
fn are_like_times(one: &DeclaredType, other: &DeclaredType) -> bool {
    std::mem::discriminant(one) == std::mem::discriminant(other)
        && TimeForm::of(one).is_some_and(|form| Some(form) == TimeForm::of(other))
}

/// The type of an aggregate's result. See [`is_integer_average`] for AVG.
pub fn aggregate_type(
    function: AggregateFunction,
    argument: Option<&Expression>,
    is_untyped: bool,
) -> DeclaredType {
    use AggregateFunction::*;
    let argument = argument.map(Expression::declared_type).unwrap_or_default();
    match function {
        Count | CountDistinct | ApproxCountDistinct => DeclaredType::BIGINT,
        Combined(Combination::Bivariate(Statistic::Count)) => DeclaredType::BIGINT,
        Combined(Combination::Bivariate(_)) => DeclaredType::Double,
        Combined(_) if function.picks() => argument,
        Sum | SumDistinct | Avg | AvgDistinct if argument.is_integer() => DeclaredType::BIGINT,
        Sum | SumDistinct | Min | Max | FirstValue | LastValue | MinBy | MaxBy | Locf => argument,
        TimeWeightedAvg => DeclaredType::Double,
        _ if function.needs_numbers() && argument == DeclaredType::Double => argument,
        _ if is_untyped => DeclaredType::Unknown,
        Combined(Combination::Array) => DeclaredType::Array(argument.into()),
        Collect => DeclaredType::Map(DeclaredType::BIGINT.into()),
        _ => DeclaredType::Unknown,
    }
}

impl TimeForm {
    /// The canonical form for a date or timestamp type, in which equal values have equal bytes.
    /// `None` for any other type.
    pub fn of(declared: &DeclaredType) -> Option<TimeForm> {
        match declared {
            DeclaredType::Date => Some(TimeForm::Date),
            DeclaredType::Timestamp {
                has_zone: false, ..
            } => Some(TimeForm::Local),
            other => other.digits().map(|_| TimeForm::Utc),
        }
    }

    /// The form to which values of these types are converted if they share a column. `None` if none
    /// is a time type, or if all are declared alike, so that no conversion is needed.
    pub fn of_mix(types: &[DeclaredType]) -> Option<TimeForm> {
        let types = Vec::from_iter(types.iter().filter(|it| **it != DeclaredType::Null));
        let first = types.first()?;
        let are_as_read = !matches!(first, DeclaredType::Instant { .. })
            && types.iter().all(|other| are_like_times(first, other));
        let form = types.iter().filter_map(|it| TimeForm::of(it)).max();
        form.filter(|_| types.len() > 1 && !are_as_read)
    }

    /// The type of values of `types` after their conversion to this form.
    pub fn type_of(self, types: impl IntoIterator<Item = DeclaredType>) -> DeclaredType {
        let digits = types.into_iter().filter_map(|it| it.digits()).max();
        let (has_zone, digits) = (false, digits.unwrap_or(3));
        match self {
            TimeForm::Date => DeclaredType::Date,
            TimeForm::Local => DeclaredType::Timestamp { has_zone, digits },
            TimeForm::Utc | TimeForm::JoinKey => DeclaredType::Instant { digits },
            TimeForm::Sortable
            | TimeForm::SortableOrNumber
            | TimeForm::SortableForMax
            | TimeForm::Epoch
            | TimeForm::OnlyEpoch => DeclaredType::Unknown,
        }
    }
}

/// True for an average of integers, which a query over declared tables truncates. The accumulator
/// is exact, so the caller must cast its result.
pub fn is_integer_average(function: AggregateFunction, argument: Option<&Expression>) -> bool {
    matches!(
        function,
        AggregateFunction::Avg | AggregateFunction::AvgDistinct
    ) && argument.is_some_and(|argument| argument.declared_type().is_integer())
}
