//! Converts the tree of `sqlparser` into an [`Expr`].

use sqlparser::ast::{self, AccessExpr, Expr as Parsed, FunctionArguments, Spanned, Subscript};
use sqlparser::tokenizer::Span;

use super::calls::{call, form};
use super::types::sql_type;
use crate::formats::decode::PathStep;
use crate::types::expr::{
    Access, BinaryOperator, CastKind, ColumnName, Expr, IntervalLiteral, Literal, Matching, Name,
    Position, Quantifier, Test, UnaryOperator,
};

const OTHER_ACCESS: &str = "this kind of access is not supported";

pub(super) fn expression(parsed: &Parsed) -> Expr {
    let converted = match parsed {
        Parsed::Nested(inner) => Some(Expr::Nested(boxed(inner))),
        Parsed::BinaryOp { left, op, right } => Some(match operator(op) {
            Some(operator) => Expr::Binary(boxed(left), operator, boxed(right)),
            None => unsupported(parsed, &format!("the operator '{op}' is not supported")),
        }),
        Parsed::CompoundFieldAccess { root, access_chain } => {
            Some(access(root, access_chain).unwrap_or_else(|reason| unsupported(parsed, reason)))
        }
        _ => column(parsed)
            .map(Expr::from)
            .or_else(|| value(parsed))
            .or_else(|| predicate(parsed))
            .or_else(|| form(parsed)),
    };
    converted.unwrap_or_else(|| {
        unsupported(
            parsed,
            &format!("'{parsed}' is not supported in expressions"),
        )
    })
}

fn value(parsed: &Parsed) -> Option<Expr> {
    Some(match parsed {
        Parsed::Value(value) => literal(value),
        Parsed::Function(function) => {
            call(function).map_or_else(|reason| unsupported(parsed, &reason), Expr::from)
        }
        Parsed::TypedString(typed) => Expr::TypedLiteral {
            sql_type: sql_type(&typed.data_type),
            value: Box::new(literal(&typed.value)),
            odbc: typed.uses_odbc_syntax.then_some(match typed.data_type {
                ast::DataType::Date => "d",
                ast::DataType::Time(..) => "t",
                _ => "ts",
            }),
        },
        Parsed::Interval(interval) => {
            let units = interval.leading_field.as_ref().map(|first| {
                (
                    first.to_string(),
                    interval.last_field.as_ref().unwrap_or(first).to_string(),
                )
            });
            let value = expression(&interval.value);
            let suffix = text_after(interval, &format!("INTERVAL {value}"));
            Expr::Interval(Box::new(IntervalLiteral {
                value,
                units,
                suffix,
            }))
        }
        Parsed::UnaryOp { op, expr } => {
            let operator = match op {
                ast::UnaryOperator::Not => UnaryOperator::Not,
                ast::UnaryOperator::Minus => UnaryOperator::Minus,
                ast::UnaryOperator::Plus => UnaryOperator::Plus,
                ast::UnaryOperator::BitwiseNot => UnaryOperator::BitNot,
                _ => return None,
            };
            Expr::Unary(operator, boxed(expr))
        }
        Parsed::AtTimeZone {
            timestamp,
            time_zone,
        } => Expr::Binary(
            boxed(timestamp),
            BinaryOperator::AtTimeZone,
            boxed(time_zone),
        ),
        Parsed::Case {
            case_token,
            operand,
            conditions,
            else_result,
            ..
        } => Expr::Case {
            position: position(case_token.0.span),
            operand: operand.as_deref().map(boxed),
            branches: conditions
                .iter()
                .map(|it| (expression(&it.condition), expression(&it.result)))
                .collect(),
            otherwise: else_result.as_deref().map(boxed),
        },
        Parsed::Cast {
            kind,
            expr,
            data_type,
            format: None,
        } => {
            let kind = match kind {
                ast::CastKind::Cast => CastKind::Cast,
                ast::CastKind::TryCast => CastKind::TryCast,
                ast::CastKind::SafeCast => CastKind::SafeCast,
                ast::CastKind::DoubleColon => CastKind::DoubleColon,
            };
            Expr::Cast(kind, boxed(expr), sql_type(data_type))
        }
        Parsed::Array(array) => Expr::Array {
            elements: array.elem.iter().map(expression).collect(),
            has_keyword: array.named,
        },
        Parsed::Tuple(members) => Expr::Row(members.iter().map(expression).collect()),
        _ => return None,
    })
}

