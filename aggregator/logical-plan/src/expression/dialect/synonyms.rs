//! Functions of other SQL dialects that expand to an equivalent expression.

use streamgauge_common::expr::Expr;

use super::{WITH_TIME_ZONE, call, operand};
use crate::expression::CompileError;
use crate::expression::compile::refuse;
use crate::expression::function::Function;
use crate::syntax::parse_at;

/// The suffix of a signature that accepts an optional time zone for its parameter `t`.
const WITH_ZONE: &str = "[, zone])";

/// Pairs of a signature and its expansion. An expansion uses each parameter exactly once.
#[rustfmt::skip]
pub const SYNONYMS: &[(&str, &str)] = &[
    ("date_trunc(unit, t, zone)", "date_trunc(unit, with_time_zone(t, zone))"),
    ("date_bin(width, t, origin)", "time_bucket(width, t, origin)"),
    ("date_add(t, span)", "t + span"),
    ("date_sub(t, span)", "t - span"),
    ("timezone(zone, t)", "t AT TIME ZONE zone"),
    ("date(t)", "CAST(t AS DATE)"),
    ("day(t)", "dayofmonth(t)"),
    ("dayname(t)", "date_format(t, 'EEEE')"),
    ("monthname(t)", "date_format(t, 'MMMM')"),
    ("epoch(t)", "date_part('epoch', t)"),
    ("strptime(s, pattern)", "to_timestamp(s, pattern)"),
    ("toStartOfSecond(t[, zone])", "date_trunc('second', t)"),
    ("toStartOfMinute(t[, zone])", "date_trunc('minute', t)"),
    ("toStartOfFiveMinutes(t[, zone])", "time_bucket(INTERVAL '5' MINUTE, t)"),
    ("toStartOfFiveMinute(t[, zone])", "time_bucket(INTERVAL '5' MINUTE, t)"),
    ("toStartOfTenMinutes(t[, zone])", "time_bucket(INTERVAL '10' MINUTE, t)"),
    ("toStartOfFifteenMinutes(t[, zone])", "time_bucket(INTERVAL '15' MINUTE, t)"),
    ("toStartOfHour(t[, zone])", "date_trunc('hour', t)"),
    ("toStartOfDay(t[, zone])", "date_trunc('day', t)"),
    ("toMonday(t[, zone])", "date_trunc('week', t)"),
    ("toStartOfMonth(t[, zone])", "date_trunc('month', t)"),
    ("toStartOfQuarter(t[, zone])", "date_trunc('quarter', t)"),
    ("toStartOfYear(t[, zone])", "date_trunc('year', t)"),
    ("toStartOfInterval(t, width[, zone])", "time_bucket(width, t)"),
    ("toDate(t[, zone])", "CAST(t AS DATE)"),
    ("toDateTime(t[, zone])", "date_trunc('second', t)"),
    ("toYear(t[, zone])", "year(t)"),
    ("toMonth(t[, zone])", "month(t)"),
    ("toDayOfMonth(t[, zone])", "dayofmonth(t)"),
    ("toDayOfWeek(t)", "date_part('isodow', t)"),
    ("toHour(t[, zone])", "hour(t)"),
    ("toMinute(t[, zone])", "minute(t)"),
    ("toSecond(t[, zone])", "second(t)"),
    ("toUnixTimestamp(t[, zone])", "unix_timestamp(t)"),
    ("fromUnixTimestamp(n)", "to_timestamp_ltz(n, 0)"),
    ("fromUnixTimestamp64Milli(n)", "to_timestamp_ltz(n, 3)"),
    ("toString(x)", "CAST(x AS STRING)"),
    ("toInt32(x)", "CAST(x AS BIGINT)"),
    ("toInt64(x)", "CAST(x AS BIGINT)"),
    ("toFloat64(x)", "CAST(x AS DOUBLE)"),
    ("nvl(a, b)", "coalesce(a, b)"),
    ("iif(c, a, b)", "if(c, a, b)"),
    ("pow(x, y)", "power(x, y)"),
    ("trunc(x)", "truncate(x)"),
    ("trunc(x, digits)", "truncate(x, digits)"),
    ("intDiv(x, y)", "div(x, y)"),
    ("strpos(s, part)", "instr(s, part)"),
    ("contains(s, part)", "instr(s, part) > 0"),
    ("len(s)", "length(s)"),
    ("starts_with(s, part)", "startswith(s, part)"),
    ("ends_with(s, part)", "endswith(s, part)"),
    ("regexp_matches(s, pattern)", "regexp_like(s, pattern)"),
    ("string_split(s, sep)", "split(s, sep)"),
    ("string_to_array(s, sep)", "split(s, sep)"),
    ("splitByChar(sep, s)", "split(s, sep)"),
    ("array_to_string(a, sep)", "array_join(a, sep)"),
    ("array_length(a)", "cardinality(a)"),
    ("array_cat(a, list)", "array_concat(a, list)"),
    ("list_contains(a, x)", "array_contains(a, x)"),
    ("has(a, x)", "array_contains(a, x)"),
    ("json_extract_path_text(x, k)", "x ->> k"),
];

