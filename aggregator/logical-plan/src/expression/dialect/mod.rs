//! Translates PostgreSQL, DuckDB and ClickHouse syntax into the standard form that the compiler and
//! the Flink export read. Each function rewrites only the root of a tree, and never duplicates a
//! subexpression.
mod aggregates;
mod formats;
mod operators;
pub mod synonyms;

use streamgauge_common::expr::{
    BinaryOperator, CastKind, Expr, FormKind, FunctionCall, Position, SqlType, TypeKind,
    UnaryOperator,
};

use super::CompileError;
use super::function::calendar::find_zone;
pub use aggregates::standard_aggregate;
pub(crate) use aggregates::{aggregate_synonyms, is_aggregate_synonym};
pub use operators::interval_of;
pub(crate) use operators::split_interval;
pub use synonyms::function_synonyms;
pub(super) use synonyms::{is_synonym, synonym_names};

/// The name of the function that attaches a time zone to a time.
pub const WITH_TIME_ZONE: &str = "with_time_zone";

/// Rewrites the root of an expression into its standard form. `None` if it needs no rewrite.
pub fn standard(expr: &Expr) -> Result<Option<Expr>, CompileError> {
    Ok(match expr {
        Expr::Call(function) => return standard_call(expr, function),
        Expr::Binary(left, op, right) => return operators::binary(left, op, right),
        Expr::Quantified { .. } | Expr::Matches { .. } => operators::predicate(expr),
        Expr::Array {
            elements,
            has_keyword: false,
        } => Some(array(elements.clone())),
        Expr::Cast(kind, value, target) => match &target.kind {
            TypeKind::Unchanged => Some(operand(value)),
            TypeKind::Time { is_plain: true } if !kind.is_lenient() => Some(time_of_day(value)),
            TypeKind::Synonym(_) => Some(cast(*kind, value, target.standard().clone())),
            _ => None,
        },
        Expr::TypedLiteral {
            sql_type, value, ..
        } => match sql_type.kind {
            TypeKind::Time { .. } => Some(time_of_day(value)),
            _ if sql_type.is_date_or_timestamp() => None,
            _ => Some(cast(CastKind::Cast, value, sql_type.clone())),
        },
        Expr::Form(form) if form.kind == FormKind::TrimCharacters => {
            Some(Expr::call("btrim", form.operands.clone(), expr.position()))
        }
        _ => None,
    })
}

/// Converts a time to a TIME value: a string such as `09:30:00`, with milliseconds if any.
fn time_of_day(time: &Expr) -> Expr {
    if let Some(literal) = time
        .as_text()
        .and_then(|it| it.parse::<jiff::civil::Time>().ok())
    {
        return text(literal.to_string(), time);
    }
    let written = call("date_format", time, [time, &text("HH:mm:ss.SSS", time)]);
    ["0", "."].into_iter().fold(written, |rest, end| {
        call("rtrim", time, [&rest, &text(end, time)])
    })
}

/// Rewrites an expression to the meaning that other dialects give it, where it would compile as
/// written but give a useless result, such as `round(x, -2)`. With `keeps_order`, the operands keep
/// their written order, and so do their slots.
pub fn reinterpreted(expr: &Expr, keeps_order: bool) -> Option<Expr> {
    match expr {
        Expr::Form(form) if matches!(&form.kind, FormKind::Extract(it) if it == "EPOCH") => {
            seconds_of(form.operands.first()?, keeps_order)
        }
        Expr::Call(function) if function.is_named("round") => to_tens("round", expr, function),
        Expr::Call(function) if function.is_named("truncate") => {
            to_tens("truncate", expr, function)
        }
        Expr::Call(function) if function.is_named("regexp_replace") => {
            let [input, pattern, new] = function.plain()?[..] else {
                return None;
            };
            let mut escaped = new.as_text()?.split('\\').skip(1);
            let has_group = escaped.any(|rest| rest.starts_with(|it: char| it.is_ascii_digit()));
            let all = || text("g", expr);
            has_group.then(|| call("regexp_replace", expr, [input, pattern, new, &all()]))
        }
        _ => None,
    }
}

/// Turns `round(x, -2)` into `round(x / 100.0) * 100`. The divisor has a decimal point to avoid
/// integer division if `x` is a declared integer.
fn to_tens(name: &str, expr: &Expr, function: &FunctionCall) -> Option<Expr> {
    let [value, Expr::Unary(UnaryOperator::Minus, digits)] = function.plain()?[..] else {
        return None;
    };
    let unit = 10u64.checked_pow(digits.to_string().parse().ok()?)?;
    let (divisor, unit) = (number(format!("{unit}.0")), number(unit));
    let units = call(
        name,
        expr,
        [&binary(value, BinaryOperator::Divide, &divisor)],
    );
    Some(operand(&binary(&units, BinaryOperator::Multiply, &unit)))
}

