//! JSON as text: the parts of a value, the content of a string, and the repair of faults.
//!
//! Senders often write values that are almost JSON. The scanner tolerates these faults, because
//! the extent of each value is still certain:
//!
//! | fault | meaning |
//! |---|---|
//! | bytes that are not UTF-8, a lone surrogate | U+FFFD |
//! | an unknown escape, as in `"C:\dir"` | the backslash and the letter |
//! | a control character in a string | that character |
//! | leading zeros | the number without them |
//! | `NaN`, `Infinity`, `-Infinity`, `nan`, `inf` | NULL; a string within whole records |
//! | a byte order mark before the value, NUL bytes after it | nothing |

use std::borrow::Cow;
use std::ops::Range;

use streamgauge_common::value::write_json_string;

use super::DecodeError;
use super::json::Scanner;

pub(super) const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The bytes of a JSON value.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    pub bytes: &'a [u8],
    /// The same bytes, if they are UTF-8.
    pub text: Option<&'a str>,
}

impl<'a> Source<'a> {
    #[inline]
    pub fn of_bytes(bytes: &'a [u8]) -> Source<'a> {
        let text = simdutf8::basic::from_utf8(bytes).ok();
        Source { bytes, text }
    }

    #[inline]
    pub fn of_text(text: &'a str) -> Source<'a> {
        Source {
            bytes: text.as_bytes(),
            text: Some(text),
        }
    }

    #[inline]
    pub fn part(&self, range: Range<usize>) -> &'a [u8] {
        self.bytes.get(range).unwrap_or_default()
    }

    #[inline]
    pub fn part_as_text(&self, range: Range<usize>) -> Cow<'a, str> {
        match self.text {
            Some(text) => Cow::Borrowed(text.get(range).unwrap_or_default()),
            None => String::from_utf8_lossy(self.part(range)),
        }
    }

    /// True if [`Source::string`] would equal `text`. Escapes only make the raw string longer.
    #[inline]
    pub fn spells(&self, between_quotes: Range<usize>, text: &str) -> bool {
        let raw = self.part(between_quotes.clone());
        match raw.len() >= text.len() && raw.iter().fold(false, |has, it| has | (*it == b'\\')) {
            true => self.string(between_quotes) == text,
            false => raw == text.as_bytes(),
        }
    }

    /// The content of a string, given the bytes between its quotes.
    pub fn string(&self, between_quotes: Range<usize>) -> Cow<'a, str> {
        let raw = self.part_as_text(between_quotes);
        match raw.contains('\\') {
            true => Cow::Owned(unescape(&raw)),
            false => raw,
        }
    }
}

/// A member of an object, or an element of an array.
pub(super) struct Child {
    /// The range of a member's name, without its quotes; empty for an array element.
    pub name: Range<usize>,
    pub value: Range<usize>,
}

/// Fails if a JSON text has too many values to collect, which takes up to 30 times their size.
pub(super) fn check_listable(text: &[u8]) -> Result<(), DecodeError> {
    const COMMAS_MAX: usize = 1 << 20;
    let commas = || text.iter().filter(|byte| **byte == b',').count();
    match text.len() > COMMAS_MAX && commas() > COMMAS_MAX {
        true => Err(DecodeError::Unfit(
            "the value has more than 1,048,576 members and elements; send smaller records",
        )),
        false => Ok(()),
    }
}

/// The number of [`children`].
pub fn child_count(text: &str) -> Option<usize> {
    let mut scanner = Scanner::skipping(Source::of_text(text));
    let (start, mut count) = (scanner.skip_prefix(), 0);
    scanner.each_child(start, |_| count += 1).map(|()| count)
}

/// The total bytes of an object's member names and of its wanted members' values. A name with
/// escapes counts as wanted. `None` if the value is malformed.
pub(super) fn member_bytes(value: &[u8], is_wanted: impl Fn(&str) -> bool) -> Option<usize> {
    let source = Source::of_bytes(value);
    let mut scanner = Scanner::skipping(source);
    let (start, mut bytes) = (scanner.skip_prefix(), 0);
    let count = |child: Child| {
        let name = std::str::from_utf8(source.part(child.name.clone())).unwrap_or("\\");
        let is_wanted = name.is_empty() || name.contains('\\') || is_wanted(name);
        bytes += child.name.len() + if is_wanted { child.value.len() } else { 0 };
    };
    scanner.each_child(start, count).map(|()| bytes)
}

/// The members of an object or the elements of an array, as raw (name, value) text with any faults
/// left in. `None` if the text is malformed.
pub fn children(text: &str) -> Option<Vec<(&str, &str)>> {
    let mut scanner = Scanner::skipping(Source::of_text(text));
    let (start, mut children) = (scanner.skip_prefix(), Vec::with_capacity(16));
    let part = |range| text.get(range).unwrap_or_default();
    scanner.each_child(start, |it| children.push((part(it.name), part(it.value))))?;
    Some(children)
}

