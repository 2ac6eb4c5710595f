//! The row and cell types that the readers of all formats produce.

use std::borrow::Cow;

use crate::error::{Error, Place};
use crate::input::Lines;

pub(crate) type Visitor<'v> = dyn FnMut(Place, Item<'_>) -> Result<(), Error> + 'v;

pub(crate) enum Item<'r> {
    Row(&'r [(&'r str, Cell<'r>)]),
    /// A line that is not a row, with a noun that describes it in the report, such as "comment".
    Skipped(&'static str),
    /// A row that cannot be read, with the reason worded to follow its position, as in "line 3 …".
    Bad(String),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Cell<'r> {
    /// Untyped text, as in CSV, whose type must be inferred.
    Text(&'r str),
    /// A typed value, as JSON text.
    Json(&'r str),
}

impl<'r> Cell<'r> {
    /// The cell as plain text: a JSON string is unquoted, and `null` is empty.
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
    // Use `fold` rather than `any`: without an early exit, the compiler vectorises the loop.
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
