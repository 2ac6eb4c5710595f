//! An error in a declaration: where it is, what is wrong, and what was probably meant.

use std::fmt;

/// Separates a message from its hint when both are written on one line.
pub(crate) const HELP_SEPARATOR: &str = "; help: ";

/// An error. `Display` gives `file:line:column: field: reason (suggestion)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    pub file: String,
    /// Counted from 1; 0 if the position is unknown.
    pub line: usize,
    /// Counted from 1, in characters.
    pub column: usize,
    /// The path of the field, such as `window.tumbling`; empty for the document itself.
    pub field: String,
    pub reason: String,
    pub suggestion: Option<String>,
}

impl Diagnostic {
    /// Converts a position in generated YAML to the position in the SQL that the YAML wraps.
    pub fn remove_margin(&mut self, (lines, indent): (usize, usize)) {
        self.line = self.line.saturating_sub(lines).max(1);
        self.column = self.column.saturating_sub(indent).max(1);
        if self.field == "sql" {
            self.field.clear();
        }
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}:{}: ", self.file, self.line, self.column)?;
        if !self.field.is_empty() {
            write!(formatter, "{}: ", self.field)?;
        }
        formatter.write_str(&self.reason)?;
        if let Some(suggestion) = &self.suggestion {
            write!(formatter, " ({suggestion})")?;
        }
        Ok(())
    }
}

impl std::error::Error for Diagnostic {}

/// Returns "did you mean 'x'?" for the known name most similar to `found`, if it is similar enough.
pub fn did_you_mean<'k>(found: &str, known: impl IntoIterator<Item = &'k str>) -> Option<String> {
    let lower = found.to_lowercase();
    let best = known
        .into_iter()
        .map(|name| {
            (
                strsim::damerau_levenshtein(&lower, &name.to_lowercase()),
                name,
            )
        })
        .min()?;
    (best.0 <= 1 + best.1.len() / 4).then(|| format!("did you mean '{}'?", best.1))
}

/// The most characters of a record's name or value that a warning quotes.
const QUOTED_CHARACTERS_MAX: usize = 60;

/// Truncates a text from a record to [`QUOTED_CHARACTERS_MAX`], for quoting in a message.
pub fn shortened(text: &str) -> String {
    let limit = text
        .char_indices()
        .nth(QUOTED_CHARACTERS_MAX)
        .map(|(end, _)| end);
    // Also truncate at the help separator, so that record data cannot be mistaken for a hint.
    match limit.into_iter().chain(text.find(HELP_SEPARATOR)).min() {
        Some(end) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_near_miss_is_suggested_and_a_stranger_is_not() {
        assert_eq!(
            did_you_mean("agregate", ["aggregate", "window"]).unwrap(),
            "did you mean 'aggregate'?"
        );
        assert_eq!(did_you_mean("colour", ["aggregate", "window"]), None);
    }
}
