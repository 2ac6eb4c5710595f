//! Compiles the times around `AT TIME ZONE` and `with_time_zone`.
//!
//! A computed timestamp is an instant. But `AT TIME ZONE` must know a wall-clock time as such, so
//! the functions directly below and above it keep one as it is.

use streamgauge_common::expr::Expr;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Row;

use super::operands::time_literal;
use super::{CompileError, Compiler, NULL, Scope, refuse};
use crate::expression::dialect::standard_root;
use crate::expression::function::zone::is_wall_clock;
use crate::expression::function::{
    AT_TIME_ZONE, Call, Constant, Invocation, Parameter, Returns, WITH_TIME_ZONE,
};
use crate::expression::{EXPRESSION_DEPTH_MAX, Expression, Node};

/// The constant with which a call passes on a wall-clock time. `None` unless it computes a
/// timestamp from a time.
pub(super) fn wall_clock_mode(expr: &Expr, invocation: &Invocation) -> Option<Constant> {
    let function = invocation.function;
    if function.returns != Returns::Timestamp || invocation.time_argument().is_none() {
        return None;
    }
    match expr {
        Expr::Cast(_, _, data_type) => data_type
            .is_without_zone()
            .then_some(Constant::GivesWallClock),
        _ => (function.name() != "to_timestamp_ltz").then_some(Constant::KeepsWallClock),
    }
}

/// True if a call that computes a timestamp can pass on a wall-clock time.
pub fn passes_wall_clock(expr: &Expr, invocation: &Invocation) -> bool {
    wall_clock_mode(expr, invocation).is_some()
}

/// True for `AT TIME ZONE`, and for a call that rounds or moves its result.
pub fn is_over_time_zone(expr: &Expr, invocation: &Invocation, depth: usize) -> bool {
    let below = || {
        wall_clock_mode(expr, invocation).filter(|_| depth <= EXPRESSION_DEPTH_MAX)?;
        let time = standard_root(invocation.time_argument()?);
        let inner = Invocation::of(&time).ok()??;
        Some(is_over_time_zone(&time, &inner, depth + 1))
    };
    *invocation.function == AT_TIME_ZONE || below() == Some(true)
}

impl Compiler<'_, '_> {
    /// Compiles a time so that a wall-clock time stays one. `has_zone` is true if the call has it.
    pub(super) fn wall_clock_operand(
        &mut self,
        argument: &Expr,
        user: &str,
        depth: usize,
        has_zone: bool,
    ) -> Result<Node, CompileError> {
        let time = standard_root(argument);
        if let (Expr::TypedLiteral { sql_type, .. }, Some((text, _))) = (&time, time_literal(&time))
            && sql_type.is_without_zone()
            && is_wall_clock(text)
        {
            return Ok(Node::Literal(Value::String(text.to_owned().into())));
        }
        let inner = Invocation::of(&time)?.filter(|it| wall_clock_mode(&time, it).is_some());
        if let Some(inner) = inner {
            if depth > EXPRESSION_DEPTH_MAX {
                return Err(refuse(argument, "is nested too deeply"));
            }
            let (node, _) = self.call_on(&time, &inner, depth + 1, true)?;
            return Ok(self.coerced(node));
        }
        Ok(
            match self.operand(argument, Parameter::Time, user, depth)? {
                Node::EventTime(field, time) if has_zone || time.reading.reads_texts_as_usual() => {
                    *field
                }
                other => other,
            },
        )
    }

    /// Simplifies a call of `with_time_zone` that is no argument of a function over times.
    pub(super) fn in_time_zone(&mut self, mut node: Node) -> Node {
        if let Node::Call(call) = &mut node
            && *call.function == WITH_TIME_ZONE
            && let [time] = &mut call.arguments[..]
            && (time.is_timestamp() || self.has_own_spelling(time))
        {
            return self.as_time(std::mem::replace(time, NULL));
        }
        node
    }

    /// The wall-clock time of a timestamp that was computed in a zone. Any other node stays.
    pub(super) fn on_its_clock(&self, node: Node) -> Node {
        let of_column = || {
            let (Node::Field { slot, .. }, Scope::Record(projection)) = (&node, &self.scope) else {
                return None;
            };
            let column = projection.naming.columns.as_ref()?.get(*slot)?;
            projection
                .naming
                .zones
                .iter()
                .find(|it| it.0 == *column)
                .map(|it| it.1.as_str())
        };
        match node
            .zone()
            .or_else(of_column)
            .map(|name| Node::Literal(Value::String(name.to_owned().into())))
        {
            Some(zone) => Call::node(&AT_TIME_ZONE, vec![node, zone], Vec::new()),
            None => node,
        }
    }

    /// Computes a compared time once, if it is the same for all rows.
    pub(super) fn folded(&self, node: Node) -> Node {
        let is_time = node.is_timestamp()
            || matches!(&node, Node::Call(call) if *call.function == WITH_TIME_ZONE);
        let value = is_time.then(|| node.constant());
        match value.flatten().as_ref().and_then(Value::instant) {
            Some((time, "")) => Node::Literal(Value::Timestamp(time)),
            _ => node,
        }
    }
}

impl Node {
    /// The value, if it depends on no record.
    pub fn constant(&self) -> Option<Value<'static>> {
        use Node::{Field, Header, Key, Offset, Partition, Timestamp, Topic, WholeValue};
        let mut reads_record = false;
        self.visit(&mut |node| {
            reads_record |= matches!(
                node,
                Field { .. }
                    | Key
                    | WholeValue
                    | Timestamp
                    | Partition
                    | Offset
                    | Topic
                    | Header(_)
            );
        });
        let expression = Expression::of_node((!reads_record).then(|| self.clone())?);
        let row = Row::new();
        let value = expression.evaluate(&row);
        value.map(Value::into_owned).ok()
    }

    /// The zone in which a timestamp is computed.
    pub fn zone(&self) -> Option<&str> {
        match self {
            Node::Call(call) if self.is_timestamp() => call.zone()?.iana_name(),
            _ => None,
        }
    }
}
