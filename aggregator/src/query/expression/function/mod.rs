//! The scalar functions: names, arity and what they do.

mod double;
mod json;
mod prepared;
mod time;

use std::borrow::Cow;
use std::ops::RangeInclusive;

use sha2::{Digest, Sha256};

use super::{EvaluationError, StaticType};
use crate::types::decimal::Decimal;
use crate::types::value::Value;
use double::OfDoubles;
pub(crate) use prepared::{Prepared, SharedRegexBudget};
use time::TimePart;

/// The length up to which REPLACE may make a text grow. Nested calls would multiply it.
const REPLACED_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Function {
    Coalesce,
    NullIf,
    If,
    Lower,
    Upper,
    /// SHA-256 of the value as text, in hexadecimal digits.
    Hash,
    Length,
    Substring,
    Trim,
    Concat,
    Abs,
    Round,
    Truncate,
    Floor,
    Ceil,
    Mod,
    Greatest,
    Least,
    Replace,
    SplitIndex,
    RegexpExtract,
    RegexpLike,
    JsonValue,
    JsonQuery,
    Cardinality,
    DateFormat,
    TimestampDiff,
    Double(OfDoubles),
    Part(TimePart),
}

/// Name, function, minimum and maximum number of arguments.
const FUNCTIONS: &[(&str, Function, usize, usize)] = &[
    ("coalesce", Function::Coalesce, 1, 64),
    ("nullif", Function::NullIf, 2, 2),
    ("if", Function::If, 3, 3),
    ("lower", Function::Lower, 1, 1),
    ("upper", Function::Upper, 1, 1),
    ("hash", Function::Hash, 1, 1),
    ("sha256", Function::Hash, 1, 1),
    ("length", Function::Length, 1, 1),
    ("char_length", Function::Length, 1, 1),
    ("character_length", Function::Length, 1, 1),
    ("substring", Function::Substring, 2, 3),
    ("substr", Function::Substring, 2, 3),
    ("trim", Function::Trim, 1, 1),
    ("concat", Function::Concat, 1, 64),
    ("abs", Function::Abs, 1, 1),
    ("round", Function::Round, 1, 2),
    ("truncate", Function::Truncate, 1, 2),
    ("floor", Function::Floor, 1, 1),
    ("ceil", Function::Ceil, 1, 1),
    ("ceiling", Function::Ceil, 1, 1),
    ("mod", Function::Mod, 2, 2),
    ("greatest", Function::Greatest, 1, 64),
    ("least", Function::Least, 1, 64),
    ("replace", Function::Replace, 3, 3),
    ("split_index", Function::SplitIndex, 3, 3),
    ("regexp_extract", Function::RegexpExtract, 2, 3),
    ("regexp_like", Function::RegexpLike, 2, 2),
    ("json_value", Function::JsonValue, 2, 2),
    ("json_query", Function::JsonQuery, 2, 2),
    ("cardinality", Function::Cardinality, 1, 1),
    ("date_format", Function::DateFormat, 2, 2),
    ("timestampdiff", Function::TimestampDiff, 3, 3),
    ("sqrt", Function::Double(OfDoubles::Sqrt), 1, 1),
    ("power", Function::Double(OfDoubles::Power), 2, 2),
    ("exp", Function::Double(OfDoubles::Exp), 1, 1),
    ("ln", Function::Double(OfDoubles::Ln), 1, 1),
    ("sin", Function::Double(OfDoubles::Sin), 1, 1),
    ("cos", Function::Double(OfDoubles::Cos), 1, 1),
    ("asin", Function::Double(OfDoubles::Asin), 1, 1),
    ("acos", Function::Double(OfDoubles::Acos), 1, 1),
    ("atan2", Function::Double(OfDoubles::Atan2), 2, 2),
    ("radians", Function::Double(OfDoubles::Radians), 1, 1),
    (
        "geo_distance",
        Function::Double(OfDoubles::GeoDistance),
        4,
        4,
    ),
    ("year", Function::Part(TimePart::Year), 1, 1),
    ("quarter", Function::Part(TimePart::Quarter), 1, 1),
    ("month", Function::Part(TimePart::Month), 1, 1),
    ("week", Function::Part(TimePart::Week), 1, 1),
    ("dayofyear", Function::Part(TimePart::DayOfYear), 1, 1),
    ("dayofmonth", Function::Part(TimePart::DayOfMonth), 1, 1),
    ("dayofweek", Function::Part(TimePart::DayOfWeek), 1, 1),
    ("hour", Function::Part(TimePart::Hour), 1, 1),
    ("minute", Function::Part(TimePart::Minute), 1, 1),
    ("second", Function::Part(TimePart::Second), 1, 1),
];

