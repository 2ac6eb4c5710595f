//! Arithmetic and casts over single values.

use std::borrow::Cow;

use streamgauge_common::decimal::Decimal;
use streamgauge_common::fault::Fault;
use streamgauge_common::timestamp::Epoch;
use streamgauge_common::value::{Value, read_number};

use super::evaluate::error;
use super::{Arithmetic, CastTarget, EvaluationError};

pub(super) fn arithmetic<'r>(
    operator: Arithmetic,
    left: &Value<'_>,
    right: &Value<'_>,
) -> Result<Value<'r>, EvaluationError> {
    let subject = operator.sign();
    if left.is_null() || right.is_null() {
        return Ok(Value::Null);
    }
    if let (Value::Int(left), Value::Int(right)) = (left, right) {
        let result = match operator {
            Arithmetic::Add => left.checked_add(*right),
            Arithmetic::Subtract | Arithmetic::Difference => left.checked_sub(*right),
            Arithmetic::Multiply => left.checked_mul(*right),
            Arithmetic::DivideIntegers => left.checked_div(*right),
            Arithmetic::Modulo => left.checked_rem(*right),
            Arithmetic::Divide => None,
        };
        if let Some(result) = result {
            return Ok(Value::Int(result));
        }
    }
    let is_time = |value: &Value<'_>| {
        !value.is_number() && value.to_number().is_none() && value.instant().is_some()
    };
    if operator == Arithmetic::Difference
        && (is_time(left) || is_time(right))
        && let Some(difference) = time_difference(left, right)
    {
        let is_date = |it: &Value<'_>| {
            matches!(it, Value::String(text) if !text.contains([':', 'T'])) && is_time(it)
        };
        return Ok(match difference {
            Value::Int(ms) if is_date(left) && is_date(right) => Value::Int(ms / 86_400_000),
            other => other,
        });
    }
    if matches!(left, Value::String(_)) || matches!(right, Value::String(_)) {
        let number = |value: &Value<'_>| value.to_number().ok_or_else(|| no_number(subject, value));
        return arithmetic(operator, &number(left)?, &number(right)?);
    }
    if matches!(left, Value::Double(_)) || matches!(right, Value::Double(_)) {
        let double = |value: &Value<'_>| value.to_f64().ok_or_else(|| no_number(subject, value));
        let (left, right) = (double(left)?, double(right)?);
        return Ok(Value::Double(match operator {
            Arithmetic::Add => left + right,
            Arithmetic::Subtract | Arithmetic::Difference => left - right,
            Arithmetic::Multiply => left * right,
            Arithmetic::Divide => left / right,
            Arithmetic::DivideIntegers => (left / right).trunc(),
            Arithmetic::Modulo => left % right,
        }));
    }
    let number = |value: &Value<'_>| value.as_decimal().ok_or_else(|| no_number(subject, value));
    let (left, right) = (number(left)?, number(right)?);
    let result = match operator {
        Arithmetic::Add => left.checked_add(right),
        Arithmetic::Subtract | Arithmetic::Difference => left.checked_sub(right),
        Arithmetic::Multiply => left.checked_mul(right),
        Arithmetic::Divide | Arithmetic::DivideIntegers | Arithmetic::Modulo if right.is_zero() => {
            return Err(error(subject, Fault::DivisionByZero.text()));
        }
        Arithmetic::Divide => left.checked_div(right),
        Arithmetic::DivideIntegers => (left.checked_rem(right))
            .and_then(|remainder| left.checked_sub(remainder)?.checked_div(right))
            .map(Decimal::normalized),
        Arithmetic::Modulo => left.checked_rem(right),
    };
    result
        .map(Value::from_decimal)
        .ok_or_else(|| error(subject, "the result needs more than 38 digits"))
}

/// The milliseconds between two times or epoch numbers, with all their digits.
pub(super) fn time_difference<'r>(later: &Value<'_>, earlier: &Value<'_>) -> Option<Value<'r>> {
    let nanos = |value: &Value<'_>| {
        let epoch = || Epoch::of(value).map(|it| (it.milliseconds, it.nanos));
        let (milliseconds, nanos) = value.exact_instant().or_else(epoch)?;
        Some(i128::from(milliseconds) * 1_000_000 + i128::from(nanos))
    };
    Some(Value::from_decimal(
        Decimal::new(nanos(later)? - nanos(earlier)?, 6)?.normalized(),
    ))
}

/// Fails for a zero divisor, even of doubles, so that a ratio over results is NULL and not
/// infinite.
pub(super) fn check_divisor(
    operator: Arithmetic,
    left: &Value<'_>,
    right: &Value<'_>,
) -> Result<(), EvaluationError> {
    let divides = matches!(operator.sign(), "/" | "%") && left.to_number().is_some();
    match divides && right.to_number() == Some(Value::Int(0)) {
        true => Err(error(operator.sign(), Fault::DivisionByZero.text())),
        false => Ok(()),
    }
}

