//! Finds the function that an expression calls. SQL gives many functions a syntax of their own,
//! such as `EXTRACT(HOUR FROM t)` or `t + INTERVAL '1' DAY`.

use sqlparser::ast::{
    self, AccessExpr, BinaryOperator, CastKind, CeilFloorKind, DataType, DateTimeField, Expr,
    FunctionArg, FunctionArgExpr, FunctionArgOperator, FunctionArgumentClause, FunctionArguments,
    JsonNullClause, Spanned, Subscript, TrimWhereField, UnaryOperator,
};

use super::calendar::{DAY_MS, TimeUnit, UNITS};
use super::pointers::NEEDS_END;
use super::{Function, Parameter, Returns, scalar_functions, similar, table};
use crate::query::expression::WINDOW_FUNCTIONS;
use crate::query::expression::aggregate_functions;
use crate::query::expression::compile::{
    CompileError, bare_name, check_clauses, escape_letter, is_aggregate, parse, refuse,
    string_literal,
};
use crate::query::expression::dialect::{
    WITH_TIME_ZONE, aggregate_synonyms, is_named, plain, synonym_names,
};
use crate::types::diagnostic::did_you_mean;
use crate::types::timestamp::interval;

/// The functions that read a clock or draw a random number.
const NOT_DETERMINISTIC: [&str; 10] = [
    "now",
    "today",
    "yesterday",
    "random",
    "proctime",
    "current_row_timestamp",
    "current_watermark",
    "rand",
    "rand_integer",
    "uuid",
];

/// A call, with its arguments in the order of the function's parameters and its defaults filled in.
pub(crate) struct Invocation {
    pub function: &'static Function,
    pub arguments: Vec<Expr>,
    /// The type after RETURNING, to which the result is cast.
    pub returning: Option<DataType>,
    pub on_null: Option<JsonNullClause>,
    /// The zone that `with_time_zone` has attached to an argument.
    pub zone: Option<Expr>,
}

type Found = Result<Option<Invocation>, CompileError>;

impl Invocation {
    /// `None` if the expression is no call of a scalar function.
    pub fn of(expr: &Expr) -> Found {
        let mut found = Invocation::as_written(expr)?;
        if let Some(Invocation {
            function,
            arguments,
            zone,
            ..
        }) = &mut found
        {
            for (at, argument) in arguments.iter_mut().enumerate() {
                if takes_zone(function, at)
                    && let Some([time, attached]) = with_time_zone(argument)
                {
                    (*argument, *zone) = (time, Some(attached));
                }
            }
        }
        Ok(found)
    }

    /// The first argument that is a time.
    pub fn time_argument(&self) -> Option<&Expr> {
        let mut all = self.function.parameters().zip(&self.arguments);
        all.find_map(|(parameter, argument)| (parameter == Parameter::Time).then_some(argument))
    }

    /// The arguments to which the time zone of a query applies.
    pub fn zoned_arguments(&self) -> impl Iterator<Item = &Expr> {
        let all = self.arguments.iter().enumerate();
        all.filter(move |(at, _)| takes_zone(self.function, *at))
            .map(|it| it.1)
    }