/// The name of a scalar or aggregate function, and the number of arguments that it accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signature {
    pub name: &'static str,
    pub arguments: RangeInclusive<usize>,
}

/// All scalar functions, including `header`, which compiles to a column of the record.
pub fn scalar_functions() -> impl Iterator<Item = Signature> {
    let table = FUNCTIONS
        .iter()
        .map(|&(name, _, min, max)| (name, min..=max));
    let all = table.chain([("header", 1..=1)]);
    all.map(|(name, arguments)| Signature { name, arguments })
}

impl Function {
    pub(crate) fn find(name: &str) -> Option<(Function, usize, usize)> {
        let lower = name.to_ascii_lowercase();
        FUNCTIONS
            .iter()
            .find(|(known, ..)| *known == lower)
            .map(|(_, function, least, most)| (*function, *least, *most))
    }

    /// See [`super::Expression::needs_level_31`].
    pub(crate) fn needs_level_31(self) -> bool {
        self.looks_into_json() || matches!(self, Function::If | Function::RegexpLike)
    }

    /// True if the first argument may be an object or a list.
    pub(crate) fn looks_into_json(self) -> bool {
        matches!(
            self,
            Function::JsonValue | Function::JsonQuery | Function::Cardinality
        )
    }

    /// True if the arguments that are not constants are times.
    pub(crate) fn takes_times(self) -> bool {
        matches!(
            self,
            Function::Part(_) | Function::DateFormat | Function::TimestampDiff
        )
    }

    /// The type of the result, and the type that the first argument must have.
    pub(crate) fn types(self) -> (StaticType, StaticType) {
        use StaticType::{Boolean, Number, String, Unknown};
        match self {
            Function::If => (Unknown, Boolean),
            Function::RegexpLike => (Boolean, String),
            // The text of `json_value` often spells a number, which later expressions may use.
            Function::JsonValue | Function::JsonQuery => (Unknown, Unknown),
            Function::Cardinality => (Number, Unknown),
            Function::Coalesce | Function::NullIf | Function::Greatest | Function::Least => {
                (Unknown, Unknown)
            }
            Function::Lower
            | Function::Upper
            | Function::Trim
            | Function::Substring
            | Function::Replace
            | Function::SplitIndex
            | Function::RegexpExtract => (String, String),
            Function::Concat | Function::Hash | Function::DateFormat => (String, Unknown),
            Function::Part(_) | Function::TimestampDiff => (Number, Unknown),
            Function::Length => (Number, String),
            _ => (Number, Number),
        }
    }

    /// The type that the argument at this position must have.
    pub(crate) fn argument_type(self, at: usize) -> StaticType {
        match (at, self) {
            (0, _) => self.types().1,
            (_, Function::Replace) | (1, Function::SplitIndex) => StaticType::String,
            (2, Function::SplitIndex | Function::RegexpExtract)
            | (_, Function::Substring | Function::Round | Function::Truncate)
            | (_, Function::Mod | Function::Double(_)) => StaticType::Number,
            _ => StaticType::Unknown,
        }
    }

