//! Splits a row of CSV into cells, with quotes as in RFC 4180. Jobs, files, the detection of
//! formats and `produce` all read CSV through this.
//!
//! Cells borrow from the row, and a misplaced quote is an error. The usual CSV libraries copy each
//! cell and accept any input, so that a stray quote swallows the rows after it.

/// A cell without its surrounding whitespace and quotes. Escaped quotes within it are still
/// doubled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell<'a> {
    pub text: &'a [u8],
    pub is_quoted: bool,
}

/// The reason why the next cell cannot be split off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// The quote is not closed, so the cell may continue in the next line.
    Open,
    /// A quote or a line break is out of place.
    Misplaced,
}

/// The first cell, and the text after its delimiter if it has one.
pub type Split<'a> = Result<(Cell<'a>, Option<&'a [u8]>), Malformed>;

/// Splits off the first cell of `text`, whose row may continue in later lines.
#[inline]
pub fn split(text: &[u8], delimiter: u8) -> Split<'_> {
    let trimmed = trim_start(text, delimiter);
    if !trimmed.starts_with(b"\"") {
        return unquoted(trimmed, delimiter);
    }
    match quoted(trimmed, delimiter) {
        // A quote after leading whitespace is literal text unless it encloses the whole cell.
        Err(Malformed::Misplaced) if trimmed.len() < text.len() => unquoted(trimmed, delimiter),
        split => split,
    }
}

/// Like [`split`], when `text` is known to contain the whole rest of the row.
#[inline]
pub fn split_whole(text: &[u8], delimiter: u8) -> Split<'_> {
    match split(text, delimiter) {
        Err(Malformed::Open) if !text.starts_with(b"\"") => {
            unquoted(trim_start(text, delimiter), delimiter)
        }
        split => split,
    }
}

/// Removes leading spaces and tabs, unless they are the delimiter.
#[inline]
pub fn trim_start(mut text: &[u8], delimiter: u8) -> &[u8] {
    while let [blank @ (b' ' | b'\t'), rest @ ..] = text
        && *blank != delimiter
    {
        text = rest;
    }
    text
}

#[inline]
fn unquoted(text: &[u8], delimiter: u8) -> Split<'_> {
    let is_end = |byte: &u8| *byte == delimiter || *byte == b'\n';
    let (cell, rest) = text.split_at(text.iter().position(is_end).unwrap_or(text.len()));
    ended(cell.trim_ascii_end(), false, rest, delimiter)
}

#[inline]
fn quoted(text: &[u8], delimiter: u8) -> Split<'_> {
    let mut rest = text;
    // Handle an escaped quote (`""`) as the end of one quoted section and the start of the next.
    while let Some(inside) = rest.strip_prefix(b"\"") {
        let end = inside.iter().position(|byte| *byte == b'"');
        rest = &inside[end.ok_or(Malformed::Open)? + 1..];
    }
    let inside = &text[1..text.len() - rest.len() - 1];
    ended(inside, true, trim_start(rest, delimiter), delimiter)
}

#[inline]
fn ended<'a>(text: &'a [u8], is_quoted: bool, rest: &'a [u8], delimiter: u8) -> Split<'a> {
    let cell = Cell { text, is_quoted };
    match rest {
        [] => Ok((cell, None)),
        [next, rest @ ..] if *next == delimiter => Ok((cell, Some(rest))),
        _ => Err(Malformed::Misplaced),
    }
}
