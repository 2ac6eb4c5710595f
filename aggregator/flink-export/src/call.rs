//! Translates calls of scalar functions, using their entries in the function table.

use streamgauge_common::expr::Expr;
use streamgauge_logical_plan::expression::{
    Flink, Invocation, LENGTH, Parameter, Returns, keyword_of,
};

use crate::expression::{Translator, Type, Typed, cast_target, text_of};
use crate::time::width_of;
use crate::{literal, regex};

/// The size limit for a translated call. Some repeat their arguments, so nesting multiplies it.
const CALL_BYTES_MAX: usize = 1 << 20;

impl Translator<'_> {
    /// Translates a call that does not return a time. `times` has its time arguments as TIMESTAMPs.
    pub fn scalar(
        &mut self,
        call: &Invocation,
        times: &[String],
        wanted: Type,
    ) -> Result<Typed, String> {
        let (sql, common) = self.spelled(call, times, wanted)?;
        let found = match call.function.returns {
            Returns::Number if call.time_argument().is_some() => Type::Decimal,
            Returns::Alike | Returns::Number => common,
            Returns::Boolean => Type::Boolean,
            Returns::Integer => Type::Whole,
            Returns::Double => Type::Double,
            Returns::Bytes => Type::Bytes,
            Returns::Array => Type::List,
            Returns::Map => Type::Map,
            Returns::Text
            | Returns::Timestamp
            | Returns::Date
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
    pub fn spelled(
        &mut self,
        call: &Invocation,
        times: &[String],
        wanted: Type,
    ) -> Result<Typed, String> {
        let function = call.function;
        let refusal = || format!("the function {} is not exported", function.name());
        if let Flink::Unsupported = function.flink {
            return Err(refusal());
        }
        if let ([array], true) = (&call.arguments[..], *function == LENGTH) {
            let (sql, found) = self.typed(array, Type::Unknown)?;
            match found {
                Type::Text => return Ok((format!("CHAR_LENGTH({sql})"), wanted)),
                _ if found.is_array() => return Ok((format!("CARDINALITY({sql})"), wanted)),
                _ => {}
            }
        }
        if let Flink::OfArguments = function.flink {
            let sql = match (function.name(), &call.arguments[..]) {
                ("compare_any", [value, operator, array]) => {
                    self.compare_any(value, text_of(operator)?, array)?
                }
                ("regexp_replace", [text, pattern, new, flags]) => {
                    self.replace_with_groups(text, text_of(pattern)?, new, text_of(flags)?)?
                }
                ("regexp_split_to_array", [text, pattern]) => {
                    self.split_at_matches(text, text_of(pattern)?)?
                }
                _ => return Err(refusal()),
            };
            within_bound(call, &sql)?;
            return Ok((sql, wanted));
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
        let mut times = times.iter().cloned();
        for (parameter, argument) in arguments() {
            all.push(match in_common(parameter) {
                Some(_) => alike.next().unwrap_or_default(),
                None if parameter == Parameter::Time => times.next().unwrap_or_default(),
                None => self.argument(parameter, argument)?,
            });
        }
        // Reject this unit, since Flink computes the difference only in whole seconds.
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
            Flink::Computed(spell) => {
                spell(&all).ok_or_else(|| refusal() + " with these arguments")?
            }
            Flink::OfTimes | Flink::OfArguments | Flink::Unsupported => return Err(refusal()),
        };
        within_bound(call, &sql)?;
        Ok((sql, common))
    }

    pub fn argument(&mut self, parameter: Parameter, expr: &Expr) -> Result<String, String> {
        use Parameter::*;
        let is_number_literal = matches!(expr, Expr::Literal(..)) && text_of(expr).is_err();
        let parsed_array = |text| format!("JSON_QUERY({text}, '$' RETURNING ARRAY<STRING>)");
        Ok(match parameter {
            Alike | Ordered | Number | Divisor | Serialized => self.sql(expr, Type::Unknown)?,
            Condition => self.sql(expr, Type::Boolean)?,
            Text | Subnet => self.sql(expr, Type::Text)?,
            Zone | LiteralZone => self.zone(expr)?,
            Bytes => self.sql(expr, Type::Bytes)?,
            AsText | Element => as_string(self.typed(expr, Type::Unknown)?),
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
            OutputFormat if has_zone(text_of(expr)?) => {
                return Err(format!("the format {expr} is not exported: it has a zone"));
            }
            JsonPath | OutputFormat | InputFormat | PrintfFormat => literal(text_of(expr)?),
            Choice(_) if !is_number_literal => literal(&text_of(expr)?.to_uppercase()),
            Choice(_) => expr.to_string(),
            Unit | Part => keyword_of(&expr.to_string()),
            Width => {
                let width = width_of(expr);
                match width.fixed_ms() {
                    None => format!("{} MONTH", width.months),
                    Some(width_ms) if width_ms % 1000 == 0 => format!("{} SECOND", width_ms / 1000),
                    Some(width_ms) => format!("{width_ms} MILLISECOND"),
                }
            }
        })
    }
}

pub(crate) fn as_string((sql, found): Typed) -> String {
    match found {
        Type::Text => sql,
        _ => format!("CAST({sql} AS STRING)"),
    }
}

pub(crate) fn within_bound(call: &Invocation, sql: &str) -> Result<(), String> {
    within_bytes(call.function.name(), sql)
}

pub(crate) fn within_bytes(function: &str, sql: &str) -> Result<(), String> {
    match sql.len() > CALL_BYTES_MAX {
        true => Err(format!(
            "the function {function} is not exported when it is nested so deeply"
        )),
        false => Ok(()),
    }
}

/// True if Flink parses times with `format` as a job does. False for a strftime pattern, for one
/// with a zone, which Flink ignores, and for one without a year, where Flink assumes 1970.
fn reads_alike(format: &str) -> bool {
    has_letter(format, &['y', 'u', 'Y']) && !format.contains('%') && !has_zone(format)
}

fn has_zone(format: &str) -> bool {
    has_letter(format, &['X', 'x', 'Z', 'z', 'O', 'V'])
}

fn has_letter(format: &str, letters: &[char]) -> bool {
    let mut unquoted = format.split('\'').step_by(2);
    unquoted.any(|part| part.contains(letters))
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
