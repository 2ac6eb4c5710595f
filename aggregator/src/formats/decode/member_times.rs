//! Finds the times in the members of one name by searching the bytes of a batch of JSON records.
//! That is several times faster than decoding, but it also finds members at any other depth.

use wide::i8x16;

use crate::types::timestamp::{TimeReading, TimestampReader};
use crate::types::value::Value;

const LANES: usize = 16;

/// Passes each time to `take`, in order. Returns false if that does, or if the search may have
/// missed a time. `name` must have no escapes but `\u00..`, and `reading` must read texts as usual.
pub(crate) fn visit_member_times(
    bytes: &[u8],
    name: &str,
    reading: &TimeReading,
    mut take: impl FnMut(i64) -> bool,
) -> bool {
    let (name, mut texts) = (name.as_bytes(), TimestampReader::default());
    let Some(initial) = name.first() else {
        return false;
    };
    let is = |lanes: i8x16, byte: u8| lanes.simd_eq(i8x16::splat(byte as i8));
    for start in (0..bytes.len()).step_by(LANES) {
        let [first, second, last] = [0, 1, 1 + name.len()].map(|at| load(bytes, start + at));
        let names = is(first, b'"') & is(second, *initial) & is(last, b'"');
        let mut marks = (names | is(first, b'\\') & is(second, b'u')).to_bitmask();
        while marks != 0 {
            let at = start + marks.trailing_zeros() as usize;
            marks &= marks - 1;
            let goes_on = match bytes.get(at..) {
                Some([b'"', rest @ ..]) => match rest.strip_prefix(name) {
                    Some([_, rest @ ..]) => {
                        time_after(rest, reading, &mut texts).is_some_and(&mut take)
                    }
                    _ => true,
                },
                Some([_, _, b'0', b'0', high, low, ..]) => {
                    let digit = |byte: &u8| char::from(*byte).to_digit(16).unwrap_or(0) as u8;
                    !name.contains(&(digit(high) << 4 | digit(low)))
                }
                _ => true,
            };
            if !goes_on {
                return false;
            }
        }
    }
    true
}

/// Zeros stand in for the bytes past the end.
#[inline(always)]
fn load(bytes: &[u8], at: usize) -> i8x16 {
    let rest = bytes.get(at..).unwrap_or_default();
    wide::bytemuck::cast(match rest.first_chunk::<LANES>() {
        Some(lanes) => *lanes,
        None => std::array::from_fn(|lane| rest.get(lane).copied().unwrap_or(0)),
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
        let mut starts = (0..TEXT_BYTES_MAX).step_by(LANES);
        let length = starts.find_map(|start| {
            let quotes = load(text, start).simd_eq(i8x16::splat(b'"' as i8));
            Some(start + std::num::NonZero::new(quotes.to_bitmask())?.trailing_zeros() as usize)
        });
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
        for padding in 0..2 * LANES {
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
