//! Reads the constant parts of an expression: literals, LIKE patterns and the types of casts.

use sqlparser::ast::{self, DataType, ExactNumberInfo, Expr};

use super::{CHAR_LENGTH_MAX, CompileError, Typed, refuse};
use crate::query::expression::evaluate::lower;
use crate::query::expression::{CastTarget, LikePattern, LikeStep, Node, StaticType};
use crate::types::decimal::Decimal;
use crate::types::value::{Value, nearest_double};

pub(super) fn literal(expr: &Expr, value: &ast::Value) -> Result<Typed, CompileError> {
    Ok(match value {
        ast::Value::Null => (Node::Literal(Value::Null), StaticType::Unknown),
        ast::Value::Boolean(value) => (Node::Literal(Value::Bool(*value)), StaticType::Boolean),
        ast::Value::SingleQuotedString(text) => (
            Node::Literal(Value::String(text.clone().into())),
            StaticType::String,
        ),
        ast::Value::Number(text, _) => {
            let padded = if text.starts_with('.') {
                format!("0{text}")
            } else {
                text.trim_end_matches('.').to_string()
            };
            let number = Decimal::parse(&padded)
                .map(Value::from_decimal)
                .or_else(|error| {
                    let refusal = || refuse(expr, format!("the number {text} {error}"));
                    nearest_double(text).ok_or_else(refusal)
                })?;
            (Node::Literal(number), StaticType::Number)
        }
        other => {
            return Err(refuse(
                expr,
                format!("the literal {other} is not supported"),
            ));
        }
    })
}

pub(in crate::query::expression) fn string_literal(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Value(value) => match &value.value {
            ast::Value::SingleQuotedString(text) => Some(text),
            _ => None,
        },
        _ => None,
    }
}

/// The character after ESCAPE.
pub(in crate::query::expression) fn escape_letter(
    escape: Option<&Expr>,
) -> Result<Option<char>, CompileError> {
    let escape = escape.map(|escape| {
        let letter = string_literal(escape).and_then(|text| text.parse::<char>().ok());
        letter.ok_or_else(|| refuse(escape, "ESCAPE needs one character"))
    });
    escape.transpose()
}

pub(super) fn like_pattern(
    pattern: &Expr,
    escape: Option<&Expr>,
    ignores_case: bool,
) -> Result<LikePattern, CompileError> {
    let text = string_literal(pattern)
        .ok_or_else(|| refuse(pattern, "the LIKE pattern must be a string literal"))?;
    let escape = escape_letter(escape)?;
    let exactly = |letter| match ignores_case {
        true => LikeStep::Caseless(lower(letter)),
        false => LikeStep::Char(letter),
    };
    let mut steps = Vec::new();
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        steps.push(match letter {
            letter if Some(letter) == escape => {
                let escaped = letters.next().map(exactly);
                escaped.ok_or_else(|| refuse(pattern, "the LIKE pattern ends in its escape"))?
            }
            '_' => LikeStep::AnyChar,
            '%' => LikeStep::AnyText,
            letter => exactly(letter),
        });
    }
    Ok(LikePattern(steps))
}

pub(super) fn cast_target(
    expr: &Expr,
    data_type: &DataType,
) -> Result<(CastTarget, StaticType), CompileError> {
    Ok(match data_type {
        DataType::BigInt(None) | DataType::Int(None) | DataType::Integer(None) => {
            (CastTarget::BigInt, StaticType::Number)
        }
        DataType::Decimal(info) | DataType::Numeric(info) | DataType::Dec(info) => {
            let scale = match info {
                ExactNumberInfo::None => None,
                ExactNumberInfo::Precision(_) => Some(0),
                ExactNumberInfo::PrecisionAndScale(_, scale) => Some(
                    u32::try_from(*scale)
                        .ok()
                        .filter(|scale| *scale <= 38)
                        .ok_or_else(|| refuse(expr, "the scale must be 0 to 38"))?,
                ),
            };
            (CastTarget::Decimal(scale), StaticType::Number)
        }
        DataType::Double(_) | DataType::DoublePrecision | DataType::Float(_) | DataType::Real => {
            (CastTarget::Double, StaticType::Number)
        }
        DataType::Varchar(None) | DataType::String(None) | DataType::Text => {
            (CastTarget::String, StaticType::String)
        }
        DataType::SmallInt(None) => (CastTarget::SmallInt, StaticType::Number),
        DataType::TinyInt(None) => (CastTarget::TinyInt, StaticType::Number),
        DataType::Varchar(Some(length)) => {
            let length = read_length(expr, length, i32::MAX.unsigned_abs())?;
            (CastTarget::Varchar(length), StaticType::String)
        }
        DataType::Char(None) => (CastTarget::Char(1), StaticType::String),
        DataType::Char(Some(length)) => {
            let length = read_length(expr, length, CHAR_LENGTH_MAX)?;
            (CastTarget::Char(length), StaticType::String)
        }
        DataType::Boolean | DataType::Bool => (CastTarget::Boolean, StaticType::Boolean),
        other => {
            return Err(refuse(
                expr,
                format!(
                    "cannot cast to {other}; known are BIGINT, SMALLINT, TINYINT, DECIMAL(p, s), \
                     DOUBLE, VARCHAR(n), CHAR(n), BOOLEAN, TIMESTAMP and DATE"
                ),
            ));
        }
    })
}

fn read_length(expr: &Expr, length: &ast::CharacterLength, most: u32) -> Result<u32, CompileError> {
    let length = length.to_string().parse().ok();
    let length = length.filter(|length| (1..=most).contains(length));
    length.ok_or_else(|| refuse(expr, format!("the length must be 1 to {most}")))
}
