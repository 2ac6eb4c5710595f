//! A validation error in an SQL text.

use crate::declaration::Text;

/// An error or a warning about a statement, with its position in the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Refusal {
    pub line: usize,
    pub column: usize,
    pub reason: String,
    pub suggestion: Option<String>,
    /// True if an aggregation alone cannot produce these columns, but a projection above it can.
    pub needs_projection: bool,
    /// True for a warning about ambiguous SQL. For a new job, such a warning is an error.
    pub is_ambiguous: bool,
}

impl Refusal {
    pub fn at(place: &Text, reason: impl Into<String>) -> Refusal {
        Refusal {
            line: place.line,
            column: place.column,
            reason: reason.into(),
            ..Refusal::default()
        }
    }

    pub fn place(&self) -> Text {
        Text {
            line: self.line,
            column: self.column,
            ..Text::default()
        }
    }

    pub fn suggest(mut self, suggestion: impl Into<String>) -> Refusal {
        self.suggestion = Some(suggestion.into());
        self
    }

    pub fn ambiguous(mut self) -> Refusal {
        self.is_ambiguous = true;
        self
    }

    pub fn needs_projection(mut self) -> Refusal {
        self.needs_projection = true;
        self
    }
}
