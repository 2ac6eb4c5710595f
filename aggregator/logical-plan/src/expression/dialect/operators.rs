//! The operators of other dialects: those for JSON, regular expressions and arrays, and arithmetic
//! with dates and intervals.

use streamgauge_common::expr::{
    BinaryOperator, Expr, IntervalLiteral, Matching, Quantifier, TypeKind,
};
use streamgauge_common::timestamp::interval::Interval;

use super::{call, caseless, is_number, not, operand, text};
use crate::expression::CompileError;
use crate::expression::compile::refuse;

pub(super) fn binary(
    left: &Expr,
    operator: &BinaryOperator,
    right: &Expr,
) -> Result<Option<Expr>, CompileError> {
    use BinaryOperator as Op;
    let matching = |pattern: &Expr| call("regexp_like", left, [left, pattern]);
    Ok(match operator {
        Op::JsonMember | Op::JsonPath => {
            let path = json_path(right, *operator == Op::JsonPath)?;
            Some(call("json_extract", left, [left, &path]))
        }
        Op::JsonMemberText | Op::JsonPathText => {
            let path = json_path(right, *operator == Op::JsonPathText)?;
            Some(call("json_extract_string", left, [left, &path]))
        }
        Op::Regex => Some(matching(right)),
        Op::CaselessRegex => Some(matching(&caseless(right))),
        Op::NotRegex => Some(not(&matching(right))),
        Op::NotCaselessRegex => Some(not(&matching(&caseless(right)))),
        Op::IntegerDivide => Some(call("div", left, [left, right])),
        Op::Contains => Some(call("array_has_all", left, [left, right])),
        Op::ContainedIn => Some(call("array_has_all", left, [right, left])),
        Op::Overlaps => Some(call("array_has_any", left, [left, right])),
        Op::Plus | Op::Minus => sum(left, operator, right),
        Op::Eq | Op::NotEq | Op::Lt | Op::LtEq | Op::Gt | Op::GtEq => {
            compared_duration(left, operator, right)
                .or_else(|| compared_rows(left, operator, right))
        }
        _ => None,
    })
}

/// Rewrites `s REGEXP 'pattern'`, and comparisons with `ANY(array)` or `ALL(array)`.
pub(super) fn predicate(expr: &Expr) -> Option<Expr> {
    let contains = |value: &Expr, array: &Expr| match array.unnested() {
        Expr::Array { elements, .. } if !elements.is_empty() => operand(&Expr::InList {
            value: Box::new(value.clone()),
            list: elements.clone(),
            negated: false,
        }),
        _ => call("equals_any", expr, [value, array]),
    };
    let any = |value: &Expr, operator: &str, array: &Expr| {
        call("compare_any", expr, [value, &text(operator, expr), array])
    };
    match expr {
        Expr::Matches {
            how: Matching::Regexp | Matching::RLike,
            negated,
            value: input,
            pattern,
            ..
        } => {
            let found = call("regexp_like", expr, [&**input, &**pattern]);
            Some(if *negated { not(&found) } else { found })
        }
        Expr::Quantified {
            value,
            operator,
            quantifier: Quantifier::All,
            array,
        } => {
            let opposite = match operator {
                BinaryOperator::NotEq => return Some(not(&contains(value, array))),
                BinaryOperator::Eq => "<>",
                BinaryOperator::Lt => ">=",
                BinaryOperator::LtEq => ">",
                BinaryOperator::Gt => "<=",
                BinaryOperator::GtEq => "<",
                _ => return None,
            };
            Some(not(&any(value, opposite, array)))
        }
        Expr::Quantified {
            value,
            operator,
            array,
            ..
        } => Some(match operator {
            BinaryOperator::Eq => contains(value, array),
            other => any(value, &other.to_string(), array),
        }),
        _ => None,
    }
}

/// Converts the right operand of a JSON operator (a key, an index or a path) to a JSON path
/// literal. With `is_list`, the operand is a list of steps such as `'{a,0}'`.
fn json_path(selector: &Expr, is_list: bool) -> Result<Expr, CompileError> {
    let member = |name: &str| match name.contains('\'') {
        true => format!("[\"{name}\"]"),
        false => format!("['{name}']"),
    };
    let step = |step: &str| match step.parse::<u32>() {
        Ok(index) => format!("[{index}]"),
        Err(_) => member(step),
    };
    let path = match selector.as_text() {
        Some(steps) if is_list => {
            let steps = steps.trim_matches(['{', '}']).split(',').map(str::trim);
            format!("${}", String::from_iter(steps.map(step)))
        }
        Some(path) if path == "$" || path.starts_with("$.") || path.starts_with("$[") => {
            path.to_owned()
        }
        Some(name) => format!("${}", member(name)),
        None if is_number(selector) => format!("$[{selector}]"),
        None => {
            let reason = format!("a JSON operator takes a literal key or index, not '{selector}'");
            return Err(CompileError {
                suggestion: Some("put it in parentheses: (doc ->> 'n') + 1".to_owned()),
                ..refuse(selector, reason)
            });
        }
    };
    Ok(text(path, selector))
}

/// The value of an interval literal, in any spelling.
pub fn interval_of(expr: &Expr) -> Option<Interval> {
    match expr.unnested() {
        Expr::Interval(interval) => {
            let digits = is_number(&interval.value).then(|| interval.value.to_string());
            let value = interval.value.as_text().or(digits.as_deref())?;
            match &interval.units {
                Some((from, to)) => Interval::of_units(value, from, to),
                None => Interval::parse(value),
            }
        }
        Expr::Cast(_, expr, target) if target.kind == TypeKind::Interval => {
            Interval::parse(expr.as_text()?)
        }
        _ => None,
    }
}