fn predicate(parsed: &Parsed) -> Option<Expr> {
    let is = |value, test, negated| Expr::Is {
        value: boxed(value),
        test,
        negated,
    };
    let matches = |value, how, pattern, escape: &Option<Box<Parsed>>, &negated| Expr::Matches {
        value: boxed(value),
        how,
        pattern: boxed(pattern),
        escape: escape.as_deref().map(boxed),
        negated,
    };
    let quantified = |value, sign, quantifier, array: &Parsed| {
        let operator = operator(sign).filter(|_| !matches!(array, Parsed::Subquery(_)))?;
        Some(Expr::Quantified {
            value: boxed(value),
            operator,
            quantifier,
            array: boxed(array),
        })
    };
    Some(match parsed {
        Parsed::IsNull(value) => is(value, Test::Null, false),
        Parsed::IsNotNull(value) => is(value, Test::Null, true),
        Parsed::IsTrue(value) => is(value, Test::True, false),
        Parsed::IsNotTrue(value) => is(value, Test::True, true),
        Parsed::IsFalse(value) => is(value, Test::False, false),
        Parsed::IsNotFalse(value) => is(value, Test::False, true),
        Parsed::IsUnknown(value) => is(value, Test::Unknown, false),
        Parsed::IsNotUnknown(value) => is(value, Test::Unknown, true),
        Parsed::IsDistinctFrom(left, right) => {
            Expr::Binary(boxed(left), BinaryOperator::DistinctFrom, boxed(right))
        }
        Parsed::IsNotDistinctFrom(left, right) => {
            Expr::Binary(boxed(left), BinaryOperator::NotDistinctFrom, boxed(right))
        }
        Parsed::InList {
            expr,
            list,
            negated,
        } => Expr::InList {
            value: boxed(expr),
            list: list.iter().map(expression).collect(),
            negated: *negated,
        },
        Parsed::Between {
            expr,
            negated,
            low,
            high,
        } => Expr::Between {
            value: boxed(expr),
            low: boxed(low),
            high: boxed(high),
            negated: *negated,
        },
        Parsed::Like {
            negated,
            any: false,
            expr,
            pattern,
            escape_char,
        } => matches(expr, Matching::Like, pattern, escape_char, negated),
        Parsed::ILike {
            negated,
            any: false,
            expr,
            pattern,
            escape_char,
        } => matches(expr, Matching::ILike, pattern, escape_char, negated),
        Parsed::SimilarTo {
            negated,
            expr,
            pattern,
            escape_char,
        } => matches(expr, Matching::SimilarTo, pattern, escape_char, negated),
        Parsed::RLike {
            negated,
            expr,
            pattern,
            regexp,
        } => {
            let how = if *regexp {
                Matching::Regexp
            } else {
                Matching::RLike
            };
            matches(expr, how, pattern, &None, negated)
        }
        Parsed::AnyOp {
            left,
            compare_op,
            right,
            is_some,
        } => {
            let quantifier = if *is_some {
                Quantifier::Some
            } else {
                Quantifier::Any
            };
            quantified(left, compare_op, quantifier, right)?
        }
        Parsed::AllOp {
            left,
            compare_op,
            right,
        } => quantified(left, compare_op, Quantifier::All, right)?,
        _ => return None,
    })
}

/// A field may be called `user`, which `sqlparser` takes for a function.
fn column(parsed: &Parsed) -> Option<ColumnName> {
    let names = match parsed {
        Parsed::Identifier(only) => vec![name(only)],
        Parsed::CompoundIdentifier(all) => all.iter().map(name).collect(),
        Parsed::Function(call) if matches!(call.args, FunctionArguments::None) => names(&call.name),
        _ => return None,
    };
    Some(ColumnName {
        is_keyword: matches!(parsed, Parsed::Function(_)),
        ..ColumnName::of(&names, position(parsed.span()))
    })
}

