//! Translates the spellings of PostgreSQL, DuckDB and ClickHouse into those that the compiler and
//! the Flink export read. Each function rewrites only the root of a tree, and never copies a part
//! twice. Whoever applies one must require its [`level_of`].

mod aggregates;
mod formats;
mod operators;
mod synonyms;

use sqlparser::ast::{
    self, BinaryOperator, CastKind, DataType, ExactNumberInfo, Expr, FunctionArg, FunctionArgExpr,
    FunctionArgumentList, FunctionArguments, Ident, ObjectName, Spanned, TimezoneInfo,
};

use super::CompileError;
use super::compile::string_literal;
use super::function::calendar::find_zone;
use crate::types::required::Required;

pub(crate) use aggregates::{
    aggregate_synonyms, is_aggregate_synonym, order_keys, standard_aggregate,
};
pub(crate) use operators::{interval_of, split_interval};
pub use synonyms::function_synonyms;
pub(super) use synonyms::{is_synonym, synonym_names};

/// The name of the function that attaches a time zone to a time.
pub(super) const WITH_TIME_ZONE: &str = "with_time_zone";

/// The usual spelling of an expression that earlier releases refuse. `None` if it has that one.
pub(crate) fn standard(expr: &Expr) -> Result<Option<Expr>, CompileError> {
    Ok(match expr {
        Expr::Function(function) => return standard_call(expr, function),
        Expr::BinaryOp { left, op, right } => return operators::binary(left, op, right),
        Expr::AnyOp { .. } | Expr::AllOp { .. } | Expr::RLike { .. } => operators::predicate(expr),
        Expr::Array(array) if !array.named => Some(Expr::Array(ast::Array {
            elem: array.elem.clone(),
            named: true,
        })),
        Expr::Cast {
            expr: inner,
            data_type: DataType::JSON | DataType::JSONB | DataType::Uuid,
            ..
        } => Some(operand(inner)),
        Expr::Cast {
            kind: CastKind::Cast | CastKind::DoubleColon,
            expr: inner,
            data_type: DataType::Time(None, TimezoneInfo::None),
            ..
        } => Some(time_of_day(inner)),
        Expr::TypedString(literal) if matches!(literal.data_type, DataType::Time(..)) => {
            Some(time_of_day(&Expr::Value(literal.value.clone())))
        }
        Expr::Cast {
            kind,
            expr: inner,
            data_type,
            format: None,
        } => standard_type(data_type).map(|target| cast(kind.clone(), inner, target)),
        Expr::TypedString(literal) if !is_time_type(&literal.data_type) => {
            let value = Expr::Value(literal.value.clone());
            Some(cast(CastKind::Cast, &value, literal.data_type.clone()))
        }
        Expr::Trim {
            expr: inner,
            trim_characters: Some(characters),
            ..
        } => match &characters[..] {
            [characters] => Some(call("btrim", expr, [&**inner, characters])),
            _ => None,
        },
        _ => None,
    })
}

/// The metadata.version that has brought the spelling of this node.
pub(crate) fn level_of(expr: &Expr) -> Required {
    let is_newer = match expr {
        Expr::Cast { data_type, .. } | Expr::TypedString(ast::TypedString { data_type, .. }) => {
            matches!(data_type, DataType::Time(..))
        }
        Expr::Function(call) => {
            is_named(call, "contains")
                || is_named(call, "len")
                || aggregates::of_level_33(call).is_some()
        }
        _ => false,
    };
    Required::Level33.when(is_newer).max(Required::Level32)
}

/// A TIME is a text such as `09:30:00`, with the milliseconds if there are any.
fn time_of_day(time: &Expr) -> Expr {
    if let Some(literal) = string_literal(time).and_then(|it| it.parse::<jiff::civil::Time>().ok())
    {
        return text(literal.to_string(), time);
    }
    let written = call("date_format", time, [time, &text("HH:mm:ss.SSS", time)]);
    ["0", "."].into_iter().fold(written, |rest, end| {
        call("rtrim", time, [&rest, &text(end, time)])
    })
}

