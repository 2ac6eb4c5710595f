//! Lowers window functions (calls with OVER) and the WINDOW clause.

use streamgauge_common::diagnostic::did_you_mean;
use streamgauge_logical_plan::expression::{WINDOW_FUNCTIONS, is_aggregate};
use streamgauge_logical_plan::logical::{
    Distribution, Firing, Frame, FrameUnit, NamedScalar, Nth, Operator, Over, OverCall, Rank,
    RankFunction, Relation, Role, TimeUse,
};
use streamgauge_logical_plan::syntax::{Expr, Kind, Refusal, Word};

use super::Lowering;

/// The maximum number of distinct window functions in one SELECT.
const CALLS_MAX: usize = 64;
/// The name under which `gaps.rs` calls [`OverCall::Interpolate`].
pub(super) const INTERPOLATE: &str = "$interpolate";

/// The window functions of a SELECT.
pub(super) struct Windowed<'l> {
    lowering: &'l Lowering<'l>,
    /// The named windows that the WINDOW clause defines.
    named: Vec<(String, Specification)>,
    calls: Vec<Call>,
}

struct Call {
    column: String,
    /// The function call, without IGNORE NULLS or RESPECT NULLS, which set `ignores_nulls`.
    call: Expr,
    ignores_nulls: Option<bool>,
    window: Specification,
}

/// A window specification, including the parts inherited from a named window.
#[derive(Clone)]
struct Specification {
    partition_by: Vec<Expr>,
    order_by: Vec<Expr>,
    frame: Frame,
}

impl<'l> Windowed<'l> {
    pub(super) fn new(
        clause: &[(String, Expr)],
        lowering: &'l Lowering<'l>,
    ) -> Result<Windowed<'l>, Refusal> {
        let mut windowed = Windowed {
            lowering,
            named: Vec::new(),
            calls: Vec::new(),
        };
        for (name, window) in clause {
            windowed
                .named
                .push((name.clone(), windowed.specification(window)?));
        }
        Ok(windowed)
    }

    /// Replaces each window function in an expression by the name of a column.
    pub(super) fn extract(&mut self, expr: &Expr) -> Result<Expr, Refusal> {
        expr.rewritten(&mut |node, _| {
            let (&Kind::Over { ignores_nulls }, Some((call, window))) =
                (node.kind(), node.call_and_window())
            else {
                return Ok(None);
            };
            if ignores_nulls.is_some() {
                self.lowering
                    .refuse_if_legacy(&node.word().place(), "IGNORE NULLS")?;
            }
            let column = self
                .lowering
                .internal
                .free(&format!("${}", self.calls.len() + 1));
            let call = Call {
                column,
                call,
                ignores_nulls,
                window: self.specification(window)?,
            };
            let known = self.calls.iter().position(|it| it.is_same(&call));
            let at = known.unwrap_or_else(|| {
                self.calls.push(call);
                self.calls.len() - 1
            });
            if at >= CALLS_MAX {
                let reason = format!("a SELECT has at most {CALLS_MAX} window functions");
                return Err(node
                    .refuse(reason)
                    .suggest("divide the query into several jobs"));
            }
            Ok(Some(node.word().column(&self.calls[at].column)))
        })
    }

    fn specification(&self, window: &Expr) -> Result<Specification, Refusal> {
        let mut found = Specification {
            partition_by: Vec::new(),
            order_by: Vec::new(),
            frame: Frame::DEFAULT,
        };
        if let Kind::Window {
            base: Some(name), ..
        } = window.kind()
        {
            let known = self.named.iter().find(|it| name.name() == it.0);
            found = known
                .ok_or_else(|| name.refuse(format!("WINDOW defines no '{}'", name.text())))?
                .1
                .clone();
        }
        let keys = window.operands().into_iter().cloned();
        let (order_by, partition_by): (Vec<_>, Vec<_>) =
            keys.partition(|it| matches!(it.kind(), Kind::SortKey { .. }));
        for (keys, own) in [
            (&mut found.partition_by, partition_by),
            (&mut found.order_by, order_by),
        ] {
            if !own.is_empty() {
                *keys = own;
            }
        }
        if let Kind::Window {
            frame: Some(frame), ..
        } = window.kind()
        {
            found.frame = self.lowering.frame(frame)?;
        }
        Ok(found)
    }

    /// Adds the operators that compute the calls collected by [`Windowed::extract`].
    pub(super) fn apply(self, mut relation: Relation) -> Result<Relation, Refusal> {
        let (lowering, mut calls) = (self.lowering, Vec::new());
        for call in self.calls {
            calls.push((call.lowered(lowering)?, call));
        }
        // Evaluate ranks after the other functions, since a rank may drop rows that they need. On a
        // stream, LEAD comes last, since it changes the row times that the others order by.
        let step = |call: &OverCall| match call {
            OverCall::Lag { offset: ..0, .. } if !lowering.is_bounded => 2,
            OverCall::Number(_) => 1,
            _ => 0,
        };
        // An interval frame converts the ORDER BY key to a time, so it needs its own operator.
        let converts =
            |call: &OverCall| lowering.is_bounded && call.frame().is_some_and(Frame::has_interval);
        calls.sort_by_key(|(call, _)| step(call));
        while !calls.is_empty() {
            let (first, written) = calls.remove(0);
            let is_top = !lowering.is_bounded && matches!(first, OverCall::Number(_));
            let alike = calls.extract_if(.., |(call, other)| {
                let is_alike = (step(call), converts(call)) == (step(&first), converts(&first));
                !is_top && is_alike && other.window.has_rows_of(&written.window)
            });
            let mut own = Vec::from_iter(alike.map(|(call, other)| (other.column, call)));
            own.insert(0, (written.column.clone(), first));
            let name = &written.call.word();
            let partition_by = partitions(&written.window.partition_by, lowering);
            let over = Over::new(
                partition_by,
                Some(lowering.sort_keys(&written.window.order_by)),
                own,
            );
            relation = match lowering.is_bounded {
                true => relation.then(Operator::Over(over), &name.place()),
                false => on_stream(relation, over, name, lowering)?,
            };
        }
        Ok(relation)
    }
}

