//! Makes the query's time zone explicit in an expression, so that the tree is self-contained.
//!
//! `hour(t)` becomes `hour(with_time_zone(t, 'Europe/Berlin'))`, and both sides of a comparison of
//! times are read in the zone.

use streamgauge_common::expr::{BinaryOperator, CastKind, Expr};
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_common::value::Value;
use streamgauge_formats::decode::Projection;

use super::Scalar;
use super::parts::{is_call_of_aggregate, is_column, operands};
use crate::expression::dialect::{
    WITH_TIME_ZONE, call, cast, reinterpreted, split_interval, standard, standard_root, text,
};
use crate::expression::function::AT_TIME_ZONE;
use crate::expression::function::calendar::find_zone;
use crate::expression::function::zone::{instant_in, is_wall_clock};
use crate::expression::{Invocation, time_literal};

impl Scalar {
    /// Attaches `zone` to the times that the expression reads. The source text is unchanged.
    pub fn in_time_zone(&self, zone: &str) -> Scalar {
        self.edited(|tree| {
            let mut open = vec![tree];
            while let Some(part) = open.pop() {
                // Do not descend into a typed literal that `attach` has turned into a finished
                // cast.
                if !attach(part, zone) && !is_column(part) {
                    open.extend(operands(part).unwrap_or_default());
                }
            }
        })
    }

    /// Evaluates a constant time to epoch milliseconds. `None` if it is not a constant time.
    pub fn constant_time(&self, zone: Option<&str>) -> Option<i64> {
        let value = self
            .compile(&mut Projection::default())
            .ok()?
            .node
            .constant()?;
        let (time, _) = value.instant()?;
        Some(match (&value, zone.and_then(find_zone)) {
            (Value::String(text), Some(zone)) if is_wall_clock(text) => instant_in(&zone, time),
            _ => time,
        })
    }
}

/// Attaches the zone to the times that a node reads. Returns true if its operands need no visit.
fn attach(node: &mut Expr, zone: &str) -> bool {
    // Rewrite to standard syntax, except for aggregates: an array of percentiles repeats its
    // argument, so nested ones would multiply the size of the tree.
    while !is_call_of_aggregate(node)
        && let Some(next) = standard(node)
            .ok()
            .flatten()
            .or_else(|| reinterpreted(node, false))
    {
        *node = next;
    }
    if let Some(sums) = split_interval(node) {
        *node = sums;
    }
    let zoned = |time: &Expr| call(WITH_TIME_ZONE, time, [time, &text(zone, time)]);
    if let (Expr::TypedLiteral { sql_type, .. }, Some((written, _))) = (&*node, time_literal(node))
    {
        let time = zoned(&text(written, node));
        *node = cast(CastKind::Cast, &time, sql_type.clone());
        return true;
    }
    // The zone argument of `to_timestamp_ltz(text, format)` defaults to the query's time zone.
    if let Expr::Call(function) = &*node
        && function.is_named("to_timestamp_ltz")
        && let Some([input, format]) = function.plain().as_deref()
        && format.as_text().is_some()
    {
        *node = call(
            "to_timestamp_ltz",
            node,
            [*input, *format, &text(zone, node)],
        );
    }
    if compares_times(node) {
        for side in operands(node).unwrap_or_default() {
            *side = match (&*side, time_literal(side), find_zone(zone)) {
                // Keep a time literal as a string, since the other side may be a string that is not
                // a time.
                (Expr::Literal(..), Some((written, time)), Some(zone))
                    if is_wall_clock(written) =>
                {
                    text(timestamp_text(instant_in(&zone, time)), side)
                }
                (Expr::Literal(..), ..) => continue,
                _ => zoned(side),
            };
        }
    } else if let Ok(Some(invocation)) = Invocation::of(node)
        && invocation.zone.is_none()
    {
        let times = Vec::from_iter(invocation.zoned_arguments());
        let is_cast = matches!(node, Expr::Cast(..));
        for operand in operands(node).unwrap_or_default() {
            if is_cast || times.contains(&&*operand) {
                *operand = zoned(operand);
            }
        }
    }
    false
}

/// True if a node compares a value with a time, or compares columns by order: they may hold times.
fn compares_times(node: &mut Expr) -> bool {
    use BinaryOperator::{DistinctFrom, Eq, Gt, GtEq, Lt, LtEq, NotDistinctFrom, NotEq};
    let is_order = match node {
        Expr::Binary(_, Lt | LtEq | Gt | GtEq, _) | Expr::Between { .. } => true,
        Expr::Binary(_, Eq | NotEq | DistinctFrom | NotDistinctFrom, _) | Expr::InList { .. } => {
            false
        }
        _ => return false,
    };
    let is_time = |side: &Expr| {
        let side = standard_root(side);
        time_literal(&side).is_some()
            || matches!(Invocation::of(&side), Ok(Some(it))
                if it.function.returns.is_time() || *it.function == AT_TIME_ZONE)
    };
    let sides = operands(node).unwrap_or_default();
    sides.iter().any(|side| is_time(side))
        || is_order && sides.iter().all(|side| is_column(side.unnested()))
}
