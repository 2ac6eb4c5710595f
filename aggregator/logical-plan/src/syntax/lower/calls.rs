//! Lowers calls, and the functions that have a syntax of their own.

use streamgauge_common::expr::{
    Argument, CastKind, Clause, Expr, Form, FormKind, FunctionCall, OnNull, OrderKey,
};

use super::parts::{LowerError, Parts};
use super::{Lowered, name, name_at, position, scalar, unit, unsupported};
use crate::syntax::expr as syntax;
use crate::syntax::expr::Kind;
use crate::syntax::token::{Token, text_of};

pub fn call(node: &syntax::Expr, parts: &mut Parts<'_>) -> Lowered {
    let word = parts.word()?;
    parts.after("(")?;
    if let Some(kind) = [CastKind::Cast, CastKind::TryCast, CastKind::SafeCast]
        .into_iter()
        .find(|it| word.is(&it.to_string()))
    {
        let (value, target) = (parts.value()?, parts.after("AS")?.sql_type()?);
        parts.after(")")?;
        return Ok(Expr::Cast(kind, value.into(), target));
    }
    if let Some(form) = form(word, parts)? {
        let text = text_of(&node.to_tokens()).text;
        return Ok(match parts.take(")") {
            true => Expr::Form(form.into()),
            false => unsupported(node, &format!("'{text}' is not supported in expressions")),
        });
    }
    let mut call = FunctionCall {
        name: name(word)?.to_string(),
        position: position(word),
        ..FunctionCall::default()
    };
    arguments(&mut call, parts)?;
    if parts.take("(") {
        call.parameters = Some(std::mem::take(&mut call.arguments));
        arguments(&mut call, parts)?;
    }
    if parts.take("WITHIN GROUP ( ORDER BY") {
        call.within_group = parts.list(order_key)?;
        parts.after(")")?;
    }
    if parts.take("FILTER ( WHERE") {
        call.filter = Some(parts.closed_value()?);
    }
    let nulls = parts.one_of(&["IGNORE NULLS", "RESPECT NULLS"]);
    call.nulls = nulls.map(str::to_owned);
    if matches!(node.kind(), Kind::Over { .. }) {
        parts.skip();
        call.over = Some(text_of(&parts.rest_of_list()).text);
    }
    Ok(call.into())
}

/// Parses a call's arguments and trailing clauses, up to and including the closing parenthesis.
fn arguments(call: &mut FunctionCall, parts: &mut Parts<'_>) -> Result<(), LowerError> {
    call.distinct = parts
        .one_of(&["DISTINCT", "ALL"])
        .map(|it| it == "DISTINCT");
    if call.is_named("json_objectagg") && parts.rest.iter().any(is_value_keyword) {
        parts.take("KEY");
        let member = [parts.value()?, parts.after("VALUE")?.value()?];
        call.arguments = member.map(Argument::Value).into();
    } else if !parts.is_at(")") {
        call.arguments = parts.list(argument)?;
    }
    while !parts.take(")") {
        let clause = if parts.take("ORDER BY") {
            Clause::OrderBy(parts.list(order_key)?)
        } else if parts.take("SEPARATOR") {
            Clause::Separator(scalar(parts.word()?)?)
        } else if let Some(on_null) = parts.one_of(&[OnNull::Null, OnNull::Absent]) {
            Clause::OnNull(on_null)
        } else if parts.take("RETURNING") {
            Clause::Returning(parts.sql_type()?)
        } else if ["IGNORE", "RESPECT", "LIMIT", "HAVING", "ON", "WHERE"]
            .iter()
            .any(|it| parts.is_at(it))
        {
            Clause::Unsupported(text_of(&parts.rest_of_list()).text)
        } else {
            return Err(parts.error());
        };
        call.clauses.push(clause);
    }
    Ok(())
}

fn is_value_keyword(part: &syntax::Piece) -> bool {
    part.token().is_some_and(|it| it.is("VALUE"))
}

