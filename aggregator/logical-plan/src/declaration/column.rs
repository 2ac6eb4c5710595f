//! A named expression of a declaration.

use super::Text;

/// A named expression.
#[derive(Clone, Debug)]
pub struct Column {
    pub name: String,
    pub expression: Text,
}

/// True if a column of a result can have this name.
pub fn is_column_name(name: &str) -> bool {
    let is_plain = |letter: char| letter.is_alphanumeric() || letter == '_';
    !name.is_empty() && name.chars().all(is_plain)
}
