//! Legacy declarations: those that the first release stored. Their text is read as it was then.
//!
//! | | legacy | current |
//! |---|---|---|
//! | default of `key` | `group` | `window` |
//! | weeks, months and years | fixed lengths from the epoch | calendar periods |
//! | default of `time.idle_timeout` | never | 10s |
//! | default of `time.max_ahead` | no bound | 1h |
//! | windows of a quiet stream | stay open | are reported by the clock |
//! | a column named `revision` | valid | refused |
//!
//! The cluster's metadata marks such a declaration with a comment at the end of its text. So the
//! semantics go wherever the text goes: into versions, checkpoints and requests between brokers.

/// Stored in metadata and checkpoints, so it must not change.
const MARK: &str = "\n# streamgauge: legacy semantics\n";

/// Stands for a duration that never ends.
pub(crate) const NEVER_MS: i64 = i64::MAX;

/// True if the text is read with legacy semantics.
pub fn is_marked(text: &str) -> bool {
    text.ends_with(MARK)
}

/// The same declaration with legacy semantics.
pub fn marked(text: &str) -> String {
    format!("{}{MARK}", unmarked(text))
}

/// The declaration as its author wrote it.
pub fn unmarked(text: &str) -> &str {
    text.trim_end_matches(MARK)
}
