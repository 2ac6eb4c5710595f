//! Compiles calls of scalar functions according to their entries in the function table.

use streamgauge_common::expr::{Argument, Expr, FunctionCall, OnNull};
use streamgauge_common::value::Value;

use super::aggregate::is_aggregate;
use super::arrays::refuse_braces;
use super::zone::{is_over_time_zone, wall_clock_mode};
use super::{CompileError, Compiler, Typed, cast_target, refuse};
use crate::expression::function::{
    ARGUMENTS_MAX, Body, Call, Constant, Function, Invocation, LENGTH, NULLIF, Parameter, Returns,
    Subnets,
};
use crate::expression::{CastTarget, Node, StaticType};

/// Functions that compile with a literal fraction in place of a whole number, because stored jobs
/// may have such calls. The call then fails for each record.
const ACCEPT_FRACTIONS: [&str; 5] = [
    "round",
    "truncate",
    "substring",
    "split_index",
    "regexp_extract",
];
/// Functions that reject PostgreSQL's `'{1,2}'`. Other array functions must compile with it,
/// because stored jobs may have such calls.
const REFUSE_BRACES: [&str; 5] = [
    "equals_any",
    "compare_any",
    "array_has_all",
    "array_has_any",
    "slice",
];

impl Compiler<'_, '_> {
    pub(super) fn call(
        &mut self,
        expr: &Expr,
        invocation: &Invocation,
        depth: usize,
    ) -> Result<Typed, CompileError> {
        self.call_on(
            expr,
            invocation,
            depth,
            is_over_time_zone(expr, invocation, depth),
        )
    }

    /// Compiles a call. With `keeps_wall_clock`, a time without an offset is not made an instant.
    pub(super) fn call_on(
        &mut self,
        expr: &Expr,
        invocation: &Invocation,
        depth: usize,
        keeps_wall_clock: bool,
    ) -> Result<Typed, CompileError> {
        let function = invocation.function;
        match (function.body, &invocation.arguments[..]) {
            (Body::Case, [condition, then, otherwise]) => {
                return self.case(None, &[(condition, then)], Some(otherwise), depth);
            }
            (Body::Header, [name]) => return self.header(expr, name),
            _ => {}
        }
        let user = expr.to_string();
        let (mut operands, mut constants) = (Vec::new(), Vec::new());
        for (parameter, argument) in function.parameters().zip(&invocation.arguments) {
            if parameter == Parameter::Pattern && self.naming().is_some_and(|it| it.is_for_types) {
                continue;
            }
            if parameter == Parameter::Array && REFUSE_BRACES.contains(&function.name()) {
                refuse_braces(argument)?;
            }
            let constant = Constant::read(parameter, argument, &mut self.compilation);
            let at = if has_position(argument) {
                argument
            } else {
                expr
            };
            match constant.map_err(|reason| refuse(at, reason))? {
                Some(constant) => constants.push(constant),
                None if keeps_wall_clock && parameter == Parameter::Time => {
                    let has_zone = invocation.zone.is_some();
                    operands.push((
                        parameter,
                        self.wall_clock_operand(argument, &user, depth, has_zone)?,
                    ));
                }
                None if *function == LENGTH => {
                    operands.push((parameter, self.text_or_array(argument, &user, depth)?));
                }
                None => {
                    let node = self.operand(argument, parameter, &user, depth);
                    let node = node.map_err(|error| with_hint(error, function, parameter))?;
                    if !ACCEPT_FRACTIONS.contains(&function.name()) {
                        check_literal(at, &node, parameter, &user)?;
                    }
                    operands.push((parameter, node));
                }
            }
        }
        if let [Constant::PrintfFormat(format)] = &constants[..]
            && format.conversions() != operands.len()
        {
            let (wanted, given) = (format.conversions(), operands.len());
            return Err(refuse(
                expr,
                format!("the format takes {wanted} argument(s), got {given}"),
            ));
        }
        let on_null = invocation.on_null.as_ref();
        constants.extend(on_null.map(|it| Constant::AbsentOnNull(*it == OnNull::Absent)));
        let mut arguments = Vec::new();
        for (parameter, mut node) in with_times_read_alike(operands) {
            // Read the time field as the event time does, which picks one instant in the hour that
            // daylight saving repeats.
            if function.name() == "epoch_ms" && node.declared_type().is_time() {
                node = self.as_time(node);
            }
            if parameter == Parameter::Time {
                self.infer_unit_of_argument(&mut node, invocation.function.name());
            }
            arguments.push(node);
        }
        if function.parameter(1) == Some(Parameter::Subnet) {
            constants.extend(Subnets::of(&arguments[1..]).map(Constant::Subnets));
            if constants.is_empty() && arguments.len() > ARGUMENTS_MAX {
                let reason = format!("only literal subnets can be {ARGUMENTS_MAX} or more");
                return Err(refuse(expr, reason));
            }
        }
        if matches!(&constants[..], [Constant::InputFormat(format)] if format.lacks_year()) {
            arguments.push(self.timestamp_for_year(expr, depth)?);
        }
        if let Some(zone) = &invocation.zone {
            constants.extend(
                Constant::read(Parameter::LiteralZone, zone, &mut Default::default())
                    .map_err(|reason| refuse(zone, reason))?,
            );
        }
        constants.extend(wall_clock_mode(expr, invocation).filter(|_| keeps_wall_clock));
        let node = self.in_time_zone(Call::node(function, arguments, constants));
        returned(expr, node, invocation)
    }

