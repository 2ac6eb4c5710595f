//! Formats in which a value is one line of text with named parts: Influx's line protocol, logfmt,
//! access logs, syslog and CRI.
//!
//! Each format only splits a line into [`Member`]s. This file stores them in the slots of a row, or
//! writes them as JSON. The path `a.b` finds a member named `a.b`. Bytes that are not UTF-8 are
//! escaped like `\xE9`, as in nginx, so that no record is lost and no two groups merge.

mod access_log;
mod cri;
mod framing;
mod influx;
mod logfmt;
mod syslog;

use std::borrow::Cow;
use std::fmt::Write;

use indexmap::IndexMap;
use streamgauge_common::fault::Fault;
use streamgauge_common::value::{Value, write_json_string};

use super::binary::Slots;
use super::{DecodeError, Field, PathStep, Projection, path_text};
use crate::format::LineFormat;
pub use framing::Framing;

pub(super) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// A named value in a line.
struct Member<'a> {
    /// The name of the enclosing object, such as `tags`. Empty for a top-level member.
    parent: &'static str,
    name: Cow<'a, [u8]>,
    value: Token<'a>,
    /// True if this is a second name of another member. JSON output has it only if the job reads
    /// it.
    is_alias: bool,
}

/// A raw value from a line. It is converted only when it is read.
#[derive(Clone, Copy)]
enum Token<'a> {
    /// A text, and the function that resolves its escapes.
    Text(&'a [u8], fn(&[u8]) -> Vec<u8>),
    /// A number, or a text if it cannot be parsed as one.
    Number(&'a [u8]),
    /// A time such as `Jan  1 12:00:01`, and the record's timestamp, which supplies the year.
    BsdTime(&'a [u8], i64),
    /// NaN or an infinity.
    NotFinite(f64),
    Bool(bool),
    Null,
}

/// Reads the lines of one format for one projection.
#[derive(Clone, Debug)]
pub struct Reader {
    format: LineFormat,
    /// The dotted path of each slot, indexed by slot.
    names: Vec<String>,
}

impl Reader {
    pub fn new(format: LineFormat, projection: &Projection) -> Reader {
        let names = projection.paths.iter().map(|path| path_text(path));
        Reader {
            format,
            names: names.collect(),
        }
    }

    /// All possible top-level field names. `None` if the format allows any name.
    pub fn known_names(&self) -> Option<Vec<&'static str>> {
        match self.format {
            LineFormat::AccessLog => Some(access_log::names()),
            LineFormat::Syslog => Some(syslog::names()),
            LineFormat::Cri => Some(cri::NAMES.to_vec()),
            LineFormat::Influx | LineFormat::Logfmt | LineFormat::Otlp => None,
        }
    }

    /// True if the job reads a whole object such as `tags`, which [`Reader::read`] cannot produce.
    pub fn needs_json(&self, projection: &Projection) -> bool {
        let parents: &[&str] = match self.format {
            LineFormat::Influx => &influx::PARENTS,
            LineFormat::AccessLog => &access_log::PARENTS,
            LineFormat::Syslog => &[syslog::DATA],
            LineFormat::Logfmt | LineFormat::Cri | LineFormat::Otlp => &[],
        };
        let is_parent = |path: &Vec<PathStep>| match path.as_slice() {
            [PathStep::Field(name)] => parents.contains(&name.as_str()),
            _ => false,
        };
        projection.paths.iter().any(is_parent)
    }

    /// Decodes a line into `slots`. If two members have the same name, the last one wins.
    pub fn read<'a>(
        &self,
        value: &'a [u8],
        sent_ms: i64,
        mut slots: Slots<'a, '_>,
    ) -> Result<(), DecodeError> {
        self.split(value, sent_ms, &mut |member| {
            for (slot, name) in self.names.iter().enumerate() {
                if member.is_named(name) {
                    slots.set(slot, member.value.field());
                }
            }
        })
    }

    pub fn to_json(&self, value: &[u8], sent_ms: i64) -> Result<String, DecodeError> {
        let mut parents: IndexMap<&str, IndexMap<String, String>> = IndexMap::new();
        parents.insert("", IndexMap::new());
        self.split(value, sent_ms, &mut |member| {
            let is_read = |name: &String| member.is_named(name) || name == member.parent;
            if !member.is_alias || self.names.iter().any(is_read) {
                let name = text_of(&member.name).into_owned();
                let members = parents.entry(member.parent).or_default();
                members.insert(name, member.value.json());
            }
        })?;
        let mut top = parents.shift_remove("").unwrap_or_default();
        for (parent, members) in parents {
            let json = match parent == access_log::EXTRA {
                true => format!("[{}]", members.into_values().collect::<Vec<_>>().join(",")),
                false => object(&members),
            };
            top.insert(parent.to_owned(), json);
        }
        Ok(object(&top))
    }

    fn split<'a>(
        &self,
        value: &'a [u8],
        sent_ms: i64,
        take: &mut impl FnMut(Member<'a>),
    ) -> Result<(), DecodeError> {
        let value = value.strip_prefix(BYTE_ORDER_MARK).unwrap_or(value);
        if Framing::of_lines(self.format).has_several_rows(value) {
            return Err(DecodeError::Unfit(Fault::SeveralLines.text()));
        }
        let line = value.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            return Err(DecodeError::NoData);
        }
        if line.starts_with(b"{\"") {
            return Err(DecodeError::Unfit(Fault::IsJson.text()));
        }
        match self.format {
            LineFormat::Influx => influx::split(line, take),
            LineFormat::Logfmt => logfmt::split(line, take),
            LineFormat::AccessLog => access_log::split(line, take),
            LineFormat::Syslog => syslog::split(line, sent_ms, take),
            // Keep trailing spaces, since a part of a split line may end with them.
            LineFormat::Cri => cri::split(without_line_breaks(value.trim_ascii_start()), take),
            LineFormat::Otlp => Err(Fault::NotOtlp.text()),
        }
        .map_err(DecodeError::Unfit)
    }
}

