//! A result column as a formula over aggregates, with intermediate names, subqueries and jobs
//! inlined. Equal formulas have equal values. `physical-plan/plan/measure` derives from them how
//! charts combine results.

use std::collections::BTreeMap;
use std::sync::Arc;

use streamgauge_aggregates::accumulator::AggregateFunction;
use streamgauge_aggregates::accumulator::combined::Combination;
use streamgauge_common::decimal::Decimal;
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::{Field, Row};

use crate::expression::{Arithmetic, CastTarget, Expression, Node};

/// The maximum size of a formula; a larger one becomes `Unknown`. Without a limit, a chain of
/// columns that each use the previous one twice would grow exponentially.
const SIZE_MAX: usize = 100;

#[derive(Clone, Debug, Default, PartialEq)]
pub enum Formula {
    /// Depends on more than aggregates, such as the group, the window or other rows.
    #[default]
    Unknown,
    Number(f64),
    Aggregate(Arc<Aggregated>),
    /// The value at this index in the `inputs` of [`Formula::evaluate`].
    Input(usize),
    Apply(Operation, Vec<Formula>),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Operation {
    Add,
    Subtract,
    Multiply,
    /// Division, which gives NULL for a divisor of 0.
    Divide,
    ZeroIfNull,
    /// A rounding call or cast. The node reads its operand from slot 0.
    Round(Arc<Node>),
    /// Any other expression, with the slot of each operand.
    Scalar(Arc<Node>, Vec<usize>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Aggregated {
    pub function: AggregateFunction,
    pub argument: Option<Node>,
    pub by: Option<Node>,
    /// `histogram_count` or `histogram_sum`, if this total is extracted from a histogram.
    pub of_histogram: Option<&'static str>,
    pub rows: AggregatedRows,
}

/// The input of an aggregation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AggregatedRows {
    /// Identifies the rows by the addresses of the aggregation and of the scans of its results.
    pub path: Vec<usize>,
    pub group_columns: usize,
    /// True if the rows are a subquery's results for the same window, so that a longer window would
    /// aggregate different rows.
    pub are_of_window: bool,
}

impl Formula {
    /// The formula of an aggregate call. An average becomes a sum divided by a count.
    pub fn of_aggregate(mut call: Aggregated) -> Formula {
        use AggregateFunction::{Avg, Count, Sum};
        if call.function == Avg {
            let parts = [Sum, Count].map(|function| {
                Formula::of_aggregate(Aggregated {
                    function,
                    ..call.clone()
                })
            });
            return Formula::Apply(Operation::Divide, parts.into());
        }
        if call.function == Count {
            call.argument = call.argument.and_then(counted);
        }
        Formula::Aggregate(Arc::new(call))
    }

    /// The formula of a compiled expression. `field` gives the formula of each slot.
    pub fn of(node: &Node, field: &dyn Fn(usize) -> Formula) -> Formula {
        let of = |node: &Node| Formula::of(node, field);
        let cast = |target| Operation::Round(Node::Cast(operand().into(), target, true).into());
        let (operation, operands) = match node {
            Node::Field { slot, .. } => return field(*slot),
            Node::Nested(inner)
            | Node::Cast(inner, CastTarget::Double | CastTarget::Decimal(None), _) => {
                return of(inner);
            }
            Node::Cast(inner, target @ (CastTarget::BigInt | CastTarget::Decimal(_)), _) => {
                let digits = node.declared_type().scale();
                return of(inner).rounded(cast(*target), digits.unwrap_or(0));
            }
            Node::Negate(inner) => (Operation::Multiply, vec![of(inner), Formula::Number(-1.0)]),
            Node::Arithmetic(operator, left, right) => {
                let quotient = || vec![of(left), of(divisor(right))];
                match operator {
                    Arithmetic::Add => (Operation::Add, vec![of(left), of(right)]),
                    Arithmetic::Subtract | Arithmetic::Difference => {
                        (Operation::Subtract, vec![of(left), of(right)])
                    }
                    Arithmetic::Multiply => (Operation::Multiply, vec![of(left), of(right)]),
                    Arithmetic::Divide => (Operation::Divide, quotient()),
                    Arithmetic::DivideIntegers => {
                        let exact = Formula::apply(Operation::Divide, quotient());
                        (cast(CastTarget::BigInt), vec![exact])
                    }
                    Arithmetic::Modulo => return Formula::of_scalar(node, field),
                }
            }
            Node::Call(call) => match (call.function.name(), &call.arguments[..]) {
                ("round" | "truncate" | "floor" | "ceil", [inner, rest @ ..])
                    if !call.function.returns.is_time() =>
                {
                    let digits = match rest {
                        [] => 0,
                        [Node::Literal(Value::Int(digits @ 0..=38))] => *digits as u32,
                        _ => return Formula::of_scalar(node, field),
                    };
                    let mut call = call.clone();
                    call.arguments[0] = operand();
                    return of(inner).rounded(Operation::Round(Node::Call(call).into()), digits);
                }
                ("coalesce" | "ifnull", [inner, other]) if is_number(other, 0.0) => {
                    (Operation::ZeroIfNull, vec![of(inner)])
                }
                (name @ ("histogram_count" | "histogram_sum"), [inner]) => {
                    return of(inner).histogram_total(name).unwrap_or_default();
                }
                _ => return Formula::of_scalar(node, field),
            },
            _ => return Formula::of_scalar(node, field),
        };
        Formula::apply(operation, operands)
    }

    fn of_scalar(node: &Node, field: &dyn Fn(usize) -> Formula) -> Formula {
        let (mut operands, mut reads_record) = (BTreeMap::new(), false);
        node.visit(&mut |node| match node {
            Node::Field { slot, .. } => _ = operands.insert(*slot, field(*slot)),
            Node::Key | Node::WholeValue | Node::Timestamp | Node::Partition => reads_record = true,
            Node::Offset | Node::Topic | Node::Header(_) => reads_record = true,
            _ => {}
        });
        let (slots, operands) = operands.into_iter().unzip();
        match reads_record {
            true => Formula::Unknown,
            false => Formula::apply(Operation::Scalar(node.clone().into(), slots), operands),
        }
    }

    /// Applies an operation and folds constants. `Unknown` if an operand is, or if it is too large.
    fn apply(operation: Operation, operands: Vec<Formula>) -> Formula {
        let size: usize = operands.iter().map(Formula::size).sum();
        if size >= SIZE_MAX || operands.contains(&Formula::Unknown) {
            return Formula::Unknown;
        }
        let is_constant = operands.iter().all(|it| matches!(it, Formula::Number(_)));
        let applied = Formula::Apply(operation, operands);
        match is_constant.then(|| applied.evaluate(&[])) {
            Some(number) if number.is_finite() => Formula::Number(number),
            Some(_) => Formula::Unknown,
            None => applied,
        }
    }

    /// Applies `rounding` to `digits` decimal places, unless it cannot change the value.
    fn rounded(self, rounding: Operation, digits: u32) -> Formula {
        let scale = self.aggregate().and_then(|it| match it.function {
            AggregateFunction::Count => Some(0),
            AggregateFunction::Sum => it.argument.as_ref()?.declared_type().scale(),
            _ => None,
        });
        match scale {
            Some(scale) if scale <= digits => self,
            _ => Formula::apply(rounding, vec![self]),
        }
    }

    fn histogram_total(&self, name: &'static str) -> Option<Formula> {
        use AggregateFunction::{Combined, Increase, Sum};
        let histogram = self.aggregate()?;
        let function = match histogram.function {
            Combined(Combination::HistogramIncrease) => Increase,
            Combined(Combination::HistogramMerge) => Sum,
            _ => return None,
        };
        Some(Formula::of_aggregate(Aggregated {
            function,
            of_histogram: Some(name),
            ..histogram.clone()
        }))
    }

    pub fn aggregate(&self) -> Option<&Aggregated> {
        match self {
            Formula::Aggregate(call) => Some(call),
            _ => None,
        }
    }

    /// True if one of its aggregates passes the test.
    pub fn has(&self, test: &dyn Fn(&Aggregated) -> bool) -> bool {
        match self {
            Formula::Apply(_, operands) => operands.iter().any(|it| it.has(test)),
            other => other.aggregate().is_some_and(test),
        }
    }

    fn size(&self) -> usize {
        match self {
            Formula::Apply(_, operands) => 1 + operands.iter().map(Formula::size).sum::<usize>(),
            _ => 1,
        }
    }

    /// Tags the aggregates with the scan that reads them. Two scans of one topic may pair different
    /// rows, so their aggregates must not compare equal.
    pub fn read_by(&mut self, scan: usize) {
        match self {
            Formula::Aggregate(call) => Arc::make_mut(call).rows.path.push(scan),
            Formula::Apply(_, operands) => operands.iter_mut().for_each(|it| it.read_by(scan)),
            _ => {}
        }
    }

    /// Evaluates the formula over `inputs`. NaN represents NULL.
    pub fn evaluate(&self, inputs: &[f64]) -> f64 {
        let (operation, operands) = match self {
            Formula::Number(number) => return *number,
            Formula::Input(at) => return inputs.get(*at).copied().unwrap_or(f64::NAN),
            Formula::Unknown | Formula::Aggregate(_) => return f64::NAN,
            Formula::Apply(operation, operands) => (operation, operands),
        };
        let values = Vec::from_iter(operands.iter().map(|it| it.evaluate(inputs)));
        match (operation, &values[..]) {
            (Operation::Add, [left, right]) => left + right,
            (Operation::Subtract, [left, right]) => left - right,
            (Operation::Multiply, [left, right]) => left * right,
            (Operation::Divide, [left, right]) if *right != 0.0 => left / right,
            (Operation::ZeroIfNull, [value]) if value.is_nan() => 0.0,
            (Operation::ZeroIfNull, [value]) => *value,
            (Operation::Round(node), _) => evaluate_node(node, &[0], &values),
            (Operation::Scalar(node, slots), _) => evaluate_node(node, slots, &values),
            _ => f64::NAN,
        }
    }
}

fn evaluate_node(node: &Node, slots: &[usize], values: &[f64]) -> f64 {
    let (expression, mut row) = (Expression::of_node(node.clone()), Row::new());
    row.errors_are_null = true;
    for (slot, value) in slots.iter().zip(values) {
        // Drop floating-point noise by keeping 15 digits, so that ties round as in the job.
        let value = match Decimal::parse(&format!("{value:.14e}")) {
            _ if value.is_nan() => Value::Null,
            Ok(decimal) => Value::from_decimal(decimal.normalized()),
            Err(_) => Value::Double(*value),
        };
        row.fields.resize_with(*slot, || Field::Value(Value::Null));
        row.fields.push(Field::Value(value));
    }
    match expression.evaluate(&row) {
        Ok(Value::Bool(value)) => f64::from(u8::from(value)),
        Ok(value) => (value.to_number().and_then(|it| it.to_f64())).unwrap_or(f64::NAN),
        Err(_) => f64::NAN,
    }
}

fn operand() -> Node {
    Node::Field {
        slot: 0,
        name: "".into(),
        declared: DeclaredType::Unknown,
    }
}

pub(crate) fn is_number(node: &Node, number: f64) -> bool {
    matches!(node, Node::Literal(value) if value.to_f64() == Some(number))
}

/// The divisor without `nullif(…, 0)`.
fn divisor(node: &Node) -> &Node {
    match node {
        Node::Call(call) if call.function.name() == "nullif" => match &call.arguments[..] {
            [inner, zero] if is_number(zero, 0.0) => divisor(inner),
            _ => node,
        },
        _ => node,
    }
}

/// Simplifies the argument of a count without changing its result. `None` means `count(*)`.
fn counted(argument: Node) -> Option<Node> {
    let is_value = |node: &Node| matches!(node, Node::Literal(value) if !value.is_null());
    match argument {
        Node::Case {
            branches,
            otherwise,
            ..
        } if is_value(&otherwise) && branches.iter().all(|it| is_value(&it.1)) => None,
        other => (!is_value(&other)).then_some(other),
    }
}
