//! logfmt, as Go's loggers and Heroku write it.
//!
//! ```text
//! time=2026-01-01T12:00:01Z level=warn msg="slow query" seconds=1.5 cached=false retry
//! ```
//!
//! An unquoted value is a number or a boolean if it looks like one, and NULL if it is empty or
//! `null`. A key without `=` has the value true.

use super::{Member, Token, is_printed_number, split_quoted, split_word, unescape_quoted};

pub fn split<'a>(line: &'a [u8], take: &mut impl FnMut(Member<'a>)) -> Result<(), &'static str> {
    let mut has_pair = false;
    let mut rest = line;
    while !rest.is_empty() {
        let (name, value);
        // Go's slog quotes keys that contain spaces.
        (name, rest) = split_quoted(rest).unwrap_or_else(|| {
            let is_end = |byte: &u8| *byte == b'=' || byte.is_ascii_whitespace();
            rest.split_at(rest.iter().position(is_end).unwrap_or(rest.len()))
        });
        (value, rest) = match rest.strip_prefix(b"=") {
            Some(after) => {
                has_pair = true;
                split_value(after).ok_or("logfmt: a quote is not closed")?
            }
            None => (Token::Bool(true), rest),
        };
        take(Member::new(name, value));
        rest = rest.trim_ascii_start();
    }
    has_pair
        .then_some(())
        .ok_or("logfmt: the line has no key=value")
}

fn split_value(text: &[u8]) -> Option<(Token<'_>, &[u8])> {
    if text.starts_with(b"\"") {
        let (inside, rest) = split_quoted(text)?;
        return Some((Token::Text(inside, unescape_quoted), rest));
    }
    let (word, rest) = split_word(text);
    let value = match word {
        b"" | b"null" => Token::Null,
        b"true" => Token::Bool(true),
        b"false" => Token::Bool(false),
        _ if is_printed_number(word) => Token::Number(word),
        _ => Token::plain(word),
    };
    Some((value, rest))
}
