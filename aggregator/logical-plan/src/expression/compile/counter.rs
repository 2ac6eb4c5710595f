//! Compiles the arguments that name the series of `increase` and `rate`.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::{Argument, Expr, FunctionCall};
use streamgauge_common::message::not_in_legacy_state;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::naming::{FlowColumn, Metadata, Origin};

use super::{CompileError, Compiler, Scope, check_clauses, refuse};
use crate::expression::function::{ARGUMENTS_MAX, Call, Parameter};
use crate::expression::{Expression, Node, StaticType};

/// The values of a call's two named arguments.
type Named<'c> = [Option<&'c Expr>; 2];

/// Splits a call's arguments into the positional ones and the trailing `name => value` ones.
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
    /// Compiles a counter's series argument; see [`streamgauge_aggregates::accumulator::counter`].
    pub(super) fn series(
        &mut self,
        call: &Expr,
        names: &[&Expr],
        [start, replica]: Named<'_>,
    ) -> Result<Option<Expression>, CompileError> {
        let names = Vec::from_iter(replica.into_iter().chain(names.iter().copied()));
        if names.is_empty()
            && let Some(key) = self.record_key()
        {
            let start = self.start(start)?;
            return Ok(Some(of_parts(
                call,
                vec![start, Call::series_of_key(key)],
                false,
            )));
        }
        if names.is_empty() && start.is_none() {
            return Ok(self.unnamed_series());
        }
        if self.has_legacy_state() {
            let reason = not_in_legacy_state("a counter with a series or a start");
            return Err(refuse(call, reason));
        }
        if names.len() >= ARGUMENTS_MAX {
            let reason = format!("a call has at most {ARGUMENTS_MAX} arguments");
            return Err(refuse(call, reason));
        }
        let mut parts = vec![self.start(start)?];
        for name in names {
            let node = self.operand(name, Parameter::Element, "the series", 1)?;
            parts.push(self.as_key(node));
        }
        Ok(Some(of_parts(call, parts, replica.is_some())))
    }

    /// A constant series argument, which puts all records of a group into one series.
    pub(super) fn unnamed_series(&self) -> Option<Expression> {
        (!self.has_legacy_state()).then(|| Expression::of_node(Node::Literal(Value::Int(1))))
    }

    fn start(&mut self, start: Option<&Expr>) -> Result<Node, CompileError> {
        let Some(start) = start else {
            return Ok(Node::Literal(Value::Null));
        };
        let mut time = self.operand(start, Parameter::Time, "start", 1)?;
        self.infer_unit(&mut time);
        Ok(time)
    }

    /// The record key, which identifies the series by default. After a join, the first input's is
    /// used.
    fn record_key(&mut self) -> Option<Node> {
        let Scope::Record(projection) = &mut self.scope else {
            return None;
        };
        let naming = &mut projection.naming;
        if naming.compilation.has_level_34_state || naming.is_for_types || naming.has_row_keys {
            return None;
        }
        Some(match naming.columns {
            None => Node::Key,
            Some(_) => Node::Field {
                slot: naming.slot(FlowColumn::Of(0, Origin::Own(Metadata::Key))),
                name: "_key".into(),
                declared: DeclaredType::Unknown,
            },
        })
    }
}

fn of_parts(call: &Expr, parts: Vec<Node>, has_replica: bool) -> Expression {
    Expression {
        node: Call::series(parts, has_replica),
        text: call.to_string(),
        static_type: StaticType::Unknown,
    }
}