    /// The record's timestamp, which supplies the year that a format lacks.
    fn timestamp_for_year(&mut self, call: &Expr, depth: usize) -> Result<Node, CompileError> {
        let mut error = refuse(call, "the format needs a year (yyyy or %Y)");
        if self.is_untyped() {
            return Err(error);
        }
        let remedy = "the year can come from the record's timestamp only in an expression over the \
                      records of one topic, so call the function in a subquery or an aggregate";
        error.suggestion = Some(remedy.to_owned());
        let timestamp = self.node(&Expr::word("_timestamp"), depth);
        timestamp.map(|(node, _)| node).map_err(|_| error)
    }

    pub(super) fn operand(
        &mut self,
        argument: &Expr,
        parameter: Parameter,
        user: &str,
        depth: usize,
    ) -> Result<Node, CompileError> {
        let (node, found) = self.node_as(argument, parameter.static_type(), depth)?;
        let needed = match (parameter, found, node.returns()) {
            (Parameter::Array, StaticType::Boolean | StaticType::Number, _)
            | (Parameter::Array, _, Some(Returns::Map)) => "an array",
            (Parameter::Map, StaticType::Boolean | StaticType::Number, _)
            | (Parameter::Map, _, Some(Returns::Array)) => "a map",
            _ => "",
        };
        if !needed.is_empty() {
            let reason = format!("{user} needs {needed}, but '{argument}' is not");
            return Err(refuse(argument, reason));
        }
        self.check(argument, &node, found, parameter.static_type(), user)?;
        Ok(match (parameter, node) {
            (Parameter::Divisor, node) => self.divisor(node),
            (Parameter::Time, node) => self.as_time(node),
            (Parameter::Serialized, Node::Cast(inner, CastTarget::String, _))
                if inner.returns() == Some(Returns::Json) =>
            {
                *inner
            }
            (_, node) if parameter.may_be_nested() => self.as_nested(node),
            (_, node) => node,
        })
    }

    /// Wraps a divisor in an alert rule in `nullif(x, 0)`, so that division by zero gives NULL.
    pub(super) fn divisor(&self, node: Node) -> Node {
        match self.naming() {
            Some(_) => node,
            None => Call::node(
                &NULLIF,
                vec![node, Node::Literal(Value::Int(0))],
                Vec::new(),
            ),
        }
    }
}

/// For a histogram function, changes the hint for an unknown result column to suggest
/// `histogram_increase(*)` instead of `max(…)`.
fn with_hint(mut error: CompileError, function: &Function, parameter: Parameter) -> CompileError {
    if let Some(suggestion) = &mut error.suggestion
        && let Some((columns, _)) = suggestion.split_once("e.g. max(")
        && function.name().starts_with("histogram_")
        && parameter == Parameter::Json
    {
        *suggestion = format!("{columns}e.g. histogram_increase(*)");
    }
    error
}

