//! Functions with a constant argument that is read once, when the expression is compiled.

use regex::{Regex, RegexBuilder};

use super::Function;
use super::json::JsonPath;
use super::time::{TimeFormat, TimeUnit};
use crate::query::expression::EvaluationError;
use crate::types::value::Value;

/// The most memory of a compiled regular expression.
const REGEX_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Prepared {
    RegexpExtract(Regexp),
    RegexpLike(Regexp),
    JsonValue(JsonPath),
    /// Gives an object or a list.
    JsonQuery(JsonPath),
    /// Gives a list, and NULL for an object.
    JsonList(JsonPath),
    DateFormat(TimeFormat),
    TimestampDiff(TimeUnit),
}

#[derive(Clone, Debug)]
pub(crate) struct Regexp(Regex);

impl PartialEq for Regexp {
    fn eq(&self, other: &Regexp) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl Regexp {
    fn new(pattern: &str) -> Result<Regexp, String> {
        let built = RegexBuilder::new(pattern)
            .size_limit(REGEX_BYTES_MAX)
            .build();
        let regex = built.map_err(|error| {
            // The lines before the last one draw the place.
            let error = error.to_string();
            let reason = error
                .lines()
                .last()
                .unwrap_or_default()
                .trim_start_matches("error: ");
            format!("the regular expression cannot be used: {reason}")
        })?;
        Ok(Regexp(regex))
    }
}

impl Prepared {
    pub(crate) fn regexp_extract(pattern: &str) -> Result<Prepared, String> {
        Regexp::new(pattern).map(Prepared::RegexpExtract)
    }

    pub(crate) fn regexp_like(pattern: &str) -> Result<Prepared, String> {
        Regexp::new(pattern).map(Prepared::RegexpLike)
    }

    pub(crate) fn json_value(path: &str) -> Result<Prepared, String> {
        JsonPath::parse(path).map(Prepared::JsonValue)
    }

    pub(crate) fn json_query(path: &str) -> Result<Prepared, String> {
        JsonPath::parse(path).map(Prepared::JsonQuery)
    }

    pub(crate) fn date_format(format: &str) -> Result<Prepared, String> {
        TimeFormat::parse(format).map(Prepared::DateFormat)
    }

    pub(crate) fn timestamp_diff(unit: &str) -> Result<Prepared, String> {
        TimeUnit::parse(unit).map(Prepared::TimestampDiff)
    }

    /// Applies the function to its other arguments. A second one that was not given is 0.
    pub(crate) fn apply(
        &self,
        first: &Value<'_>,
        second: &Value<'_>,
    ) -> Result<Value<'static>, EvaluationError> {
        if first.is_null() || second.is_null() {
            return Ok(Value::Null);
        }
        Ok(match self {
            Prepared::RegexpExtract(Regexp(regex)) => {
                let text = Function::RegexpExtract.text(first)?;
                let group = usize::try_from(Function::RegexpExtract.whole(second)?).ok();
                let found = group.and_then(|group| regex.captures(text)?.get(group));
                found.map_or(Value::Null, |found| {
                    Value::String(found.as_str().to_owned().into())
                })
            }
            Prepared::RegexpLike(Regexp(regex)) => {
                Value::Bool(regex.is_match(Function::RegexpLike.text(first)?))
            }
            Prepared::JsonValue(path) => path.scalar(first),
            Prepared::JsonQuery(path) => path.nested(first),
            Prepared::JsonList(path) => match path.nested(first) {
                list @ Value::List(_) => list,
                _ => Value::Null,
            },
            Prepared::DateFormat(format) => {
                Value::String(format.write(Function::DateFormat.time(first)?).into())
            }
            Prepared::TimestampDiff(unit) => {
                let function = Function::TimestampDiff;
                Value::Int(unit.between(function.time(first)?, function.time(second)?))
            }
        })
    }
}
