//! Compiles the arguments that name the series of `increase` and `rate`.

use super::{CompileError, Compiler, check_clauses, refuse};
use crate::query::expression::function::{ARGUMENTS_MAX, Call, Parameter};
use crate::query::expression::{Expression, Node, StaticType};
use crate::types::expr::{Argument, Expr, FunctionCall};
use crate::types::required::Required;
use crate::types::value::Value;

/// The arguments of a call, and apart from them a last one that is written `start => time`.
pub(super) fn without_start<'c>(
    call: &'c FunctionCall,
    at: &Expr,
) -> Result<(&'c [Argument], Option<&'c Expr>), CompileError> {
    let (rest, start) = match check_clauses(call, at, 0)? {
        [
            rest @ ..,
            Argument::Named {
                name, value: start, ..
            },
        ] if name.value.eq_ignore_ascii_case("start") => (rest, Some(start)),
        all => (all, None),
    };
    match rest.iter().any(|it| matches!(it, Argument::Named { .. })) {
        true => Err(refuse(
            at,
            "the only named argument is a last start => time",
        )),
        false => Ok((rest, start)),
    }
}

impl Compiler<'_, '_> {
    /// The second value of a counter's records; see [`crate::accumulator::counter`].
    pub(super) fn series(
        &mut self,
        call: &Expr,
        names: &[&Expr],
        start: Option<&Expr>,
    ) -> Result<Option<Expression>, CompileError> {
        if names.is_empty() && start.is_none() {
            let unnamed = Expression::of_node(Node::Literal(Value::Int(1)));
            return Ok((!self.has_legacy_planner()).then_some(unnamed));
        }
        if self.has_legacy_planner() {
            let reason = "the series and the start of a counter need metadata.version 32";
            return Err(refuse(call, reason));
        }
        if names.len() >= ARGUMENTS_MAX {
            let reason = format!("a call has at most {ARGUMENTS_MAX} arguments");
            return Err(refuse(call, reason));
        }
        self.require(Required::Level32);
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
            node: Call::series(parts),
            text: call.to_string(),
            static_type: StaticType::Unknown,
            required: self.required,
        }))
    }
}
