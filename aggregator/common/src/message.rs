//! Messages for users: a severity, one sentence, an optional source line, and an optional hint.
//!
//! ```text
//! error: revenue.yaml:4:11: window.tumbeling: unknown field
//!   window: { tumbeling: 1m }
//!             ^
//! help: did you mean 'tumbling'?
//! ```
//!
//! Kafka's errors, the HTTP API and the log carry a message as a single string. There, the hint
//! follows the sentence on the same line; see [`with_help`].

use std::fmt::Display;

use crate::diagnostic::{Diagnostic, HELP_SEPARATOR, did_you_mean};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    Error,
    Warning,
    Note,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub severity: Severity,
    pub text: String,
    /// A line of the user's input, and the number of characters before the caret.
    pub source: Option<(String, usize)>,
    pub help: Option<String>,
}

impl Message {
    /// Creates a message from `line`, which is a plain sentence or the result of [`with_help`].
    pub fn new(severity: Severity, line: impl Display) -> Message {
        let line = line.to_string();
        // Split off a hint only on the last line. In a list of errors, it would swallow the later
        // ones.
        let split = line.rsplit_once(HELP_SEPARATOR);
        let (text, help) = match split.filter(|(_, help)| !help.contains('\n')) {
            Some((text, help)) => (text.to_owned(), Some(help.to_owned())),
            None => (line, None),
        };
        Message {
            severity,
            text,
            source: None,
            help,
        }
    }

    pub fn error(line: impl Display) -> Message {
        Message::new(Severity::Error, line)
    }

    pub fn warning(line: impl Display) -> Message {
        Message::new(Severity::Warning, line)
    }

    /// The message for a validation error, with the offending line of `input`. Pass an empty
    /// `input` if it is unavailable. The diagnostic's reason may end with a hint.
    pub fn located(severity: Severity, diagnostic: &Diagnostic, input: &str) -> Message {
        let mut bare = diagnostic.clone();
        let suggestion = bare.suggestion.take();
        let Message { text, help, .. } = Message::new(severity, &bare);
        let mut lines = input.trim_start_matches('\u{feff}').lines();
        let line = bare.line.checked_sub(1).and_then(|at| lines.nth(at));
        Message {
            severity,
            text,
            source: line.map(|it| (it.to_owned(), bare.column.saturating_sub(1))),
            help: (help.into_iter().chain(suggestion)).reduce(|own, more| format!("{own}; {more}")),
        }
    }

    /// Prefixes the message with the name of its job or file, without repeating an existing prefix.
    #[must_use]
    pub fn about(mut self, subject: &str) -> Message {
        let prefixes = [format!("topic {subject}: "), format!("{subject}: ")];
        let rest = prefixes.iter().find_map(|it| self.text.strip_prefix(it));
        self.text = format!("{subject}: {}", rest.unwrap_or(&self.text));
        self
    }

    /// The text and the hint as one line, for channels that carry a single string.
    pub fn line(&self) -> String {
        with_help(&self.text, self.help.as_deref().unwrap_or_default())
    }
}

/// Joins a sentence and its hint on one line. An empty hint is omitted.
pub fn with_help(text: impl Display, help: impl AsRef<str>) -> String {
    match help.as_ref() {
        "" => text.to_string(),
        help => format!("{text}{HELP_SEPARATOR}{help}"),
    }
}

/// The "does not exist" message for a name. `known` must have only names that the user may see.
pub fn not_found<S: AsRef<str>>(kind: &str, name: &str, known: &[S]) -> String {
    not_found_or(kind, name, known, "")
}

/// Like [`not_found`], with `help` as the hint if no known name is similar.
pub fn not_found_or<S: AsRef<str>>(kind: &str, name: &str, known: &[S], help: &str) -> String {
    let others = known.iter().map(AsRef::as_ref).filter(|it| *it != name);
    let similar = did_you_mean(name, others);
    with_help(
        format!("{kind} '{name}' does not exist"),
        similar.as_deref().unwrap_or(help),
    )
}

/// Formats a number with commas as thousands separators.
pub fn grouped(number: u64) -> String {
    match number {
        ..1_000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1_000), number % 1_000),
    }
}

/// The error for a construct that the legacy planner rejects. No release has stored a legacy job
/// that uses one.
pub fn not_in_legacy_state(construct: &str) -> String {
    format!("{construct} has no place in the state of the legacy planner")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_in_a_validation_error_becomes_its_one_help() {
        for (suggestion, help) in [(None, "cast it"), (Some("quote it"), "cast it; quote it")] {
            let error = Diagnostic {
                file: "f.yaml".to_owned(),
                line: 1,
                column: 2,
                field: String::new(),
                reason: with_help("is text", "cast it"),
                suggestion: suggestion.map(str::to_owned),
            };
            let message = Message::located(Severity::Error, &error, "");
            assert_eq!(message.text, "f.yaml:1:2: is text");
            assert_eq!(message.help.as_deref(), Some(help));
        }
    }

    #[test]
    fn a_later_error_of_a_list_is_not_part_of_a_remedy() {
        let list = format!("{}\nb is missing", with_help("a is text", "cast it"));
        let message = Message::error(&list);
        assert_eq!((message.text, message.help), (list, None));
    }
}