fn argument(parts: &mut Parts<'_>) -> Result<Argument, LowerError> {
    if parts.take("*") {
        return Ok(Argument::Star(Vec::new()));
    }
    parts.take("KEY");
    let (start, tokens) = (parts.clone(), parts.operand().map(syntax::Expr::to_tokens));
    let tokens = match tokens {
        Some(tokens) => tokens,
        None => vec![start.clone().word()?.clone()],
    };
    parts.skip();
    match &tokens[..] {
        [key] if let Some(sign) = parts.one_of(&["=>", ":=", "VALUE"]) => Ok(Argument::Named {
            name: name(key)?,
            sign: sign.to_owned(),
            value: parts.value()?,
        }),
        [table @ .., dot, star] if dot.spells(".") && star.spells("*") => {
            let names = table.iter().step_by(2).map(name);
            Ok(Argument::Star(names.collect::<Result<_, _>>()?))
        }
        // A unit, as in `TIMESTAMPADD(DAY, 1, t)`.
        [unit] if start.operand().is_none() && unit.name().is_some() => {
            Ok(Argument::Value(name_at(unit)?.into()))
        }
        _ => start.clone().value().map(Argument::Value),
    }
}

fn order_key(parts: &mut Parts<'_>) -> Result<OrderKey, LowerError> {
    let expr = parts.value()?;
    let direction = parts.one_of(&["ASC", "DESC"]);
    let nulls = parts.one_of(&["NULLS FIRST", "NULLS LAST"]);
    let words = direction.iter().chain(&nulls);
    Ok(OrderKey {
        expr,
        is_descending: direction == Some("DESC"),
        nulls_first: nulls.map(|it| it == "NULLS FIRST"),
        suffix: words.flat_map(|it| [" ", it]).collect(),
    })
}

/// Lowers a function with keyword syntax, such as `EXTRACT(… FROM …)`. `None` for any other.
fn form(word: &Token, parts: &mut Parts<'_>) -> Result<Option<Form>, LowerError> {
    use FormKind::{CeilTo, Extract, FloorTo, Function, Reversed};
    let function = word.text().to_ascii_uppercase();
    let (mut start, mut suffix) = (format!("{function}("), String::new());
    let has = |keyword| {
        let mut words = parts.rest.iter().filter_map(syntax::Piece::token);
        words.any(|it| it.spells(keyword))
    };
    let (mut kind, separators): (_, &[&str]) = match &*function {
        _ if word.is_quoted() => return Ok(None),
        "FLOOR" => (Function("floor"), &[]),
        "CEIL" => (Function("ceil"), &[]),
        "POSITION" if has("IN") => (Function("position"), &["IN"]),
        "SUBSTRING" | "SUBSTR" if has(",") => (Function("substring"), &[",", ","]),
        "SUBSTRING" | "SUBSTR" => (Function("substring"), &["FROM", "FOR"]),
        "OVERLAY" => (Function("overlay"), &["PLACING", "FROM", "FOR"]),
        "EXTRACT" => {
            let unit = match parts.operand() {
                Some(text) if text.string().is_some() => parts.value()?.to_string(),
                _ => unit(parts.word()?),
            };
            let separator = parts.one_of(&["FROM", ","]).ok_or_else(|| parts.error())?;
            start += &format!("{unit}{}", spaced(separator));
            (Extract(unit), &[])
        }
        "TRIM" => {
            let (has_comma, has_from) = (has(","), has("FROM"));
            let side = parts.one_of(&["BOTH", "LEADING", "TRAILING"]);
            start.extend(side.into_iter().flat_map(|it| [it, " "]));
            match side {
                _ if has_comma => (FormKind::TrimCharacters, &[","]),
                Some("LEADING") => (Reversed("ltrim"), &["FROM"]),
                Some("TRAILING") => (Reversed("rtrim"), &["FROM"]),
                None if !has_from => (Reversed("trim"), &[]),
                _ => (Reversed("btrim"), &["FROM"]),
            }
        }
        _ => return Ok(None),
    };
    let first = match function == "TRIM" && parts.is_at("FROM") {
        true => Expr::text(" ", Default::default()),
        false => parts.value()?,
    };
    let (mut operands, mut prefixes) = (vec![first], vec![start]);
    for separator in separators {
        if !parts.take(separator) {
            break;
        }
        operands.push(parts.value()?);
        prefixes.push(spaced(separator));
    }
    if matches!(kind, Function("floor" | "ceil")) && parts.take("TO") {
        let unit = unit(parts.word()?);
        suffix = format!(" TO {unit}");
        kind = [CeilTo, FloorTo][usize::from(function == "FLOOR")](unit);
    }
    Ok(Some(Form {
        kind,
        operands,
        prefixes,
        suffix,
    }))
}

fn spaced(separator: &str) -> String {
    match separator {
        "," => ", ".to_owned(),
        keyword => format!(" {keyword} "),
    }
}