impl<'a> Member<'a> {
    fn new(name: impl Into<Cow<'a, [u8]>>, value: Token<'a>) -> Member<'a> {
        Member {
            parent: "",
            name: name.into(),
            value,
            is_alias: false,
        }
    }

    fn alias(name: impl Into<Cow<'a, [u8]>>, value: Token<'a>) -> Member<'a> {
        Member {
            is_alias: true,
            ..Member::new(name, value)
        }
    }

    #[inline]
    fn is_named(&self, path: &str) -> bool {
        let rest = match self.parent {
            "" => Some(path),
            parent => path.strip_prefix(parent).and_then(|rest| {
                rest.strip_prefix('.')
                    .or(rest.starts_with('[').then_some(rest))
            }),
        };
        rest.is_some_and(|rest| rest.as_bytes() == &*self.name)
    }
}

impl<'a> Token<'a> {
    /// A text without escapes.
    fn plain(text: &'a [u8]) -> Token<'a> {
        Token::Text(text, <[u8]>::to_vec)
    }

    fn field(self) -> Field<'a> {
        Field::Value(match self {
            Token::Text(text, unescape) if text.contains(&b'\\') => {
                Value::String(text_of(&unescape(text)).into_owned().into())
            }
            Token::Text(text, _) => Value::String(text_of(text)),
            Token::Number(text) => {
                let number = std::str::from_utf8(text).ok().and_then(Field::number);
                return number.unwrap_or_else(|| Token::plain(text).field());
            }
            Token::BsdTime(text, sent_ms) => Value::String(
                syslog::iso_time(text, sent_ms).map_or_else(|| text_of(text), Cow::Owned),
            ),
            Token::NotFinite(number) => Value::Double(number),
            Token::Bool(value) => Value::Bool(value),
            Token::Null => Value::Null,
        })
    }

    fn json(self) -> String {
        let mut json = String::new();
        if self.field().write_json(&mut json).is_none()
            && let Token::Number(text) = self
        {
            write_json_string(&text_of(text), &mut json);
        }
        json
    }
}

fn object(members: &IndexMap<String, String>) -> String {
    let mut json = String::from("{");
    for (name, value) in members {
        if json.len() > 1 {
            json.push(',');
        }
        write_json_string(name, &mut json);
        json.push(':');
        json.push_str(value);
    }
    json + "}"
}

/// Converts bytes to text, escaping each byte that is not UTF-8 like `\xE9`.
pub fn text_of(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(bytes) {
        return Cow::Borrowed(text);
    }
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        for byte in chunk.invalid() {
            _ = write!(text, "\\x{byte:02X}");
        }
    }
    Cow::Owned(text)
}

