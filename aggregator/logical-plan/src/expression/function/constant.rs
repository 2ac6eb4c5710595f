//! Arguments that must be literals, and are read once, when the expression is compiled.

use jiff::tz::TimeZone;
use streamgauge_common::compilation::Compilation;
use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::Expr;
use streamgauge_common::regexp::Regex;
use streamgauge_common::timestamp::TimeReading;
use streamgauge_common::timestamp::interval::Interval;

use super::calendar::{TimePart, TimeUnit, find_zone};
use super::json_path::JsonPath;
use super::printf::PrintfFormat;
use super::table::{Subnets, read_subnet};
use super::time_format::TimeFormat;
use super::{Parameter, TimeForm};
use crate::expression::CastTarget;
use crate::expression::dialect::interval_of;

#[derive(Clone, Debug, PartialEq)]
pub enum Constant {
    Pattern(Regex),
    JsonPath(JsonPath),
    OutputFormat(TimeFormat),
    InputFormat(TimeReading),
    PrintfFormat(PrintfFormat),
    Unit(TimeUnit),
    Part(TimePart),
    Choice(&'static str),
    /// The clause `ABSENT ON NULL` (true) or `NULL ON NULL`.
    AbsentOnNull(bool),
    /// The target form of a time conversion that the compiler has added.
    TimeForm(TimeForm),
    /// The source or target type of a conversion that the compiler has added.
    Type(DeclaredType),
    /// For each operand of `||`, the type by which to format it as text. `None` formats it as JSON.
    TextTypes([Option<DeclaredType>; 2]),
    /// For an array cast: the innermost element type, the nesting depth, and whether a failure
    /// gives NULL.
    Elements(CastTarget, usize, bool),
    Width(Interval),
    /// The literal subnets of `ip_in_subnet`, which replace all arguments after the first.
    Subnets(Subnets),
    /// The time zone in which the call is evaluated.
    Zone(TimeZone),
    /// The result is a wall-clock time if the argument is one.
    KeepsWallClock,
    /// The result is always a wall-clock time.
    GivesWallClock,
}

impl Constant {
    /// Reads the argument of a parameter that must be a literal. `None` for other parameters.
    pub fn read(
        parameter: Parameter,
        argument: &Expr,
        compilation: &mut Compilation,
    ) -> Result<Option<Constant>, String> {
        let literal = || {
            let text = argument.as_text();
            text.ok_or_else(|| format!("'{argument}' must be a string literal"))
        };
        Ok(Some(match parameter {
            Parameter::Pattern => Constant::Pattern(compilation.regex(literal()?)?),
            Parameter::JsonPath => Constant::JsonPath(JsonPath::parse(literal()?)?),
            Parameter::OutputFormat => Constant::OutputFormat(TimeFormat::parse(literal()?)?),
            Parameter::InputFormat => Constant::InputFormat(read_input_format(literal()?)?),
            Parameter::PrintfFormat => Constant::PrintfFormat(PrintfFormat::parse(literal()?)?),
            Parameter::Unit => Constant::Unit(TimeUnit::parse(&argument.to_string())?),
            Parameter::Part => Constant::Part(TimePart::parse(&argument.to_string())?),
            Parameter::Choice(choices) => Constant::Choice(choose(choices, argument)?),
            Parameter::LiteralZone => Constant::Zone(read_zone(literal()?)?),
            Parameter::Width => Constant::Width(read_width(argument)?),
            // Only validate a literal zone. It does not become a constant, since this argument may
            // also come from the record.
            Parameter::Zone => {
                return match argument.as_text() {
                    Some(name) => read_zone(name).map(|_| None),
                    None => Ok(None),
                };
            }
            Parameter::Subnet => {
                return match argument.as_text() {
                    Some(text) if read_subnet(text).is_none() => Err(format!(
                        "'{text}' is not a subnet; help: write one such as '10.0.0.0/8' or \
                         '2001:db8::/32'"
                    )),
                    _ => Ok(None),
                };
            }
            _ => return Ok(None),
        }))
    }

    pub fn pattern(&self) -> Option<&Regex> {
        match self {
            Constant::Pattern(regex) => Some(regex),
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

    pub fn unit(&self) -> Option<TimeUnit> {
        match self {
            Constant::Unit(unit) => Some(*unit),
            _ => None,
        }
    }

    pub fn part(&self) -> Option<TimePart> {
        match self {
            Constant::Part(part) => Some(*part),
            _ => None,
        }
    }

    pub fn width(&self) -> Option<Interval> {
        match self {
            Constant::Width(width) => Some(*width),
            _ => None,
        }
    }

    pub fn choice(&self) -> Option<&'static str> {
        match self {
            Constant::Choice(choice) => Some(choice),
            _ => None,
        }
    }
}

fn read_zone(name: &str) -> Result<TimeZone, String> {
    find_zone(name).ok_or_else(|| {
        format!(
            "'{name}' is not a time zone; help: write a name such as 'Europe/Paris', or an offset \
             such as 'GMT-08:00'"
        )
    })
}

fn read_width(argument: &Expr) -> Result<Interval, String> {
    let is_valid = |width: &Interval| match width.fixed_ms() {
        Some(width_ms) => width_ms > 0,
        None => width.months > 0 && width.days == 0 && width.milliseconds == 0,
    };
    let width = interval_of(argument).or_else(|| Interval::parse(argument.as_text()?));
    width.filter(is_valid).ok_or_else(|| {
        format!(
            "{argument} is not a bucket width; help: write a positive interval such as INTERVAL \
             '5' MINUTE, and do not mix months with other units"
        )
    })
}

fn read_input_format(format: &str) -> Result<TimeReading, String> {
    let reading = TimeReading::new(None, Some(format), None);
    reading.map_err(|reason| format!("the format {reason}"))
}

fn choose(choices: &[&'static str], argument: &Expr) -> Result<&'static str, String> {
    let written = argument
        .as_text()
        .or(argument.as_number())
        .unwrap_or_default();
    let mut known = choices.iter().copied();
    let found = known.find(|choice| choice.eq_ignore_ascii_case(written));
    found.ok_or_else(|| {
        format!(
            "{argument} must be one of the literals {}",
            choices.join(", ")
        )
    })
}
