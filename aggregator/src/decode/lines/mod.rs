//! Formats in which a record is a line of text.