/// True if the argument has a source position. One that stands for a keyword or a default has none.
fn has_position(argument: &Expr) -> bool {
    argument.position().0.is_some()
}

fn check_literal(
    at: &Expr,
    node: &Node,
    parameter: Parameter,
    user: &str,
) -> Result<(), CompileError> {
    match (parameter, node) {
        (Parameter::Integer, Node::Literal(Value::Decimal(number)))
            if number.to_i64().is_none() =>
        {
            Err(refuse(
                at,
                format!("{user} needs a whole number, but got {at}"),
            ))
        }
        _ => Ok(()),
    }
}

/// If one operand is the job's time field, parses the other time fields with its settings too,
/// since a producer writes all its times in the same format.
fn with_times_read_alike(operands: Vec<(Parameter, Node)>) -> Vec<(Parameter, Node)> {
    let of_time_field = operands.iter().find_map(|(_, node)| match node {
        Node::EventTime(_, field) => Some(field.clone()),
        _ => None,
    });
    let read_alike = |(parameter, node)| match (parameter, node, &of_time_field) {
        (Parameter::Time, node @ Node::Field { .. }, Some(field)) => {
            (parameter, Node::EventTime(Box::new(node), field.clone()))
        }
        (_, node, _) => (parameter, node),
    };
    operands.into_iter().map(read_alike).collect()
}

/// Casts a call's result to the type after RETURNING, or to text if the function returns JSON.
fn returned(expr: &Expr, call: Node, invocation: &Invocation) -> Result<Typed, CompileError> {
    let Function { returns, .. } = *invocation.function;
    let text = (CastTarget::String, StaticType::String);
    let target = match (returns, &invocation.returning) {
        (Returns::JsonText, Some(other)) if cast_target(expr, other) != Ok(text) => {
            return Err(refuse(expr, "json_query returns STRING or ARRAY<STRING>"));
        }
        (Returns::JsonText | Returns::Json, _) => text,
        (_, Some(time)) if time.is_date_or_timestamp() => {
            return Err(refuse(
                expr,
                "json_value returns no times; help: put a CAST around the call",
            ));
        }
        (_, Some(wanted)) => cast_target(expr, wanted)?,
        (_, None) => return Ok((call, returns.static_type())),
    };
    Ok((Node::Cast(Box::new(call), target.0, false), target.1))
}

/// Returns the arguments of a scalar or aggregate call. Fails for unsupported clauses, other than
/// the `known_clauses` that the caller has handled.
pub(crate) fn check_clauses<'c>(
    call: &'c FunctionCall,
    at: &Expr,
    known_clauses: usize,
) -> Result<&'c [Argument], CompileError> {
    let is_aggregate = is_aggregate(&call.name);
    if call.is_distinct() && !is_aggregate {
        return Err(refuse(at, "DISTINCT belongs to count(DISTINCT x)"));
    }
    if call.over.is_some() {
        let reason = "OVER is not supported here, only in SELECT, QUALIFY and ORDER BY, and not \
                      inside an aggregate or another OVER; help: compute it in a subquery";
        return Err(refuse(at, reason));
    }
    if !call.within_group.is_empty() || call.clauses.len() > known_clauses || call.nulls.is_some() {
        return Err(refuse(
            at,
            "WITHIN GROUP, ORDER BY and NULLS are not supported here",
        ));
    }
    if call.filter.is_some() && !is_aggregate {
        return Err(refuse(at, "FILTER belongs to aggregate functions"));
    }
    Ok(&call.arguments)
}

/// The arguments of a call that takes no clauses and no named arguments.
pub(super) fn plain_arguments<'c>(
    call: &'c FunctionCall,
    at: &Expr,
) -> Result<&'c [Argument], CompileError> {
    let arguments = check_clauses(call, at, 0)?;
    match arguments
        .iter()
        .any(|it| matches!(it, Argument::Named { .. }))
    {
        true => Err(refuse(at, "named arguments are not supported")),
        false => Ok(arguments),
    }
}