/// The functions that [`super::standard`] translates in code instead of by an expansion.
const TRANSLATED: [&str; 2] = ["strftime(t, 'format')", "to_char(t, 'format')"];

/// The functions of other SQL dialects, as pairs of a signature and its expansion.
pub fn function_synonyms() -> impl Iterator<Item = (&'static str, &'static str)> {
    SYNONYMS.iter().copied()
}

fn usages() -> impl Iterator<Item = &'static str> {
    SYNONYMS.iter().map(|(usage, _)| *usage).chain(TRANSLATED)
}

pub fn name_of(usage: &str) -> &str {
    usage.split('(').next().unwrap_or_default()
}

pub(crate) fn synonym_names() -> impl Iterator<Item = &'static str> {
    usages().map(name_of)
}

pub(crate) fn is_synonym(name: &str) -> bool {
    synonym_names().any(|known| known.eq_ignore_ascii_case(name))
}

pub fn parameters(usage: &str) -> Vec<&str> {
    let list = usage.split(['(', '[', ')']).nth(1).unwrap_or_default();
    list.split(", ").collect()
}

/// Expands a call of a synonym into the equivalent expression. `None` if it is not a synonym.
pub fn meaning(expr: &Expr, name: &str, arguments: &[&Expr]) -> Result<Option<Expr>, CompileError> {
    let has_name = |usage: &&str| name_of(usage).eq_ignore_ascii_case(name);
    for (usage, meaning) in SYNONYMS.iter().filter(|(usage, _)| has_name(usage)) {
        let parameters = parameters(usage);
        let zone = match arguments.get(parameters.len()..) {
            Some([]) => None,
            Some([zone]) if usage.ends_with(WITH_ZONE) => Some(*zone),
            _ => continue,
        };
        let mut tree = parse_at(meaning, expr.position())?;
        substitute(&mut tree, &|parameter| {
            let argument = *arguments.get(parameters.iter().position(|it| *it == parameter)?)?;
            Some(match zone.filter(|_| parameter == "t") {
                Some(zone) => call(WITH_TIME_ZONE, expr, [argument, zone]),
                None => operand(argument),
            })
        });
        return Ok(Some(tree));
    }
    let usages = Vec::from_iter(usages().filter(has_name));
    if usages.is_empty() || Function::named(name).next().is_some() {
        return Ok(None);
    }
    let reason = format!("'{name}' cannot take {} argument(s)", arguments.len());
    Err(CompileError {
        suggestion: Some(format!("write {}", usages.join(" or "))),
        ..refuse(expr, reason)
    })
}

/// Replaces the parameters in an expansion by arguments, without descending into the arguments.
fn substitute(tree: &mut Expr, argument: &dyn Fn(&str) -> Option<Expr>) {
    match tree.as_name().and_then(argument) {
        Some(value) => *tree = value,
        None => tree
            .operands_mut()
            .into_iter()
            .for_each(|it| substitute(it, argument)),
    }
}
