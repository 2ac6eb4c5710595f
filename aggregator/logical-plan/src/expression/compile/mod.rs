//! Compiles a parsed expression, and binds its names to the projection. An invalid expression is
//! rejected with the position of the error.

mod aggregate;
mod arrays;
mod call;
pub mod coerce;
pub(crate) mod conjuncts;
mod counter;
mod epochs;
mod histogram;
mod literals;
pub(crate) mod matches;
mod names;
pub(crate) mod operands;

mod rows;
mod statistics;

pub(crate) mod zone;

use std::collections::BTreeSet;

use streamgauge_common::compilation::Compilation;
use streamgauge_common::decimal::Decimal;
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::{BinaryOperator, Expr, Matching, Test, TypeKind, UnaryOperator};
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Projection;
use streamgauge_formats::decode::naming::Naming;

use super::function::Invocation;
use super::literal_set::LiteralSet;
use super::{
    Arithmetic, Comparison, EXPRESSION_DEPTH_MAX, Expression, Node, Scalar, StaticType, dialect,
};
use crate::expression::scalar::is_value_of_subquery;
pub(super) use crate::syntax::parse;
pub use aggregate::{
    AggregateCall, aggregate_functions, compile_aggregate, is_aggregate, is_aggregate_call,
    result_type,
};
pub(super) use call::check_clauses;
pub use coerce::TIME_AS_NUMBER;
pub use epochs::names_clock;
pub(super) use literals::escape_letter;
use literals::{cast_target, like_pattern, literal};

pub use streamgauge_common::expr::source::CompileError;

/// A result column that expressions over results can refer to.
#[derive(Clone, Copy, Debug)]
pub struct ResultName<'n> {
    pub name: &'n str,
    /// `None` for a list, which expressions cannot use.
    pub static_type: Option<StaticType>,
    pub declared: &'n DeclaredType,
    /// If the column is an aggregate, its canonical text.
    pub aggregate: Option<&'n str>,
}

/// The aggregate calls nested in expressions over results, without duplicates.
#[derive(Debug)]
pub struct InnerAggregates<'p> {
    pub projection: &'p mut Projection,
    pub calls: Vec<AggregateCall>,
}

impl InnerAggregates<'_> {
    /// Adds the aggregate unless it is already present, and returns its index.
    fn add(&mut self, call: AggregateCall) -> usize {
        let mut known = self.calls.iter();
        known
            .position(|known| known.text == call.text)
            .unwrap_or_else(|| {
                self.calls.push(call);
                self.calls.len() - 1
            })
    }
}

/// Compiles a scalar expression; fields that it reads are added to `projection`.
pub fn compile(text: &str, projection: &mut Projection) -> Result<Expression, CompileError> {
    let parsed = parse(text)?;
    let mut compiler = Compiler::new(Scope::Record(projection));
    compiler.expression(&parsed)
}

/// The errors of these methods have positions relative to the declaration's file.
impl Scalar {
    /// See [`compile`].
    pub fn compile(&self, projection: &mut Projection) -> Result<Expression, CompileError> {
        Compiler::new(Scope::Record(projection)).expression(self.tree()?)
    }

    /// Like [`Scalar::compile`], for a column of GROUP BY, which may be a declared array, map or
    /// row.
    pub fn compile_group(&self, projection: &mut Projection) -> Result<Expression, CompileError> {
        let has_union = projection.naming.has_union;
        let mut compiler = Compiler::new(Scope::Record(projection));
        let expression = compiler.expression(self.tree()?)?;
        let node = match compiler.as_group(expression.node) {
            // Do not normalise a plain field: results show this key, and keep its source's
            // spelling.
            field @ Node::Field { .. } if !has_union => field,
            other => compiler.as_key(other),
        };
        Ok(Expression { node, ..expression })
    }

