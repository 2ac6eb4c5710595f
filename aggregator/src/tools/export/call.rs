//! Translates the calls of scalar functions by their entries in the table.
//!
//! An export has times as texts, as results do. A function over times gets each as a TIMESTAMP in
//! UTC, and a time that it returns becomes text again.

use sqlparser::ast::Expr;

use super::expression::{Scope, Translator, Type, Typed, cast_target, text_of};
use super::input::{EventTime, time_of_number};
use super::{literal, regex};
use crate::query::expression::{Flink, Invocation, Parameter, Returns, time_literal};
use crate::types::timestamp::{PLAUSIBLE_MS, Unit, timestamp_text};

impl Translator<'_> {
    pub fn scalar(&mut self, call: &Invocation, wanted: Type) -> Result<Typed, String> {
        let (sql, common) = self.spelled(call, wanted)?;
        let found = match call.function.returns {
            Returns::Timestamp => return Ok(self.time_text(&sql)),
            Returns::Date => return Ok((format!("CAST({sql} AS STRING)"), Type::Text)),
            Returns::Alike | Returns::Number => common,
            Returns::Boolean => Type::Boolean,
            Returns::Integer => Type::Whole,
            Returns::Double => Type::Double,
            Returns::Bytes => Type::Bytes,
            Returns::Array => Type::List,
            Returns::Map => Type::Map,
            Returns::Text
            | Returns::TimeText
            | Returns::Scalar
            | Returns::Element
            | Returns::JsonText
            | Returns::Json => Type::Text,
        };
        Ok(match call.returning.as_ref().map(cast_target) {
            None | Some((_, Type::Text)) => (sql, found),
            Some((target, found)) => (format!("CAST({sql} AS {target})"), found),
        })
    }

    /// The call in Flink's SQL, and the common type of the arguments that may become its result.
    fn spelled(&mut self, call: &Invocation, wanted: Type) -> Result<Typed, String> {
        let function = call.function;
        let refusal = || format!("the function {} is not exported", function.name());
        if let Flink::Unsupported = function.flink {
            return Err(refusal());
        }
        let arguments = || function.parameters().zip(&call.arguments);
        let in_common = |parameter| match parameter {
            Parameter::Alike => Some(wanted),
            Parameter::Ordered => Some(wanted.max(Type::Ordered)),
            Parameter::Number | Parameter::Divisor => Some(Type::Decimal),
            _ => None,
        };
        let alike = arguments().filter(|(parameter, _)| in_common(*parameter).is_some());
        let alike: Vec<&Expr> = alike.map(|(_, argument)| argument).collect();
        let of_alike = arguments().find_map(|(parameter, _)| in_common(parameter));
        let (alike, common) = self.alike(&alike, of_alike.unwrap_or(wanted))?;
        let (mut alike, mut all) = (alike.into_iter(), Vec::new());
        for (parameter, argument) in arguments() {
            all.push(match in_common(parameter) {
                Some(_) => alike.next().unwrap_or_default(),
                None => self.argument(parameter, argument)?,
            });
        }
        if matches!(
            function.returns,
            Returns::Timestamp | Returns::Date | Returns::TimeText
        ) {
            self.require_utc()?;
        }
        // Flink computes such a difference in whole seconds.
        if function.name() == "timestampdiff" && all.first().is_some_and(|it| it == "MILLISECOND") {
            return Err("timestampdiff in MILLISECOND is not exported".to_owned());
        }
        let clause = call.on_null.as_ref();
        let clause = clause.map_or(String::new(), |clause| format!(" {clause}"));
        let called = |name: &str| format!("{name}({}{clause})", all.join(", "));
        let sql = match function.flink {
            Flink::SameName => called(&function.name().to_uppercase()),
            Flink::Named(name) => called(name),
            Flink::Template(template) => filled(template, &all),
            Flink::Joined(before, separators, after) => {
                let separators = [""].iter().chain(separators.iter().cycle());
                let parts = separators.zip(&all).flat_map(|(one, other)| [*one, other]);
                format!("{before}{}{clause}{after}", String::from_iter(parts))
            }
            Flink::Unsupported => return Err(refusal()),
        };
        Ok((sql, common))
    }

    fn argument(&mut self, parameter: Parameter, expr: &Expr) -> Result<String, String> {
        use Parameter::*;
        let is_number_literal = matches!(expr, Expr::Value(_)) && text_of(expr).is_err();
        let parsed_array = |text| format!("JSON_QUERY({text}, '$' RETURNING ARRAY<STRING>)");
        Ok(match parameter {
            Alike | Ordered | Number | Divisor | Serialized => self.sql(expr, Type::Unknown)?,
            Condition => self.sql(expr, Type::Boolean)?,
            Text | Zone | Subnet => self.sql(expr, Type::Text)?,
            Bytes => self.sql(expr, Type::Bytes)?,
            AsText | Element => match self.typed(expr, Type::Unknown)? {
                (sql, Type::Text) => sql,
                (sql, _) => format!("CAST({sql} AS STRING)"),
            },
            Integer | Long if is_number_literal => expr.to_string(),
            Integer => format!("CAST({} AS INT)", self.sql(expr, Type::Decimal)?),
            Long => format!("CAST({} AS BIGINT)", self.sql(expr, Type::Decimal)?),
            LongOrText => match self.typed(expr, Type::Unknown)? {
                (_, Type::Bytes) => return Err(format!("Flink SQL takes no bytes such as {expr}")),
                (sql, Type::Decimal | Type::Double) => format!("CAST({sql} AS BIGINT)"),
                (sql, _) => sql,
            },
            Subscript => match self.typed(expr, Type::Unknown)? {
                (sql, found) if found >= Type::Whole => format!("CAST({sql} AS INT)"),
                (sql, _) => sql,
            },
            Time => self.timestamp(expr)?,
            // Flink's JSON format reads an object or an array into a STRING column as its JSON.
            Json => match self.typed(expr, Type::Text)? {
                (_, Type::List | Type::Map | Type::Collection(_)) => {
                    return Err(format!(
                        "Flink SQL cannot read '{expr}' both as a collection and as JSON"
                    ));
                }
                (sql, _) => sql,
            },
            Collection | Array => match self.typed(expr, Type::List)? {
                (sql, Type::List | Type::Map) => sql,
                (sql, Type::Collection(_)) => format!("CAST({sql} AS ARRAY<STRING>)"),
                (text, _) => parsed_array(text),
            },
            Map => match self.typed(expr, Type::Map)? {
                (sql, Type::Map) => sql,
                _ => return Err(format!("Flink SQL cannot read '{expr}' as a map")),
            },
            Pattern => literal(&regex::for_java(text_of(expr)?)?),
            InputFormat if !reads_alike(text_of(expr)?) => {
                return Err(format!(
                    "the format {expr} is not exported: it has a % or a zone, or no year"
                ));
            }
            JsonPath | OutputFormat | InputFormat | PrintfFormat => literal(text_of(expr)?),
            Choice(_) if !is_number_literal => literal(&text_of(expr)?.to_uppercase()),
            Choice(_) | Unit | Part => expr.to_string().to_uppercase(),
        })
    }

    /// Translates a time into a TIMESTAMP in UTC.
    pub fn timestamp(&mut self, expr: &Expr) -> Result<String, String> {
        self.require_utc()?;
        let cast = |sql: &str| format!("CAST({sql} AS TIMESTAMP(3))");
        if let Some((_, time)) = time_literal(expr) {
            let text = timestamp_text(time).replace('T', " ").replace('Z', "");
            return Ok(format!("TIMESTAMP {}", literal(&text)));
        }
        if let Some(call) = call_of(expr).filter(|call| call.function.returns.is_time()) {
            let (sql, _) = self.spelled(&call, Type::Unknown)?;
            return Ok(match call.function.returns {
                Returns::Date => cast(&sql),
                _ => sql,
            });
        }
        let (sql, found) = self.typed(expr, Type::Unknown)?;
        if let Some(event_time) = self.event_time_of(&sql) {
            return Ok(cast(&event_time));
        }
        if let Some(unit) = self.time_numbers.get(&sql) {
            return Ok(cast(&time_of_number((sql, found), *unit)));
        }
        let mut units = self.inputs.iter().map(|input| match input.time {
            EventTime::Field(_, unit) => unit,
            _ => self.job.time.unit,
        });
        let is_name = matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_));
        // The job may read such a field in the unit of its time field.
        if is_name
            && self.scope != Scope::Result
            && units.any(|unit| unit.is_some_and(|unit| unit != Unit::Ms))
        {
            return Err(format!(
                "'{expr}' as a time is exported only with time.unit ms"
            ));
        }
        Ok(match found {
            Type::Whole | Type::Decimal | Type::Double if self.infers_unit(expr) => {
                cast(&format!("TO_TIMESTAMP_LTZ({}, 3)", in_milliseconds(&sql)))
            }
            Type::Whole | Type::Decimal | Type::Double => {
                cast(&format!("TO_TIMESTAMP_LTZ(CAST({sql} AS BIGINT), 3)"))
            }
            _ => format!(
                "TRY_{}",
                cast(&format!("REPLACE(REPLACE({sql}, 'T', ' '), 'Z', '')"))
            ),
        })
    }

    /// Flink's functions over times use the time zone of the session, which is that of the window.
    fn require_utc(&self) -> Result<(), String> {
        match self.time_zone {
            "UTC" => Ok(()),
            _ => Err("date and time functions are not exported with window.time_zone".to_owned()),
        }
    }
}

