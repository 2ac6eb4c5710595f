//! Lowers the syntax tree of an expression to the tree that the expression compiler takes.
//!
//! The parser has identified the operands and kept the words between them unchecked. This module
//! validates those words. SQL that is not implemented becomes [`Expr::Unsupported`].

mod calls;
mod parts;
#[cfg(test)]
mod tests;
mod types;

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::Token as TokenKind;
use streamgauge_common::expr::source::CLOCKS;
use streamgauge_common::expr::{
    Access, BinaryOperator, CastKind, ColumnName, Expr, IntervalLiteral, Literal, Matching, Name,
    Position, Quantifier, Test, TypeKind, UnaryOperator,
};
use streamgauge_formats::decode::PathStep;

use super::cursor::Cursor;
use super::expr as syntax;
use super::expr::Kind;
use super::expression::infix_at;
use super::token::{Token, text_of};
pub(super) use parts::LowerError;
use parts::Parts;
use types::sql_type;

/// Functions that SQL calls without parentheses, as it does `CLOCKS`. A field may have such a name.
const USERS: [&str; 4] = ["CURRENT_CATALOG", "CURRENT_USER", "SESSION_USER", "USER"];

type Lowered = Result<Expr, LowerError>;

pub fn lower(node: &syntax::Expr) -> Lowered {
    let mut parts = Parts::of(node);
    let lowered = match node.kind() {
        Kind::Column { .. } => column(node, &mut parts)?,
        Kind::Literal => literal(parts.words())?,
        Kind::Call | Kind::Over { .. } => calls::call(node, &mut parts)?,
        Kind::Access => access(node, &mut parts)?,
        Kind::Nested => Expr::Nested(parts.after("(")?.closed_value()?.into()),
        Kind::Row => Expr::Row(parts.after("(")?.values(")")?),
        Kind::Not => Expr::Unary(UnaryOperator::Not, parts.after("NOT")?.value()?.into()),
        Kind::Infix(operator) => infix(node, operator, &mut parts)?,
        Kind::Other => other(node, &mut parts)?,
        Kind::Subquery(_) | Kind::Quantified | Kind::Window { .. } | Kind::SortKey { .. } => {
            return Ok(unsupported(node, "a subquery is not supported here"));
        }
    };
    if !matches!(lowered, Expr::Unsupported { .. }) {
        parts.end()?;
    }
    Ok(lowered)
}

fn column(node: &syntax::Expr, parts: &mut Parts<'_>) -> Lowered {
    let first = parts.word()?;
    if first.name().is_none() {
        return scalar(first);
    }
    let mut column = name_at(first)?;
    while !parts.is_empty() {
        column.has_subscripts |= column.is_keyword;
        if parts.take(".") {
            column.push_member(&name(parts.word()?)?);
            continue;
        }
        let index = parts.after("[")?.word()?;
        parts.after("]")?;
        let step = match (index.string(), index.text().parse()) {
            (Some(key), _) => PathStep::Field(key.to_owned()),
            (None, Ok(0)) => {
                let reason = "arrays count from 1 in SQL: the first element is [1]";
                return Ok(unsupported(node, reason));
            }
            (None, Ok(index)) => PathStep::Element(index),
            (None, Err(_)) => return Ok(unsupported(node, NO_INDEX)),
        };
        column.push_subscript(step, &scalar(index)?.to_string());
    }
    Ok(column.into())
}

const NO_INDEX: &str = "an index must be a whole number, or a member name in single quotes";

fn name_at(word: &Token) -> Result<ColumnName, LowerError> {
    Ok(ColumnName {
        is_keyword: word.is_any(&CLOCKS) || word.is_any(&USERS),
        ..ColumnName::of(&[name(word)?], position(word))
    })
}

fn name(word: &Token) -> Result<Name, LowerError> {
    let (value, quote) = match &word.kind {
        TokenKind::Word(word) => (word.value.clone(), word.quote_style),
        TokenKind::SingleQuotedString(text) => (text.clone(), Some('\'')),
        _ => return Err(LowerError::unexpected(word)),
    };
    Ok(Name { value, quote })
}

/// Lowers a literal, which may be preceded by its type, as in `DATE '2026-03-02'`.
fn literal(tokens: Vec<Token>) -> Lowered {
    let Some((value, written)) = tokens.split_last() else {
        return Err(LowerError::default());
    };
    if written.is_empty() {
        return scalar(value);
    }
    let sql_type = sql_type(written);
    if matches!(sql_type.kind, TypeKind::Unsupported) {
        return Err(LowerError::unexpected(value));
    }
    Ok(Expr::TypedLiteral {
        sql_type,
        value: scalar(value)?.into(),
        odbc: None,
    })
}

