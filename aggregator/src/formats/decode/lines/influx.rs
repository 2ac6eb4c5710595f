//! InfluxDB's line protocol, as Telegraf writes it.
//!
//! ```text
//! cpu,host=web1,core=0 busy=12.5,tasks=40i,state="up" 1767268801000000000
//! measurement,tags     fields                         time
//! ```
//!
//! Tags and fields have their own names, and also those of Telegraf's JSON: `tags.host` and
//! `fields.busy`. A field wins over a tag of the same name, as in InfluxQL.

use std::borrow::Cow;

use super::{Member, Token, split_quoted, split_unescaped};

const TAGS: &str = "tags";
const FIELDS: &str = "fields";
pub(super) const PARENTS: [&str; 2] = [TAGS, FIELDS];

const NO_FIELDS: &str = "influx: the line has no fields such as busy=12.5";

pub(super) fn split<'a>(
    line: &'a [u8],
    take: &mut impl FnMut(Member<'a>),
) -> Result<(), &'static str> {
    let (measurement, mut rest) = split_unescaped(line, |byte| matches!(byte, b',' | b' '));
    if measurement.is_empty() {
        return Err("influx: the line has no measurement");
    }
    let measurement = Token::Text(measurement, unescape_name);
    take(Member::new(&b"measurement"[..], measurement));
    // Telegraf's JSON has this name. It comes first, so that a tag `name` replaces it.
    take(Member::alias(&b"name"[..], measurement));
    let mut has_timestamp = false;
    let mut take_both = |parent, name: Cow<'a, [u8]>, value| {
        has_timestamp |= *name == *b"timestamp";
        if !matches!(&*name, b"measurement" | b"time") {
            take(Member::new(name.clone(), value));
        }
        take(Member {
            parent,
            ..Member::alias(name, value)
        });
    };
    while let Some(tag) = rest.strip_prefix(b",") {
        let (name, after) = key(tag).ok_or("influx: a tag has no value")?;
        let value;
        (value, rest) = split_unescaped(after, |byte| matches!(byte, b',' | b' '));
        take_both(TAGS, name, Token::Text(value, unescape_name));
    }
    rest = rest.trim_ascii_start();
    loop {
        let (name, after) = key(rest).ok_or(NO_FIELDS)?;
        let value;
        (value, rest) = field_value(after).ok_or("influx: a quote is not closed")?;
        take_both(FIELDS, name, value);
        match rest.strip_prefix(b",") {
            Some(more) => rest = more,
            None => break,
        }
    }
    let time = match rest.trim_ascii_start() {
        [] => Token::Null,
        time if is_whole(time) => Token::Number(time),
        _ => return Err("influx: the fields are followed by something that is no timestamp"),
    };
    take(Member::new(&b"time"[..], time));
    if !has_timestamp {
        take(Member::alias(&b"timestamp"[..], time));
    }
    Ok(())
}

/// Returns a name, and what follows its `=`.
fn key(text: &[u8]) -> Option<(Cow<'_, [u8]>, &[u8])> {
    let (name, rest) = split_unescaped(text, |byte| matches!(byte, b'=' | b',' | b' '));
    let rest = rest.strip_prefix(b"=").filter(|_| !name.is_empty())?;
    Some(match name.contains(&b'\\') {
        true => (unescape_name(name).into(), rest),
        false => (name.into(), rest),
    })
}

/// A value that is none of the protocol's, such as `NaN`, is a text. So it fails only where a
/// number is needed.
fn field_value(text: &[u8]) -> Option<(Token<'_>, &[u8])> {
    if text.starts_with(b"\"") {
        let (inside, rest) = split_quoted(text)?;
        return Some((Token::Text(inside, unescape_string), rest));
    }
    let (word, rest) = split_unescaped(text, |byte| matches!(byte, b',' | b' '));
    let value = match word {
        [] => Token::Null,
        b"t" | b"T" | b"true" | b"True" | b"TRUE" => Token::Bool(true),
        b"f" | b"F" | b"false" | b"False" | b"FALSE" => Token::Bool(false),
        [digits @ .., b'i' | b'u'] if is_whole(digits) => Token::Number(digits),
        _ => Token::Number(word),
    };
    Some((value, rest))
}

fn is_whole(text: &[u8]) -> bool {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    !digits.is_empty() && digits.iter().all(u8::is_ascii_digit)
}

fn unescape_name(text: &[u8]) -> Vec<u8> {
    unescape(text, b", =\\")
}

fn unescape_string(text: &[u8]) -> Vec<u8> {
    unescape(text, b"\"\\")
}

/// Drops the backslash before each of these signs.
fn unescape(text: &[u8], signs: &[u8]) -> Vec<u8> {
    let mut bytes = text.iter().copied().peekable();
    let mut unescaped = Vec::with_capacity(text.len());
    while let Some(byte) = bytes.next() {
        let sign = bytes.next_if(|next| byte == b'\\' && signs.contains(next));
        unescaped.push(sign.unwrap_or(byte));
    }
    unescaped
}