/// The meaning that other dialects give to an expression which the legacy planner accepts too, but
/// with a result of no use.
pub(crate) fn reinterpreted(expr: &Expr) -> Option<Expr> {
    match expr {
        Expr::Extract {
            field: ast::DateTimeField::Epoch,
            expr: duration,
            ..
        } => seconds_of(duration),
        Expr::Function(function) if is_named(function, "round") => to_tens("round", expr, function),
        Expr::Function(function) if is_named(function, "truncate") => {
            to_tens("truncate", expr, function)
        }
        Expr::Function(function) if is_named(function, "regexp_replace") => {
            let [input, pattern, new] = plain(function)?[..] else {
                return None;
            };
            let mut escaped = string_literal(new)?.split('\\').skip(1);
            let has_group = escaped.any(|rest| rest.starts_with(|it: char| it.is_ascii_digit()));
            let all = || text("g", expr);
            has_group.then(|| call("regexp_replace", expr, [input, pattern, new, &all()]))
        }
        _ => None,
    }
}

/// Turns `round(x, -2)` into `round(x / 100.0) * 100`. Declared integers would divide without a
/// fraction by `100`.
fn to_tens(name: &str, expr: &Expr, function: &ast::Function) -> Option<Expr> {
    let [
        value,
        Expr::UnaryOp {
            op: ast::UnaryOperator::Minus,
            expr: digits,
        },
    ] = plain(function)?[..]
    else {
        return None;
    };
    let unit = 10u64.checked_pow(digits.to_string().parse().ok()?)?;
    let (divisor, unit) = (number(format!("{unit}.0")), number(unit));
    let units = call(
        name,
        expr,
        [&binary(value, BinaryOperator::Divide, &divisor)],
    );
    Some(operand(&binary(&units, BinaryOperator::Multiply, &unit)))
}

/// Applies [`standard`] until the root has its usual spelling, and drops its parentheses.
pub(crate) fn standard_root(expr: &Expr) -> Expr {
    let mut root = unnested(expr).clone();
    while let Ok(Some(next)) = standard(&root) {
        root = unnested(&next).clone();
    }
    root
}

fn standard_call(expr: &Expr, function: &ast::Function) -> Result<Option<Expr>, CompileError> {
    if let Some(array) = aggregates::array_of_percentiles(function) {
        return Ok(Some(array));
    }
    let Some(arguments) = plain(function) else {
        return Ok(None);
    };
    let name = function.name.to_string().to_ascii_lowercase();
    let is_epoch = |field: &Expr| {
        string_literal(field).is_some_and(|field| field.eq_ignore_ascii_case("epoch"))
    };
    let is_zone = |zone: &Expr| string_literal(zone).and_then(find_zone).is_some();
    Ok(match (name.as_str(), &arguments[..]) {
        ("date_part" | "datepart", &[field, duration]) if is_epoch(field) => seconds_of(duration),
        ("time_bucket", &[width, time, zone]) if is_zone(zone) => {
            let time = call(WITH_TIME_ZONE, expr, [time, zone]);
            Some(call("time_bucket", expr, [width, &time]))
        }
        ("strftime" | "to_char", &[time, format]) => {
            let format = formats::as_java_pattern(&name, format)?;
            Some(call("date_format", expr, [time, &format]))
        }
        ("regexp_replace", &[input, pattern, new, flags]) => string_literal(flags)
            .filter(|flags| flags.contains('i'))
            .map(|flags| {
                let (pattern, flags) = (caseless(pattern), text(flags.replace('i', ""), expr));
                call("regexp_replace", expr, [input, &pattern, new, &flags])
            }),
        _ => return synonyms::meaning(expr, &name, &arguments),
    })
}

/// The seconds of a difference between two times.
fn seconds_of(duration: &Expr) -> Option<Expr> {
    let (later, earlier) = operators::difference(duration)?;
    let unit = text("millisecond", duration);
    let milliseconds = call("date_diff", duration, [&unit, earlier, later]);
    let seconds = binary(&milliseconds, BinaryOperator::Divide, &number("1000.0"));
    Some(operand(&seconds))
}

pub(crate) fn standard_type(written: &DataType) -> Option<DataType> {
    use DataType as Type;
    Some(match written {
        Type::Int2(None) | Type::Int16 => Type::SmallInt(None),
        Type::Int4(None) | Type::Int8(None) | Type::Int32 | Type::Int64 => Type::BigInt(None),
        Type::UInt8 | Type::UInt16 | Type::UInt32 => Type::BigInt(None),
        Type::Signed | Type::SignedInteger => Type::BigInt(None),
        Type::UInt64 | Type::UBigInt | Type::HugeInt => {
            Type::Decimal(ExactNumberInfo::PrecisionAndScale(38, 0))
        }
        Type::Float4 | Type::Float8 | Type::Float32 | Type::Float64 => Type::DoublePrecision,
        Type::CharacterVarying(length) => Type::Varchar(*length),
        Type::Character(length) => Type::Char(*length),
        Type::Datetime(digits) | Type::TimestampNtz(digits) => {
            Type::Timestamp(*digits, TimezoneInfo::None)
        }
        _ => return None,
    })
}

