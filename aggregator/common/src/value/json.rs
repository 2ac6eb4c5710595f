//! Fast JSON output for numbers and strings, which make up most results.

use crate::decimal::DECIMAL_DIGITS_MAX;

/// The longest text of a number: a sign, a zero, a point and the fraction digits.
const NUMBER_BYTES_MAX: usize = DECIMAL_DIGITS_MAX as usize + 3;

/// The digits of the numbers from 00 to 99.
const PAIRS: [[u8; 2]; 100] = {
    let (mut pairs, mut at) = ([[0; 2]; 100], 0);
    while at < 100 {
        pairs[at as usize] = [b'0' + at / 10, b'0' + at % 10];
        at += 1;
    }
    pairs
};

/// Formats `mantissa / 10^scale` like `Decimal`'s `Display`, but faster, and passes it to `write`.
#[inline]
pub fn spell_number(mantissa: i64, scale: u32, write: impl FnOnce(&[u8])) {
    let (mantissa, scale) = super::without_trailing_zeros(mantissa, scale);
    let (mut text, mut rest) = ([b'0'; NUMBER_BYTES_MAX], mantissa.unsigned_abs());
    let mut start = NUMBER_BYTES_MAX;
    if scale > 0 {
        for _ in 0..scale {
            start -= 1;
            (text[start], rest) = (b'0' + (rest % 10) as u8, rest / 10);
        }
        start -= 1;
        text[start] = b'.';
    }
    while rest >= 100 {
        start -= 2;
        text[start..start + 2].copy_from_slice(&PAIRS[(rest % 100) as usize]);
        rest /= 100;
    }
    text[start - 1] = PAIRS[rest as usize][1];
    start -= 1;
    if rest >= 10 {
        start -= 1;
        text[start] = PAIRS[rest as usize][0];
    }
    if mantissa < 0 {
        start -= 1;
        text[start] = b'-';
    }
    write(&text[start..]);
}

/// True if `text` can be written in a JSON string without escaping.
#[inline]
pub fn needs_no_escapes(text: &[u8]) -> bool {
    // There is no early exit, so that the compiler can vectorise the loop.
    let is_special = |byte: u8| u8::from(byte < 0x20) | u8::from(byte == b'"' || byte == b'\\');
    text.iter().fold(0, |any, byte| any | is_special(*byte)) == 0
}
