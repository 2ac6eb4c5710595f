//! Text in the encodings in which editors and shells save it.

use std::borrow::Cow;

use crate::Error;

#[derive(Debug, Clone, Copy)]
pub enum Encoding {
    /// UTF-8, or anything else that is left as it is.
    Bytes,
    /// UTF-16, with the function that makes a code unit of two bytes.
    Utf16(fn([u8; 2]) -> u16),
}

/// The encoding of a text with this beginning, and the length of its byte order mark. Binary data
/// may begin like UTF-16 too, so the first character must be a Latin one.
pub fn byte_order_mark(beginning: &[u8]) -> (Encoding, usize) {
    match beginning {
        [0xef, 0xbb, 0xbf, ..] => (Encoding::Bytes, 3),
        [0xff, 0xfe, 1..=0xff, 0, ..] => (Encoding::Utf16(u16::from_le_bytes), 2),
        [0xfe, 0xff, 0, 1..=0xff, ..] => (Encoding::Utf16(u16::from_be_bytes), 2),
        _ => (Encoding::Bytes, 0),
    }
}

/// Removes a byte order mark, and converts UTF-16 to at most `bytes_max` bytes of UTF-8.
pub(crate) fn decode(body: Cow<'_, [u8]>, bytes_max: usize) -> Result<Cow<'_, [u8]>, Error> {
    let (encoding, mark) = byte_order_mark(&body);
    let Encoding::Utf16(unit_of) = encoding else {
        return Ok(match body {
            Cow::Borrowed(body) => Cow::Borrowed(&body[mark..]),
            Cow::Owned(mut body) => {
                body.drain(..mark);
                Cow::Owned(body)
            }
        });
    };
    let (units, rest) = body[mark..].as_chunks();
    let mut text = String::with_capacity(units.len());
    let damaged = |text: &str| {
        let line = line_at(text.as_bytes(), text.len());
        Error::Invalid(format!("line {line} is damaged UTF-16; save it as UTF-8"))
    };
    for character in char::decode_utf16(units.iter().copied().map(unit_of)) {
        text.push(character.map_err(|_| damaged(&text))?);
        if text.len() > bytes_max {
            return Err(Error::Decompressed { bytes_max });
        }
    }
    match rest.is_empty() {
        true => Ok(Cow::Owned(text.into_bytes())),
        false => Err(damaged(&text)),
    }
}

pub(crate) fn utf8(body: &[u8]) -> Result<&str, Error> {
    std::str::from_utf8(body).map_err(|error| {
        let line = line_at(body, error.valid_up_to());
        Error::Invalid(format!(
            "line {line} is not UTF-8; convert the file, for example with iconv"
        ))
    })
}

/// The number of the line that contains a byte offset, from 1.
pub(crate) fn line_at(text: &[u8], offset: usize) -> usize {
    let before = text.iter().take(offset);
    before.filter(|byte| **byte == b'\n').count() + 1
}