    /// See [`compile_over_results`].
    pub fn compile_over_results(
        &self,
        columns: &[ResultName<'_>],
        inner: &mut InnerAggregates<'_>,
    ) -> Result<(Expression, BTreeSet<usize>), CompileError> {
        over_results(self.tree()?, columns, Some(inner))
    }
}

/// Compiles an expression over the columns of a result, and returns it with the indexes of the
/// fields that it uses. It is evaluated over a row that has `columns` in order, followed by the
/// `inner` aggregates. Division by zero gives NULL, since a result cannot be rejected as bad.
pub fn compile_over_results(
    text: &str,
    columns: &[ResultName<'_>],
    inner: &mut InnerAggregates<'_>,
) -> Result<(Expression, BTreeSet<usize>), CompileError> {
    over_results(&parse(text)?, columns, Some(inner))
}

/// Compiles an expression of an alert rule. Like [`compile_over_results`], but rejects aggregate
/// calls, since the results are already computed.
pub fn compile_rule(
    text: &str,
    columns: &[ResultName<'_>],
    compilation: &Compilation,
) -> Result<(Expression, BTreeSet<usize>), CompileError> {
    let mut used = BTreeSet::new();
    let mut compiler = Compiler::new(Scope::Result {
        columns,
        used: &mut used,
        inner: None,
    });
    compiler.compilation = compilation.clone();
    let expression = compiler.expression(&parse(text)?)?;
    Ok((expression, used))
}

fn over_results(
    parsed: &Expr,
    columns: &[ResultName<'_>],
    inner: Option<&mut InnerAggregates<'_>>,
) -> Result<(Expression, BTreeSet<usize>), CompileError> {
    let mut used = BTreeSet::new();
    let mut compiler = Compiler::new(Scope::Result {
        columns,
        used: &mut used,
        inner,
    });
    let expression = compiler.expression(parsed)?;
    Ok((expression, used))
}

/// Compiles an expression over results whose columns are not known yet, only to check for errors.
pub fn over_any_results(text: &str, compilation: &Compilation) -> Result<Expression, CompileError> {
    let mut compiler = Compiler::new(Scope::AnyResult);
    compiler.compilation = compilation.clone();
    compiler.expression(&parse(text)?)
}

pub(super) fn refuse(at: &Expr, reason: impl Into<String>) -> CompileError {
    let (line, column) = at.position().0.unwrap_or((1, 1));
    CompileError {
        reason: reason.into(),
        line,
        column: column.max(1),
        suggestion: None,
    }
}

fn want(at: &Expr, found: StaticType, wanted: StaticType, user: &str) -> Result<(), CompileError> {
    if found == wanted || found == StaticType::Unknown || wanted == StaticType::Unknown {
        return Ok(());
    }
    Err(refuse(
        at,
        format!(
            "{user} needs {}, but '{at}' is {}",
            wanted.name(),
            found.name()
        ),
    ))
}

struct Compiler<'p, 'i> {
    scope: Scope<'p, 'i>,
    compilation: Compilation,
    /// The nesting depth of the node that is being compiled.
    depth: usize,
    /// The number of nodes compiled so far, and how many of them came from computed columns.
    nodes: usize,
    expanded_nodes: usize,
}

/// What the names in an expression refer to.
enum Scope<'p, 'i> {
    /// Fields of a record's value, and the record's metadata columns.
    Record(&'p mut Projection),
    /// Columns of a result; `used` collects the positions of those that were named.
    Result {
        columns: &'p [ResultName<'p>],
        used: &'p mut BTreeSet<usize>,
        /// Collects aggregate calls. `None` if the results are already computed, as in alert rules.
        inner: Option<&'p mut InnerAggregates<'i>>,
    },
    /// Columns of results that are not known yet.
    AnyResult,
    /// The events of a pattern's match.
    Match(matches::MatchScope<'p>),
}

type Typed = (Node, StaticType);

/// The most characters to which a cast pads a text.
const CHAR_LENGTH_MAX: u32 = 65_536;

const NULL: Node = Node::Literal(Value::Null);

impl<'p, 'i> Compiler<'p, 'i> {
    fn new(scope: Scope<'p, 'i>) -> Compiler<'p, 'i> {
        let mut compiler = Compiler {
            scope,
            compilation: Compilation::default(),
            depth: 0,
            nodes: 0,
            expanded_nodes: 0,
        };
        compiler.compilation = compiler
            .naming()
            .map(|it| it.compilation.clone())
            .unwrap_or_default();
        compiler
    }

    /// The context for resolving names. `None` over already computed results, as in alert rules.
    fn naming(&self) -> Option<&Naming> {
        match &self.scope {
            Scope::Record(projection) => Some(&projection.naming),
            Scope::Match(scope) => Some(&scope.projection.naming),
            Scope::Result { inner, .. } => inner.as_ref().map(|it| &it.projection.naming),
            Scope::AnyResult => None,
        }
    }

    fn has_types(&self) -> bool {
        self.naming().is_some_and(Naming::has_types)
    }

    /// True if keys and accumulators have the encodings of the legacy planner.
    fn has_legacy_state(&self) -> bool {
        self.naming().is_some_and(|it| it.has_legacy_planner)
    }

    /// True if an earlier release may have stored the expression without type checks. An expression
    /// with a type error must then still compile, and fail for each row instead.
    fn is_lenient(&self) -> bool {
        self.naming().is_none() || self.has_legacy_state()
    }

    /// See [`Naming::is_untyped`].
    fn is_untyped(&self) -> bool {
        self.naming().is_some_and(Naming::is_untyped)
    }

    fn expression(&mut self, parsed: &Expr) -> Result<Expression, CompileError> {
        let (node, static_type) = self.node(parsed, 0)?;
        Ok(Expression {
            node,
            text: parsed.to_string(),
            static_type,
        })
    }

    fn node(&mut self, expr: &Expr, depth: usize) -> Result<Typed, CompileError> {
        let (node, static_type) = self.written_node(expr, depth)?;
        Ok(match expr {
            Expr::Nested(_) => (node, static_type),
            _ => (self.coerced(node), static_type),
        })
    }

    fn written_node(&mut self, expr: &Expr, depth: usize) -> Result<Typed, CompileError> {
        if depth > EXPRESSION_DEPTH_MAX {
            return Err(refuse(
                expr,
                format!(
                    "is nested more than {EXPRESSION_DEPTH_MAX} deep; help: write long OR chains as IN (…)"
                ),
            ));
        }
        let reinterpreted =
            || dialect::reinterpreted(expr, self.has_legacy_state()).filter(|_| !self.is_untyped());
        if let Some(standard) = dialect::standard(expr)?.or_else(reinterpreted) {
            return self.written_node(&standard, depth);
        }
        if let Scope::Match(scope) = &mut self.scope
            && let Some(reference) = scope.reference(expr, depth)?
        {
            return Ok(reference);
        }
        let depth = depth + 1;
        (self.depth, self.nodes) = (depth, self.nodes + 1);
        if let Some(invocation) = Invocation::of(expr)? {
            return self.call(expr, &invocation, depth);
        }
        let boolean = |node| (node, StaticType::Boolean);
        Ok(match expr {
            Expr::Nested(inner) => self.node(inner, depth)?,
            Expr::Literal(value, _) => {
                let mut literal = literal(expr, value)?;
                // Over declared types, keep a literal like `2.0` a decimal rather than an integer.
                if let (Node::Literal(Value::Int(whole)), _) = literal
                    && self.has_types()
                    && value.to_string().parse::<i64>().is_err()
                    && let Some(decimal) = Decimal::new(i128::from(whole) * 10, 1)
                {
                    literal.0 = Node::Literal(Value::Decimal(decimal));
                }
                literal
            }
            Expr::TypedLiteral { .. } => self.timestamp(expr)?,
            Expr::Column(name) => self.column(expr, name)?,
            Expr::Binary(left, op, right) => self.binary(expr, left, op, right, depth)?,
            Expr::Unary(UnaryOperator::Not, inner) => boolean(Node::Not(Box::new(self.typed(
                inner,
                StaticType::Boolean,
                "NOT",
                depth,
            )?))),
            Expr::Unary(UnaryOperator::Minus, inner) => {
                let inner = self.typed(inner, StaticType::Number, "-", depth)?;
                (Node::Negate(Box::new(inner)), StaticType::Number)
            }
            Expr::Unary(UnaryOperator::Plus, inner) => match self.node(inner, depth)? {
                (number, StaticType::Number) => (number, StaticType::Number),
                (node, found) => {
                    // Compile unary plus as a double negation, which converts a text to a number.
                    self.check(inner, &node, found, StaticType::Number, "+")?;
                    let negated = Node::Negate(Box::new(node));
                    (Node::Negate(Box::new(negated)), StaticType::Number)
                }
            },
            Expr::Is {
                value,
                test,
                negated,
            } => boolean(self.test(value, *test, *negated, depth)?),
            Expr::InList {
                value: needle,
                list,
                negated,
            } => {
                if let Expr::Row(members) = &**needle {
                    return self.row_in_list(members, list, *negated, depth);
                }
                let (node, items) = self.compared(needle, &Vec::from_iter(list), depth)?;
                boolean(Node::InList {
                    needle: Box::new(node),
                    set: LiteralSet::of(&items),
                    list: items,
                    negated: *negated,
                })
            }
            Expr::Between {
                value: inner,
                negated,
                low,
                high,
            } => {
                let (mut value, mut bounds) = self.compared(inner, &[low, high], depth)?;
                self.order_by_members(&mut value, &mut bounds);
                let mut bounds = bounds.into_iter();
                let mut bound = || Box::new(bounds.next().unwrap_or(NULL));
                boolean(Node::Between {
                    value: Box::new(value),
                    low: bound(),
                    high: bound(),
                    negated: *negated,
                })
            }
            Expr::Matches {
                value: inner,
                how: how @ (Matching::Like | Matching::ILike),
                pattern,
                escape,
                negated,
            } => {
                let text = self.typed(inner, StaticType::String, "LIKE", depth)?;
                let ignores_case = *how == Matching::ILike;
                boolean(Node::Like {
                    text: Box::new(text),
                    pattern: like_pattern(pattern, escape.as_deref(), ignores_case)?,
                    negated: *negated,
                })
            }
            Expr::Case {
                operand,
                branches,
                otherwise,
                ..
            } => {
                let branches = Vec::from_iter(branches.iter().map(|(when, then)| (when, then)));
                self.case(operand.as_deref(), &branches, otherwise.as_deref(), depth)?
            }
            Expr::Cast(kind, inner, data_type) => {
                let lenient = kind.is_lenient();
                if matches!(data_type.kind, TypeKind::Array(_)) {
                    return self.cast_of_array(expr, inner, data_type, lenient, depth);
                }
                if let TypeKind::OfTarget(target) = &data_type.kind {
                    return self.cast_of_row(expr, inner, target, depth);
                }
                let (target, static_type) = cast_target(expr, data_type)?;
                (
                    Node::Cast(Box::new(self.node(inner, depth)?.0), target, lenient),
                    static_type,
                )
            }
            Expr::Call(call) => self.aggregate(expr, &call.name)?,
            Expr::Unsupported { reason, .. } => return Err(refuse(expr, reason)),
            Expr::Interval(_) => {
                let reason = "an interval can only be added to a time, or subtracted from one";
                return Err(refuse(expr, reason));
            }
            other => {
                return Err(refuse(
                    other,
                    format!("'{other}' is not supported in expressions"),
                ));
            }
        })
    }

    /// Compiles CASE. Each branch is its WHEN (a condition, or a value for `operand`) and its THEN.
    fn case(
        &mut self,
        operand: Option<&Expr>,
        branches: &[(&Expr, &Expr)],
        otherwise: Option<&Expr>,
        depth: usize,
    ) -> Result<Typed, CompileError> {
        let whens: Vec<&Expr> = branches.iter().map(|(when, _)| *when).collect();
        let (operand, mut values) = match operand {
            None => (None, Vec::new().into_iter()),
            Some(operand) => {
                let (operand, values) = self.compared(operand, &whens, depth)?;
                (Some(Box::new(operand)), values.into_iter())
            }
        };
        let mut types = Vec::new();
        let mut nodes = Vec::with_capacity(branches.len());
        for (when, then) in branches {
            let condition = match values.next() {
                Some(value) => value,
                None => self.typed(when, StaticType::Boolean, "WHEN", depth)?,
            };
            let (mut result, found) = self.node(then, depth)?;
            if is_value_of_subquery(then) {
                result = self.as_nested(result);
            }
            types.push(found);
            nodes.push((condition, result));
        }
        let otherwise = otherwise.map(|last| self.node(last, depth)).transpose()?;
        types.extend(otherwise.as_ref().map(|(_, found)| *found));
        types.dedup();
        let node = Node::Case {
            operand,
            branches: nodes,
            otherwise: Box::new(otherwise.map_or(NULL, |(node, _)| node)),
        };
        Ok(match types[..] {
            [common] => (node, common),
            _ => (node, StaticType::Unknown),
        })
    }

    fn test(
        &mut self,
        value: &Expr,
        test: Test,
        negated: bool,
        depth: usize,
    ) -> Result<Node, CompileError> {
        let mut truth = |user| {
            self.typed(value, StaticType::Boolean, user, depth)
                .map(Box::new)
        };
        Ok(match test {
            Test::True | Test::False => {
                Node::IsTruth(truth("IS TRUE/FALSE")?, test == Test::True, negated)
            }
            Test::Unknown => Node::IsNull(truth("IS UNKNOWN")?, negated),
            Test::Null => Node::IsNull(Box::new(self.node(value, depth)?.0), negated),
        })
    }

    fn comparison(
        &mut self,
        comparison: Comparison,
        left: &Expr,
        right: &Expr,
        depth: usize,
    ) -> Result<Typed, CompileError> {
        use Comparison::{Greater, GreaterOrEqual, Less, LessOrEqual};
        let (mut left, mut right) = self.compared(left, &[right], depth)?;
        if matches!(comparison, Less | LessOrEqual | Greater | GreaterOrEqual) {
            self.order_by_members(&mut left, &mut right);
        }
        let right = right.pop().unwrap_or(NULL);
        Ok((
            Node::Compare(comparison, Box::new(left), Box::new(right)),
            StaticType::Boolean,
        ))
    }

    fn binary(
        &mut self,
        expr: &Expr,
        left: &Expr,
        operator: &BinaryOperator,
        right: &Expr,
        depth: usize,
    ) -> Result<Typed, CompileError> {
        let comparison = match operator {
            BinaryOperator::Eq => Some(Comparison::Equal),
            BinaryOperator::NotEq => Some(Comparison::NotEqual),
            BinaryOperator::DistinctFrom => Some(Comparison::DistinctFrom),
            BinaryOperator::NotDistinctFrom => Some(Comparison::NotDistinctFrom),
            BinaryOperator::Lt => Some(Comparison::Less),
            BinaryOperator::LtEq => Some(Comparison::LessOrEqual),
            BinaryOperator::Gt => Some(Comparison::Greater),
            BinaryOperator::GtEq => Some(Comparison::GreaterOrEqual),
            _ => None,
        };
        if let Some(comparison) = comparison {
            return self.comparison(comparison, left, right, depth);
        }
        let arithmetic = match operator {
            BinaryOperator::Plus => Some(Arithmetic::Add),
            BinaryOperator::Minus => Some(Arithmetic::Difference),
            BinaryOperator::Multiply => Some(Arithmetic::Multiply),
            BinaryOperator::Divide => Some(Arithmetic::Divide),
            BinaryOperator::Modulo => Some(Arithmetic::Modulo),
            _ => None,
        };
        if let Some(mut arithmetic) = arithmetic {
            let user = operator.to_string();
            let [left, mut right] = self.numbers_or_times([left, right], &user, depth)?;
            if matches!(arithmetic, Arithmetic::Divide | Arithmetic::Modulo) {
                right = self.divisor(right);
            }
            if arithmetic == Arithmetic::Divide
                && self.has_types()
                && left.declared_type().is_integer()
                && right.declared_type().is_integer()
            {
                arithmetic = Arithmetic::DivideIntegers;
            }
            return Ok((
                Node::Arithmetic(arithmetic, Box::new(left), Box::new(right)),
                StaticType::Number,
            ));
        }
        match operator {
            BinaryOperator::And | BinaryOperator::Or => {
                // Flatten a left-nested chain of the same operator into one node.
                let user = operator.to_string();
                let mut parts = vec![self.typed(right, StaticType::Boolean, &user, depth)?];
                let mut rest = left;
                while let Expr::Binary(left, op, right) = rest
                    && op == operator
                {
                    parts.push(self.typed(right, StaticType::Boolean, &user, depth)?);
                    rest = left;
                }
                parts.push(self.typed(rest, StaticType::Boolean, &user, depth)?);
                parts.reverse();
                let node = if *operator == BinaryOperator::And {
                    Node::And(parts)
                } else {
                    Node::Or(parts)
                };
                Ok((node, StaticType::Boolean))
            }
            BinaryOperator::Concat => {
                let (left, right) = (self.node(left, depth)?, self.node(right, depth)?);
                Ok(self.concatenated(left, right))
            }
            other => Err(refuse(
                expr,
                format!("the operator '{other}' is not supported"),
            )),
        }
    }
}
