//! Arguments that must be literals, and are read once, when the expression is compiled.

use std::cell::Cell;

use regex::Regex;
use sqlparser::ast::{self, Expr};

use super::calendar::{TimePart, TimeUnit, find_zone};
use super::json_path::JsonPath;
use super::printf::PrintfFormat;
use super::table::read_subnet;
use super::time_format::TimeFormat;
use super::{Parameter, TimeForm};
use crate::query::expression::compile::string_literal;
use crate::types::declared::DeclaredType;
use crate::types::regexp::RegexBudget;
use crate::types::timestamp::TimeReading;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Constant {
    Pattern(Regexp),
    JsonPath(JsonPath),
    OutputFormat(TimeFormat),
    InputFormat(TimeReading),
    PrintfFormat(PrintfFormat),
    Unit(TimeUnit),
    Part(TimePart),
    Choice(&'static str),
    /// The clause `ABSENT ON NULL` (true) or `NULL ON NULL`.
    AbsentOnNull(bool),
    /// The target of a conversion that the compiler has added.
    TimeForm(TimeForm),
    /// The source of such a conversion.
    Type(DeclaredType),
}

impl Constant {
    /// Reads the argument of a parameter that must be a literal. `None` for other parameters.
    pub fn read(parameter: Parameter, argument: &Expr) -> Result<Option<Constant>, String> {
        let literal = || {
            let text = string_literal(argument);
            text.ok_or_else(|| format!("'{argument}' must be a string literal"))
        };
        Ok(Some(match parameter {
            Parameter::Pattern => Constant::Pattern(Regexp::new(literal()?)?),
            Parameter::JsonPath => Constant::JsonPath(JsonPath::parse(literal()?)?),
            Parameter::OutputFormat => Constant::OutputFormat(TimeFormat::parse(literal()?)?),
            Parameter::InputFormat => Constant::InputFormat(read_input_format(literal()?)?),
            Parameter::PrintfFormat => Constant::PrintfFormat(PrintfFormat::parse(literal()?)?),
            Parameter::Unit => Constant::Unit(TimeUnit::parse(&argument.to_string())?),
            Parameter::Part => Constant::Part(TimePart::parse(&argument.to_string())?),
            Parameter::Choice(choices) => Constant::Choice(choose(choices, argument)?),
            // A zone may also come from the record, so a literal is only checked.
            Parameter::Zone => {
                return match string_literal(argument) {
                    Some(name) if find_zone(name).is_none() => Err(format!(
                        "'{name}' is no time zone; write a name such as 'Europe/Paris', or an \
                         offset such as 'GMT-08:00'"
                    )),
                    _ => Ok(None),
                };
            }
            Parameter::Subnet => {
                return match string_literal(argument) {
                    Some(text) if read_subnet(text).is_none() => Err(format!(
                        "'{text}' is no subnet; write one such as '10.0.0.0/8' or '2001:db8::/32'"
                    )),
                    _ => Ok(None),
                };
            }
            _ => return Ok(None),
        }))
    }

    /// True if brokers below metadata.version 31 refuse it even in a function that they know.
    pub fn is_newer(&self) -> bool {
        match self {
            Constant::OutputFormat(format) => format.is_newer(),
            Constant::Unit(unit) => *unit == TimeUnit::Milliseconds(1),
            _ => false,
        }
    }

    pub(super) fn pattern(&self) -> Option<&Regex> {
        match self {
            Constant::Pattern(Regexp(regex)) => Some(regex),
            _ => None,
        }
    }

    pub(super) fn json_path(&self) -> Option<&JsonPath> {
        match self {
            Constant::JsonPath(path) => Some(path),
            _ => None,
        }
    }

    pub(super) fn output_format(&self) -> Option<&TimeFormat> {
        match self {
            Constant::OutputFormat(format) => Some(format),
            _ => None,
        }
    }

    pub(super) fn input_format(&self) -> Option<&TimeReading> {
        match self {
            Constant::InputFormat(format) => Some(format),
            _ => None,
        }
    }

    pub(super) fn printf_format(&self) -> Option<&PrintfFormat> {
        match self {
            Constant::PrintfFormat(format) => Some(format),
            _ => None,
        }
    }

    pub(super) fn unit(&self) -> Option<TimeUnit> {
        match self {
            Constant::Unit(unit) => Some(*unit),
            _ => None,
        }
    }

    pub(super) fn part(&self) -> Option<TimePart> {
        match self {
            Constant::Part(part) => Some(*part),
            _ => None,
        }
    }

    pub(super) fn choice(&self) -> Option<&'static str> {
        match self {
            Constant::Choice(choice) => Some(choice),
            _ => None,
        }
    }
}

fn read_input_format(format: &str) -> Result<TimeReading, String> {
    let reading = TimeReading::new(None, Some(format), None);
    reading.map_err(|reason| format!("the format {reason}"))
}

fn choose(choices: &[&'static str], argument: &Expr) -> Result<&'static str, String> {
    let written = match argument {
        Expr::Value(literal) => match &literal.value {
            ast::Value::SingleQuotedString(text) | ast::Value::Number(text, _) => text.as_str(),
            _ => "",
        },
        _ => "",
    };
    let mut known = choices.iter().copied();
    let found = known.find(|choice| choice.eq_ignore_ascii_case(written));
    found.ok_or_else(|| {
        format!(
            "{argument} must be one of the literals {}",
            choices.join(", ")
        )
    })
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
        SharedRegexBudget::compile(pattern).map(Regexp)
    }
}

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

    /// Compiles a pattern, and charges it to the thread's budget if there is one.
    pub(crate) fn compile(pattern: &str) -> Result<Regex, String> {
        let shared = REGEX_BUDGET.get();
        let mut budget = shared.unwrap_or(RegexBudget::for_declaration());
        let regex = budget.compile(pattern);
        REGEX_BUDGET.set(shared.and(Some(budget)));
        regex
    }
}

impl Drop for SharedRegexBudget {
    fn drop(&mut self) {
        REGEX_BUDGET.set(self.outer);
    }
}