fn access(root: &Parsed, chain: &[AccessExpr]) -> Result<Expr, &'static str> {
    if let Some(mut column) = column(root) {
        chain
            .iter()
            .try_for_each(|step| extend_path(&mut column, step))?;
        column.has_subscripts = true;
        return Ok(column.into());
    }
    if !matches!(
        root,
        Parsed::Function(_) | Parsed::Array(_) | Parsed::Nested(_)
    ) {
        return Err("only fields have members and elements");
    }
    chain.iter().try_fold(expression(root), |value, step| {
        let access = match step {
            AccessExpr::Dot(Parsed::Identifier(member)) => Access::Member(name(member)),
            AccessExpr::Subscript(Subscript::Index { index }) => Access::Index(expression(index)),
            AccessExpr::Subscript(Subscript::Slice {
                lower_bound,
                upper_bound,
                stride: None,
            }) => Access::Slice(
                lower_bound.as_ref().map(expression),
                upper_bound.as_ref().map(expression),
            ),
            _ => return Err(OTHER_ACCESS),
        };
        Ok(Expr::Access(Box::new(value), Box::new(access)))
    })
}

fn extend_path(path: &mut ColumnName, step: &AccessExpr) -> Result<(), &'static str> {
    match step {
        AccessExpr::Dot(Parsed::Identifier(member)) => path.push_member(&name(member)),
        AccessExpr::Dot(word @ Parsed::Function(_)) => {
            path.push_member(&Name::bare(&column(word).ok_or(OTHER_ACCESS)?.spelling))
        }
        AccessExpr::Subscript(Subscript::Index { index }) => {
            let spelling = index.to_string();
            let step = match (expression(index).as_text(), spelling.parse()) {
                (Some(key), _) => PathStep::Field(key.to_owned()),
                (None, Ok(0)) => {
                    return Err("arrays count from 1 in SQL: the first element is [1]");
                }
                (None, Ok(index)) => PathStep::Element(index),
                (None, Err(_)) => {
                    return Err(
                        "an index must be a whole number, or a member name in single quotes",
                    );
                }
            };
            path.push_subscript(step, &spelling);
        }
        _ => return Err(OTHER_ACCESS),
    }
    Ok(())
}

pub(super) fn literal(parsed: &ast::ValueWithSpan) -> Expr {
    let position = position(parsed.span);
    let literal = match &parsed.value {
        ast::Value::Null => Literal::Null,
        ast::Value::Boolean(truth) => Literal::Boolean(*truth),
        ast::Value::Number(digits, is_long) => Literal::Number {
            digits: digits.clone(),
            is_long: *is_long,
        },
        ast::Value::SingleQuotedString(text) => Literal::Text(text.clone()),
        other => {
            let reason = format!("the literal {other} is not supported");
            return Expr::Unsupported {
                text: other.to_string(),
                reason,
                position,
            };
        }
    };
    Expr::Literal(literal, position)
}

fn unsupported(parsed: &Parsed, reason: &str) -> Expr {
    Expr::Unsupported {
        text: parsed.to_string(),
        reason: reason.to_owned(),
        position: position(parsed.span()),
    }
}

fn operator(parsed: &ast::BinaryOperator) -> Option<BinaryOperator> {
    BinaryOperator::of_sign(&parsed.to_string())
}

fn boxed(parsed: &Parsed) -> Box<Expr> {
    Box::new(expression(parsed))
}

pub(super) fn name(parsed: &ast::Ident) -> Name {
    Name {
        value: parsed.value.clone(),
        quote: parsed.quote_style,
    }
}

pub(super) fn names(parsed: &ast::ObjectName) -> Vec<Name> {
    parsed
        .0
        .iter()
        .filter_map(|part| part.as_ident().map(name))
        .collect()
}

pub(super) fn position(Span { start, .. }: Span) -> Position {
    Position((start.line > 0).then_some((start.line as usize, start.column as usize)))
}

/// The text of a node, without its beginning.
pub(super) fn text_after(node: &dyn ToString, beginning: &str) -> String {
    node.to_string()
        .strip_prefix(beginning)
        .unwrap_or_default()
        .to_owned()
}