/// Lowers a single token: a literal or a name.
fn scalar(token: &Token) -> Lowered {
    let literal = match &token.kind {
        TokenKind::Number(digits, is_long) => Literal::Number {
            digits: digits.clone(),
            is_long: *is_long,
        },
        TokenKind::SingleQuotedString(text) => Literal::Text(text.clone()),
        _ if token.is("NULL") => Literal::Null,
        _ if token.is_any(&["TRUE", "FALSE"]) => Literal::Boolean(token.is("TRUE")),
        TokenKind::Word(_) => return Ok(name_at(token)?.into()),
        other => {
            return Ok(Expr::Unsupported {
                text: other.to_string(),
                reason: format!("the literal {other} is not supported"),
                position: position(token),
            });
        }
    };
    Ok(Expr::Literal(literal, position(token)))
}

fn access(node: &syntax::Expr, parts: &mut Parts<'_>) -> Lowered {
    let mut value = parts.value()?;
    let access = if parts.take(".") {
        Access::Member(name(parts.word()?)?)
    } else {
        let (from, is_slice) = (parts.after("[")?.optional_value()?, parts.take(":"));
        let access = match from {
            Some(index) if !is_slice => Access::Index(index),
            _ if !is_slice => return Err(parts.error()),
            from => Access::Slice(from, parts.optional_value()?),
        };
        parts.after("]")?;
        access
    };
    if let (Expr::Column(column), Access::Member(name)) = (&mut value, &access) {
        column.push_member(name);
        return Ok(value);
    }
    match (&value, &access) {
        (Expr::Unsupported { .. }, _) => return Ok(value),
        // Parenthesise the column, since a slice is a function call and not part of its path.
        (Expr::Column(_), Access::Slice(..)) => value = Expr::Nested(value.into()),
        (Expr::Column(_), _) => return Ok(unsupported(node, NO_INDEX)),
        (Expr::Call(_) | Expr::Array { .. } | Expr::Nested(_) | Expr::Access(..), _) => {}
        _ => return Ok(unsupported(node, "only fields have members and elements")),
    }
    Ok(Expr::Access(value.into(), access.into()))
}

fn infix(node: &syntax::Expr, written: &str, parts: &mut Parts<'_>) -> Lowered {
    let value = Box::new(parts.value()?);
    if written == "IS" {
        let negated = parts.take("NOT") || parts.after("IS")?.take("NOT");
        let test = parts.one_of(&[Test::Null, Test::True, Test::False, Test::Unknown]);
        let test = test.ok_or_else(|| parts.error())?;
        return Ok(Expr::Is {
            value,
            test,
            negated,
        });
    }
    let negated = parts.take("NOT");
    let matchings = [
        Matching::Like,
        Matching::ILike,
        Matching::SimilarTo,
        Matching::Regexp,
        Matching::RLike,
    ];
    if let Some(how) = parts.one_of(&matchings) {
        let pattern = parts.value()?.into();
        let may_escape = !matches!(how, Matching::Regexp | Matching::RLike);
        let escape = (may_escape && parts.take("ESCAPE")).then(|| parts.value());
        return Ok(Expr::Matches {
            value,
            how,
            pattern,
            escape: escape.transpose()?.map(Box::new),
            negated,
        });
    }
    if parts.take("BETWEEN") {
        return Ok(Expr::Between {
            value,
            low: parts.value()?.into(),
            high: parts.after("AND")?.value()?.into(),
            negated,
        });
    }
    if parts.take("IN") {
        return Ok(match parts.clone().value()? {
            Expr::Row(list) => {
                parts.skip();
                Expr::InList {
                    value,
                    list,
                    negated,
                }
            }
            other @ Expr::Unsupported { .. } => other,
            _ => return Err(parts.error()),
        });
    }
    let sign = match written {
        _ if negated => return Err(parts.error()),
        "==" => "=",
        "!=" => "<>",
        other => other,
    };
    let Some(operator) = BinaryOperator::of_sign(sign) else {
        let reason = format!("the operator '{sign}' is not supported");
        return Ok(unsupported(node, &reason));
    };
    let mut left = *value;
    while parts.take(written) {
        left = binary(left, operator, parts.value()?);
    }
    Ok(left)
}

/// Builds a binary operation, or a quantified one if `right` is ANY, SOME or ALL of an array.
fn binary(left: Expr, operator: BinaryOperator, right: Expr) -> Expr {
    if let Expr::Call(call) = &right
        && let Some(quantifier) = [Quantifier::Any, Quantifier::Some, Quantifier::All]
            .into_iter()
            .find(|it| it.to_string().eq_ignore_ascii_case(&call.name))
        && let Some([array]) = call.plain().as_deref()
    {
        return Expr::Quantified {
            value: left.into(),
            operator,
            quantifier,
            array: Box::new((*array).clone()),
        };
    }
    left.binary(operator, right)
}