/// Plans window functions in a job. They need one ascending key, unless they are ranks with a
/// limit.
fn on_stream(
    mut relation: Relation,
    mut over: Over,
    name: &Word,
    lowering: &Lowering<'_>,
) -> Result<Relation, Refusal> {
    let (order_by, place) = (over.order_by.take().unwrap_or_default(), name.place());
    let Some(key) = order_by.first() else {
        let refusal = name.refuse("OVER needs ORDER BY in a job or with --follow");
        return Err(refusal.suggest(
            "add ORDER BY with the time column, or with what is ranked; for the total of a \
             partition, join a GROUP BY",
        ));
    };
    let has_one_key = !key.is_descending && order_by.len() == 1;
    // Any field of a topic may hold times, so a leading sign marks the key as a number.
    if has_one_key && key.expression.text.starts_with(['+', '-']) && !lowering.is_legacy() {
        return Ok(relation.with_over_by_number(over, key.clone(), &place)?);
    }
    if let [(column, OverCall::Number(function))] = over.calls.as_slice() {
        let rank = Rank {
            partition_by: over.partition_by,
            order_by,
            function: *function,
            limit: None,
            column: column.clone(),
            firing: Firing::Continuous,
        };
        return Ok(relation.ranked(rank, &place));
    }
    let time = &key.expression;
    if !has_one_key {
        let reason = "OVER takes only one key, ascending, in a job or with --follow";
        return Err(Refusal::at(time, reason).suggest(
            "rows with equal keys are in the order of partitions and offsets; negate a number \
             to reverse its order",
        ));
    }
    let is_by_arrival = relation.role_of(time) == Some(Role::ProcessingTime);
    for (_, call) in &mut over.calls {
        let OverCall::Aggregate { frame, .. } = call else {
            continue;
        };
        match frame.unit {
            FrameUnit::Range if !frame.is_cumulative() => {
                _ = relation.go_by(time, TimeUse::Order)?
            }
            FrameUnit::Range if is_by_arrival => frame.unit = FrameUnit::Rows,
            _ => {}
        }
    }
    let firing = relation.firing_per(&over.partition_by);
    Ok(relation.with_over(over, key.clone(), firing, &place)?)
}