/// An epoch number in the unit that its size implies, as a BIGINT of milliseconds.
fn in_milliseconds(number: &str) -> String {
    let (from, to) = (PLAUSIBLE_MS.start / 1000, PLAUSIBLE_MS.end / 1000);
    let units = [
        (1, "* 1000"),
        (1_000_000, "/ 1000"),
        (1_000_000_000, "/ 1000000"),
    ];
    let branches = units.map(|(per_second, scaling)| {
        let (from, to) = (from * per_second, to * per_second);
        format!(
            "WHEN {number} >= {from} AND {number} < {to} THEN CAST({number} {scaling} AS BIGINT)"
        )
    });
    format!(
        "CASE {} ELSE CAST({number} AS BIGINT) END",
        branches.join(" ")
    )
}

/// True if the operands of a comparison must be compared as timestamps, because their texts would
/// differ in form.
pub(super) fn are_computed_times(operands: &[&Expr]) -> bool {
    let has_literal = operands.iter().any(|it| time_literal(it).is_some());
    let mut results = operands
        .iter()
        .filter_map(|it| Some(call_of(it)?.function.returns));
    results.any(|returns| returns.is_time() || (has_literal && returns == Returns::TimeText))
}

/// False for a pattern of strftime, for one with a zone, which Flink reads and then ignores, and
/// for one without a year, where Flink takes 1970.
fn reads_alike(format: &str) -> bool {
    let mut unquoted = format.split('\'').step_by(2);
    let has_year = unquoted.clone().any(|part| part.contains(['y', 'u', 'Y']));
    has_year
        && !format.contains('%')
        && !unquoted.any(|part| part.contains(['X', 'x', 'Z', 'z', 'O', 'V']))
}

fn call_of(expr: &Expr) -> Option<Invocation> {
    match expr {
        Expr::Nested(inner) => call_of(inner),
        _ => Invocation::of(expr).ok().flatten(),
    }
}

/// Replaces each `{n}` of a template. The arguments may contain braces themselves.
fn filled(template: &str, arguments: &[String]) -> String {
    let pieces = template.split(['{', '}']).enumerate();
    let pieces = pieces.map(
        |(at, piece)| match piece.parse().ok().filter(|_| at % 2 == 1) {
            Some::<usize>(index) => arguments.get(index).map_or("NULL", String::as_str),
            None => piece,
        },
    );
    pieces.collect()
}
