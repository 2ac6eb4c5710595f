//! Reads the type of a column, such as `DECIMAL(10, 2)` or `ARRAY<ROW<sku STRING, n INT>>`.

use sqlparser::tokenizer::Token as TokenKind;
use streamgauge_common::decimal::DECIMAL_DIGITS_MAX;
use streamgauge_common::declared::DeclaredType;

use super::Refusal;
use super::token::Token;

/// The deepest nesting of types.
const DEPTH_MAX: usize = 32;

/// Parses a column type. An unrecognised type becomes `Unknown`, which leaves values unchanged.
pub fn read(tokens: &[Token]) -> Result<DeclaredType, Refusal> {
    let mut split = Vec::new();
    for token in tokens {
        match token.kind {
            TokenKind::ShiftRight => {
                split.extend([token.sign(TokenKind::Gt), token.sign(TokenKind::Gt)])
            }
            _ => split.push(token.clone()),
        }
    }
    nested(&split, 0)
}

fn nested(tokens: &[Token], depth: usize) -> Result<DeclaredType, Refusal> {
    let Some((name, rest)) = tokens.split_first() else {
        return Ok(DeclaredType::Unknown);
    };
    if depth > DEPTH_MAX {
        return Err(name.refuse(format!("the type is nested more than {DEPTH_MAX} deep")));
    }
    let (parameters, suffix) = parameters(rest);
    let inner = |at: usize| nested(parameters.get(at).copied().unwrap_or_default(), depth + 1);
    let number = |at: usize| parameters.get(at)?.first()?.text().parse::<u32>().ok();
    let mut declared = match name.text().to_ascii_uppercase().as_str() {
        "BOOLEAN" => DeclaredType::Boolean,
        "TINYINT" => DeclaredType::Integer { bits: 8 },
        "SMALLINT" => DeclaredType::Integer { bits: 16 },
        "INT" | "INTEGER" => DeclaredType::Integer { bits: 32 },
        "BIGINT" => DeclaredType::BIGINT,
        "DECIMAL" | "DEC" | "NUMERIC" => {
            let (precision, scale) = (number(0).unwrap_or(10), number(1).unwrap_or(0));
            if !(1..=DECIMAL_DIGITS_MAX).contains(&precision) || scale > precision {
                return Err(name.refuse(format!(
                    "the precision must be 1 to {DECIMAL_DIGITS_MAX}, and the scale at most the \
                     precision"
                )));
            }
            DeclaredType::Decimal { precision, scale }
        }
        "FLOAT" | "REAL" | "DOUBLE" => DeclaredType::Double,
        "STRING" | "VARCHAR" | "CHAR" => DeclaredType::String,
        "BYTES" | "BINARY" | "VARBINARY" => DeclaredType::Binary,
        "TIMESTAMP" | "TIMESTAMP_LTZ" => DeclaredType::Timestamp {
            has_zone: name.is("TIMESTAMP_LTZ") || suffix.iter().any(|it| it.is("LOCAL")),
            digits: number(0).unwrap_or(6).min(9),
        },
        "DATE" => DeclaredType::Date,
        "TIME" => DeclaredType::TimeOfDay,
        "ARRAY" => DeclaredType::Array(inner(0)?.into()),
        "MAP" => DeclaredType::Map(inner(1)?.into()),
        "MULTISET" => DeclaredType::Map(DeclaredType::BIGINT.into()),
        "ROW" => {
            let fields = parameters.iter().filter_map(|tokens| tokens.split_first());
            let fields = fields.map(|(name, tokens)| {
                let name = name.name().unwrap_or_default().to_owned();
                Ok((name, nested(tokens, depth + 1)?))
            });
            DeclaredType::Row(fields.collect::<Result<_, Refusal>>()?)
        }
        _ => DeclaredType::Unknown,
    };
    let collections = suffix.iter().filter(|it| it.is_any(&["ARRAY", "MULTISET"]));
    for collection in collections.take(DEPTH_MAX) {
        declared = match collection.is("ARRAY") {
            true => DeclaredType::Array(declared.into()),
            false => DeclaredType::Map(DeclaredType::BIGINT.into()),
        };
    }
    Ok(declared)
}

/// Splits the tokens into the items of a leading `(…)` or `<…>` list, if any, and the rest.
fn parameters(tokens: &[Token]) -> (Vec<&[Token]>, &[Token]) {
    let (mut parameters, mut start, mut depth) = (Vec::new(), 1, 0_usize);
    for (at, token) in tokens.iter().enumerate() {
        match (&token.kind, depth) {
            (TokenKind::LParen | TokenKind::Lt, _) => depth += 1,
            (_, 0) => break,
            (TokenKind::Comma | TokenKind::RParen | TokenKind::Gt, 1) => {
                parameters.extend(tokens.get(start..at));
                start = at + 1;
                if token.kind != TokenKind::Comma {
                    return (parameters, tokens.get(start..).unwrap_or_default());
                }
            }
            (TokenKind::RParen | TokenKind::Gt, _) => depth -= 1,
            _ => {}
        }
    }
    (parameters, tokens)
}
