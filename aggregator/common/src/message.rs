//! Messages for people: a severity, one sentence, perhaps a source line, and at most one remedy.
//!
//! ```text
//! error: revenue.yaml:4:11: window.tumbeling: unknown field
//!   window: { tumbeling: 1m }
//!             ^
//! help: did you mean 'tumbling'?
//! ```
//!
//! Kafka's errors, the HTTP API and the log have one string for a message. There, the remedy
//! follows the sentence on its line; see [`with_help`].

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
    /// `line` is a sentence, or the result of [`with_help`].
    pub fn new(severity: Severity, line: impl Display) -> Message {
        let line = line.to_string();
        // In a list of errors, the remedy of one must not take in those after it.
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

    /// A validation error in this input, which may be empty if it is not at hand. Its reason
    /// may end with a remedy.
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

    /// Names the job or file that the message is about, unless it begins with that name.
    #[must_use]
    pub fn about(mut self, subject: &str) -> Message {
        let prefixes = [format!("topic {subject}: "), format!("{subject}: ")];
        let rest = prefixes.iter().find_map(|it| self.text.strip_prefix(it));
        self.text = format!("{subject}: {}", rest.unwrap_or(&self.text));
        self
    }

    /// The form for channels that have one string.
    pub fn line(&self) -> String {
        with_help(&self.text, self.help.as_deref().unwrap_or_default())
    }
}

/// A sentence and its remedy on one line. An empty remedy is left out.
pub fn with_help(text: impl Display, help: impl AsRef<str>) -> String {
    match help.as_ref() {
        "" => text.to_string(),
        help => format!("{text}{HELP_SEPARATOR}{help}"),
    }
}

/// The message for any unknown name. `known` must have only names that the user may see.
pub fn not_found<S: AsRef<str>>(kind: &str, name: &str, known: &[S]) -> String {
    not_found_or(kind, name, known, "")
}

/// Like [`not_found`], with a remedy for the case that no known name is similar.
pub fn not_found_or<S: AsRef<str>>(kind: &str, name: &str, known: &[S], help: &str) -> String {
    let others = known.iter().map(AsRef::as_ref).filter(|it| *it != name);
    let similar = did_you_mean(name, others);
    with_help(
        format!("{kind} '{name}' does not exist"),
        similar.as_deref().unwrap_or(help),
    )
}

/// A number with commas between its thousands.
pub fn grouped(number: u64) -> String {
    match number {
        ..1_000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1_000), number % 1_000),
    }
}

/// Why the legacy planner refuses a construct. No release has stored a job that has both.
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
