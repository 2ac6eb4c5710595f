//! Lists the direct children of an expression node, from left to right. Patterns and the values of
//! typed literals are constants of their nodes, and do not count as operands.

use super::{Access, Argument, Clause, Expr};

macro_rules! operands {
    ($visibility:vis $name:ident $(, $mut:tt)?) => {
        $visibility fn $name(&$($mut)? self) -> Vec<&$($mut)? Expr> {
            let mut all: Vec<&$($mut)? Expr> = Vec::new();
            match self {
                Expr::Column(_)
                | Expr::Literal(..)
                | Expr::TypedLiteral { .. }
                | Expr::Interval(_)
                | Expr::Unsupported { .. } => {}
                Expr::Nested(value)
                | Expr::Unary(_, value)
                | Expr::Cast(_, value, _)
                | Expr::Is { value, .. }
                | Expr::Matches { value, .. } => all.push(value),
                Expr::Binary(value, _, other) | Expr::Quantified { value, array: other, .. } => {
                    all = vec![value, other];
                }
                Expr::Between { value, low, high, .. } => all = vec![value, low, high],
                Expr::InList { value, list, .. } => {
                    all.push(value);
                    all.extend(list);
                }
                Expr::Array { elements, .. } | Expr::Row(elements) => all.extend(elements),
                Expr::Form(form) => all.extend(&$($mut)? form.operands),
                Expr::Case { operand, branches, otherwise, .. } => {
                    if let Some(operand) = operand {
                        all.push(operand);
                    }
                    for (when, then) in branches {
                        all.extend([when, then]);
                    }
                    if let Some(otherwise) = otherwise {
                        all.push(otherwise);
                    }
                }
                Expr::Access(value, access) => {
                    all.push(value);
                    match &$($mut)? **access {
                        Access::Member(_) => {}
                        Access::Index(index) => all.push(index),
                        Access::Slice(from, to) => all.extend([from, to].into_iter().flatten()),
                    }
                }
                Expr::Call(call) => {
                    for argument in &$($mut)? call.arguments {
                        if let Argument::Value(value) | Argument::Named { value, .. } = argument {
                            all.push(value);
                        }
                    }
                    let mut keys = Vec::from_iter(&$($mut)? call.within_group);
                    for clause in &$($mut)? call.clauses {
                        if let Clause::OrderBy(more) = clause {
                            keys.extend(more);
                        }
                    }
                    all.extend(keys.into_iter().map(|key| &$($mut)? key.expr));
                    all.extend(&$($mut)? call.filter);
                }
            }
            all
        }
    };
}

impl Expr {
    operands!(pub operands);
    operands!(pub operands_mut, mut);
}