fn is_time_type(written: &DataType) -> bool {
    use DataType::{Date, Time, Timestamp};
    matches!(written, Date | Time(..) | Timestamp(..))
}

/// A regular expression that ignores letter case. Anything but a literal stays, and is refused.
fn caseless(pattern: &Expr) -> Expr {
    let literal = string_literal(pattern);
    literal.map_or_else(|| pattern.clone(), |it| text(format!("(?i){it}"), pattern))
}

pub(super) fn is_named(function: &ast::Function, name: &str) -> bool {
    let first = function.name.0.first().and_then(|part| part.as_ident());
    function.name.0.len() == 1 && first.is_some_and(|it| it.value.eq_ignore_ascii_case(name))
}

/// The arguments of a call that has nothing else.
pub(super) fn plain(function: &ast::Function) -> Option<Vec<&Expr>> {
    let FunctionArguments::List(list) = &function.args else {
        return None;
    };
    let is_plain = list.duplicate_treatment.is_none()
        && list.clauses.is_empty()
        && function.parameters == FunctionArguments::None
        && function.within_group.is_empty()
        && function.filter.is_none()
        && function.null_treatment.is_none()
        && function.over.is_none();
    is_plain.then(|| list.args.iter().map(value_of).collect())?
}

/// `None` for `*` and for a named argument.
fn value_of(argument: &FunctionArg) -> Option<&Expr> {
    match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Some(value),
        _ => None,
    }
}

pub(super) fn unnested(mut expr: &Expr) -> &Expr {
    while let Expr::Nested(inner) = expr {
        expr = inner;
    }
    expr
}

/// The tree, in parentheses unless it reads the same beside any operator.
pub(super) fn operand(expr: &Expr) -> Expr {
    match expr {
        Expr::Identifier(_)
        | Expr::CompoundIdentifier(_)
        | Expr::CompoundFieldAccess { .. }
        | Expr::Value(_)
        | Expr::TypedString(_)
        | Expr::Interval(_)
        | Expr::Function(_)
        | Expr::Cast { .. }
        | Expr::Nested(_) => expr.clone(),
        _ => Expr::Nested(Box::new(expr.clone())),
    }
}

/// A call at the position of `at`.
pub(super) fn call<const N: usize>(name: &str, at: &Expr, arguments: [&Expr; N]) -> Expr {
    let arguments = arguments.map(|it| FunctionArg::Unnamed(it.clone().into()));
    Expr::Function(ast::Function {
        name: ObjectName::from(vec![Ident::with_span(at.span(), name)]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args: arguments.into(),
            clauses: Vec::new(),
        }),
        within_group: Vec::new(),
        filter: None,
        null_treatment: None,
        over: None,
    })
}

/// A string literal at the position of `at`.
pub(super) fn text(text: impl Into<String>, at: &Expr) -> Expr {
    Expr::Value(ast::Value::SingleQuotedString(text.into()).with_span(at.span()))
}

fn number(digits: impl ToString) -> Expr {
    Expr::value(ast::Value::Number(digits.to_string(), false))
}

fn is_number(expr: &Expr) -> bool {
    matches!(expr, Expr::Value(literal) if matches!(literal.value, ast::Value::Number(..)))
}

fn binary(left: &Expr, op: BinaryOperator, right: &Expr) -> Expr {
    let (left, right) = (Box::new(operand(left)), Box::new(operand(right)));
    Expr::BinaryOp { left, op, right }
}

fn not(condition: &Expr) -> Expr {
    Expr::Nested(Box::new(Expr::UnaryOp {
        op: ast::UnaryOperator::Not,
        expr: Box::new(operand(condition)),
    }))
}

pub(super) fn cast(kind: CastKind, value: &Expr, data_type: DataType) -> Expr {
    Expr::Cast {
        kind,
        expr: Box::new(operand(value)),
        data_type,
        format: None,
    }
}