impl Specification {
    fn has_rows_of(&self, other: &Specification) -> bool {
        let are_same = |one: &[Expr], other: &[Expr]| {
            one.iter()
                .map(Expr::spelling)
                .eq(other.iter().map(Expr::spelling))
        };
        are_same(&self.partition_by, &other.partition_by)
            && are_same(&self.order_by, &other.order_by)
    }
}

impl Call {
    fn is_same(&self, other: &Call) -> bool {
        self.call.is_spelled_as(&other.call)
            && self.ignores_nulls == other.ignores_nulls
            && self.window.has_rows_of(&other.window)
            && self.window.frame == other.window.frame
    }

    fn lowered(&self, lowering: &Lowering<'_>) -> Result<OverCall, Refusal> {
        let call = self.function(lowering)?;
        let (name, order_by) = (&self.call.word(), &self.window.order_by);
        let has_distance = |frame: Frame| frame.has_interval() || frame.has_number();
        if call.frame().is_some_and(has_distance) && order_by.len() != 1 {
            let refusal = name.refuse("RANGE with a distance needs exactly one key in ORDER BY");
            return Err(refusal.suggest("order by the column that is measured, or write ROWS"));
        }
        let (construct, remedy) = match &call {
            OverCall::Distribution(_) => (
                name.text().to_ascii_uppercase(),
                "compare with PERCENTILE of a window, or keep the first rows with RANK() … <= 10",
            ),
            OverCall::Nth(..) if name.is("NTH_VALUE") => (
                "NTH_VALUE".to_owned(),
                "use LAG(x, n) for an earlier row, or FIRST_VALUE",
            ),
            OverCall::Nth(..) => (
                "RESPECT NULLS".to_owned(),
                "leave it out to skip NULL, or use LAG or COALESCE",
            ),
            OverCall::Lag {
                offset: ..0,
                skips_nulls: true,
                ..
            } => (
                "IGNORE NULLS in LEAD".to_owned(),
                "leave those rows out with WHERE, or use LAG, which gives the later row the \
                 same step",
            ),
            OverCall::Interpolate(_) => ("interpolate".to_owned(), "leave it out"),
            _ => return Ok(call),
        };
        lowering.require_bounded(&name.place(), &construct, remedy)?;
        Ok(call)
    }