    fn as_written(expr: &Expr) -> Found {
        let named = |name, arguments: &[Option<&Expr>]| {
            let arguments = arguments.iter().flatten().copied().cloned();
            by_name(expr, name, arguments.collect()).map(Some)
        };
        match expr {
            Expr::Function(call)
                if bare_name(call).is_none() && !is_aggregate(&call.name.to_string()) =>
            {
                written_call(expr, call).map(Some)
            }
            Expr::Floor { expr: inner, field } | Expr::Ceil { expr: inner, field } => {
                let (name, rounding) = match expr {
                    Expr::Floor { .. } => ("floor", &table::FLOOR_TO),
                    _ => ("ceil", &table::CEIL_TO),
                };
                match field {
                    CeilFloorKind::Scale(_) => Ok(None),
                    CeilFloorKind::DateTimeField(DateTimeField::NoDateTime) => {
                        named(name, &[Some(inner)])
                    }
                    CeilFloorKind::DateTimeField(unit) => {
                        form(rounding, vec![*inner.clone(), keyword(unit)])
                    }
                }
            }
            Expr::Extract { field, expr, .. } => {
                named("extract", &[Some(&keyword(field)), Some(expr)])
            }
            Expr::Position { expr, r#in } => named("position", &[Some(expr), Some(r#in)]),
            Expr::AtTimeZone {
                timestamp,
                time_zone,
            } => form(
                &table::AT_TIME_ZONE,
                vec![*timestamp.clone(), *time_zone.clone()],
            ),
            Expr::Substring {
                expr,
                substring_from: Some(from),
                substring_for: length,
                ..
            } => named("substring", &[Some(expr), Some(from), length.as_deref()]),
            Expr::Overlay {
                expr,
                overlay_what: new,
                overlay_from: from,
                overlay_for: length,
            } => named(
                "overlay",
                &[Some(expr), Some(new), Some(from), length.as_deref()],
            ),
            Expr::Trim {
                expr,
                trim_where,
                trim_what,
                trim_characters: None,
            } => {
                let name = match (trim_where, trim_what) {
                    (None, None) => "trim",
                    (Some(TrimWhereField::Leading), _) => "ltrim",
                    (Some(TrimWhereField::Trailing), _) => "rtrim",
                    _ => "btrim",
                };
                named(name, &[Some(expr), trim_what.as_deref()])
            }
            Expr::SimilarTo {
                negated,
                expr,
                pattern,
                escape_char,
            } => similar_to(expr, *negated, pattern, escape_char.as_deref()),
            Expr::Array(array) if array.named => match array.elem.len() {
                0 => form(&table::EMPTY_ARRAY, Vec::new()),
                count if table::ARRAY.arity().contains(&count) => {
                    form(&table::ARRAY, array.elem.clone())
                }
                count => Err(wrong_count(expr, "ARRAY", table::ARRAY.arity(), count)),
            },
            Expr::Cast {
                kind,
                expr: inner,
                data_type,
                format: None,
                ..
            } => cast_to_time(expr, kind, inner, data_type),
            Expr::BinaryOp { left, op, right } => match bit_function(expr, left, op, right)? {
                Some(name) => named(name, &[Some(left), Some(right)]),
                None => interval_arithmetic(left, op, right),
            },
            Expr::UnaryOp {
                op: UnaryOperator::BitwiseNot,
                expr: inner,
            } => named("bitnot", &[Some(inner)]),
            Expr::CompoundFieldAccess { root, access_chain } => subscript(root, access_chain),
            _ => Ok(None),
        }
    }

    /// A call with all of its arguments.
    pub fn new(function: &'static Function, arguments: Vec<Expr>) -> Invocation {
        Invocation {
            function,
            arguments,
            returning: None,
            on_null: None,
            zone: None,
        }
    }
}

/// True for a time, and for the text or the number that a function with a format converts.
fn takes_zone(function: &Function, at: usize) -> bool {
    use Parameter::{InputFormat, OutputFormat, Time};
    let parameter = |at| function.parameters().nth(at);
    parameter(at) == Some(Time)
        || at == 0
            && (matches!(parameter(1), Some(InputFormat | OutputFormat))
                || function.name() == "epoch_ms")
}

/// The arguments, if this is a call of `with_time_zone`.
fn with_time_zone(expr: &Expr) -> Option<[Expr; 2]> {
    match expr {
        Expr::Function(call) if is_named(call, WITH_TIME_ZONE) => match plain(call)?[..] {
            [time, zone] => Some([time.clone(), zone.clone()]),
            _ => None,
        },
        _ => None,
    }
}

fn form(function: &'static Function, arguments: Vec<Expr>) -> Found {
    Ok(Some(Invocation::new(function, arguments)))
}

fn keyword(word: impl ToString) -> Expr {
    Expr::Identifier(word.to_string().as_str().into())
}

fn number(number: i64) -> Expr {
    Expr::value(ast::Value::Number(number.to_string(), false))
}

/// A string literal at the position of `at`.
fn text_at(text: String, at: &Expr) -> Expr {
    Expr::Value(ast::Value::SingleQuotedString(text).with_span(at.span()))
}

/// Reads `name(arguments)`.
fn written_call(expr: &Expr, call: &ast::Function) -> Result<Invocation, CompileError> {
    let name = call.name.to_string();
    let is = |known: &str| name.eq_ignore_ascii_case(known);
    let takes_returning = is("json_value") || is("json_query");
    let takes_on_null = is("json_object") || is("json_array");
    let (mut returning, mut on_null) = (None, None);
    if let FunctionArguments::List(list) = &call.args {
        for clause in &list.clauses {
            match clause {
                FunctionArgumentClause::JsonReturningClause(clause) if takes_returning => {
                    returning = Some(clause.data_type.clone());
                }
                FunctionArgumentClause::JsonNullClause(clause) if takes_on_null => {
                    on_null = Some(clause.clone());
                }
                _ => {}
            }
        }
    }
    let known_clauses = usize::from(returning.is_some() || on_null.is_some());
    let mut arguments = Vec::new();
    for argument in check_clauses(call, expr, known_clauses)? {
        let (key, value) = match (argument, is("json_object")) {
            (FunctionArg::Unnamed(value), false) => (None, value),
            (
                FunctionArg::Named {
                    name: key,
                    arg: value,
                    operator: FunctionArgOperator::Value,
                },
                true,
            ) if key.quote_style == Some('\'') => (Some(text_at(key.value.clone(), expr)), value),
            (_, true) => return Err(refuse(expr, "write json_object('key' VALUE x, …)")),
            (_, false) => return Err(refuse(expr, "named arguments are not supported")),
        };
        let FunctionArgExpr::Expr(value) = value else {
            return Err(refuse(expr, format!("'*' is no argument for '{name}'")));
        };
        arguments.extend(key.into_iter().chain([value.clone()]));
    }
    if is("map") && arguments.len() % 2 == 1 {
        return Err(refuse(expr, "each key needs a value: MAP['a', 1, 'b', 2]"));
    }
    let mut invocation = by_name(expr, &name, arguments)?;
    match (invocation.function.returns, returning) {
        (Returns::JsonText, Some(DataType::Array(_))) => invocation.function = &table::JSON_LIST,
        (_, returning) => invocation.returning = returning,
    }
    invocation.on_null = on_null;
    Ok(invocation)
}

/// Chooses among the overloads of a name: by the number of arguments, and then by whether a format
/// is given.
fn by_name(expr: &Expr, name: &str, mut arguments: Vec<Expr>) -> Result<Invocation, CompileError> {
    let arity = Function::arity_of(name).ok_or_else(|| unknown_function(expr, name))?;
    let count = arguments.len();
    let has_its_format = |function: &&Function| {
        let mut given = function.parameters().zip(&arguments);
        given.any(|(parameter, argument)| {
            parameter == Parameter::InputFormat && string_literal(argument).is_some()
        })
    };
    let fitting = || Function::named(name).filter(|function| function.arity().contains(&count));
    let Some(function) = fitting().find(has_its_format).or(fitting().next()) else {
        let mut error = wrong_count(expr, name, arity, count);
        if count == 0 && name.eq_ignore_ascii_case("unix_timestamp") {
            error = not_deterministic(expr, name);
        }
        return Err(error);
    };
    let given_defaults = count - function.arity().start();
    for default in function.defaults.iter().skip(given_defaults) {
        arguments.push(parse(default)?);
    }
    Ok(Invocation::new(function, arguments))
}

fn wrong_count(
    expr: &Expr,
    name: &str,
    arity: std::ops::RangeInclusive<usize>,
    count: usize,
) -> CompileError {
    let wanted = match arity.into_inner() {
        (least, most) if least == most => least.to_string(),
        (least, most) => format!("{least} to {most}"),
    };
    let mut error = refuse(
        expr,
        format!("'{name}' takes {wanted} argument(s), got {count}"),
    );
    let usages: Vec<&str> = Function::named(name).map(|known| known.usage).collect();
    error.suggestion = (!usages.is_empty()).then(|| format!("write {}", usages.join(" or ")));
    error
}

fn unknown_function(expr: &Expr, name: &str) -> CompileError {
    if NOT_DETERMINISTIC.contains(&name.to_ascii_lowercase().as_str()) {
        return not_deterministic(expr, name);
    }
    let mut error = refuse(expr, format!("unknown function '{name}'"));
    error.suggestion = nearest_function(name);
    error.pointing_from(name)
}

/// Suggests the scalar or aggregate function whose name is most like this one.
pub(crate) fn nearest_function(name: &str) -> Option<String> {
    if WINDOW_FUNCTIONS.contains(&&*name.to_ascii_lowercase()) {
        return Some("in SQL, it is a window function if OVER (…) follows".to_owned());
    }
    let own = scalar_functions()
        .chain(aggregate_functions())
        .map(|known| known.name);
    let known = Vec::from_iter(own.chain(synonym_names()).chain(aggregate_synonyms()));
    did_you_mean(name, known.iter().copied()).or_else(|| {
        let likeness =
            |known: &str| strsim::jaro_winkler(&name.to_lowercase(), &known.to_lowercase());
        let nearest = known
            .iter()
            .max_by(|one, other| likeness(one).total_cmp(&likeness(other)))?;
        let is_near = likeness(nearest) >= 0.85 && nearest.len() > 4;
        is_near.then(|| format!("the nearest known one is '{nearest}'"))
    })
}

fn not_deterministic(expr: &Expr, name: &str) -> CompileError {
    let is_clock = ["now", "today", "yesterday", "unix_timestamp"]
        .iter()
        .any(|it| it.eq_ignore_ascii_case(name));
    let reason = match is_clock {
        true => NEEDS_END,
        false => "results must be the same whenever they are computed",
    };
    refuse(expr, format!("{name}() is not supported: {reason}")).pointing_from(name)
}

fn similar_to(text: &Expr, is_negated: bool, pattern: &Expr, escape: Option<&Expr>) -> Found {
    let written = string_literal(pattern)
        .ok_or_else(|| refuse(pattern, "the SIMILAR TO pattern must be a string literal"))?;
    let regex = similar::to_regex(written, escape_letter(escape)?);
    let regex = regex.map_err(|reason| refuse(pattern, reason))?;
    let function = match is_negated {
        true => &table::NOT_SIMILAR_TO,
        false => &table::SIMILAR_TO,
    };
    form(function, vec![text.clone(), text_at(regex, pattern)])
}

fn cast_to_time(expr: &Expr, kind: &CastKind, time: &Expr, target: &DataType) -> Found {
    let is_lenient = matches!(kind, CastKind::TryCast | CastKind::SafeCast);
    let precision = match target {
        DataType::Date if is_lenient => return form(&table::TO_DATE, vec![time.clone()]),
        DataType::Date => return form(&table::CAST_TO_DATE, vec![time.clone()]),
        DataType::Timestamp(precision, _) => *precision,
        DataType::Custom(name, precision)
            if name.to_string().eq_ignore_ascii_case("timestamp_ltz") =>
        {
            let digits = precision.first();
            digits.map(|digits| digits.parse().unwrap_or(u64::MAX))
        }
        _ => return Ok(None),
    };
    match precision {
        None | Some(3..=9) if is_lenient => form(&table::TO_TIMESTAMP, vec![time.clone()]),
        None | Some(3..=9) => form(&table::CAST_TO_TIMESTAMP, vec![time.clone()]),
        Some(0) => {
            let mut exact = expr.clone();
            if let Expr::Cast { data_type, .. } = &mut exact {
                *data_type = DataType::Timestamp(None, ast::TimezoneInfo::None);
            }
            form(&table::FLOOR_TO, vec![exact, keyword("SECOND")])
        }
        Some(_) => Err(refuse(
            expr,
            "the precision of a timestamp must be 0, or 3 to 9",
        )),
    }
}

/// The function for which a bit operator stands. SQL dialects disagree on the precedence of these
/// operators, and on the meaning of `^`, so nothing is guessed.
fn bit_function(
    expr: &Expr,
    left: &Expr,
    operator: &BinaryOperator,
    right: &Expr,
) -> Result<Option<&'static str>, CompileError> {
    use BinaryOperator::{BitwiseAnd, BitwiseOr, BitwiseXor};
    use BinaryOperator::{PGBitwiseShiftLeft as Left, PGBitwiseShiftRight as Right};
    let refusal = |reason: &str, advice: &str| CompileError {
        suggestion: Some(advice.to_owned()),
        ..refuse(expr, reason)
    };
    let name = match operator {
        BitwiseAnd => "bitand",
        BitwiseOr => "bitor",
        Left if string_literal(right).is_some_and(|it| it.contains('/')) => "ip_in_subnet",
        Left => "shiftleft",
        Right => "shiftright",
        BitwiseXor => {
            let advice = "write power(a, b) or bitxor(a, b)";
            return Err(refusal("the operator '^' is not supported", advice));
        }
        _ => return Ok(None),
    };
    let is_other = |operand: &Expr| {
        matches!(operand, Expr::BinaryOp { op: op @ (BitwiseAnd | BitwiseOr | Left | Right), .. }
            if op != operator)
    };
    match is_other(left) || is_other(right) {
        true => Err(refusal(
            "different bit operators need parentheses",
            "write, for example, (flags >> 4) & 15",
        )),
        false => Ok(Some(name)),
    }
}

