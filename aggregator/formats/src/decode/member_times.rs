//! Finds the times in the members of one name by searching the bytes of a batch of JSON records.
//! The search is several times faster than decoding.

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
    /// `None` if a character of the name has an escape other than `\u00..`.
    pub fn new(name: &str) -> Option<MemberSearch> {
        let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"\"\\/".contains(&byte);
        (!name.is_empty() && name.bytes().all(is_plain)).then(|| MemberSearch {
            quoted: memmem::Finder::new(&format!("\"{name}\"")).into_owned(),
            escape: memmem::Finder::new(ESCAPE),
        })
    }

    /// False if these records may spell the name with an escape.
    pub fn suits(&self, bytes: &[u8]) -> bool {
        !self.escape.find_iter(bytes).any(|at| {
            let digits = bytes
                .get(at + ESCAPE.len()..)
                .and_then(<[u8]>::first_chunk::<2>);
            let byte = digits.and_then(|it| u8::from_str_radix(str::from_utf8(it).ok()?, 16).ok());
            byte.is_some_and(|byte| byte != b'"' && self.quoted.needle().contains(&byte))
        })
    }

    /// The member of one value, if the name occurs once, before any nested object. If the value is
    /// well-formed, the decoder finds the same.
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

/// Passes the time of each member to `take`, in order and at any depth. Returns false if that does,
/// or if the search may have missed a time. `reading` must read texts as usual.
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
            // Without a format, the record's timestamp does not matter.
            Literal::Whole(number) => reading.read(&Value::Int(number), -1).ok(),
            Literal::Text(text) => texts.read(text),
        });
        time.is_some_and(&mut take)
    })
}

/// Reads what follows a member's name, if that is a short text or a whole number.
#[inline]
fn literal_after(bytes: &[u8]) -> Option<Literal<'_>> {
    /// Longer texts are rare, and longer numbers overflow.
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
