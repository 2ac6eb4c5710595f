//! Finds the times in the members of one name by searching the bytes of a batch of JSON records.
//! That is several times faster than decoding, but it also finds members at any other depth.

use memchr::{memchr, memmem};

use crate::types::timestamp::{TimeReading, TimestampReader};
use crate::types::value::Value;

const ESCAPE: &[u8] = br"\u00";

/// Passes each time to `take`, in order. Returns false if that does, or if the search may have
/// missed a time. `name` must have no escapes but `\u00..`, and `reading` must read texts as usual.
pub(crate) fn visit_member_times(
    bytes: &[u8],
    name: &str,
    reading: &TimeReading,
    mut take: impl FnMut(i64) -> bool,
) -> bool {
    let may_be_escaped = |at: usize| {
        let digits = bytes
            .get(at + ESCAPE.len()..)
            .and_then(<[u8]>::first_chunk::<2>);
        let byte = digits.and_then(|it| u8::from_str_radix(str::from_utf8(it).ok()?, 16).ok());
        byte.is_some_and(|byte| name.as_bytes().contains(&byte))
    };
    if name.is_empty() || memmem::find_iter(bytes, ESCAPE).any(may_be_escaped) {
        return false;
    }
    let (quoted, mut texts) = (format!("\"{name}\""), TimestampReader::default());
    memmem::find_iter(bytes, &quoted).all(|at| {
        let rest = bytes.get(at + quoted.len()..).unwrap_or_default();
        time_after(rest, reading, &mut texts).is_some_and(&mut take)
    })
}

/// Reads what follows a member's name, if that is a text or a whole number with a time.
#[inline]
fn time_after(bytes: &[u8], reading: &TimeReading, texts: &mut TimestampReader) -> Option<i64> {
    /// Longer texts are rare, and longer numbers overflow.
    const TEXT_BYTES_MAX: usize = 48;
    const DIGITS_MAX: usize = 19;
    let value = bytes
        .trim_ascii_start()
        .strip_prefix(b":")?
        .trim_ascii_start();
    if let Some(text) = value.strip_prefix(b"\"") {
        let length = memchr(b'"', text).filter(|length| *length < TEXT_BYTES_MAX);
        return texts.read(text.get(..length?)?);
    }
    let mut number = 0_u64;
    for (at, byte) in value.iter().enumerate() {
        match byte {
            b'0'..=b'9' if at < DIGITS_MAX => number = number * 10 + u64::from(byte - b'0'),
            b',' | b'}' | b' ' | b'\n' | b'\r' if at > 0 => {
                // Without a format, the record's timestamp does not matter.
                return reading.read(&Value::Int(number.try_into().ok()?), -1).ok();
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
