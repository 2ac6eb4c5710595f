//! Splits a row of CSV into cells, with quotes as in RFC 4180. Jobs, files, the detection of
//! formats and `produce` all read CSV through this.
//!
//! Cells borrow from the row, and a misplaced quote is an error. The usual CSV libraries copy each
//! cell and accept any input, so that a stray quote swallows the rows after it.

/// A cell without the blanks and quotes around it. The quotes within it are still doubled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell<'a> {
    pub text: &'a [u8],
    pub is_quoted: bool,
}

/// Why a text does not begin with a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    /// The quote is not closed, so the cell may continue in the next line.
    Open,
    /// A quote or a line break is out of place.
    Misplaced,
}

/// The first cell, and the text after its delimiter if it has one.
pub type Split<'a> = Result<(Cell<'a>, Option<&'a [u8]>), Malformed>;

/// Takes the first cell off a text that may lack its further lines.
#[inline]
pub fn split(text: &[u8], delimiter: u8) -> Split<'_> {
    let trimmed = trim_start(text, delimiter);
    if !trimmed.starts_with(b"\"") {
        return unquoted(trimmed, delimiter);
    }
    match quoted(trimmed, delimiter) {
        // After blanks, a quote that does not enclose the cell is a part of its text.
        Err(Malformed::Misplaced) if trimmed.len() < text.len() => unquoted(trimmed, delimiter),
        split => split,
    }
}

/// Like [`split`], for a text that has the whole rest of its row.
#[inline]
pub fn split_whole(text: &[u8], delimiter: u8) -> Split<'_> {
    match split(text, delimiter) {
        Err(Malformed::Open) if !text.starts_with(b"\"") => {
            unquoted(trim_start(text, delimiter), delimiter)
        }
        split => split,
    }
}

/// Removes the spaces and tabs that are no delimiter.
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
    // A doubled quote looks like the end of one quoted text and the start of the next.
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
