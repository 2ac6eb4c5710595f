//! Compiles `(a, b) IN ((1, 2), (3, 4))` into comparisons of the members.

use streamgauge_common::expr::{BinaryOperator, Expr};

use super::{CompileError, Compiler, Typed, refuse};
use crate::expression::{Node, StaticType};

/// Limits the compiled size, since the left side is compiled once per row and nested lists
/// multiply.
const NODES_MAX: usize = 10_000;

impl Compiler<'_, '_> {
    pub(super) fn row_in_list(
        &mut self,
        members: &[Expr],
        list: &[Expr],
        is_negated: bool,
        depth: usize,
    ) -> Result<Typed, CompileError> {
        let mut rows = Vec::new();
        for row in list {
            let values = match row {
                Expr::Row(values) if values.len() == members.len() => values,
                _ => {
                    return Err(refuse(
                        row,
                        format!("expected a row of {} values", members.len()),
                    ));
                }
            };
            let mut equalities = Vec::new();
            for (member, value) in members.iter().zip(values) {
                if self.nodes > NODES_MAX {
                    let reason = format!("the list expands to more than {NODES_MAX} parts");
                    return Err(refuse(row, reason));
                }
                equalities.push(
                    self.binary(row, member, &BinaryOperator::Eq, value, depth)?
                        .0,
                );
            }
            rows.push(Node::And(equalities));
        }
        let node = match is_negated {
            true => Node::Not(Box::new(Node::Or(rows))),
            false => Node::Or(rows),
        };
        Ok((node, StaticType::Boolean))
    }
}
