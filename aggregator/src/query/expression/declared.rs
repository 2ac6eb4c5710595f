//! The types of expressions over declared tables, as far as results depend on them: integers are
//! divided as integers, and an array, a map or a row is a value.

use super::{Arithmetic, CastTarget, Expression, Node, Returns};
use crate::types::decimal::DECIMAL_DIGITS_MAX;
use crate::types::declared::DeclaredType;
use crate::types::value::Value;
use crate::windowing::accumulator::AggregateFunction;

impl Expression {
    pub(crate) fn declared_type(&self) -> DeclaredType {
        self.node.declared_type()
    }
}

impl Node {
    pub(super) fn declared_type(&self) -> DeclaredType {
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
            Node::Cast(_, CastTarget::Decimal(Some(scale)), _) => DeclaredType::Decimal {
                precision: DECIMAL_DIGITS_MAX,
                scale: *scale,
            },
            Node::Arithmetic(Arithmetic::Divide, ..) => DeclaredType::Unknown,
            Node::Arithmetic(_, left, right) => {
                match left.declared_type().is_integer() && right.declared_type().is_integer() {
                    true => DeclaredType::BIGINT,
                    false => DeclaredType::Unknown,
                }
            }
            Node::Case {
                branches,
                otherwise,
                ..
            } => common_type(branches.iter().map(|it| &it.1).chain([&**otherwise])),
            Node::Call(call) => match call.function.returns {
                Returns::Integer => DeclaredType::BIGINT,
                Returns::Alike | Returns::Number => Some(common_type(&call.arguments))
                    .filter(DeclaredType::is_integer)
                    .unwrap_or_default(),
                _ => DeclaredType::Unknown,
            },
            _ => DeclaredType::Unknown,
        }
    }
}

/// The type that all of these nodes have, apart from the literal NULL.
fn common_type<'n>(nodes: impl IntoIterator<Item = &'n Node>) -> DeclaredType {
    let nodes = nodes.into_iter();
    let values = nodes.filter(|node| !matches!(node, Node::Literal(Value::Null)));
    DeclaredType::common(values.map(Node::declared_type))
}

impl DeclaredType {
    /// The type of a value that has any one of these types.
    pub(crate) fn common(types: impl IntoIterator<Item = DeclaredType>) -> DeclaredType {
        let common = types.into_iter().reduce(|one, other| match one == other {
            true => one,
            false if one.is_integer() && other.is_integer() => DeclaredType::BIGINT,
            false => DeclaredType::Unknown,
        });
        common.unwrap_or_default()
    }

    /// The type of an aggregate's result. See [`is_integer_average`] for AVG.
    pub(crate) fn of_aggregate(
        function: AggregateFunction,
        argument: Option<&Expression>,
    ) -> DeclaredType {
        use AggregateFunction::*;
        let argument = argument.map(Expression::declared_type).unwrap_or_default();
        match function {
            Count | CountDistinct | ApproxCountDistinct => DeclaredType::BIGINT,
            Sum | SumDistinct | Avg | AvgDistinct if argument.is_integer() => DeclaredType::BIGINT,
            Sum | SumDistinct | Min | Max | FirstValue | LastValue | MinBy | MaxBy => argument,
            _ => DeclaredType::Unknown,
        }
    }
}

/// True for an average that a query over declared tables truncates. Its accumulator is exact, so
/// whoever reads the result must cast it.
pub(crate) fn is_integer_average(
    function: AggregateFunction,
    argument: Option<&Expression>,
) -> bool {
    matches!(
        function,
        AggregateFunction::Avg | AggregateFunction::AvgDistinct
    ) && argument.is_some_and(|argument| argument.declared_type().is_integer())
}