/// A value of any type as valid JSON. It is borrowed unless it has faults. `None` if it is
/// malformed.
pub fn repaired(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let source = Source::of_bytes(bytes);
    let mut scanner = Scanner::skipping(source);
    let value = scanner.whole(None).ok()?;
    Some(match source.text {
        Some(text) if !scanner.has_faults => Cow::Borrowed(text),
        _ => Cow::Owned(compact(source.part(value))),
    })
}

/// True if a text is a JSON object or array.
pub(super) fn holds_json(text: &str) -> bool {
    text.trim_start().starts_with(['{', '['])
        && Scanner::skipping(Source::of_text(text)).whole(None).is_ok()
}

/// Rewrites a value that the scanner accepts as strictly valid JSON, without whitespace.
pub fn compact(value: &[u8]) -> String {
    let source = Source::of_bytes(value);
    let mut json = String::with_capacity(value.len());
    let mut at = 0;
    while let Some(byte) = value.get(at) {
        if b"{}[],: \n\r\t".contains(byte) {
            json.extend(byte.is_ascii_punctuation().then_some(char::from(*byte)));
            at += 1;
            continue;
        }
        let Some(end) = Scanner::skipping(source).skip_value_at(at) else {
            break;
        };
        match byte {
            b'"' => write_json_string(&source.string(at + 1..end - 1), &mut json),
            _ => write_word(&source.part_as_text(at..end), &mut json),
        }
        at = end;
    }
    json
}

/// Appends a number, `true`, `false` or `null`.
fn write_word(word: &str, json: &mut String) {
    if let Some((_, string)) = not_finite(word.as_bytes()) {
        return json.push_str(string);
    }
    let mut digits = word.strip_prefix('-').unwrap_or(word);
    json.extend((digits.len() < word.len()).then_some('-'));
    while let [b'0', b'0'..=b'9', ..] = digits.as_bytes() {
        digits = &digits[1..];
    }
    json.push_str(digits);
}

/// Reads NaN or an infinity at the start of the bytes, as Python, Java or C write them. Returns its
/// length, and the JSON string that represents it.
pub(super) fn not_finite(bytes: &[u8]) -> Option<(usize, &'static str)> {
    let sign = usize::from(matches!(bytes.first(), Some(b'+' | b'-')));
    let word = ["nan", "infinity", "inf"].into_iter().find(|word| {
        let start = bytes.get(sign..sign + word.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
    })?;
    let string = match (word, bytes.first()) {
        ("nan", _) => "\"NaN\"",
        (_, Some(b'-')) => "\"-Infinity\"",
        _ => "\"Infinity\"",
    };
    Some((sign + word.len(), string))
}

pub fn unescape(raw: &str) -> String {
    let mut text = String::with_capacity(raw.len());
    let mut rest = raw;
    while let Some(at) = rest.bytes().position(|it| it == b'\\') {
        let after = &rest[at + 1..];
        text.push_str(&rest[..at]);
        let (letter, length) = match escape(after.as_bytes()) {
            Escape::Valid(letter, length) => (letter, length),
            Escape::LoneSurrogate => (char::REPLACEMENT_CHARACTER, "uD83D".len()),
            Escape::Unknown => ('\\', 0),
        };
        text.push(letter);
        rest = after.get(length..).unwrap_or_default();
    }
    text + rest
}

pub enum Escape {
    /// The character, and the length in bytes of its escape after the backslash.
    Valid(char, usize),
    LoneSurrogate,
    Unknown,
}

/// Reads an escape from the bytes after its backslash.
pub fn escape(bytes: &[u8]) -> Escape {
    let letter = match bytes.first() {
        Some(letter @ (b'"' | b'\\' | b'/')) => char::from(*letter),
        Some(b'b') => '\u{8}',
        Some(b'f') => '\u{c}',
        Some(b'n') => '\n',
        Some(b'r') => '\r',
        Some(b't') => '\t',
        _ => return unicode_escape(bytes),
    };
    Escape::Valid(letter, 1)
}

fn unicode_escape(bytes: &[u8]) -> Escape {
    let unit = |at: usize, prefix: &[u8]| {
        let digits = bytes.get(at..)?.strip_prefix(prefix)?.first_chunk::<4>()?;
        digits.iter().try_fold(0, |unit, digit| {
            Some(unit << 4 | char::from(*digit).to_digit(16)?)
        })
    };
    let (code, length) = match (unit(0, b"u"), unit(5, b"\\u")) {
        (None, _) => return Escape::Unknown,
        (Some(high @ 0xd800..0xdc00), Some(low @ 0xdc00..0xe000)) => {
            (0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00), 11)
        }
        (Some(unit), _) => (unit, 5),
    };
    char::from_u32(code).map_or(Escape::LoneSurrogate, |letter| {
        Escape::Valid(letter, length)
    })
}
