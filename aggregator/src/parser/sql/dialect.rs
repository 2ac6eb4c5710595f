//! Respells the forms of other dialects that the readers of clauses would otherwise have to know.
//! Expressions have theirs in `query/expression/dialect`.
//!
//! | written | becomes |
//! |---|---|
//! | `INTERVAL '1 hour'`, `INTERVAL 1 HOUR`, `'1h'::interval` | `INTERVAL '1' HOUR` |
//! | `f(a) WITHIN GROUP (ORDER BY x)` | `f(a ORDER BY x)` |
//! | `quantile(p)(x)` | `quantile_cont(x, p)` |
//! | `E'a\tb'`, `$$it's$$` | the same text in single quotes |
//! | `s COLLATE "C"` | `s`, since texts are always ordered by their bytes |
//! | `LIMIT 24 * 60`, `OFFSET (10)` | the same with the number |
//! | `LIMIT ALL` | nothing |

use sqlparser::tokenizer::Token;

use super::clauses::Cursor;
use super::term::{Term, closing, scalar_of};
use crate::formats::decode::{Projection, Row};
use crate::query::expression::{EXPRESSION_TOKENS_MAX, is_aggregate};
use crate::types::timestamp::interval::{Interval, unit_named};

pub(super) fn respelled(terms: &[Term]) -> Vec<Term> {
    let forms: [fn(&[Term]) -> Replacement; 4] = [text, interval, aggregate, count];
    (forms.iter()).fold(terms.to_vec(), |terms, form| replaced(&terms, form))
}

/// The length of a form at the start of some terms, and the terms that replace it.
pub(super) type Replacement = Option<(usize, Vec<Term>)>;

/// Replaces each form that is no member of a path, and no alias.
pub(super) fn replaced(mut terms: &[Term], form: &dyn Fn(&[Term]) -> Replacement) -> Vec<Term> {
    let mut written: Vec<Term> = Vec::with_capacity(terms.len());
    while let Some(first) = terms.first() {
        let is_name = written
            .last()
            .is_some_and(|it| it.token == Token::Period || it.is("AS"));
        let found = if is_name { None } else { form(terms) };
        let (length, new) = found.unwrap_or_else(|| (1, vec![first.clone()]));
        written.extend(new);
        terms = &terms[length..];
    }
    written
}

fn text(terms: &[Term]) -> Replacement {
    let first = terms.first()?;
    let is_bytewise = |it: &Term| it.is_quoted() && matches!(it.name(), Some("C" | "POSIX"));
    match &first.token {
        Token::EscapedStringLiteral(text) => Some((1, vec![first.literal(text)])),
        Token::DollarQuotedString(text) => Some((1, vec![first.literal(&text.value)])),
        _ if first.is("COLLATE") && is_bytewise(terms.get(1)?) => Some((2, Vec::new())),
        _ => None,
    }
}

fn interval(terms: &[Term]) -> Replacement {
    let of_text = |text: &Term| Interval::parse(text.string()?);
    let (length, value) = match terms {
        [
            word,
            count @ Term {
                token: Token::Number(..),
                ..
            },
            unit,
            ..,
        ] if word.is("INTERVAL") => {
            let unit = unit_named(unit.name()?)?;
            (3, Interval::of_units(count.text(), unit, unit)?)
        }
        [word, text, rest @ ..] if word.is("INTERVAL") => {
            let has_unit = rest
                .first()
                .and_then(Term::name)
                .and_then(unit_named)
                .is_some();
            // The text of `INTERVAL '1:30' MINUTE TO SECOND` would be one by itself.
            let is_clock = text.string()?.contains(':');
            (2, of_text(text).filter(|_| !(has_unit && is_clock))?)
        }
        [text, cast, word, ..] if cast.token == Token::DoubleColon && word.is("INTERVAL") => {
            (3, of_text(text)?)
        }
        [cast, open, text, _, word, close, ..]
            if cast.is("CAST") && open.opens() && word.is("INTERVAL") && close.closes() =>
        {
            (6, of_text(text)?)
        }
        _ => return None,
    };
    let (first, (value, unit)) = (terms.first()?, value.standard()?);
    let mut new = vec![
        first.replaced("INTERVAL"),
        first.sign(Token::SingleQuotedString(value)),
    ];
    new.extend(unit.iter().map(|word| first.replaced(word)));
    Some((length, new))
}

/// LIMIT or OFFSET with arithmetic over numbers, or `LIMIT ALL`.
fn count(terms: &[Term]) -> Replacement {
    use Token::{Div, LParen, Minus, Mod, Mul, Number, Plus, RParen};
    let (word, rest) = terms.split_first()?;
    let first = rest.first().filter(|_| word.is_any(&["LIMIT", "OFFSET"]))?;
    if word.is("LIMIT") && first.is("ALL") {
        return Some((2, Vec::new()));
    }
    // A sign would follow a field of that name.
    if !matches!(first.token, Number(..) | LParen) {
        return None;
    }
    let mut depth = 0_isize;
    let arithmetic = rest.iter().take(EXPRESSION_TOKENS_MAX).take_while(|term| {
        depth += isize::from(term.opens()) - isize::from(term.closes());
        let is_sign = matches!(term.token, Plus | Minus | Mul | Div | Mod | LParen | RParen);
        depth >= 0 && (is_sign || matches!(term.token, Number(..)))
    });
    let length = Some(arithmetic.count()).filter(|length| *length > 1)?;
    let compiled = scalar_of(&rest[..length]).compile(&mut Projection::default());
    let value = compiled.ok()?.evaluate(&Row::new()).ok()?.to_json();
    let number = first.sign(Number(value, false));
    Some((1 + length, vec![word.clone(), number]))
}

/// The call of an aggregate with a second pair of parentheses.
fn aggregate(terms: &[Term]) -> Replacement {
    let [name, open, ..] = terms else {
        return None;
    };
    if open.token != Token::LParen || !name.name().is_some_and(is_aggregate) {
        return None;
    }
    let close = closing(terms, 1)?;
    let is_ordered = Cursor::new(&terms[close + 1..]).is_at("WITHIN GROUP ( ORDER BY");
    let second = close + if is_ordered { 3 } else { 1 };
    let end = closing(terms, second).filter(|_| terms[second].token == Token::LParen)?;
    let (first, second) = (&terms[2..close], &terms[second + 1..end]);
    let (name, inner) = match is_ordered {
        // No ORDER BY can stand alone among arguments, as that of `mode()` would.
        true if first.is_empty() => match second.get(2..)? {
            [key @ .., direction] if direction.is("ASC") => (name.clone(), key.to_vec()),
            key => (name.clone(), key.to_vec()),
        },
        true => (
            name.clone(),
            [first, &[second.first()?.spaced()], &second[1..]].concat(),
        ),
        false => {
            let name = if name.is("quantile") {
                name.replaced("quantile_cont")
            } else {
                name.clone()
            };
            (
                name,
                [second, &[open.sign(Token::Comma).attached()], first].concat(),
            )
        }
    };
    let call = [vec![name, open.clone()], inner, vec![terms[end].clone()]];
    Some((end + 1, call.concat()))
}