/// The text without the line breaks before and after it.
pub(super) fn without_line_breaks(mut text: &[u8]) -> &[u8] {
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = text {
        text = rest;
    }
    text
}

fn begins_with_iso_time(text: &[u8]) -> bool {
    const SHAPE: &[u8] = b"0000-00-00T00:00";
    let fits = |(shape, byte): (&u8, &u8)| shape == byte || *shape == b'0' && byte.is_ascii_digit();
    text.len() >= SHAPE.len() && SHAPE.iter().zip(text).all(fits)
}

/// Splits before the first unescaped byte for which `is_end` is true.
fn split_unescaped(text: &[u8], is_end: impl Fn(u8) -> bool) -> (&[u8], &[u8]) {
    let mut at = 0;
    while let Some(byte) = text.get(at).filter(|byte| !is_end(**byte)) {
        at += if *byte == b'\\' { 2 } else { 1 };
    }
    text.split_at(at.min(text.len()))
}

/// Splits `"a b" c` into `a b` and ` c`. `None` unless the text has both quotes.
fn split_quoted(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let (inside, rest) = split_unescaped(text.strip_prefix(b"\"")?, |byte| byte == b'"');
    Some((inside, rest.strip_prefix(b"\"")?))
}

/// Splits before the first ASCII white space.
fn split_word(text: &[u8]) -> (&[u8], &[u8]) {
    let end = text.iter().position(u8::is_ascii_whitespace);
    text.split_at(end.unwrap_or(text.len()))
}

/// Removes the backslash before each of `signs`. `n`, `r` and `t` become control characters.
fn unescape_signs(text: &[u8], signs: &[u8]) -> Vec<u8> {
    let mut bytes = text.iter().copied().peekable();
    let mut unescaped = Vec::with_capacity(text.len());
    while let Some(byte) = bytes.next() {
        unescaped.push(
            match bytes.next_if(|next| byte == b'\\' && signs.contains(next)) {
                Some(b'n') => b'\n',
                Some(b'r') => b'\r',
                Some(b't') => b'\t',
                sign => sign.unwrap_or(byte),
            },
        );
    }
    unescaped
}

/// Resolves the escapes that Go, nginx and Apache write in quotes. Other backslashes are kept.
fn unescape_quoted(text: &[u8]) -> Vec<u8> {
    let hex = |digits: &[u8]| {
        let mut digits = digits.iter().map(|digit| char::from(*digit).to_digit(16));
        digits.try_fold(0, |number, digit| Some(number << 4 | digit?))
    };
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    loop {
        let (byte, after) = match rest {
            [] => return bytes,
            [b'\\', sign @ (b'"' | b'\\'), after @ ..] => (*sign, after),
            [b'\\', b'n', after @ ..] => (b'\n', after),
            [b'\\', b'r', after @ ..] => (b'\r', after),
            [b'\\', b't', after @ ..] => (b'\t', after),
            [b'\\', b'x', high, low, after @ ..] => match hex(&[*high, *low]) {
                Some(byte) => (byte as u8, after),
                None => (b'\\', &rest[1..]),
            },
            [b'\\', b'u', a, b, c, d, after @ ..] => {
                match hex(&[*a, *b, *c, *d]).and_then(char::from_u32) {
                    Some(letter) => {
                        bytes.extend(letter.encode_utf8(&mut [0; 4]).bytes());
                        rest = after;
                        continue;
                    }
                    None => (b'\\', &rest[1..]),
                }
            }
            [byte, after @ ..] => (*byte, after),
        };
        bytes.push(byte);
        rest = after;
    }
}

/// True for a number as programs print it. False for ids such as `007` and `12e45`.
fn is_printed_number(word: &[u8]) -> bool {
    const DIGITS_MAX: usize = 20;
    fn after_digits(text: &[u8]) -> Option<&[u8]> {
        let count = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
        (1..=DIGITS_MAX).contains(&count).then(|| &text[count..])
    }
    let word = word.strip_prefix(b"-").unwrap_or(word);
    let rest = after_digits(word).filter(|_| !matches!(word, [b'0', b'0'..=b'9', ..]));
    let rest = match rest {
        Some([b'.', fraction @ ..]) => after_digits(fraction),
        rest => rest,
    };
    let rest = match rest {
        Some([b'e' | b'E', b'+' | b'-', exponent @ ..]) => after_digits(exponent),
        rest => rest,
    };
    rest.is_some_and(<[u8]>::is_empty)
}
