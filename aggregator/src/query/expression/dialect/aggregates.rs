//! The aggregates of other dialects, and the clauses with which they are called.

use sqlparser::ast::{
    self, BinaryOperator, DuplicateTreatment, Expr, FunctionArg, FunctionArgExpr,
    FunctionArgumentClause, FunctionArguments, Ident, ObjectName, OrderByExpr, OrderBySort,
    Spanned,
};

use super::{binary, not, number, operand, value_of};
use crate::query::expression::is_aggregate;
use crate::types::decimal::Decimal;

/// Each name, and that of the aggregate which computes it. [`standard_aggregate`] adapts the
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

/// The aggregates whose value can follow WITHIN GROUP.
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

/// The aggregate of a name such as ClickHouse's `sumIf`, whose last argument is a filter.
fn without_if(name: &str) -> Option<&str> {
    let is_if = |suffix: &str| suffix.eq_ignore_ascii_case("if");
    let (base, suffix) = name.split_at_checked(name.len().checked_sub(2)?)?;
    let is_repeated = base.get(base.len().saturating_sub(2)..).is_some_and(is_if);
    (is_if(suffix) && !is_repeated && is_aggregate(base)).then_some(base)
}

/// The keys of the ORDER BY among the arguments of a call.
pub(crate) fn order_keys(call: &ast::Function) -> &[OrderByExpr] {
    match &call.args {
        FunctionArguments::List(list) => match &list.clauses[..] {
            [FunctionArgumentClause::OrderBy(keys)] => keys,
            _ => &[],
        },
        _ => &[],
    }
}

/// The usual spelling of an aggregate's call. `None` if it has that one.
pub(crate) fn standard_aggregate(written: &ast::Function) -> Option<ast::Function> {
    if let Some(call) = of_level_33(written) {
        return Some(call);
    }
    let own_name = written.name.to_string();
    let (base, mut call) = (without_if(&own_name), written.clone());
    let synonym = base.unwrap_or(&own_name).to_ascii_lowercase();
    let FunctionArguments::List(list) = &mut call.args else {
        return None;
    };
    let mut name = meaning(&synonym).unwrap_or(&synonym);
    let mut conditions = Vec::new();
    if base.is_some() {
        conditions.push(value_of(&list.args.pop()?)?.clone());
    }
    if let FunctionArguments::List(parameters) =
        std::mem::replace(&mut call.parameters, FunctionArguments::None)
    {
        list.args.extend(parameters.args);
        // ClickHouse's `quantile(p)(x)` interpolates, and DuckDB's `quantile(x, p)` does not.
        name = if synonym == "quantile" {
            "percentile"
        } else {
            name
        };
    }
    if !call.within_group.is_empty() {
        let keys = std::mem::take(&mut call.within_group);
        list.clauses.push(FunctionArgumentClause::OrderBy(keys));
    }
    if let Some(FunctionArgumentClause::Separator(separator)) = list.clauses.last() {
        list.args.push(argument(Expr::Value(separator.clone())));
        list.clauses.pop();
    }
    if let [FunctionArgumentClause::OrderBy(keys)] = &list.clauses[..]
        && let [key] = &keys[..]
        && OF_ORDERED_SETS.contains(&name)
    {
        if key.options.sort == Some(OrderBySort::Desc) && name != "mode" {
            let share = Decimal::parse(&list.args.first()?.to_string()).ok()?;
            list.args = vec![argument(number(Decimal::from(1).checked_sub(share)?))];
            name = if name == "percentile" {
                name
            } else {
                "percentile_upper"
            };
        }
        list.args.insert(0, argument(key.expr.clone()));
        list.clauses.clear();
    }
    match (synonym.as_str(), list.args.first().and_then(value_of)) {
        ("count", _) if list.args.is_empty() => {
            list.args
                .push(FunctionArg::Unnamed(FunctionArgExpr::Wildcard));
        }
        ("arg_min" | "arg_max" | "argmin" | "argmax", Some(value)) => {
            conditions.push(Expr::IsNotNull(Box::new(operand(value))));
        }
        // The negations refuse anything but a boolean.
        ("bool_and" | "every" | "bool_or", Some(value)) if list.args.len() == 1 => {
            list.args = vec![argument(not(&not(value)))];
            list.duplicate_treatment = None;
        }
        ("bit_and" | "bit_or", _) => list.duplicate_treatment = None,
        ("uniqexact" | "groupuniqarray", _) => {
            list.duplicate_treatment = Some(DuplicateTreatment::Distinct);
        }
        _ => {}
    }
    let conditions = call
        .filter
        .take()
        .map(|it| *it)
        .into_iter()
        .chain(conditions);
    let filter = conditions.reduce(|all, next| binary(&all, BinaryOperator::And, &next));
    call.filter = filter.map(Box::new);
    if call == *written && name.eq_ignore_ascii_case(&own_name) {
        return None;
    }
    call.name = ObjectName::from(vec![Ident::with_span(written.name.span(), name)]);
    Some(call)
}