/// Reads `t + INTERVAL '1' HOUR`, also with `-`, and with a factor beside the interval.
fn interval_arithmetic(left: &Expr, operator: &BinaryOperator, right: &Expr) -> Found {
    let (time, (interval, factor), sign) = match (operator, scaled(left), scaled(right)) {
        (BinaryOperator::Plus, _, Some(scaled)) => (left, scaled, 1),
        (BinaryOperator::Minus, _, Some(scaled)) => (left, scaled, -1),
        (BinaryOperator::Plus, Some(scaled), None) => (right, scaled, 1),
        _ => return Ok(None),
    };
    let (unit, count) = read_interval(interval, factor.is_some(), with_time_zone(time).is_some())
        .ok_or_else(|| {
        let mut error = refuse(&interval.value, format!("{interval} is no interval"));
        error.suggestion = Some("write an interval such as INTERVAL '1' MINUTE".to_owned());
        error
    })?;
    let mut count = number(sign * count);
    if let Some(factor) = factor {
        count = Expr::BinaryOp {
            left: Box::new(count),
            op: BinaryOperator::Multiply,
            right: Box::new(factor.clone()),
        };
    }
    form(
        &table::ADD_INTERVAL,
        vec![keyword(unit), count, time.clone()],
    )
}

/// An interval, and the factor by which it is multiplied.
fn scaled(expr: &Expr) -> Option<(&ast::Interval, Option<&Expr>)> {
    match expr {
        Expr::Interval(interval) => Some((interval, None)),
        Expr::Nested(inner) => scaled(inner),
        Expr::BinaryOp {
            left,
            op: BinaryOperator::Multiply,
            right,
        } => match (&**left, &**right) {
            (Expr::Interval(interval), factor) | (factor, Expr::Interval(interval)) => {
                Some((interval, Some(factor)))
            }
            _ => None,
        },
        _ => None,
    }
}

