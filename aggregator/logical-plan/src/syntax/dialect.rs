//! Rewrites the syntax of other SQL dialects, so that the clause parsers need not handle it. The
//! equivalent for expressions is in `expression/dialect`.
//!
//! | written | becomes |
//! |---|---|
//! | `INTERVAL '1 hour'`, `INTERVAL 1 HOUR`, `'1h'::interval` | `INTERVAL '1' HOUR` |
//! | `f(a) WITHIN GROUP (ORDER BY x)` | `f(a ORDER BY x)` |
//! | `quantile(p)(x)` | `quantile_cont(x, p)` |
//! | `E'a\tb'`, `$$it's$$` | the same text in single quotes |
//! | `s COLLATE "C"` | `s`, since texts are always ordered by their bytes |
//! | `1_000` | `1000` |
//! | `LIMIT ALL` | nothing |

use sqlparser::tokenizer::Token as TokenKind;
use streamgauge_common::timestamp::interval::{Interval, unit_named};

use super::cursor::Cursor;
use super::token::{Token, closing, text_of};
use crate::expression::is_aggregate;

pub(super) fn respelled(tokens: &[Token]) -> Vec<Token> {
    let forms: [fn(&[Token]) -> Replacement; 4] = [text, interval, aggregate, limit_all];
    (forms.iter()).fold(tokens.to_vec(), |tokens, form| replaced(&tokens, form))
}

/// The number of leading tokens that a rewrite rule matched, and the tokens that replace them.
pub(super) type Replacement = Option<(usize, Vec<Token>)>;

/// Applies the rewrite rule `form` at each token, except at path members and aliases.
pub(super) fn replaced(mut tokens: &[Token], form: &dyn Fn(&[Token]) -> Replacement) -> Vec<Token> {
    let mut written: Vec<Token> = Vec::with_capacity(tokens.len());
    while let Some(first) = tokens.first() {
        let is_name = written
            .last()
            .is_some_and(|it| it.kind == TokenKind::Period || it.is("AS"));
        let found = if is_name { None } else { form(tokens) };
        let (length, new) = found.unwrap_or_else(|| (1, vec![first.clone()]));
        written.extend(new);
        tokens = &tokens[length..];
    }
    written
}

fn text(tokens: &[Token]) -> Replacement {
    let first = tokens.first()?;
    let is_bytewise = |it: &Token| it.is_quoted() && matches!(it.name(), Some("C" | "POSIX"));
    match &first.kind {
        TokenKind::EscapedStringLiteral(text) => Some((1, vec![first.literal(text)])),
        TokenKind::DollarQuotedString(text) => Some((1, vec![first.literal(&text.value)])),
        _ if first.is("COLLATE") && is_bytewise(tokens.get(1)?) => Some((2, Vec::new())),
        _ => None,
    }
}

fn interval(tokens: &[Token]) -> Replacement {
    let of_text = |text: &Token| Interval::parse(text.string()?);
    let (length, value) = match tokens {
        [
            word,
            count @ Token {
                kind: TokenKind::Number(..),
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
                .and_then(Token::name)
                .and_then(unit_named)
                .is_some();
            // Skip `INTERVAL '1:30' MINUTE TO SECOND`, whose string would also parse without its
            // units.
            let is_clock = text.string()?.contains(':');
            (2, of_text(text).filter(|_| !(has_unit && is_clock))?)
        }
        [text, cast, word, ..] if cast.kind == TokenKind::DoubleColon && word.is("INTERVAL") => {
            (3, of_text(text)?)
        }
        [cast, open, text, _, word, close, ..]
            if cast.is("CAST") && open.opens() && word.is("INTERVAL") && close.closes() =>
        {
            (6, of_text(text)?)
        }
        _ => return None,
    };
    let (first, (value, unit)) = (tokens.first()?, value.standard()?);
    let mut new = vec![
        first.replaced("INTERVAL"),
        first.sign(TokenKind::SingleQuotedString(value)),
    ];
    new.extend(unit.iter().map(|word| first.replaced(word)));
    Some((length, new))
}

fn limit_all(tokens: &[Token]) -> Replacement {
    Cursor::new(tokens)
        .is_at("LIMIT ALL")
        .then(|| (2, Vec::new()))
}

/// Joins the groups of digits in `1_000`.
pub(super) fn grouped_digits(tokens: &[Token]) -> Replacement {
    let (first, rest) = tokens
        .split_first()
        .filter(|(first, _)| first.is_number())?;
    rest.first().filter(|it| it.text().starts_with('_'))?;
    let is_of_number = |it: char| it.is_ascii_digit() || it == '_' || it == '.';
    let groups = rest
        .iter()
        .take_while(|it| !it.is_spaced && it.text().chars().all(is_of_number));
    let length = 1 + groups.count();
    let digits = text_of(&tokens[..length]).text.replace('_', "");
    (length > 1).then(|| (length, vec![first.sign(TokenKind::Number(digits, false))]))
}

/// Rewrites `f(a) WITHIN GROUP (ORDER BY x)` and `f(p)(x)` as a call with one argument list.
fn aggregate(tokens: &[Token]) -> Replacement {
    let [name, open, ..] = tokens else {
        return None;
    };
    if open.kind != TokenKind::LParen || !name.name().is_some_and(is_aggregate) {
        return None;
    }
    let close = closing(tokens, 1)?;
    let is_ordered = Cursor::new(&tokens[close + 1..]).is_at("WITHIN GROUP ( ORDER BY");
    let second = close + if is_ordered { 3 } else { 1 };
    let end = closing(tokens, second).filter(|_| tokens[second].kind == TokenKind::LParen)?;
    let (first, second) = (&tokens[2..close], &tokens[second + 1..end]);
    let (name, inner) = match is_ordered {
        // ORDER BY needs an argument before it, so for `mode()` the sort key becomes the argument.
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
                [second, &[open.sign(TokenKind::Comma).attached()], first].concat(),
            )
        }
    };
    let call = [vec![name, open.clone()], inner, vec![tokens[end].clone()]];
    Some((end + 1, call.concat()))
}
