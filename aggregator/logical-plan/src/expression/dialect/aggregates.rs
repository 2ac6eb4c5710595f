//! Translates the aggregate functions and call clauses of other SQL dialects.

use streamgauge_common::decimal::Decimal;
use streamgauge_common::expr::{
    Argument, BinaryOperator, CastKind, Clause, Expr, FunctionCall, SqlType, UnaryOperator,
};

use super::{array, binary, not, number, operand};
use crate::expression::is_aggregate;

/// Pairs of a synonym and the aggregate that implements it. [`standard_aggregate`] adapts the
/// arguments.
const SYNONYMS: [(&str, &str); 29] = [
    ("any_value", "first_value"),
    ("arbitrary", "first_value"),
    ("anyLast", "last_value"),
    ("arg_min", "min_by"),
    ("arg_max", "max_by"),
    ("argMin", "min_by"),
    ("argMax", "max_by"),
    ("bool_and", "min"),
    ("every", "min"),
    ("bool_or", "max"),
    ("mean", "avg"),
    ("string_agg", "listagg"),
    ("group_concat", "listagg"),
    ("list", "array_agg"),
    ("groupArray", "array_agg"),
    ("groupUniqArray", "array_agg"),
    ("uniq", "approx_count_distinct"),
    ("uniqExact", "count"),
    ("percentile_cont", "percentile"),
    ("quantile_cont", "percentile"),
    ("quantile_disc", "percentile_disc"),
    ("quantile", "percentile_disc"),
    ("quantileExact", "percentile_upper"),
    ("approx_quantile", "approx_percentile"),
    ("quantileTDigest", "approx_percentile"),
    ("stddevPop", "stddev_pop"),
    ("stddevSamp", "stddev_samp"),
    ("varPop", "var_pop"),
    ("varSamp", "var_samp"),
];

/// The ordered-set aggregates, whose input can be given in a WITHIN GROUP clause.
const OF_ORDERED_SETS: [&str; 3] = ["percentile", "percentile_disc", "mode"];

pub(crate) fn aggregate_synonyms() -> impl Iterator<Item = &'static str> {
    SYNONYMS.iter().map(|(name, _)| *name)
}

pub(crate) fn is_aggregate_synonym(name: &str) -> bool {
    meaning(name).is_some() || without_if(name).is_some()
}

fn meaning(name: &str) -> Option<&'static str> {
    let found = SYNONYMS.iter().find(|it| it.0.eq_ignore_ascii_case(name));
    found.map(|it| it.1)
}

/// Strips the suffix from an aggregate such as ClickHouse's `sumIf`, whose last argument is a
/// filter. `None` for any other name.
fn without_if(name: &str) -> Option<&str> {
    let is_if = |suffix: &str| suffix.eq_ignore_ascii_case("if");
    let (base, suffix) = name.split_at_checked(name.len().checked_sub(2)?)?;
    let is_repeated = base.get(base.len().saturating_sub(2)..).is_some_and(is_if);
    (is_if(suffix) && !is_repeated && is_aggregate(base)).then_some(base)
}

/// Rewrites an aggregate call into its standard form. `None` if it needs no rewrite.
pub fn standard_aggregate(written: &FunctionCall) -> Option<FunctionCall> {
    if let Some(call) = with_usual_argument(written) {
        return Some(call);
    }
    let own_name = written.name.clone();
    let (base, mut call) = (without_if(&own_name), written.clone());
    let synonym = base.unwrap_or(&own_name).to_ascii_lowercase();
    let mut name = meaning(&synonym).unwrap_or(&synonym);
    let mut conditions = Vec::new();
    if base.is_some() {
        conditions.push(call.arguments.pop()?.value()?.clone());
    }
    if let Some(parameters) = call.parameters.take() {
        call.arguments.extend(parameters);
        // ClickHouse's `quantile(p)(x)` interpolates, and DuckDB's `quantile(x, p)` does not.
        name = if synonym == "quantile" {
            "percentile"
        } else {
            name
        };
    }
    if !call.within_group.is_empty() {
        let keys = std::mem::take(&mut call.within_group);
        call.clauses.push(Clause::OrderBy(keys));
    }
    if let Some(Clause::Separator(separator)) = call.clauses.last() {
        call.arguments.push(Argument::Value(separator.clone()));
        call.clauses.pop();
    }
    if let [Clause::OrderBy(keys)] = &call.clauses[..]
        && let [key] = &keys[..]
        && OF_ORDERED_SETS.contains(&name)
    {
        if key.is_descending && name != "mode" {
            let share = Decimal::parse(&call.arguments.first()?.to_string()).ok()?;
            call.arguments = vec![Argument::Value(number(
                Decimal::from(1).checked_sub(share)?,
            ))];
            name = if name == "percentile" {
                name
            } else {
                "percentile_upper"
            };
        }
        call.arguments.insert(0, Argument::Value(key.expr.clone()));
        call.clauses.clear();
    }
    match (
        synonym.as_str(),
        call.arguments.first().and_then(Argument::value),
    ) {
        ("count", _) if call.arguments.is_empty() => {
            call.arguments.push(Argument::Star(Vec::new()));
        }
        ("arg_min" | "arg_max" | "argmin" | "argmax", Some(value)) => {
            conditions.push(operand(value).null_test(true));
        }
        // Negate twice, so that any argument other than a boolean is an error.
        ("bool_and" | "every" | "bool_or", Some(value)) if call.arguments.len() == 1 => {
            call.arguments = vec![Argument::Value(not(&not(value)))];
            call.distinct = None;
        }
        ("bit_and" | "bit_or", _) => call.distinct = None,
        ("uniqexact" | "groupuniqarray", _) => {
            call.distinct = Some(true);
        }
        _ => {}
    }
    let conditions = call.filter.take().into_iter().chain(conditions);
    let filter = conditions.reduce(|all, next| binary(&all, BinaryOperator::And, &next));
    call.filter = filter;
    if call == *written && name.eq_ignore_ascii_case(&own_name) {
        return None;
    }
    call.name = name.to_owned();
    Some(call)
}