/// The largest unit that divides the interval, and the number of these units. With a factor, which
/// may have a fraction, the unit is at most a second. In a time zone, days stay days and hours stay
/// hours.
fn read_interval(
    interval: &ast::Interval,
    has_factor: bool,
    has_zone: bool,
) -> Option<(&'static str, i64)> {
    let value = string_literal(&interval.value)?;
    let from = interval.leading_field.as_ref()?.to_string();
    let to = interval.last_field.as_ref().map(ToString::to_string);
    let to = to.as_ref().unwrap_or(&from);
    if let Some(months) = interval::months(value, &from, to) {
        return Some(("MONTH", months));
    }
    let total_ms = interval::milliseconds(value, &from, to)?;
    if has_zone && interval::is_in_days(&from) && total_ms % DAY_MS == 0 {
        return Some(("DAY", total_ms / DAY_MS));
    }
    UNITS.iter().rev().find_map(|(name, unit)| match unit {
        TimeUnit::Milliseconds(DAY_MS..) if has_zone => None,
        TimeUnit::Milliseconds(1001..) if has_factor => None,
        TimeUnit::Milliseconds(unit) if total_ms % unit == 0 => Some((*name, total_ms / unit)),
        _ => None,
    })
}

/// Reads an access to the result of a call, such as `split(s, ',')[1]`. `None` for a field's path.
fn subscript(root: &Expr, chain: &[AccessExpr]) -> Found {
    let is_call = match root {
        Expr::Function(call) => bare_name(call).is_none(),
        root => matches!(root, Expr::Array(_) | Expr::Nested(_)),
    };
    let Some((last, before)) = chain.split_last().filter(|_| is_call) else {
        return Ok(None);
    };
    let collection = match before {
        [] => root.clone(),
        _ => Expr::CompoundFieldAccess {
            root: Box::new(root.clone()),
            access_chain: before.to_vec(),
        },
    };
    let index = match last {
        AccessExpr::Subscript(Subscript::Index { index }) => index.clone(),
        AccessExpr::Subscript(Subscript::Slice {
            lower_bound,
            upper_bound,
            stride: None,
        }) => {
            let from = lower_bound.clone().unwrap_or_else(|| number(1));
            let to = upper_bound.clone().unwrap_or_else(|| number(i64::MAX));
            return form(&table::SLICE, vec![collection, from, to]);
        }
        AccessExpr::Dot(name @ Expr::Identifier(key)) => text_at(key.value.clone(), name),
        _ => return Err(refuse(root, "this kind of access is not supported")),
    };
    if index.to_string() == "0" {
        return Err(refuse(
            &index,
            "arrays count from 1 in SQL: the first element is [1]",
        ));
    }
    form(&table::SUBSCRIPT, vec![collection, index])
}