    /// Applies the function to evaluated arguments. COALESCE is evaluated elsewhere, because it is
    /// lazy, and so is CONCAT, which shares its bound with `||`. If an argument is NULL so is the
    /// result, except for NULLIF.
    pub(crate) fn apply<'r>(self, arguments: Vec<Value<'r>>) -> Result<Value<'r>, EvaluationError> {
        if self != Function::NullIf && arguments.iter().any(Value::is_null) {
            return Ok(Value::Null);
        }
        let mut arguments = arguments.into_iter();
        let mut next = || arguments.next().unwrap_or(Value::Null);
        let first = next();
        match self {
            Function::Coalesce | Function::Concat => Ok(first),
            Function::NullIf => {
                let second = next();
                let equal =
                    !first.is_null() && !second.is_null() && self.compare(&first, &second)?.is_eq();
                Ok(if equal { Value::Null } else { first })
            }
            Function::Lower => Ok(Value::String(Cow::Owned(self.text(&first)?.to_lowercase()))),
            Function::Upper => Ok(Value::String(Cow::Owned(self.text(&first)?.to_uppercase()))),
            Function::Length => Ok(Value::Int(self.text(&first)?.chars().count() as i64)),
            Function::Trim => Ok(Value::String(Cow::Owned(
                self.text(&first)?.trim_matches(' ').to_owned(),
            ))),
            Function::Substring => {
                let from = self.whole(&next())?;
                let length = arguments
                    .next()
                    .map(|value| self.whole(&value))
                    .transpose()?;
                if length.is_some_and(|length| length < 0) {
                    return Err(self.error("the length is negative"));
                }
                // Positions below 1 still count towards the length, as in standard SQL.
                let end = length.map_or(i64::MAX, |length| from.saturating_add(length));
                let skip = from.max(1) - 1;
                let take = end.saturating_sub(from.max(1)).max(0);
                let text = self
                    .text(&first)?
                    .chars()
                    .skip(to_usize(skip))
                    .take(to_usize(take))
                    .collect::<String>();
                Ok(Value::String(Cow::Owned(text)))
            }
            Function::Hash => {
                let mut text = String::new();
                append_text(&first, &mut text);
                let halves = Sha256::digest(text)
                    .into_iter()
                    .flat_map(|byte| [byte >> 4, byte & 15]);
                let digits = halves.filter_map(|half| char::from_digit(half.into(), 16));
                Ok(Value::String(Cow::Owned(digits.collect())))
            }
            Function::Abs => self.numeric(first, Decimal::abs, f64::abs),
            Function::Floor => self.numeric(first, Decimal::floor, f64::floor),
            Function::Ceil => self.numeric(first, Decimal::ceil, f64::ceil),
            Function::Round | Function::Truncate => {
                let digits = arguments.next().map_or(Ok(0), |value| self.whole(&value))?;
                let digits = u32::try_from(digits)
                    .map_err(|_| self.error("the number of digits is negative"))?;
                let power = 10f64.powi(digits.min(300) as i32);
                if self == Function::Round {
                    self.numeric(
                        first,
                        |value| value.round(digits),
                        |value| (value * power).round() / power,
                    )
                } else {
                    self.numeric(
                        first,
                        |value| value.truncate(digits),
                        |value| (value * power).trunc() / power,
                    )
                }
            }
            Function::Mod => {
                let divisor = next();
                super::compute::arithmetic(super::Arithmetic::Modulo, &first, &divisor)
            }
            Function::Greatest | Function::Least => {
                let mut best = first;
                for mut value in arguments {
                    let order = self.compare(&value, &best)?;
                    if value.is_number() != best.is_number() {
                        // A text that was compared as a number is that number from here on.
                        value = value.to_number().unwrap_or(value);
                        best = best.to_number().unwrap_or(best);
                    }
                    if (self == Function::Greatest && order.is_gt())
                        || (self == Function::Least && order.is_lt())
                    {
                        best = value;
                    }
                }
                Ok(best)
            }
            Function::Replace => {
                self.replace(self.text(&first)?, self.text(&next())?, self.text(&next())?)
            }
            Function::SplitIndex => {
                let part = split_index(
                    self.text(&first)?,
                    self.text(&next())?,
                    self.whole(&next())?,
                );
                Ok(part.map_or(Value::Null, |part| Value::String(part.to_owned().into())))
            }
            Function::Part(part) => Ok(Value::Int(part.of(self.time(&first)?))),
            Function::Double(function) => {
                let mut numbers = [0.0; 4];
                for (number, value) in numbers.iter_mut().zip([first].into_iter().chain(arguments))
                {
                    *number = self.number(&value)?.to_f64().unwrap_or(f64::NAN);
                }
                let result = function.apply(numbers);
                result
                    .map(Value::Double)
                    .map_err(|reason| self.error(reason))
            }
            Function::Cardinality => match json::cardinality(&first) {
                Some(count) => Ok(Value::Int(count as i64)),
                None => Err(self.wrong_type(&first, "an array")),
            },
            // The compiler makes a CASE of `if`, and a `Prepared` of the others.
            Function::If
            | Function::RegexpExtract
            | Function::RegexpLike
            | Function::JsonValue
            | Function::JsonQuery
            | Function::DateFormat
            | Function::TimestampDiff => Err(self.error("needs a constant argument")),
        }
    }

    fn replace(self, text: &str, old: &str, new: &str) -> Result<Value<'static>, EvaluationError> {
        let growth = match new.len().saturating_sub(old.len()) {
            0 => 0,
            each => each.saturating_mul(text.matches(old).count()),
        };
        if growth > REPLACED_BYTES_MAX.saturating_sub(text.len()) {
            return Err(self.error("the result is longer than 1 MiB"));
        }
        Ok(Value::String(text.replace(old, new).into()))
    }

    fn time(self, value: &Value<'_>) -> Result<jiff::civil::DateTime, EvaluationError> {
        time::time_of(value)
            .ok_or_else(|| self.error("needs a time: ISO-8601 text, or milliseconds since 1970"))
    }

    fn numeric<'r>(
        self,
        value: Value<'r>,
        exact: impl Fn(Decimal) -> Decimal,
        double: impl Fn(f64) -> f64,
    ) -> Result<Value<'r>, EvaluationError> {
        match self.number(&value)? {
            Value::Double(value) => Ok(Value::Double(double(value))),
            other => {
                let decimal = other
                    .as_decimal()
                    .ok_or_else(|| self.wrong_type(&other, "a number"))?;
                Ok(Value::from_decimal(exact(decimal)))
            }
        }
    }

    fn number(self, value: &Value<'_>) -> Result<Value<'static>, EvaluationError> {
        value.to_number().ok_or_else(|| {
            let found = value.name_as_no_number();
            self.error(&format!("needs a number, got {found}"))
        })
    }

    fn text<'v>(self, value: &'v Value<'_>) -> Result<&'v str, EvaluationError> {
        match value {
            Value::String(text) => Ok(text),
            other => Err(self.wrong_type(other, "a string")),
        }
    }

    fn whole(self, value: &Value<'_>) -> Result<i64, EvaluationError> {
        value
            .to_number()
            .and_then(|number| number.as_decimal()?.to_i64())
            .ok_or_else(|| self.wrong_type(value, "a whole number"))
    }

    fn compare(
        self,
        left: &Value<'_>,
        right: &Value<'_>,
    ) -> Result<std::cmp::Ordering, EvaluationError> {
        left.compare_as_written(right)
            .ok_or_else(|| self.error(&super::evaluate::incomparable(left, right)))
    }

    fn wrong_type(self, value: &Value<'_>, wanted: &str) -> EvaluationError {
        self.error(&format!("needs {wanted}, got {}", value.type_name()))
    }

    fn error(self, reason: &str) -> EvaluationError {
        let name = FUNCTIONS
            .iter()
            .find(|(_, function, ..)| *function == self)
            .map_or("function", |(name, ..)| name);
        EvaluationError {
            subject: name.to_uppercase(),
            reason: reason.to_string(),
        }
    }
}

/// Appends a value as text: see [`Value::to_text`].
pub(crate) fn append_text(value: &Value<'_>, out: &mut String) {
    match value {
        Value::String(_) | Value::Timestamp(_) => out.push_str(&value.to_text()),
        other => other.write_json(out),
    }
}

/// As in Flink, an empty text has no parts, and an empty separator stands for white space.
fn split_index<'t>(text: &'t str, separator: &str, index: i64) -> Option<&'t str> {
    let index = usize::try_from(index).ok().filter(|_| !text.is_empty())?;
    match separator {
        "" => text.split(char::is_whitespace).nth(index),
        _ => text.split(separator).nth(index),
    }
}

fn to_usize(value: i64) -> usize {
    usize::try_from(value).unwrap_or(0)
}