/// Rewrites `sum(a > b)`, `count(DISTINCT (a, b))` and `last_value(x ORDER BY t)`.
fn with_usual_argument(written: &FunctionCall) -> Option<FunctionCall> {
    let (name, mut call) = (written.name.to_ascii_lowercase(), written.clone());
    let [Argument::Value(value)] = &written.arguments[..] else {
        return None;
    };
    let value = value.unnested();
    let arguments = match (&*name, value, written.order_keys()) {
        ("sum" | "avg", _, []) if is_condition(value) => {
            vec![super::cast(CastKind::Cast, value, SqlType::integer(32))]
        }
        // Count arrays, so that a row with a NULL member is still counted.
        ("count", Expr::Row(members), []) if call.is_distinct() => {
            vec![array(members.clone())]
        }
        ("first_value" | "last_value", _, [key]) => {
            let is_least = (name == "first_value") != key.is_descending;
            call.name = if is_least { "arg_min" } else { "arg_max" }.to_owned();
            call.clauses.clear();
            // `arg_min` and `arg_max` skip rows with a NULL key. With NULLS FIRST or NULLS LAST,
            // order by `[null test, key]` instead, which keeps those rows.
            let by = key.nulls_first.map_or_else(
                || key.expr.clone(),
                |is_first| {
                    array(vec![
                        operand(&key.expr).null_test(is_first != key.is_descending),
                        key.expr.clone(),
                    ])
                },
            );
            vec![value.clone(), by]
        }
        _ => return None,
    };
    call.arguments = arguments.into_iter().map(Argument::Value).collect();
    standard_aggregate(&call).or(Some(call))
}

fn is_condition(expr: &Expr) -> bool {
    match expr {
        Expr::Binary(_, op, _) => {
            op.is_comparison() || matches!(op, BinaryOperator::And | BinaryOperator::Or)
        }
        Expr::Unary(op, _) => *op == UnaryOperator::Not,
        _ => matches!(
            expr,
            Expr::Is { .. } | Expr::InList { .. } | Expr::Between { .. } | Expr::Matches { .. }
        ),
    }
}

/// Limit on the total text size when a percentile call is copied for each fraction. The call may
/// contain a long list of literals.
const COPIED_BYTES_MAX: usize = 1 << 20;

/// Turns `percentile(x, ARRAY[p, q])` into an array of percentiles.
pub(super) fn array_of_percentiles(call: &FunctionCall) -> Option<Expr> {
    let is_array = |it: &Argument| matches!(it.value(), Some(Expr::Array { .. }));
    let at = call.arguments.iter().position(is_array)?;
    let is_percentile = |name: &str| name.contains("percentile") && is_aggregate(name);
    let name = call.name.to_ascii_lowercase();
    let Some(Expr::Array {
        elements: shares, ..
    }) = call.arguments.get(at)?.value()
    else {
        return None;
    };
    let are_numbers = shares.iter().all(super::is_number);
    if !is_percentile(meaning(&name).unwrap_or(&name)) || !are_numbers {
        return None;
    }
    if Expr::from(call.clone()).to_string().len() * shares.len() > COPIED_BYTES_MAX {
        return None;
    }
    let calls = shares.iter().map(|share| {
        let mut call = call.clone();
        call.arguments[at] = Argument::Value(share.clone());
        Expr::from(call)
    });
    Some(array(calls.collect()))
}
