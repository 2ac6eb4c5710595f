//! Reads the simple scalars of JSON, eight bytes at a time, for `layouts.rs`.

use std::borrow::Cow;

use crate::decimal::Decimal;
use crate::value::Value;

/// Reading is fastest if so many bytes follow a record, whatever they are.
pub(super) const LOOKAHEAD_BYTES: usize = size_of::<Ahead>();

/// The first bytes of a value and what follows it. Their fixed number saves checks of bounds.
type Ahead = [u8; 40];

/// The first bytes of a text, or a copy in `spare` that is filled up with zeros.
#[inline(always)]
pub(super) fn ahead<'b, const N: usize>(
    bytes: &'b [u8],
    spare: &'b mut Option<[u8; N]>,
) -> &'b [u8; N] {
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
pub(super) enum Scalar<'a> {
    /// The first `length` bytes, which are UTF-8.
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
    pub(super) fn value(self) -> Value<'a> {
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
pub(super) enum Read<'a> {
    /// A simple scalar, with the bytes after it.
    Value(&'a [u8]),
    /// An object, whose members belong to the layout. So this must be another layout.
    Object,
    /// Something for the scanner.
    Unusual,
}

/// Reads a scalar, and passes it to `keep`.
#[inline(always)]
pub(super) fn scalar<'a>(bytes: &'a [u8], keep: impl FnOnce(Scalar<'a>)) -> Read<'a> {
    let mut spare = None;
    let start: &Ahead = ahead(bytes, &mut spare);
    if start[0] == b'"' {
        return string(bytes, start, keep).into();
    }
    if start[0].is_ascii_digit() || start[0] == b'-' {
        return number(start, keep).and_then(|end| bytes.get(end..)).into();
    }
    let (value, rest) = match bytes {
        [b't', b'r', b'u', b'e', rest @ ..] => (Scalar::Bool(true), rest),
        [b'f', b'a', b'l', b's', b'e', rest @ ..] => (Scalar::Bool(false), rest),
        [b'n', b'u', b'l', b'l', rest @ ..] => (Scalar::Null, rest),
        [b'{', ..] => return Read::Object,
        _ => return Read::Unusual,
    };
    keep(value);
    Read::Value(rest)
}

impl<'a> From<Option<&'a [u8]>> for Read<'a> {
    #[inline(always)]
    fn from(rest: Option<&'a [u8]>) -> Read<'a> {
        rest.map_or(Read::Unusual, Read::Value)
    }
}

/// Reads a string without escapes, from its opening quote. Returns what comes after it.
#[inline(always)]
fn string<'a>(bytes: &'a [u8], start: &Ahead, keep: impl FnOnce(Scalar<'a>)) -> Option<&'a [u8]> {
    let mut length = plain_bytes(start[1..].first_chunk()?);
    let from = bytes.get(1..)?;
    if start[1 + length] != b'"' {
        length = length_of_any_string(from, length)?;
    }
    keep(Scalar::Text { from, length });
    from.get(length + 1..)
}

/// Goes on in a string that is long, or not ASCII.
#[inline(never)]
fn length_of_any_string(bytes: &[u8], mut length: usize) -> Option<usize> {
    let (checked, mut is_ascii) = (length, true);
    loop {
        match *bytes.get(length)? {
            b'"' => break,
            b'\\' | ..0x20 => return None,
            0x80.. => (length, is_ascii) = (length + 1, false),
            _ => length += plain_bytes(ahead(&bytes[length..], &mut None)),
        }
    }
    (is_ascii || std::str::from_utf8(&bytes[checked..length]).is_ok()).then_some(length)
}

/// Counts the bytes before the first quote, backslash, control character or byte beyond ASCII.
#[inline(always)]
fn plain_bytes(bytes: &[u8; 32]) -> usize {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    for (at, word) in bytes.as_chunks().0.iter().enumerate() {
        // The highest bits mark these bytes. The lowest mark is exact. With its second bit flipped,
        // a quote comes right after the control characters.
        let word = u64::from_le_bytes(*word);
        let low = (word ^ (ONES * 2)).wrapping_sub(ONES * 0x21);
        let backslashes = (word ^ (ONES * u64::from(b'\\'))).wrapping_sub(ONES);
        let marks = (low | backslashes | word) & (ONES * 0x80);
        if marks != 0 {
            return 8 * at + (marks.trailing_zeros() / 8) as usize;
        }
    }
    bytes.len()
}

/// Reads a number of at most 18 digits without an exponent. Returns its length.
#[inline(always)]
fn number<'a>(bytes: &Ahead, keep: impl FnOnce(Scalar<'a>)) -> Option<usize> {
    let is_negative = bytes.first() == Some(&b'-');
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

/// With so many digits a mantissa fits an `i64`.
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

/// The number that the digits from `at` make, and how many there are: 1 to 18.
#[inline(always)]
fn digits(bytes: &Ahead, at: usize) -> Option<(i64, usize)> {
    let eight = |at: usize| {
        Some(eight_digits(u64::from_le_bytes(
            *bytes.get(at..)?.first_chunk()?,
        )))
    };
    let (number, count) = eight(at)?;
    if count < 8 {
        return (count > 0).then_some((number, count));
    }
    let (more, count) = eight(at + 8)?;
    let number = number * POWERS[count] + more;
    if count < 8 {
        return Some((number, 8 + count));
    }
    let (more, count) = eight(at + 16)?;
    (16 + count <= DIGITS_MAX).then(|| (number * POWERS[count] + more, 16 + count))
}

/// The number that the first digits among eight bytes make, and how many there are.
#[inline(always)]
fn eight_digits(word: u64) -> (i64, usize) {
    const LOW_BITS: u64 = u64::from_ne_bytes([0x7f; 8]);
    const ABOVE_NINE: u64 = u64::from_ne_bytes([0x76; 8]);
    // The highest bit of each byte says that it is no digit: 9 + 0x76 is just below it.
    let values = word ^ u64::from_ne_bytes([b'0'; 8]);
    let others = (((values & LOW_BITS) + ABOVE_NINE) | values) & !LOW_BITS;
    let count = (others.trailing_zeros() / 8) as usize;
    if count == 0 {
        return (0, 0);
    }
    // Fills up with leading zeros, then adds up neighbours: two, four and eight digits.
    let values = values << (64 - 8 * count);
    let pairs = values.wrapping_mul(10).wrapping_add(values >> 8) & 0x00ff_00ff_00ff_00ff;
    let fours = pairs.wrapping_mul(100).wrapping_add(pairs >> 16) & 0x0000_ffff_0000_ffff;
    let eight = fours.wrapping_mul(10_000).wrapping_add(fours >> 32) & 0xffff_ffff;
    (eight as i64, count)
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
