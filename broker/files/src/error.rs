//! Errors in reading a file, and positions within it.

use std::fmt;

const SHOWN_CHARS_MAX: usize = 60;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// A message for the user, with the cause and a hint for fixing it.
    #[error("{0}")]
    Invalid(String),
    /// Returned by a row visitor to stop reading early.
    #[error("the reading was stopped")]
    Stopped,
}

/// The position of a row, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Line(u64),
    Row(u64),
}

impl fmt::Display for Place {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Line(number) => write!(out, "line {number}"),
            Place::Row(number) => write!(out, "row {number}"),
        }
    }
}

/// Quotes a value from the file for a message, truncated and without control characters.
pub(crate) fn quoted(text: &str) -> String {
    let mut letters = text
        .chars()
        .map(|it| if it.is_control() { ' ' } else { it });
    let shown = String::from_iter(letters.by_ref().take(SHOWN_CHARS_MAX));
    format!("'{shown}{}'", letters.next().map_or("", |_| "…"))
}

/// A flag with a value, quoted so that it can be pasted into a shell.
pub(crate) fn flag(name: &str, value: &str) -> String {
    let is_plain = |it: char| it.is_alphanumeric() || "_-=./".contains(it);
    match value.chars().all(is_plain) {
        true => format!("--{name} {value}"),
        false => format!("--{name} '{}'", value.replace('\'', r"'\''")),
    }
}
