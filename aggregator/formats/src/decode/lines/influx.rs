//! InfluxDB's line protocol, as Telegraf writes it.
//!
//! ```text
//! cpu,host=web1,core=0 busy=12.5,tasks=40i,state="up" 1767268801000000000
//! measurement,tags     fields                         time
//! ```
//!
//! Tags and fields can be read by their own names, or as in Telegraf's JSON: `tags.host` and
//! `fields.busy`. A field takes precedence over a tag of the same name, as in InfluxQL.
//!
//! Escapes and errors are those of InfluxData's decoder, `line-protocol` v2. Unlike it, this one
//! accepts NaN, the infinities and bytes that are not UTF-8.

use std::borrow::Cow;
use std::str::FromStr;

use super::framing::line_length;
use super::{Member, Token, split_quoted, unescape_signs};

const TAGS: &str = "tags";
const FIELDS: &str = "fields";
pub(super) const PARENTS: [&str; 2] = [TAGS, FIELDS];

const NO_FIELDS: &str = "influx: the line has no fields such as busy=12.5";
const NO_TAG_VALUE: &str = "influx: a tag has no value";

/// The characters that end a key or a tag value, unless a backslash precedes them.
const NAME_SIGNS: &[u8] = b", =";

pub fn split<'a>(line: &'a [u8], take: &mut impl FnMut(Member<'a>)) -> Result<(), &'static str> {
    let (measurement, mut rest) = split_name(line, b", ");
    if measurement.is_empty() {
        return Err("influx: the line has no measurement");
    }
    let measurement = Token::Text(measurement, |text| unescape_signs(text, b", "));
    take(Member::new(&b"measurement"[..], measurement));
    // Telegraf's JSON calls the measurement `name`. Emit it first, so that a tag `name` overrides
    // it.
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
        let (name, after) = key(tag).ok_or(NO_TAG_VALUE)?;
        let value;
        (value, rest) = split_name(after, NAME_SIGNS);
        if value.is_empty() {
            return Err(NO_TAG_VALUE);
        }
        take_both(TAGS, name, Token::Text(value, unescape_name));
    }
    rest = match rest {
        [] | [b' ', ..] => after_blanks(rest),
        [b'=', ..] => return Err("influx: the value of a tag has an = without a backslash"),
        _ => return Err("influx: a name or a tag has a control character"),
    };
    loop {
        let (name, after) = key(rest).ok_or(NO_FIELDS)?;
        let value;
        (value, rest) = field_value(after)?;
        take_both(FIELDS, name, value);
        match rest.strip_prefix(b",") {
            Some(more) => rest = more,
            None => break,
        }
    }
    let time = match after_blanks(rest) {
        [] => Token::Null,
        time if rest.starts_with(b" ") && is_number::<i64>(time) => Token::Number(time),
        _ => return Err("influx: the fields are followed by something that is no timestamp"),
    };
    take(Member::new(&b"time"[..], time));
    if !has_timestamp {
        take(Member::alias(&b"timestamp"[..], time));
    }
    Ok(())
}

/// Returns the length of the first point, whose strings may contain line breaks. Strings are
/// skipped even in a malformed point, and an unclosed quote extends to the end of `text`, so that
/// their content is never read as a point.
pub(super) fn point_length(text: &[u8]) -> usize {
    let first_line = &text[..line_length(text)];
    let mut rest = match first_line.trim_ascii_start() {
        [] | [b'#', ..] => return first_line.len(),
        point => &text[first_line.len() - point.len()..],
    };
    let mut is_in_fields = false;
    loop {
        rest = match rest {
            [] | [b'\n', ..] => return text.len() - rest.len(),
            [b'\\', b' ' | b'=', after @ ..] => after,
            [b'=', b'"', ..] if is_in_fields => split_quoted(&rest[1..]).map_or(&[][..], |it| it.1),
            [byte, after @ ..] => {
                is_in_fields |= *byte == b' ';
                after
            }
        };
    }
}

/// Splits before the first control character, or the first of `signs` without a backslash. A
/// backslash does not escape another one.
#[inline]
fn split_name<'a>(text: &'a [u8], signs: &[u8]) -> (&'a [u8], &'a [u8]) {
    let mut before = 0;
    let end = text.iter().position(|byte| {
        let is_escaped = std::mem::replace(&mut before, *byte) == b'\\';
        byte.is_ascii_control() || !is_escaped && signs.iter().any(|sign| sign == byte)
    });
    text.split_at(end.unwrap_or(text.len()))
}

/// Parses `name=`, and returns the unescaped name and the text after the `=`.
fn key(text: &[u8]) -> Option<(Cow<'_, [u8]>, &[u8])> {
    let (name, rest) = split_name(text, NAME_SIGNS);
    let rest = rest.strip_prefix(b"=").filter(|_| !name.is_empty())?;
    Some(match name.contains(&b'\\') {
        true => (unescape_name(name).into(), rest),
        false => (name.into(), rest),
    })
}

fn field_value(text: &[u8]) -> Result<(Token<'_>, &[u8]), &'static str> {
    const NO_VALUE: &str = "influx: a field is no number of 64 bits, boolean or quoted string";
    if text.starts_with(b"\"") {
        let (inside, rest) = split_quoted(text).ok_or("influx: a quote is not closed")?;
        let unescape = |text: &[u8]| unescape_signs(text, b"\"\\nrt");
        return Ok((Token::Text(inside, unescape), rest));
    }
    let end = text.iter().position(|byte| matches!(byte, b',' | b' '));
    let (word, rest) = text.split_at(end.unwrap_or(text.len()));
    let value = match word {
        b"t" | b"T" | b"true" | b"True" | b"TRUE" => Token::Bool(true),
        b"f" | b"F" | b"false" | b"False" | b"FALSE" => Token::Bool(false),
        [digits @ .., b'i'] if is_number::<i64>(digits) => Token::Number(digits),
        [digits @ .., b'u'] if is_number::<u64>(digits) => Token::Number(digits),
        _ if is_float(word) => Token::Number(word),
        _ => Token::NotFinite(not_finite(word).ok_or(NO_VALUE)?),
    };
    Ok((value, rest))
}

fn is_number<N: FromStr>(text: &[u8]) -> bool {
    is_short_number(text) || parsed::<N>(text).is_some()
}

fn is_float(word: &[u8]) -> bool {
    let mut parts = word.splitn(2, |byte| *byte == b'.');
    parts.all(is_short_number) || parsed::<f64>(word).is_some_and(f64::is_finite)
}

/// Parses NaN or an infinity that is written as a word.
fn not_finite(word: &[u8]) -> Option<f64> {
    let unsigned = word.strip_prefix(b"+").unwrap_or(word);
    parsed(unsigned).filter(|_| word.last().is_some_and(u8::is_ascii_alphabetic))
}

/// True for 1 to 18 digits, which fit every number type. This saves parsing most values.
#[inline]
fn is_short_number(text: &[u8]) -> bool {
    (1..=18).contains(&text.len()) && text.iter().all(u8::is_ascii_digit)
}

fn parsed<N: FromStr>(text: &[u8]) -> Option<N> {
    let text = std::str::from_utf8(text).ok();
    text.filter(|text| !text.starts_with('+'))?.parse().ok()
}

fn after_blanks(text: &[u8]) -> &[u8] {
    &text[text.iter().take_while(|byte| **byte == b' ').count()..]
}

fn unescape_name(text: &[u8]) -> Vec<u8> {
    unescape_signs(text, NAME_SIGNS)
}
