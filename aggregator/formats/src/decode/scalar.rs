//! Reads the simple scalars of JSON, many bytes at a time, for `layouts.rs`.

use std::borrow::Cow;

use streamgauge_common::decimal::Decimal;
use streamgauge_common::value::Value;
use wide::i8x16;

use super::JSON_DEPTH_MAX;
use super::json_text::{Escape, escape};

/// A window of bytes from the start of a value. Its fixed size avoids bounds checks.
pub type Ahead = [u8; 50];

/// Returns the first `N` bytes. If there are fewer, returns a zero-padded copy in `spare`.
#[inline(always)]
pub fn ahead<'b, const N: usize>(bytes: &'b [u8], spare: &'b mut Option<[u8; N]>) -> &'b [u8; N] {
    #[cold]
    #[inline(never)]
    fn filled_up<'b, const N: usize>(bytes: &[u8], spare: &'b mut Option<[u8; N]>) -> &'b [u8; N] {
        let spare = spare.insert([0; N]);
        spare[..bytes.len()].copy_from_slice(bytes);
        spare
    }
    bytes
        .first_chunk()
        .unwrap_or_else(|| filled_up(bytes, spare))
}

#[derive(Clone, Copy)]
pub enum Scalar<'a> {
    /// A string: the first `length` bytes of `from`, which are valid UTF-8.
    Text {
        from: &'a [u8],
        length: usize,
    },
    Number {
        mantissa: i64,
        scale: u32,
    },
    Bool(bool),
    Null,
}

impl<'a> Scalar<'a> {
    #[inline(always)]
    pub fn value(self) -> Value<'a> {
        match self {
            Scalar::Text { from, length } => Value::String(Cow::Borrowed(
                std::str::from_utf8(&from[..length]).unwrap_or_default(),
            )),
            Scalar::Number { mantissa, scale: 0 } => Value::Int(mantissa),
            Scalar::Number { mantissa, scale } => {
                Decimal::new(mantissa.into(), scale).map_or(Value::Null, Value::Decimal)
            }
            Scalar::Bool(value) => Value::Bool(value),
            Scalar::Null => Value::Null,
        }
    }
}

/// The outcome of reading a value.
pub enum Read<'a> {
    /// A simple scalar, with the bytes after it.
    Value(&'a [u8]),
    /// An object or white space. Both are part of a layout, so the record has a different layout.
    Other,
    /// A value that needs the full scanner.
    Unusual,
}

/// Reads a scalar, and passes it to `keep`.
#[inline(always)]
pub fn scalar<'a>(bytes: &'a [u8], keep: impl FnOnce(Scalar<'a>)) -> Read<'a> {
    let length = match bytes {
        [b'{' | b' ' | b'\t' | b'\n' | b'\r', ..] => return Read::Other,
        [b'"', from @ ..] => length_of_any_string::<false>(from).map(|length| {
            keep(Scalar::Text { from, length });
            length + 2
        }),
        _ => match long_integer(ahead(bytes, &mut None)) {
            Some((mantissa, length)) => {
                keep(Scalar::Number { mantissa, scale: 0 });
                Some(length)
            }
            None => unquoted(ahead(bytes, &mut None), keep),
        },
    };
    length
        .and_then(|length| bytes.get(length..))
        .map_or(Read::Unusual, Read::Value)
}

/// Skips a value that the job does not read. Unlike [`scalar`], it accepts arrays of scalars.
#[inline(always)]
pub fn skip(bytes: &[u8], depth: usize) -> Read<'_> {
    match bytes {
        [b'[', elements @ ..] if depth < JSON_DEPTH_MAX => skip_elements(elements),
        _ => skip_scalar(bytes),
    }
}

/// Skips a scalar. Unlike [`scalar`], it accepts strings with escapes.
#[inline(always)]
fn skip_scalar(bytes: &[u8]) -> Read<'_> {
    let [b'"', from @ ..] = bytes else {
        return scalar(bytes, |_| ());
    };
    let after = length_of_any_string::<true>(from).and_then(|length| from.get(length + 1..));
    after.map_or(Read::Unusual, Read::Value)
}

#[inline(never)]
fn skip_elements(mut bytes: &[u8]) -> Read<'_> {
    if let [b']', after @ ..] = bytes {
        return Read::Value(after);
    }
    loop {
        match skip_scalar(bytes) {
            Read::Value([b']', after @ ..]) => return Read::Value(after),
            Read::Value([b',', b' ', next @ ..] | [b',', next @ ..]) => bytes = next,
            _ => return Read::Unusual,
        }
    }
}