    fn function(&self, lowering: &Lowering<'_>) -> Result<OverCall, Refusal> {
        let (name, frame) = (&self.call.word(), self.window.frame);
        let function = name.name().to_ascii_lowercase();
        if function.starts_with("histogram_") && is_aggregate(&function) {
            let refusal = name.refuse(format!("{function} is not supported in OVER"));
            return Err(refusal.suggest("group by a hopping window: HOP(…)"));
        }
        let is_end = matches!(&*function, "first_value" | "last_value");
        let skips_nulls = self.ignores_nulls.unwrap_or(is_end);
        let keeps_nulls = self.ignores_nulls == Some(false);
        // In a bounded query, pick a row of the frame: unlike the aggregate, that supports objects.
        let picks_row = is_end && lowering.is_bounded && self.call.arguments().is_some();
        if is_aggregate(&function) && !keeps_nulls && !picks_row {
            let call = lowering.scalar(&self.call);
            return Ok(OverCall::Aggregate { call, frame });
        }
        if is_aggregate(&function) && !is_end {
            let refusal = name.refuse(format!("{function} cannot have RESPECT NULLS"));
            return Err(refusal.suggest("aggregates skip NULL; replace it with COALESCE"));
        }
        let Some(given) = self.call.arguments() else {
            return Err(name.refuse("FILTER needs an aggregate that skips NULL"));
        };
        let from_one = |rows: &Expr| {
            let count = usize::try_from(lowering.row_count(rows)?).ok();
            let count = count.filter(|count| *count > 0);
            count.ok_or_else(|| name.refuse(format!("{function} counts from 1")))
        };
        let nth = |value: &Expr, index| {
            let nth = Nth {
                index,
                skips_nulls,
                frame,
            };
            OverCall::Nth(lowering.scalar(value), nth)
        };
        Ok(match (&*function, given.as_slice()) {
            _ if given.len() > self.call.operands().len() => return Err(usage(name, &function)),
            ("row_number", []) => OverCall::Number(RankFunction::RowNumber),
            ("rank", []) => OverCall::Number(RankFunction::Rank),
            ("dense_rank", []) => OverCall::Number(RankFunction::DenseRank),
            ("percent_rank", []) => OverCall::Distribution(Distribution::PercentRank),
            ("cume_dist", []) => OverCall::Distribution(Distribution::CumeDist),
            ("ntile", [count]) => OverCall::Distribution(Distribution::Ntile(from_one(count)?)),
            ("first_value", [value]) => nth(value, Some(0)),
            ("last_value", [value]) => nth(value, None),
            ("nth_value", [value, place]) => nth(value, Some(from_one(place)? - 1)),
            (INTERPOLATE, [value]) => OverCall::Interpolate(lowering.scalar(value)),
            ("lag" | "lead", [value, rest @ ..]) if rest.len() <= 2 => {
                let (sign, distance) = match rest.first() {
                    Some(count) if count.word().text() == "-" && count.operator().is_empty() => {
                        (-1, lowering.row_count(count.operand())?)
                    }
                    Some(count) => (1, lowering.row_count(count)?),
                    None => (1, 1),
                };
                let direction = if function == "lead" { -1 } else { 1 };
                if sign < 0 || direction < 0 {
                    lowering.refuse_if_legacy(&name.place(), "LEAD")?;
                }
                OverCall::Lag {
                    value: lowering.scalar(value),
                    offset: direction * sign * distance,
                    default: rest.get(1).map(|it| lowering.scalar(it)),
                    skips_nulls,
                }
            }
            _ => return Err(usage(name, &function)),
        })
    }
}

/// The error for wrong arguments, or for a function that is not known.
fn usage(name: &Word, function: &str) -> Refusal {
    let it = function.to_ascii_uppercase();
    let forms = match function {
        "lag" | "lead" => format!("{it}(x), {it}(x, rows) or {it}(x, rows, default)"),
        "first_value" | "last_value" => format!("{it}(x)"),
        "nth_value" => format!("{it}(x, n)"),
        "ntile" => format!("{it}(buckets)"),
        _ if WINDOW_FUNCTIONS.contains(&function) => format!("{it}()"),
        _ => {
            let known = || {
                format!(
                    "use an aggregate, or one of {}",
                    WINDOW_FUNCTIONS.join(", ")
                )
            };
            let refusal = name.refuse(format!("{it}(…) OVER is not supported"));
            return refusal.suggest(did_you_mean(function, WINDOW_FUNCTIONS).unwrap_or_else(known));
        }
    };
    name.refuse(format!("{it} is written {forms}"))
}

/// Lowers the PARTITION BY keys, and names them as they appear in the keys of results.
fn partitions(keys: &[Expr], lowering: &Lowering<'_>) -> Vec<NamedScalar> {
    let mut columns: Vec<NamedScalar> = Vec::new();
    for key in keys {
        let name = key
            .path_name()
            .filter(|name| columns.iter().all(|other| other.name != *name));
        columns.push(NamedScalar::new(
            name.unwrap_or_else(|| key.text().text),
            lowering.scalar(key),
        ));
    }
    columns
}
