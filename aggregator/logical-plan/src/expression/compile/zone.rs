//! Compiles the time operands and results of `AT TIME ZONE` and `with_time_zone`.
//!
//! A computed timestamp is normally an instant. But `AT TIME ZONE` must distinguish wall-clock
//! times from instants, so the calls directly inside and around it preserve wall-clock times.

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

/// The constant that makes a call return a wall-clock time rather than an instant. `None` unless
/// the call computes a timestamp from a time.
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

/// True if the call computes a timestamp, and can return it as a wall-clock time.
pub fn passes_wall_clock(expr: &Expr, invocation: &Invocation) -> bool {
    wall_clock_mode(expr, invocation).is_some()
}

/// True for `AT TIME ZONE`, and for a call that rounds or shifts its result.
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
    /// Compiles a time operand without converting a wall-clock time to an instant. `has_zone` is
    /// true if the call has a zone from `with_time_zone`.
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

    /// Replaces a `with_time_zone` call that is not the argument of a time function by its operand,
    /// if that is already a timestamp or has its own format or zone.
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

    /// Converts a timestamp that was computed in a zone to its wall-clock time. Other nodes are
    /// unchanged.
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

    /// Folds a constant time operand of a comparison into a literal.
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