/// Like [`scalar`], but reads only strings of up to 48 bytes of ASCII. Returns the scalar's length.
#[inline(always)]
pub(super) fn short_scalar<'a>(bytes: &'a Ahead, keep: impl FnOnce(Scalar<'a>)) -> Option<usize> {
    let [b'"', from @ ..] = bytes else {
        return unquoted(bytes, keep);
    };
    let length = plain_bytes(from.first_chunk()?);
    if from[length] != b'"' {
        return None;
    }
    keep(Scalar::Text { from, length });
    Some(length + 2)
}

#[inline(always)]
fn unquoted<'a>(bytes: &Ahead, keep: impl FnOnce(Scalar<'a>)) -> Option<usize> {
    if bytes[0].is_ascii_digit() {
        return number(bytes, false, keep);
    }
    let (value, length) = match bytes {
        [b'-', ..] => return number(bytes, true, keep),
        _ if bytes.starts_with(b"true") => (Scalar::Bool(true), 4),
        _ if bytes.starts_with(b"false") => (Scalar::Bool(false), 5),
        _ if bytes.starts_with(b"null") => (Scalar::Null, 4),
        _ => return None,
    };
    keep(value);
    Some(length)
}

/// The length of the string content that `bytes` begins with. `None` if it is invalid, or has an
/// escape without `TAKES_ESCAPES`.
#[inline(never)]
fn length_of_any_string<const TAKES_ESCAPES: bool>(bytes: &[u8]) -> Option<usize> {
    let mut length = plain_bytes(ahead(bytes, &mut None));
    let (checked, mut is_ascii) = (length, true);
    loop {
        match *bytes.get(length)? {
            b'"' => break,
            b'\\' if TAKES_ESCAPES => match escape(&bytes[length + 1..]) {
                Escape::Valid(_, after) => length += 1 + after,
                Escape::LoneSurrogate | Escape::Unknown => return None,
            },
            b'\\' | ..0x20 => return None,
            0x80.. => (length, is_ascii) = (length + 1, false),
            _ => length += plain_bytes(ahead(&bytes[length..], &mut None)),
        }
    }
    (is_ascii || std::str::from_utf8(&bytes[checked..length]).is_ok()).then_some(length)
}

/// Counts the bytes before the first quote, backslash, control character or byte beyond ASCII.
#[inline(always)]
fn plain_bytes(bytes: &[u8; 48]) -> usize {
    #[inline(always)]
    fn marks(bytes: i8x16) -> u64 {
        // One signed comparison finds three kinds: non-ASCII bytes are negative, and XOR with 2
        // maps a quote to 0x20, just after the control characters.
        let low = (bytes ^ i8x16::splat(2)).simd_lt(i8x16::splat(0x21));
        (low | bytes.simd_eq(i8x16::splat(b'\\' as i8)))
            .to_bitmask()
            .into()
    }
    let [first, second, third]: [i8x16; 3] = wide::bytemuck::cast(*bytes);
    let marks = match marks(first) {
        0 => marks(second) << 16 | marks(third) << 32 | 1 << 48,
        marks => marks,
    };
    marks.trailing_zeros() as usize
}

/// Reads a number of at most 18 digits without an exponent. Returns its length.
#[inline(always)]
fn number<'a>(bytes: &Ahead, is_negative: bool, keep: impl FnOnce(Scalar<'a>)) -> Option<usize> {
    let from = usize::from(is_negative);
    let (mut mantissa, whole_digits) = digits(bytes, from)?;
    let mut end = from + whole_digits;
    if whole_digits > 1 && bytes.get(from) == Some(&b'0') {
        return None;
    }
    let mut scale = 0;
    if bytes.get(end) == Some(&b'.') {
        let (fraction, fraction_digits) = digits(bytes, end + 1)?;
        if whole_digits + fraction_digits > DIGITS_MAX {
            return None;
        }
        scale = fraction_digits;
        mantissa = mantissa * POWERS[fraction_digits] + fraction;
        end += 1 + fraction_digits;
    }
    if let Some(b'e' | b'E') = bytes.get(end) {
        return None;
    }
    let mantissa = if is_negative { -mantissa } else { mantissa };
    keep(Scalar::Number {
        mantissa,
        scale: scale as u32,
    });
    Some(end)
}

/// Reads an `i64` of 19 digits, such as an id or a time in nanoseconds, and returns its length too.
fn long_integer(bytes: &Ahead) -> Option<(i64, usize)> {
    let from = usize::from(bytes[0] == b'-');
    let part = |at: usize, count: usize| {
        eight_digits(bytes, from + at).and_then(|it| (it.1 == count).then_some(it.0))
    };
    let first = part(0, 8)? * POWERS[8] + part(8, 8)?;
    let number = first.checked_mul(1000)?.checked_add(part(16, 3)?)?;
    let is_plain = bytes[from] != b'0' && !matches!(bytes[from + 19], b'.' | b'e' | b'E');
    is_plain.then_some((if from == 0 { number } else { -number }, from + 19))
}