/// Rewrites `sum(a > b)`, `count(DISTINCT (a, b))` and `last_value(x ORDER BY t)`.
pub(super) fn of_level_33(written: &ast::Function) -> Option<ast::Function> {
    let (name, mut call) = (
        written.name.to_string().to_ascii_lowercase(),
        written.clone(),
    );
    let FunctionArguments::List(list) = &mut call.args else {
        return None;
    };
    let value = super::unnested(value_of(
        list.args.first().filter(|_| list.args.len() == 1)?,
    )?);
    let arguments = match (&*name, value, order_keys(written)) {
        ("sum" | "avg", _, []) if is_condition(value) => vec![super::cast(
            ast::CastKind::Cast,
            value,
            ast::DataType::Int(None),
        )],
        // A row counts also if a member is NULL.
        ("count", Expr::Tuple(members), [])
            if list.duplicate_treatment == Some(DuplicateTreatment::Distinct) =>
        {
            vec![Expr::Array(ast::Array {
                elem: members.clone(),
                named: true,
            })]
        }
        ("first_value" | "last_value", _, [key]) => {
            let is_least = (name == "first_value") != (key.options.sort == Some(OrderBySort::Desc));
            let name = Ident::with_span(
                written.name.span(),
                if is_least { "arg_min" } else { "arg_max" },
            );
            call.name = ObjectName::from(vec![name]);
            list.clauses.clear();
            vec![value.clone(), key.expr.clone()]
        }
        _ => return None,
    };
    list.args = arguments.into_iter().map(argument).collect();
    standard_aggregate(&call).or(Some(call))
}

fn is_condition(expr: &Expr) -> bool {
    use BinaryOperator::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
    match expr {
        Expr::BinaryOp { op, .. } => matches!(op, And | Eq | Gt | GtEq | Lt | LtEq | NotEq | Or),
        Expr::UnaryOp { op, .. } => *op == ast::UnaryOperator::Not,
        _ => matches!(
            expr,
            Expr::IsNull(_)
                | Expr::IsNotNull(_)
                | Expr::InList { .. }
                | Expr::Between { .. }
                | Expr::Like { .. }
                | Expr::ILike { .. }
        ),
    }
}

/// Turns `percentile(x, ARRAY[p, q])` into an array of percentiles.
pub(super) fn array_of_percentiles(call: &ast::Function) -> Option<Expr> {
    let FunctionArguments::List(list) = &call.args else {
        return None;
    };
    let is_array = |it: &FunctionArg| matches!(value_of(it), Some(Expr::Array(_)));
    let at = list.args.iter().position(is_array)?;
    let is_percentile = |name: &str| name.contains("percentile") && is_aggregate(name);
    let name = call.name.to_string().to_ascii_lowercase();
    let Some(Expr::Array(shares)) = value_of(list.args.get(at)?) else {
        return None;
    };
    let are_numbers = shares.elem.iter().all(super::is_number);
    if !is_percentile(meaning(&name).unwrap_or(&name)) || !are_numbers {
        return None;
    }
    let calls = shares.elem.iter().map(|share| {
        let (mut call, mut list) = (call.clone(), list.clone());
        list.args[at] = argument(share.clone());
        call.args = FunctionArguments::List(list);
        Expr::Function(call)
    });
    Some(Expr::Array(ast::Array {
        elem: calls.collect(),
        named: true,
    }))
}

fn argument(value: Expr) -> FunctionArg {
    FunctionArg::Unnamed(value.into())
}
