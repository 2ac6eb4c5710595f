//! Size limits for the texts of an alert. Group values come from records, and can have any size.

use super::hash::digest;

/// The longest value of a label, in bytes.
pub const LABEL_BYTES_MAX: usize = 1_024;
/// The longest annotation, in bytes.
pub const ANNOTATION_BYTES_MAX: usize = 4_096;
/// The annotations of an alert share this many bytes equally.
pub const ANNOTATIONS_BYTES_MAX: usize = 64 << 10;

/// The suffix of a truncated text.
const ELLIPSIS: &str = "…";

/// The limit for each annotation of an alert that has `count` of them.
pub fn annotation_bytes_max(count: usize) -> usize {
    (ANNOTATIONS_BYTES_MAX / count.max(1)).min(ANNOTATION_BYTES_MAX)
}

/// Truncates `text` to at most `bytes_max` bytes, including the ellipsis.
pub fn truncated(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    match bytes_max.checked_sub(ELLIPSIS.len()) {
        Some(room) => [prefix(text, room), ELLIPSIS].concat(),
        None => String::new(),
    }
}

/// Limits the size of a label value. Labels identify an alert, so a truncated value ends with a
/// hash of the full text.
pub fn label(text: &str) -> String {
    if text.len() <= LABEL_BYTES_MAX {
        return text.to_owned();
    }
    let hash = digest(text);
    truncated(text, LABEL_BYTES_MAX - hash.len()) + &hash
}

/// The longest prefix of `text` that fits in `bytes_max` bytes.
fn prefix(text: &str, bytes_max: usize) -> &str {
    text.split_at(text.floor_char_boundary(bytes_max)).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_truncated_between_characters_and_only_once() {
        for (bytes_max, expected) in [(8, "üüüü"), (7, "üü…"), (6, "ü…"), (3, "…"), (2, "")]
        {
            assert_eq!(truncated("üüüü", bytes_max), expected);
        }
        let once = label(&"ü".repeat(LABEL_BYTES_MAX));
        assert_eq!(label(&once), once);
    }
}
