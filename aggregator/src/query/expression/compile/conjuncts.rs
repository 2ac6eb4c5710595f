//! Takes a condition over several inputs apart, to find the keys of joins and early filters.

use std::collections::BTreeSet;

use sqlparser::ast::{BinaryOperator, Expr};

use super::{CompileError, Compiler, Scope, want};
use crate::formats::decode::Projection;
use crate::query::expression::function::{Call, Returns, TO_TIMESTAMP};
use crate::query::expression::scalar::conjuncts;
use crate::query::expression::{Expression, Node, Scalar, StaticType, TimeForm};
use crate::types::declared::DeclaredType;

/// A part of a condition that AND connects with the others.
#[derive(Debug)]
pub(crate) struct Conjunct {
    pub whole: Operand,
    /// The two sides, if the part is an equality.
    pub sides: Option<(Operand, Operand)>,
}

/// An expression, and the inputs that it reads.
#[derive(Debug)]
pub(crate) struct Operand {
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
                Expr::BinaryOp {
                    left,
                    op: BinaryOperator::Eq,
                    right,
                } => Some(sides(left, right, projection)?),
                _ => None,
            };
            let whole = operand(part, projection)?;
            let found = whole.expression.static_type;
            want(part, found, StaticType::Boolean, "a condition")?;
            Ok(Conjunct { whole, sides })
        };
        conjuncts(self.tree()?).into_iter().map(compile).collect()
    }
}

/// Keys are compared by their bytes, so what is equal to a computed or declared time must become
/// one.
fn sides(
    left: &Expr,
    right: &Expr,
    projection: &mut Projection,
) -> Result<(Operand, Operand), CompileError> {
    let (mut left, mut right) = (operand(left, projection)?, operand(right, projection)?);
    let mut compiler = Compiler::new(Scope::Record(projection));
    let nodes = [&mut left.expression.node, &mut right.expression.node];
    let types = nodes.each_ref().map(|node| node.declared_type());
    if !compiler.has_legacy_planner() {
        let has_time = types.iter().any(|it| TimeForm::of(it).is_some())
            || nodes.iter().any(|node| compiler.time_field(node).is_some());
        for node in nodes.into_iter().filter(|_| has_time) {
            compiler.convert_time(node, TimeForm::JoinKey);
        }
        return Ok((left, right));
    }
    let is_computed = |node: &Node| node.returns() == Some(Returns::Timestamp);
    let has_timestamp = nodes.iter().any(|node| is_computed(node))
        || types.iter().any(DeclaredType::is_in_milliseconds);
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