/// Applies [`standard`] to the root until it no longer changes, and drops outer parentheses.
pub fn standard_root(expr: &Expr) -> Expr {
    let mut root = expr.unnested().clone();
    while let Ok(Some(next)) = standard(&root) {
        root = next.unnested().clone();
    }
    root
}

fn standard_call(expr: &Expr, function: &FunctionCall) -> Result<Option<Expr>, CompileError> {
    if let Some(array) = aggregates::array_of_percentiles(function) {
        return Ok(Some(array));
    }
    let Some(arguments) = function.plain() else {
        return Ok(None);
    };
    let name = function.name.to_ascii_lowercase();
    let is_epoch = |field: &Expr| {
        field
            .as_text()
            .is_some_and(|field| field.eq_ignore_ascii_case("epoch"))
    };
    let is_zone = |zone: &Expr| zone.as_text().and_then(find_zone).is_some();
    Ok(match (name.as_str(), &arguments[..]) {
        ("date_part" | "datepart", &[field, duration]) if is_epoch(field) => {
            seconds_of(duration, false)
        }
        ("time_bucket", &[width, time, zone]) if is_zone(zone) => {
            let time = call(WITH_TIME_ZONE, expr, [time, zone]);
            Some(call("time_bucket", expr, [width, &time]))
        }
        ("strftime" | "to_char", &[time, format]) => {
            let format = formats::as_java_pattern(&name, format)?;
            Some(call("date_format", expr, [time, &format]))
        }
        ("regexp_replace", &[input, pattern, new, flags]) => flags
            .as_text()
            .filter(|flags| flags.contains('i'))
            .map(|flags| {
                let (pattern, flags) = (caseless(pattern), text(flags.replace('i', ""), expr));
                call("regexp_replace", expr, [input, &pattern, new, &flags])
            }),
        _ => return synonyms::meaning(expr, &name, &arguments),
    })
}

/// Rewrites `later - earlier` into an expression for that duration in seconds.
fn seconds_of(duration: &Expr, keeps_order: bool) -> Option<Expr> {
    let (later, earlier) = operators::difference(duration)?;
    let unit = text("millisecond", duration);
    let (from, to, second) = match keeps_order {
        true => (later, earlier, "-1000.0"),
        false => (earlier, later, "1000.0"),
    };
    let milliseconds = call("date_diff", duration, [&unit, from, to]);
    let seconds = binary(&milliseconds, BinaryOperator::Divide, &number(second));
    Some(operand(&seconds))
}

/// Makes a literal regular expression case-insensitive. Any other expression is returned unchanged,
/// for the compiler to reject.
fn caseless(pattern: &Expr) -> Expr {
    let literal = pattern.as_text();
    literal.map_or_else(|| pattern.clone(), |it| text(format!("(?i){it}"), pattern))
}

/// Wraps an expression in parentheses, unless operator precedence cannot affect it.
pub(super) fn operand(expr: &Expr) -> Expr {
    match expr {
        Expr::Column(_)
        | Expr::Access(..)
        | Expr::Literal(..)
        | Expr::TypedLiteral { .. }
        | Expr::Interval(_)
        | Expr::Call(_)
        | Expr::Cast(..)
        | Expr::Nested(_) => expr.clone(),
        _ => Expr::Nested(Box::new(expr.clone())),
    }
}

/// Builds a function call with the source position of `at`.
pub fn call<const N: usize>(name: &str, at: &Expr, arguments: [&Expr; N]) -> Expr {
    Expr::call(name, arguments.map(Expr::clone).into(), at.position())
}

fn array(elements: Vec<Expr>) -> Expr {
    Expr::Array {
        elements,
        has_keyword: true,
    }
}

/// Builds a string literal with the source position of `at`.
pub fn text(text: impl Into<String>, at: &Expr) -> Expr {
    Expr::text(text, at.position())
}

pub(super) fn number(digits: impl ToString) -> Expr {
    Expr::number(digits, Position::default())
}

fn is_number(expr: &Expr) -> bool {
    expr.as_number().is_some()
}

fn binary(left: &Expr, op: BinaryOperator, right: &Expr) -> Expr {
    let (left, right) = (Box::new(operand(left)), Box::new(operand(right)));
    Expr::Binary(left, op, right)
}

fn not(condition: &Expr) -> Expr {
    Expr::Nested(Box::new(Expr::Unary(
        UnaryOperator::Not,
        Box::new(operand(condition)),
    )))
}

pub(super) fn cast(kind: CastKind, value: &Expr, data_type: SqlType) -> Expr {
    Expr::Cast(kind, Box::new(operand(value)), data_type)
}