/// True for `INTERVAL '1' HOUR` and the like.
fn is_standard_interval(expr: &Expr) -> bool {
    matches!(expr.unnested(), Expr::Interval(interval)
        if interval.units.is_some() && interval.value.as_text().is_some())
}

/// Splits the addition of an interval such as `INTERVAL '1 12' DAY TO HOUR` into one addition of
/// days and one of the rest, since days in a time zone vary in length.
pub(crate) fn split_interval(expr: &Expr) -> Option<Expr> {
    let Expr::Binary(left, op, right) = expr else {
        return None;
    };
    let interval = interval_of(right).filter(|it| it.days != 0 && it.milliseconds != 0)?;
    matches!(op, BinaryOperator::Plus | BinaryOperator::Minus).then(|| moved(left, op, interval))
}

fn sum(left: &Expr, sign: &BinaryOperator, right: &Expr) -> Option<Expr> {
    let other_interval = |expr: &Expr| interval_of(expr).filter(|_| !is_standard_interval(expr));
    let is_date = |expr: &Expr| expr.unnested().written_type() == Some(&TypeKind::Date);
    let is_added = *sign == BinaryOperator::Plus;
    match (other_interval(left), other_interval(right)) {
        (_, Some(interval)) => Some(moved(left, sign, interval)),
        (Some(interval), _) if is_added => Some(moved(right, sign, interval)),
        _ if is_date(left) && is_number(right) => {
            let days = Interval::of_units(&right.to_string(), "DAY", "DAY")?;
            Some(moved(left, sign, days))
        }
        _ if !is_added && is_date(left) && is_date(right) => {
            Some(call("date_diff", left, [&text("day", left), right, left]))
        }
        _ => None,
    }
}

/// Adds or subtracts an interval in steps, as PostgreSQL does: months, days, then the rest.
fn moved(time: &Expr, sign: &BinaryOperator, interval: Interval) -> Expr {
    let parts = [
        (interval.months, "MONTH"),
        (interval.days, "DAY"),
        (interval.milliseconds, "MILLISECOND"),
    ];
    let mut parts = Vec::from_iter(parts.into_iter().filter(|(count, _)| *count != 0));
    parts.extend(parts.is_empty().then_some((0, "DAY")));
    parts.into_iter().fold(time.clone(), |sum, (count, unit)| {
        let part = Expr::Interval(Box::new(IntervalLiteral {
            value: text(count.to_string(), time),
            units: Some((unit.to_owned(), unit.to_owned())),
            suffix: format!(" {unit}"),
        }));
        operand(&super::binary(&sum, *sign, &part))
    })
}

/// Splits a time difference `a - b` into its later and earlier operands. `None` if `b` is a literal
/// number, an interval or a product.
pub(super) fn difference(expr: &Expr) -> Option<(&Expr, &Expr)> {
    let Expr::Binary(left, BinaryOperator::Minus, right) = expr.unnested() else {
        return None;
    };
    let is_amount = is_number(right)
        || interval_of(right).is_some()
        || matches!(right.unnested(), Expr::Binary(_, op, _) if *op == BinaryOperator::Multiply);
    (!is_amount).then_some((&**left, &**right))
}

/// Turns `a - b > INTERVAL '1' HOUR` into `a > b + INTERVAL '1' HOUR`.
fn compared_duration(left: &Expr, operator: &BinaryOperator, right: &Expr) -> Option<Expr> {
    let end = |start: &Expr, length: &Expr| super::binary(start, BinaryOperator::Plus, length);
    let (left, right) = match (interval_of(left), interval_of(right)) {
        (None, Some(_)) => difference(left).map(|it| (it.0.clone(), end(it.1, right)))?,
        (Some(_), None) => difference(right).map(|it| (end(it.1, left), it.0.clone()))?,
        _ => return None,
    };
    Some(super::binary(&left, *operator, &right))
}

/// Turns `(a, b) > (1, 2)` into `a > 1 OR (a = 1 AND b > 2)`. This repeats all members but the
/// last, so they must be columns or literals.
fn compared_rows(left: &Expr, operator: &BinaryOperator, right: &Expr) -> Option<Expr> {
    use BinaryOperator as Op;
    const MEMBERS_MAX: usize = 8;
    let (Expr::Row(members), Expr::Row(others)) = (left, right) else {
        return None;
    };
    let strict = match operator {
        Op::Lt | Op::LtEq => Op::Lt,
        Op::Gt | Op::GtEq => Op::Gt,
        _ => {
            return Some(operand(&Expr::InList {
                value: Box::new(left.clone()),
                list: vec![right.clone()],
                negated: *operator == Op::NotEq,
            }));
        }
    };
    if members.len() != others.len() || members.len() > MEMBERS_MAX {
        return None;
    }
    let mut pairs = members.iter().zip(others).rev();
    let last = pairs.next().map(|(a, b)| super::binary(a, *operator, b))?;
    let all = pairs.try_fold(last, |rest, (a, b)| {
        (is_leaf(a) && is_leaf(b)).then(|| {
            let tie = super::binary(&super::binary(a, Op::Eq, b), Op::And, &rest);
            super::binary(&super::binary(a, strict, b), Op::Or, &tie)
        })
    });
    all.as_ref().map(operand)
}

fn is_leaf(expr: &Expr) -> bool {
    match expr {
        Expr::Unary(_, expr) => is_number(expr),
        Expr::Literal(..) | Expr::TypedLiteral { .. } => true,
        _ => expr.is_dotted_name(),
    }
}