/// The most digits with which a mantissa always fits an `i64`.
const DIGITS_MAX: usize = 18;

const POWERS: [i64; DIGITS_MAX + 1] = {
    let mut powers = [1; DIGITS_MAX + 1];
    let mut at = 1;
    while at < powers.len() {
        powers[at] = powers[at - 1] * 10;
        at += 1;
    }
    powers
};

/// Parses 1 to 18 digits at `at`. Returns their value and their count.
#[inline(always)]
fn digits(bytes: &Ahead, at: usize) -> Option<(i64, usize)> {
    let (number, count) = eight_digits(bytes, at)?;
    if count < 8 {
        return (count > 0).then_some((number, count));
    }
    let (more, count) = eight_digits(bytes, at + 8)?;
    let number = number * POWERS[count] + more;
    if count < 8 {
        return Some((number, 8 + count));
    }
    let (more, count) = eight_digits(bytes, at + 16)?;
    (16 + count <= DIGITS_MAX).then(|| (number * POWERS[count] + more, 16 + count))
}

/// Parses up to eight digits at `at`. Returns their value and their count, which may be 0.
#[inline(always)]
fn eight_digits(bytes: &Ahead, at: usize) -> Option<(i64, usize)> {
    const LOW_BITS: u64 = u64::from_ne_bytes([0x7f; 8]);
    const ABOVE_NINE: u64 = u64::from_ne_bytes([0x76; 8]);
    let word = u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?);
    // Set the top bit of each byte that is not a digit: adding 0x76 sets it for values above 9.
    let values = word ^ u64::from_ne_bytes([b'0'; 8]);
    let others = (((values & LOW_BITS) + ABOVE_NINE) | values) & !LOW_BITS;
    let count = (others.trailing_zeros() / 8) as usize;
    if count == 0 {
        return Some((0, 0));
    }
    // Pad with leading zeros, then combine adjacent digits into groups of two, four and eight.
    let values = values << (64 - 8 * count);
    let pairs = values.wrapping_mul(10 << 8 | 1) >> 8 & 0x00ff_00ff_00ff_00ff;
    let fours = pairs.wrapping_mul(100 << 16 | 1) >> 16 & 0x0000_ffff_0000_ffff;
    let eight = fours.wrapping_mul(10_000 << 32 | 1) >> 32;
    Some((eight as i64, count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_string_is_read_unless_it_has_a_byte_that_needs_care() {
        for (at, byte) in (1..=48).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut text: Ahead = [b'x'; _];
            (text[0], text[49], text[at]) = (b'"', b'"', byte);
            let length = match byte {
                b'"' => Some(at + 1),
                b'\\' | ..0x20 | 0x80.. => None,
                _ => Some(50),
            };
            assert_eq!(short_scalar(&text, |_| ()), length, "{byte} at {at}");
        }
    }

    #[test]
    fn any_byte_anywhere_in_a_string_is_judged_as_serde_json_does() {
        for (at, byte) in (1..72).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut text = format!("\"{}é{}\"", "x".repeat(36), "x".repeat(36)).into_bytes();
            text[at] = byte;
            let is_read = matches!(scalar(&text, |_| ()), Read::Value([]));
            assert_eq!(
                is_read,
                serde_json::from_slice::<String>(&text).is_ok(),
                "{byte} at {at}"
            );
        }
    }

    #[test]
    fn a_long_number_is_read_if_it_is_a_plain_i64() {
        for (text, expected) in [
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775807", Some(-i64::MAX)),
            ("9223372036854775808", None),
            ("9999999999999999999", None),
            ("10000000000000000000", None),
            ("0223372036854775807", None),
            ("1000000000000000000.5", None),
            ("1000000000000000000e1", None),
        ] {
            let mut kept = None;
            let read = scalar(text.as_bytes(), |it| kept = Some(it.value()));
            assert_eq!(
                matches!(read, Read::Value([])),
                expected.is_some(),
                "{text}"
            );
            assert_eq!(kept, expected.map(Value::Int), "{text}");
        }
    }

    #[test]
    fn only_valid_json_is_skipped() {
        let valid = r#"["a\n\u00e9\ud83d\ude00\"é", 1.5,true,null]"#.as_bytes();
        assert!(matches!(skip(valid, 1), Read::Value([])));
        assert!(matches!(skip(valid, JSON_DEPTH_MAX), Read::Unusual));
        for (at, byte) in (0..valid.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut text = valid.to_vec();
            text[at] = byte;
            if let Read::Value([]) = skip(&text, 1) {
                let parsed = serde_json::from_slice::<serde_json::Value>(&text);
                assert!(parsed.is_ok(), "{byte} at {at}");
            }
        }
    }
}
