//! Turns bytes into text. The encoding is that of a byte order mark, or else UTF-8; it is never
//! guessed.

use std::borrow::Cow;
use std::io::Read;

pub use encoding_rs::Encoding;
use encoding_rs::UTF_8;
use encoding_rs_io::DecodeReaderBytesBuilder;

use crate::Error;

/// Reads the value of `--encoding`.
pub fn encoding_named(name: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(name.as_bytes())
        .ok_or("must be a name such as utf-8, utf-16le, windows-1252, gbk or shift_jis")
}

/// The encoding indicated by the byte order mark in `beginning`, or else UTF-8.
pub fn encoding_of(beginning: &[u8]) -> &'static Encoding {
    Encoding::for_bom(beginning).map_or(UTF_8, |it| it.0)
}

/// Converts a text to UTF-8 without a byte order mark. Invalid UTF-8 passes unchanged. In any other
/// encoding, invalid bytes become U+FFFD.
pub fn reader(input: impl Read, encoding: &'static Encoding) -> impl Read {
    let mut builder = DecodeReaderBytesBuilder::new();
    builder.encoding((encoding != UTF_8).then_some(encoding));
    builder.utf8_passthru(true).strip_bom(true).build(input)
}

/// Decodes a whole file. Lines that end in CR alone are converted to LF.
pub fn of_file(bytes: &[u8]) -> Result<String, String> {
    let encoding = encoding_of(bytes);
    let (text, has_errors) = encoding.decode_with_bom_removal(bytes);
    let text = match text.contains('\n') {
        true => text.into_owned(),
        false => text.replace('\r', "\n"),
    };
    // Reject NUL too: UTF-16 without a byte order mark decodes as UTF-8 with many NULs.
    match text.find(|it| it == '\0' || has_errors && it == '\u{fffd}') {
        Some(at) => {
            let (line, name) = (line_at(text.as_bytes(), at), encoding.name());
            Err(format!("line {line} is not {name}; save the file as UTF-8"))
        }
        None => Ok(text),
    }
}

/// Removes a byte order mark, and converts UTF-16 to at most `bytes_max` bytes of UTF-8.
pub(crate) fn decode(body: Cow<'_, [u8]>, bytes_max: usize) -> Result<Cow<'_, [u8]>, Error> {
    let Some((encoding, _)) = Encoding::for_bom(&body) else {
        return Ok(body);
    };
    let mut text = Vec::new();
    let read = (reader(&*body, encoding).take(bytes_max as u64 + 1)).read_to_end(&mut text);
    if read.is_err() || text.len() > bytes_max {
        return Err(Error::Decompressed { bytes_max });
    }
    let damage = memchr::memmem::find(&text, "\u{fffd}".as_bytes());
    if let Some(at) = damage.filter(|_| encoding != UTF_8 && encoding.decode(&body).2) {
        let line = line_at(&text, at);
        return Err(Error::Invalid(format!(
            "line {line} is damaged UTF-16; save it as UTF-8"
        )));
    }
    Ok(Cow::Owned(text))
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