impl Arithmetic {
    #[inline]
    fn sign(self) -> &'static str {
        match self {
            Arithmetic::Add => "+",
            Arithmetic::Subtract | Arithmetic::Difference => "-",
            Arithmetic::Multiply => "*",
            Arithmetic::Divide | Arithmetic::DivideIntegers => "/",
            Arithmetic::Modulo => "%",
        }
    }
}

fn no_number(subject: &str, value: &Value<'_>) -> EvaluationError {
    let found = value.name_as_no_number();
    error(subject, format!("needs a number, got {found}"))
}

/// Converts a value to a decimal for a cast. Fraction digits beyond the 38th are rounded.
fn exact(value: &Value<'_>) -> Option<Decimal> {
    match value {
        Value::String(text) => exact(&read_number(text)?),
        Value::Double(value) => Decimal::from_f64_exact(*value)
            .or_else(|| Decimal::parse(&value.to_string()).ok())
            .or_else(|| Decimal::parse(&format!("{value:.38}")).ok()),
        Value::Bool(value) => Some(Decimal::from(i64::from(*value))),
        other => other.as_decimal(),
    }
}

/// Converts a value to a whole number for a cast, truncating towards zero as in Flink.
fn truncated(value: &Value<'_>) -> Option<i64> {
    exact(value)?.truncate(0).to_i64()
}

pub(super) fn cast(value: Value<'_>, target: CastTarget) -> Result<Value<'_>, EvaluationError> {
    let fail = |value: &Value<'_>, name: &str| {
        // Omit the value from the message, so that equal reasons can be counted together.
        error(
            "CAST",
            format!("{} is not {name}", value.name_as_no_number()),
        )
    };
    Ok(match (target, value) {
        (_, Value::Null) => Value::Null,
        (CastTarget::String, value @ Value::String(_)) => value,
        (CastTarget::String, value @ Value::Bytes(_)) => return Err(fail(&value, "text")),
        (CastTarget::String, value) => Value::String(Cow::Owned(value.to_text().into_owned())),
        (CastTarget::Double, Value::Double(value)) => Value::Double(value),
        (CastTarget::Double, Value::String(text)) => {
            let parsed = text
                .trim()
                .parse()
                .map_err(|_| fail(&Value::String(text.as_ref().into()), "a number"))?;
            Value::Double(parsed)
        }
        (CastTarget::Double, value) => Value::Double(
            exact(&value)
                .ok_or_else(|| fail(&value, "a number"))?
                .to_f64(),
        ),
        (CastTarget::BigInt, value) => {
            Value::Int(truncated(&value).ok_or_else(|| fail(&value, "a BIGINT"))?)
        }
        (CastTarget::SmallInt, value) => {
            let whole = truncated(&value).filter(|whole| i16::try_from(*whole).is_ok());
            Value::Int(whole.ok_or_else(|| fail(&value, "a SMALLINT"))?)
        }
        (CastTarget::TinyInt, value) => {
            let whole = truncated(&value).filter(|whole| i8::try_from(*whole).is_ok());
            Value::Int(whole.ok_or_else(|| fail(&value, "a TINYINT"))?)
        }
        (CastTarget::Varchar(length) | CastTarget::Char(length), value) => {
            let text = cast(value, CastTarget::String)?;
            let padding = matches!(target, CastTarget::Char(_)).then_some(' ');
            let text = text.to_text();
            let letters = text.chars().chain(padding.into_iter().cycle());
            Value::String(letters.take(length as usize).collect())
        }
        (CastTarget::Decimal(scale), value) => {
            let decimal = exact(&value).ok_or_else(|| fail(&value, "a DECIMAL"))?;
            Value::from_decimal(scale.map_or(decimal, |scale| decimal.round(scale)))
        }
        (CastTarget::Time(form), value) => form.convert(&value).unwrap_or(value),
        (CastTarget::Truth, value) => {
            let truth = truth(&value);
            Value::Bool(truth.ok_or_else(|| fail(&value, "a BOOLEAN"))?)
        }
    })
}

/// Casts a value to a boolean. As in Flink, numbers and words such as `yes` and `n` are accepted.
fn truth(value: &Value<'_>) -> Option<bool> {
    const WORDS: [&str; 10] = ["true", "false", "t", "f", "yes", "no", "y", "n", "1", "0"];
    match value {
        Value::Bool(truth) => Some(*truth),
        Value::String(text) => {
            let mut words = WORDS.iter();
            Some(words.position(|word| text.eq_ignore_ascii_case(word))? % 2 == 0)
        }
        number => number.is_number().then(|| *number != Value::Int(0)),
    }
}
