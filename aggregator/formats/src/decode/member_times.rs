//! Finds the times in a batch of JSON records by searching its bytes for a member's name. This is
//! several times faster than decoding the records.

use memchr::{memchr, memchr2, memmem};
use streamgauge_common::timestamp::{TimeReading, TimestampReader};
use streamgauge_common::value::Value;

const ESCAPE: &[u8] = br"\u00";

/// The value of a member, as it is written.
pub enum Literal<'a> {
    Whole(i64),
    Text(&'a [u8]),
}

#[derive(Debug)]
pub struct MemberSearch {
    quoted: memmem::Finder<'static>,
    escape: memmem::Finder<'static>,
}

impl MemberSearch {
    /// Creates a search for `name`. `None` unless it is printable ASCII without characters that
    /// have an escape other than `\u00..`.
    pub fn new(name: &str) -> Option<MemberSearch> {
        let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"\"\\/".contains(&byte);
        (!name.is_empty() && name.bytes().all(is_plain)).then(|| MemberSearch {
            quoted: memmem::Finder::new(&format!("\"{name}\"")).into_owned(),
            escape: memmem::Finder::new(ESCAPE),
        })
    }

    /// False if `bytes` may spell the name with an escape, which the search would miss.
    pub fn suits(&self, bytes: &[u8]) -> bool {
        !self.escape.find_iter(bytes).any(|at| {
            let digits = bytes
                .get(at + ESCAPE.len()..)
                .and_then(<[u8]>::first_chunk::<2>);
            let byte = digits.and_then(|it| u8::from_str_radix(str::from_utf8(it).ok()?, 16).ok());
            byte.is_some_and(|byte| byte != b'"' && self.quoted.needle().contains(&byte))
        })
    }

    /// Returns the member's value in one record, if the name occurs exactly once, and before any
    /// nested object. For a well-formed record, the decoder gives the same result.
    #[inline]
    pub fn find<'a>(&self, value: &'a [u8]) -> Option<Literal<'a>> {
        let members = value.strip_prefix(b"{")?;
        let (before, rest) = members.split_at_checked(self.quoted.find(members)?)?;
        let rest = rest.get(self.quoted.needle().len()..)?;
        let is_certain = matches!(before.trim_ascii_end(), [] | [.., b','])
            && memchr2(b'{', b'}', before).is_none()
            && self.quoted.find(rest).is_none();
        is_certain.then(|| literal_after(rest))?
    }
}

/// Passes the time in each member called `name` to `take`, in order and at any depth. Returns false
/// if `take` does, or if the search may have missed a time. `reading.reads_texts_as_usual()` must
/// be true.
pub fn visit_member_times(
    bytes: &[u8],
    name: &str,
    reading: &TimeReading,
    mut take: impl FnMut(i64) -> bool,
) -> bool {
    let Some(search) = MemberSearch::new(name).filter(|it| it.suits(bytes)) else {
        return false;
    };
    let mut texts = TimestampReader::default();
    search.quoted.find_iter(bytes).all(|at| {
        let rest = bytes.get(at + search.quoted.needle().len()..);
        let time = rest.and_then(literal_after).and_then(|it| match it {
            // Pass -1 as the record's timestamp, which only a custom time format would use.
            Literal::Whole(number) => reading.read(&Value::Int(number), -1).ok(),
            Literal::Text(text) => texts.read(text),
        });
        time.is_some_and(&mut take)
    })
}

/// Parses the value after a member's name, if it is a short string or a whole number.
#[inline]
fn literal_after(bytes: &[u8]) -> Option<Literal<'_>> {
    /// Limits on a literal's length: longer texts are rare, and longer numbers overflow.
    const TEXT_BYTES_MAX: usize = 48;
    const DIGITS_MAX: usize = 19;
    let value = bytes
        .trim_ascii_start()
        .strip_prefix(b":")?
        .trim_ascii_start();
    if let Some(text) = value.strip_prefix(b"\"") {
        let length = memchr(b'"', text).filter(|length| *length < TEXT_BYTES_MAX);
        return text.get(..length?).map(Literal::Text);
    }
    let mut number = 0_u64;
    for (at, byte) in value.iter().enumerate() {
        match byte {
            b'0'..=b'9' if at < DIGITS_MAX => number = number * 10 + u64::from(byte - b'0'),
            b',' | b'}' | b' ' | b'\n' | b'\r' if at > 0 => {
                return number.try_into().ok().map(Literal::Whole);
            }
            _ => break,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(text: &str) -> Option<Vec<i64>> {
        let mut times = Vec::new();
        let take = |time_ms| {
            times.push(time_ms - 1_767_268_800_000);
            true
        };
        visit_member_times(text.as_bytes(), "at", &TimeReading::default(), take).then_some(times)
    }

    #[test]
    fn the_search_finds_each_time_or_gives_up() {
        let found = r#"{"as":"\u003c","at":1767268801}{"x":{"at" : "2026-01-01T12:00:02.5Z"}}"#;
        for padding in 0..64 {
            let text = " ".repeat(padding) + found;
            assert_eq!(times(&text), Some(vec![1_000, 2_500]));
        }
        for unclear in [
            r#"{"\u0061t":1767268801}"#,
            r#"{"at":1767268801.5}"#,
            r#"{"at":17672688010000000000000}"#,
            r#"{"at":"2026\/01\/01 12:00:01"}"#,
            r#"{"at":null}"#,
            r#"[{"key":"at","value":1767268801}]"#,
            r#"{"at":1767268801"#,
        ] {
            assert_eq!(times(unclear), None, "{unclear}");
        }
    }
}
