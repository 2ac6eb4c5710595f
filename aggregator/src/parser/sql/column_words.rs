//! Tells the columns in an expression from its keywords, units, types and aliases.

use sqlparser::tokenizer::Token;

use super::term::Term;
use crate::types::timestamp::interval::unit_named;

/// If a column begins at this position of an expression: the number of terms in its path.
pub(super) fn column_length(terms: &[Term], at: usize) -> Option<usize> {
    /// The words that are no values, and that a value may follow.
    const OPERATORS: &str = "AND OR NOT IS IN LIKE ILIKE BETWEEN SYMMETRIC ASYMMETRIC ESCAPE CASE \
        WHEN THEN ELSE DISTINCT ALL ANY SOME EXISTS AS FROM FOR BY WHERE INTERVAL PARTITION ORDER \
        ROWS RANGE GROUPS LEADING TRAILING BOTH PLACING ARRAY MAP GROUPING DIV";
    const CONSTANTS: &str = "NULL TRUE FALSE UNKNOWN UNBOUNDED CURRENT CURRENT_DATE CURRENT_TIME \
        CURRENT_TIMESTAMP LOCALTIME LOCALTIMESTAMP";
    const TAKE_UNITS: [&str; 3] = ["EXTRACT", "TIMESTAMPADD", "TIMESTAMPDIFF"];
    const MAY_TAKE_UNITS: [&str; 6] = [
        "DATEADD",
        "DATE_ADD",
        "DATEDIFF",
        "DATE_DIFF",
        "DATE_PART",
        "DATE_TRUNC",
    ];
    let is_in = |term: &Term, words: &str| words.split(' ').any(|word| term.is(word));
    let (before, rest) = terms.split_at_checked(at)?;
    let first = rest
        .first()
        .filter(|it| it.name().is_some_and(|name| !name.starts_with('$')))?;
    let mut length = 1;
    loop {
        length += match &rest[length..] {
            [dot, name, ..] if dot.token == Token::Period => name.name().map(|_| 2)?,
            [open, index, close, ..]
                if (&open.token, &close.token) == (&Token::LBracket, &Token::RBracket)
                    && index.name().is_none() =>
            {
                3
            }
            _ => break,
        };
    }
    let is_called = rest.get(length).is_some_and(|it| it.token == Token::LParen);
    if is_called || before.last().is_some_and(|it| it.token == Token::Period) {
        return None;
    }
    if rest.get(1).is_some_and(|it| it.token == Token::Period) {
        return Some(length);
    }
    // No value follows another, so a word after one is an operator, a unit, a type or an alias.
    let expects_value = match before {
        [] => true,
        [.., name, open] if name.is_any(&TAKE_UNITS) && open.opens() => false,
        [.., name, open] if name.is_any(&MAY_TAKE_UNITS) && open.opens() => {
            first.name().and_then(unit_named).is_none()
        }
        [.., time, zone] if time.is("TIME") && zone.is("ZONE") => true,
        [.., word] if word.name().is_some() => is_in(word, OPERATORS) && !word.is("AS"),
        [.., sign] => {
            let is_literal = sign.string().is_some() || matches!(sign.token, Token::Number(..));
            !is_literal && !sign.closes() && sign.token != Token::DoubleColon
        }
    };
    let is_type = rest.get(1).is_some_and(|it| it.string().is_some());
    (expects_value && !is_type && !is_in(first, OPERATORS) && !is_in(first, CONSTANTS))
        .then_some(length)
}
