//! The fast path for JSON lines: validates an object that is on a single line.
//!
//! It accepts a subset of what `serde_json` accepts, several times faster. Anything else, valid or
//! not, falls back to `serde_json`, which also produces the error messages.

use wide::i8x16;

/// The length of the object that `text` begins with, or `None` if the fast path cannot accept it.
pub(crate) fn object_length(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    if *bytes.first()? != b'{' {
        return None;
    }
    // A bit stack of the open containers below a sentinel 1: 1 for an object, 0 for an array.
    let mut open = 1_u64;
    let mut at = 0;
    loop {
        at = match *bytes.get(at)? {
            b'"' => string(bytes, at + 1)?,
            b' ' => {
                at += 1;
                continue;
            }
            bracket @ (b'{' | b'[') if bytes.get(at + 1) == Some(&(bracket + 2)) => at + 2,
            b'{' => {
                open = open.checked_mul(2)? + 1;
                at = name(bytes, at + 1)?;
                continue;
            }
            b'[' => {
                open = open.checked_mul(2)?;
                at += 1;
                continue;
            }
            b't' | b'n' if matches!(bytes.get(at..at + 4)?, b"true" | b"null") => at + 4,
            b'f' if bytes.get(at..at + 5)? == b"false" => at + 5,
            _ => number(bytes, at)?,
        };
        // After a value, consume closing brackets until a comma or the end of the outer object.
        loop {
            if open == 1 {
                return Some(at);
            }
            let (next, is_object) = (*bytes.get(at)?, open & 1 == 1);
            at += 1;
            match (next, is_object) {
                (b',', true) => break at = name(bytes, at)?,
                (b',', false) => break,
                (b'}', true) | (b']', false) => open >>= 1,
                _ => return None,
            }
        }
    }
}

/// The position after a member's name and its colon.
#[inline(always)]
fn name(bytes: &[u8], mut at: usize) -> Option<usize> {
    if *bytes.get(at)? != b'"' {
        at += 1;
        if bytes.get(at - 1..=at)? != b" \"" {
            return None;
        }
    }
    at = string(bytes, at + 1)?;
    (*bytes.get(at)? == b':').then_some(at + 1)
}

/// The position after the string whose content begins at `at`. `None` if the string is invalid, or
/// so near the end of `bytes` that a 16-byte chunk cannot be read.
#[inline(always)]
fn string(bytes: &[u8], mut at: usize) -> Option<usize> {
    loop {
        let chunk: i8x16 = wide::bytemuck::cast(*bytes.get(at..)?.first_chunk::<16>()?);
        let is = |byte: u8| chunk.simd_eq(i8x16::splat(byte.cast_signed()));
        let quotes = is(b'"').to_bitmask();
        let is_control = (chunk & i8x16::splat(!0x1f)).simd_eq(i8x16::splat(0));
        let others = (is(b'\\') | is_control).to_bitmask();
        if quotes & others.wrapping_sub(1) & !others != 0 {
            return Some(at + quotes.trailing_zeros() as usize + 1);
        }
        if others == 0 {
            at += 16;
            continue;
        }
        at += others.trailing_zeros() as usize;
        at += match bytes.get(at..)?.first_chunk::<6>()? {
            [
                b'\\',
                b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't',
                ..,
            ] => 2,
            [b'\\', b'u', digits @ ..] if digits.iter().all(u8::is_ascii_hexdigit) => 6,
            _ => return None,
        };
    }
}

/// The position after the number at `at`.
#[inline(always)]
fn number(bytes: &[u8], mut at: usize) -> Option<usize> {
    let digits = |from: usize| {
        let length = (bytes.get(from..)?.iter()).position(|byte| !byte.is_ascii_digit())?;
        (length > 0).then_some(from + length)
    };
    if *bytes.get(at)? == b'-' {
        at += 1;
    }
    at = match *bytes.get(at)? {
        b'0' => at + 1,
        _ => digits(at)?,
    };
    if *bytes.get(at)? == b'.' {
        at = digits(at + 1)?;
    }
    if matches!(*bytes.get(at)?, b'e' | b'E') {
        at = digits(at + 1 + usize::from(matches!(*bytes.get(at + 1)?, b'+' | b'-')))?;
    }
    Some(at)
}

#[cfg(test)]
mod tests {
    use serde::de::IgnoredAny;

    use super::*;

    const SAMPLE: &str = r#"{"a": [0, -1.5e+3,10E2,true,false,null,{},[],[{"":"é"}]], "b":{"c":"\"\\\u00e9\n and more than 16 bytes"}}"#;

    fn padded_length(text: &str) -> Option<usize> {
        object_length(&format!("{text}\n{SAMPLE}"))
    }

    #[test]
    fn whatever_is_accepted_is_valid_json_on_one_line() {
        assert_eq!(padded_length(SAMPLE), Some(SAMPLE.len()));
        let characters = (0..128).map(|byte| char::from(byte).to_string());
        let insertions: Vec<String> = characters.chain([String::new()]).collect();
        for (at, old) in SAMPLE.char_indices() {
            for (new, removed) in insertions.iter().flat_map(|new| [(new, 0), (new, 1)]) {
                let (before, after) = (&SAMPLE[..at], &SAMPLE[at + removed * old.len_utf8()..]);
                let text = format!("{before}{new}{after}");
                if let Some(length) = padded_length(&text) {
                    let object = &text[..length];
                    assert!(serde_json::from_str::<IgnoredAny>(object).is_ok(), "{text}");
                    assert!(!object.contains('\n'), "{text}");
                }
            }
            assert_eq!(object_length(&SAMPLE[..at]), None);
        }
    }

    #[test]
    fn deep_nesting_is_left_to_the_parser() {
        let nested = |depth| format!("{{\"a\":{}1{}}}", "[".repeat(depth), "]".repeat(depth));
        assert!(padded_length(&nested(62)).is_some());
        assert_eq!(padded_length(&nested(63)), None);
    }
}
