//! The rows that all formats give.

use std::borrow::Cow;

use crate::error::{Error, Place};
use crate::input::Lines;

pub(crate) type Visitor<'v> = dyn FnMut(Place, Item<'_>) -> Result<(), Error> + 'v;

pub(crate) enum Item<'r> {
    Row(&'r [(&'r str, Cell<'r>)]),
    /// A line that is no row, with a noun for it.
    Skipped(&'static str),
    /// A row that cannot be read, with the end of a sentence that begins with its place.
    Bad(String),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Cell<'r> {
    /// A text whose type is open, as in CSV.
    Text(&'r str),
    /// A value that has its type.
    Json(&'r str),
}

impl<'r> Cell<'r> {
    /// The value without the quotes of JSON. NULL is empty.
    #[inline]
    pub fn text(self) -> Cow<'r, str> {
        match self {
            Cell::Json("null") => "".into(),
            Cell::Json(json) => text_of(json).unwrap_or(json.into()),
            Cell::Text(text) => text.into(),
        }
    }

    pub fn is_json_number(self) -> bool {
        matches!(self, Cell::Json(json) if matches!(json.as_bytes(), [b'-' | b'0'..=b'9', ..]))
    }
}

/// The content of a JSON string; `None` for any other value.
#[inline]
pub fn text_of(json: &str) -> Option<Cow<'_, str>> {
    let inside = json.strip_prefix('"')?.strip_suffix('"')?;
    // Without an early exit, the compiler tests many bytes at a time.
    match inside.bytes().fold(false, |has, it| has | (it == b'\\')) {
        true => serde_json::from_str::<String>(json).ok().map(Cow::Owned),
        false => Some(Cow::Borrowed(inside)),
    }
}

/// The approximate size of a row as JSON.
pub(crate) fn record_bytes(cells: &[(&str, Cell<'_>)]) -> usize {
    let sizes = cells
        .iter()
        .map(|(name, Cell::Text(text) | Cell::Json(text))| name.len() + text.len());
    sizes.sum::<usize>() + cells.len() * r#""":"","#.len()
}

pub(super) fn invalid_text() -> Item<'static> {
    Item::Bad(
        "is not valid in the file's encoding (name it, as in --encoding windows-1252)".to_owned(),
    )
}

/// Visits the lines that are not blank.
pub(super) fn each_line(
    mut lines: Lines<'_>,
    mut visit: impl FnMut(u64, Result<&str, Item<'static>>) -> Result<(), Error>,
) -> Result<(), Error> {
    while let Some((number, line)) = lines.next()? {
        if line.is_none_or(|it| !it.trim().is_empty()) {
            visit(number, line.ok_or_else(invalid_text))?;
        }
    }
    Ok(())
}

/// Like [`str::trim`], and faster for the usual cell without blanks around it.
#[inline]
pub(crate) fn trimmed(text: &str) -> &str {
    match text.as_bytes() {
        [] | [b'!'..=b'~'] | [b'!'..=b'~', .., b'!'..=b'~'] => text,
        _ => text.trim(),
    }
}
