//! Splits a condition over several inputs into conjuncts, to find join keys and early filters.

use std::collections::BTreeSet;

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::{BinaryOperator, Expr};
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Projection;

use super::{CompileError, Compiler, Scope, want};
use crate::expression::function::{Call, Returns, TO_TIMESTAMP};
use crate::expression::scalar::conjuncts;
use crate::expression::{Expression, Node, OUTER_VALUE, Scalar, StaticType, TimeForm};

/// A part of a condition that AND connects with the others.
#[derive(Debug)]
pub struct Conjunct {
    pub whole: Operand,
    /// The two sides, if the part is an equality.
    pub sides: Option<(Operand, Operand)>,
}

/// An expression, and the inputs that it reads.
#[derive(Clone, Debug)]
pub struct Operand {
    pub expression: Expression,
    pub inputs: BTreeSet<usize>,
}

impl Scalar {
    pub fn compile_conjuncts(
        &self,
        projection: &mut Projection,
    ) -> Result<Vec<Conjunct>, CompileError> {
        let compile = |part: &Expr| {
            let sides = match part {
                Expr::Binary(left, BinaryOperator::Eq, right) => {
                    Some(with_array_keys(sides(left, right, projection)?, projection))
                }
                _ => None,
            };
            let whole = operand(part, projection)?;
            let found = whole.expression.static_type;
            want(part, found, StaticType::Boolean, "a condition")?;
            Ok(Conjunct { whole, sides })
        };
        let parts = conjuncts(self.tree()?);
        let compiled = parts.iter().copied().map(compile);
        let compiled = compiled.collect::<Result<Vec<_>, CompileError>>()?;
        let mut all = Vec::new();
        for (part, conjunct) in parts.into_iter().zip(compiled) {
            match part {
                Expr::Binary(left, BinaryOperator::NotDistinctFrom, right)
                    if is_key_of_subquery(right) =>
                {
                    for sides in null_safe_sides(left, right, projection)? {
                        let (whole, sides) = (conjunct.whole.clone(), Some(sides));
                        all.push(Conjunct { whole, sides });
                    }
                }
                _ => all.push(conjunct),
            }
        }
        Ok(all)
    }
}

/// Normalises the sides of an equality, since equal arrays can be written differently. If one side
/// is an array, both become array keys.
fn with_array_keys(
    (mut left, mut right): (Operand, Operand),
    projection: &mut Projection,
) -> (Operand, Operand) {
    let mut compiler = Compiler::new(Scope::Record(projection));
    let nodes = [&mut left.expression.node, &mut right.expression.node];
    let types = nodes.each_ref().map(|node| node.declared_type());
    let has_array = types.iter().any(|it| matches!(it, DeclaredType::Array(_)));
    for node in nodes {
        *node = match has_array && !compiler.has_legacy_state() {
            true => Call::array_key(compiler.as_nested(node.clone())),
            false => compiler.as_canonical(node.clone()),
        };
    }
    (left, right)
}

/// True for the planner's columns with the outer values of a subquery.
fn is_key_of_subquery(column: &Expr) -> bool {
    column
        .as_name()
        .is_some_and(|name| name.starts_with(OUTER_VALUE) || name.starts_with("$subquery"))
}

/// Expresses `IS NOT DISTINCT FROM` as two equalities, one of the `IS NULL` flags and one of the
/// values with false for NULL. This is needed because a NULL join key never matches.
fn null_safe_sides(
    left: &Expr,
    right: &Expr,
    projection: &mut Projection,
) -> Result<[(Operand, Operand); 2], CompileError> {
    let (left, right) = sides(left, right, projection)?;
    let mut compiler = Compiler::new(Scope::Record(projection));
    let [[left_is_null, left], [right_is_null, right]] = [left, right].map(|side| {
        let value = compiler.as_nested(side.expression.node.clone());
        let is_null = Node::IsNull(Box::new(value.clone()), false);
        let or_false = Node::Case {
            operand: None,
            branches: vec![(is_null.clone(), Node::Literal(Value::Bool(false)))],
            otherwise: Box::new(compiler.as_canonical(value)),
        };
        [is_null, or_false].map(|node| {
            let mut part = side.clone();
            part.expression.node = node;
            part
        })
    });
    Ok([(left_is_null, right_is_null), (left, right)])
}

/// Compiles the sides of an equality. If one is a computed or declared time, both are converted to
/// the same time form, because keys are compared by their bytes.
fn sides(
    left: &Expr,
    right: &Expr,
    projection: &mut Projection,
) -> Result<(Operand, Operand), CompileError> {
    let (mut left, mut right) = (operand(left, projection)?, operand(right, projection)?);
    let mut compiler = Compiler::new(Scope::Record(projection));
    let nodes = [&mut left.expression.node, &mut right.expression.node];
    let types = nodes.each_ref().map(|node| node.declared_type());
    if !compiler.has_legacy_state() {
        let has_time = types.iter().any(|it| TimeForm::of(it).is_some())
            || nodes.iter().any(|node| compiler.time_field(node).is_some());
        for node in nodes.into_iter().filter(|_| has_time) {
            compiler.convert_time(node, TimeForm::JoinKey);
        }
        return Ok((left, right));
    }
    let is_computed = |node: &Node| node.returns() == Some(Returns::Timestamp);
    // Ignore the types of calls, which the legacy planner did not infer.
    let mut typed = nodes
        .iter()
        .zip(&types)
        .filter(|it| !matches!(it.0, Node::Call(_)));
    let has_timestamp =
        nodes.iter().any(|node| is_computed(node)) || typed.any(|it| it.1.is_in_milliseconds());
    for node in nodes {
        if has_timestamp && !is_computed(node) {
            let time = compiler.as_time(node.clone());
            *node = Call::node(&TO_TIMESTAMP, vec![time], Vec::new());
        }
    }
    Ok((left, right))
}

fn operand(part: &Expr, projection: &mut Projection) -> Result<Operand, CompileError> {
    projection.naming.used_inputs.clear();
    let scope = Scope::Record(projection);
    let expression = Compiler::new(scope).expression(part)?;
    let inputs = std::mem::take(&mut projection.naming.used_inputs);
    Ok(Operand { expression, inputs })
}
