//! Reads the constant parts of an expression: literals, LIKE patterns and the types of casts.

use streamgauge_common::decimal::Decimal;
use streamgauge_common::expr::{Expr, Literal, SqlType, TypeKind};
use streamgauge_common::value::{Value, long_number};

use super::{CHAR_LENGTH_MAX, CompileError, Typed, refuse};
use crate::expression::evaluate::lower;
use crate::expression::{CastTarget, LikePattern, LikeStep, Node, StaticType};

pub fn literal(expr: &Expr, value: &Literal) -> Result<Typed, CompileError> {
    Ok(match value {
        Literal::Null => (Node::Literal(Value::Null), StaticType::Unknown),
        Literal::Boolean(value) => (Node::Literal(Value::Bool(*value)), StaticType::Boolean),
        Literal::Text(text) => (
            Node::Literal(Value::String(text.clone().into())),
            StaticType::String,
        ),
        Literal::Number { digits, .. } if let Ok(whole) = digits.parse() => {
            (Node::Literal(Value::Int(whole)), StaticType::Number)
        }
        Literal::Number { digits: text, .. } => {
            let padded = if text.starts_with('.') {
                format!("0{text}")
            } else {
                text.trim_end_matches('.').to_string()
            };
            let number = Decimal::parse(&padded)
                .map(Value::from_decimal)
                .or_else(|error| {
                    let refusal = || refuse(expr, format!("the number {text} {error}"));
                    long_number(text).ok_or_else(refusal)
                })?;
            (Node::Literal(number), StaticType::Number)
        }
    })
}

/// The character after ESCAPE.
pub(in crate::expression) fn escape_letter(
    escape: Option<&Expr>,
) -> Result<Option<char>, CompileError> {
    let escape = escape.map(|escape| {
        let letter = escape.as_text().and_then(|text| text.parse::<char>().ok());
        letter.ok_or_else(|| refuse(escape, "ESCAPE needs one character"))
    });
    escape.transpose()
}

pub(super) fn like_pattern(
    pattern: &Expr,
    escape: Option<&Expr>,
    ignores_case: bool,
) -> Result<LikePattern, CompileError> {
    let text = pattern
        .as_text()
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
    target: &SqlType,
) -> Result<(CastTarget, StaticType), CompileError> {
    Ok(match target.kind {
        TypeKind::Integer => (CastTarget::BigInt, StaticType::Number),
        TypeKind::SmallInt => (CastTarget::SmallInt, StaticType::Number),
        TypeKind::TinyInt => (CastTarget::TinyInt, StaticType::Number),
        TypeKind::Decimal {
            scale: scale @ (None | Some(0..=38)),
        } => (
            CastTarget::Decimal(scale.map(|it| it as u32)),
            StaticType::Number,
        ),
        TypeKind::Decimal { .. } => return Err(refuse(expr, "the scale must be 0 to 38")),
        TypeKind::Double | TypeKind::Real => (CastTarget::Double, StaticType::Number),
        TypeKind::String => (CastTarget::String, StaticType::String),
        TypeKind::Varchar(length) => {
            let length = read_length(expr, length, i32::MAX.unsigned_abs())?;
            (CastTarget::Varchar(length), StaticType::String)
        }
        TypeKind::Char(length) => {
            let length = read_length(expr, length, CHAR_LENGTH_MAX)?;
            (CastTarget::Char(length), StaticType::String)
        }
        TypeKind::Boolean => (CastTarget::Truth, StaticType::Boolean),
        _ => {
            return Err(refuse(
                expr,
                format!(
                    "cannot cast to {target}; help: use one of BIGINT, SMALLINT, TINYINT, \
                     DECIMAL(p, s), DOUBLE, VARCHAR(n), CHAR(n), BOOLEAN, TIMESTAMP and DATE"
                ),
            ));
        }
    })
}

fn read_length(expr: &Expr, length: u64, most: u32) -> Result<u32, CompileError> {
    let length = u32::try_from(length).ok();
    let length = length.filter(|length| (1..=most).contains(length));
    length.ok_or_else(|| refuse(expr, format!("the length must be 1 to {most}")))
}
