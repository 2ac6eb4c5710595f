//! Compiles the arguments that name the series of `increase` and `rate`.

use super::{CompileError, Compiler, check_clauses, refuse};
use crate::query::expression::function::{ARGUMENTS_MAX, Call, Parameter};
use crate::query::expression::{Expression, Node, StaticType};
use crate::types::expr::{Argument, Expr, FunctionCall};
use crate::types::message::not_in_legacy_state;
use crate::types::value::Value;

/// The values of a call's two named arguments.
type Named<'c> = [Option<&'c Expr>; 2];

/// The arguments of a call, and apart from them the last ones that are written `name => value`.
pub(super) fn split_named<'c>(
    call: &'c FunctionCall,
    at: &Expr,
    names: [&str; 2],
) -> Result<(&'c [Argument], Named<'c>), CompileError> {
    let (mut rest, mut values) = (check_clauses(call, at, 0)?, [None; 2]);
    while let [before @ .., Argument::Named { name, value, .. }] = rest {
        let mut slots = names.iter().zip(&mut values);
        match slots.find(|it| it.0.eq_ignore_ascii_case(&name.value)) {
            Some((_, slot)) if slot.is_none() => (*slot, rest) = (Some(value), before),
            _ => break,
        }
    }
    if rest.iter().any(|it| matches!(it, Argument::Named { .. })) {
        let names = names.join(" and ");
        let reason = format!("the named arguments are {names}, once each and after the others");
        return Err(refuse(at, reason));
    }
    Ok((rest, values))
}

impl Compiler<'_, '_> {
    /// The second value of a counter's records; see [`crate::accumulator::counter`].
    pub(super) fn series(
        &mut self,
        call: &Expr,
        names: &[&Expr],
        [start, replica]: Named<'_>,
    ) -> Result<Option<Expression>, CompileError> {
        let names = Vec::from_iter(replica.into_iter().chain(names.iter().copied()));
        if names.is_empty() && start.is_none() {
            let unnamed = Expression::of_node(Node::Literal(Value::Int(1)));
            return Ok((!self.has_legacy_state()).then_some(unnamed));
        }
        if self.has_legacy_state() {
            let reason = not_in_legacy_state("a counter with a series or a start");
            return Err(refuse(call, reason));
        }
        if names.len() >= ARGUMENTS_MAX {
            let reason = format!("a call has at most {ARGUMENTS_MAX} arguments");
            return Err(refuse(call, reason));
        }
        let mut parts = vec![match start {
            Some(start) => {
                let mut time = self.operand(start, Parameter::Time, "start", 1)?;
                self.infer_unit(&mut time);
                time
            }
            None => Node::Literal(Value::Null),
        }];
        for name in names {
            let node = self.operand(name, Parameter::Element, "the series", 1)?;
            parts.push(self.as_key(node));
        }
        Ok(Some(Expression {
            node: Call::series(parts, replica.is_some()),
            text: call.to_string(),
            static_type: StaticType::Unknown,
        }))
    }
}
