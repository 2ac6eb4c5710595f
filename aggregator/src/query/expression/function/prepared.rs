//! Functions with a constant argument that is read once, when the expression is compiled.

use std::cell::Cell;

use regex::Regex;

use super::Function;
use super::json::JsonPath;
use super::time::{TimeFormat, TimeUnit};
use crate::query::expression::EvaluationError;
use crate::types::regexp::RegexBudget;
use crate::types::value::Value;

thread_local! {
    /// The budget of the declaration being compiled. Its expressions share no other state.
    static REGEX_BUDGET: Cell<Option<RegexBudget>> = const { Cell::new(None) };
}

/// While this lives, the expressions that the thread compiles share one budget for their patterns.
pub(crate) struct SharedRegexBudget {
    outer: Option<RegexBudget>,
}

impl SharedRegexBudget {
    pub(crate) fn begin() -> SharedRegexBudget {
        let outer = REGEX_BUDGET.replace(Some(RegexBudget::for_declaration()));
        SharedRegexBudget { outer }
    }
}

impl Drop for SharedRegexBudget {
    fn drop(&mut self) {
        REGEX_BUDGET.set(self.outer);
    }
}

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
        let shared = REGEX_BUDGET.get();
        let mut budget = shared.unwrap_or(RegexBudget::for_declaration());
        let regex = budget.compile(pattern);
        REGEX_BUDGET.set(shared.and(Some(budget)));
        regex.map(Regexp)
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