fn other(node: &syntax::Expr, parts: &mut Parts<'_>) -> Lowered {
    use UnaryOperator::{BitNot, Minus, Plus};
    let first = node.first();
    if let Some(value) = parts.optional_value()? {
        if let (Expr::Column(name), true) = (&value, parts.is_at("(")) {
            let reason = format!("unknown function '{}': its name has no dots", name.spelling);
            return Ok(unsupported(node, &reason));
        }
        // An infix operator lacks its last operand. Skip it, so that the error is at the end.
        if infix_at(&Cursor::new(&parts.clone().words())).is_some() {
            parts.rest = &[];
        }
        let target = parts.after("::")?.sql_type()?;
        return Ok(Expr::Cast(CastKind::DoubleColon, value.into(), target));
    }
    if let Some(sign) = parts.one_of(&[Minus, Plus, BitNot]) {
        return Ok(Expr::Unary(sign, parts.value()?.into()));
    }
    Ok(match () {
        () if parts.take("CASE") => case(position(first), parts)?,
        () if parts.take("INTERVAL") => interval(parts)?,
        () if parts.take("MAP [") => Expr::call(first.text(), parts.values("]")?, position(first)),
        () if parts.take("ARRAY [") || parts.take("[") => Expr::Array {
            elements: match parts.take("]") {
                true => Vec::new(),
                false => parts.values("]")?,
            },
            has_keyword: !first.opens(),
        },
        () if parts.take("{") => odbc(parts)?,
        () => {
            // Skip a leading name, as before `=>`, so that the error points at what follows it.
            if first.name().is_some() {
                parts.skip();
            }
            return Err(parts.error());
        }
    })
}

fn case(position: Position, parts: &mut Parts<'_>) -> Lowered {
    let (operand, mut branches) = (parts.optional_value()?.map(Box::new), Vec::new());
    while branches.is_empty() || parts.is_at("WHEN") {
        branches.push((parts.after("WHEN")?.value()?, parts.after("THEN")?.value()?));
    }
    let otherwise = parts.take("ELSE").then(|| parts.value()).transpose()?;
    parts.after("END")?;
    Ok(Expr::Case {
        position,
        operand,
        branches,
        otherwise: otherwise.map(Box::new),
    })
}

fn interval(parts: &mut Parts<'_>) -> Lowered {
    let (value, words) = (parts.value()?, parts.words());
    let units = Vec::from_iter(words.iter().filter(|it| it.name().is_some()).map(unit));
    let units = match &units[..] {
        [] => None,
        [only] => Some((only.clone(), only.clone())),
        [first, to, last] if to == "TO" => Some((first.clone(), last.clone())),
        _ => return Err(words.last().map(LowerError::unexpected).unwrap_or_default()),
    };
    let spaced = words.iter().map(|it| match &it.kind {
        TokenKind::Word(_) | TokenKind::LParen => format!(" {}", unit(it)),
        TokenKind::Comma => ", ".to_owned(),
        _ => unit(it),
    });
    Ok(Expr::Interval(Box::new(IntervalLiteral {
        value,
        units,
        suffix: spaced.collect(),
    })))
}

/// Lowers an ODBC escape: `{fn name(…)}`, or a literal such as `{d '2026-03-02'}`.
fn odbc(parts: &mut Parts<'_>) -> Lowered {
    let is_call = parts.take("fn");
    let lowered = match (is_call, parts.operand().map(|it| it.to_tokens()).as_deref()) {
        (false, Some([letters, value])) if value.string().is_some() => {
            let types = [("d", "DATE"), ("t", "TIME"), ("ts", "TIMESTAMP")];
            let found = types.into_iter().find(|it| letters.text() == it.0);
            let (letters_of_type, name) = found.ok_or_else(|| parts.error())?;
            parts.skip();
            Expr::TypedLiteral {
                sql_type: sql_type(&[letters.replaced(name)]),
                value: scalar(value)?.into(),
                odbc: Some(letters_of_type),
            }
        }
        (true, _) => match parts.value()? {
            Expr::Call(mut call) => {
                call.is_odbc = true;
                Expr::Call(call)
            }
            other => other,
        },
        _ => return Err(parts.error()),
    };
    parts.after("}")?;
    Ok(lowered)
}

/// The text of a time unit, in upper case if it is a standard SQL unit.
fn unit(word: &Token) -> String {
    match &word.kind {
        TokenKind::Word(it) if !matches!(it.keyword, Keyword::NoKeyword | Keyword::MIN) => {
            it.value.to_ascii_uppercase()
        }
        other => other.to_string(),
    }
}

fn unsupported(node: &syntax::Expr, reason: &str) -> Expr {
    Expr::Unsupported {
        text: text_of(&node.to_tokens()).text,
        reason: reason.to_owned(),
        position: position(node.first()),
    }
}

fn position(token: &Token) -> Position {
    Position(Some(token.at()).filter(|(line, _)| *line > 0))
}
