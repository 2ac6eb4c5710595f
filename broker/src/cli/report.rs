//! Prints errors, warnings and notes to stderr in a uniform format.

use std::fmt::Display;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use streamgauge_common::message::{Message, Severity};
use streamgauge_diagnostics::count_text;

use super::error::CommandError;
use super::terminal::{printable, printable_lines};

/// The most characters of a source line on each side of its caret.
const CONTEXT_MAX: usize = 100;

/// This command's connection flags, which are appended to the commands that hints suggest.
pub(super) static CONNECTION_OPTIONS: OnceLock<String> = OnceLock::new();

static WARNINGS: AtomicU64 = AtomicU64::new(0);

#[derive(Debug, clap::Args)]
pub(super) struct StrictArgs {
    /// Fail if there is a warning.
    #[arg(long)]
    pub strict: bool,
}

impl StrictArgs {
    /// With `--strict`, fails if there have been warnings since the last check.
    pub fn check(&self) -> Result<(), CommandError> {
        match WARNINGS.swap(0, Ordering::Relaxed) {
            count @ 1.. if self.strict => Err(CommandError::Refused(format!(
                "{} with --strict",
                count_text(count, "warning")
            ))),
            _ => Ok(()),
        }
    }
}

pub(super) fn report(message: &Message) {
    eprint!("{}", rendered(message));
}

/// Prints a warning. `line` may end with a hint; see [`streamgauge_common::message::with_help`].
pub(super) fn warn(line: impl Display) {
    report(&Message::warning(line));
}

pub(super) fn warn_about(subject: &str, line: impl Display) {
    report(&Message::warning(line).about(subject));
}

pub(super) fn error(line: impl Display) {
    report(&Message::error(line));
}

pub(super) fn rendered(message: &Message) -> String {
    WARNINGS.fetch_add(
        (message.severity == Severity::Warning).into(),
        Ordering::Relaxed,
    );
    // Keep line breaks only in errors, where they are intended. Warnings may quote record contents.
    let mut text = match message.severity {
        Severity::Error => format!(
            "error: {}\n",
            printable_lines(&message.text).replace('\n', "\n  ")
        ),
        Severity::Warning => format!("warning: {}\n", printable(&message.text)),
        Severity::Note => format!("note: {}\n", printable(&message.text)),
    };
    if let Some((line, column)) = &message.source {
        let (line, skipped) = (line.replace('\t', " "), column.saturating_sub(CONTEXT_MAX));
        let part = |end: usize| printable(&String::from_iter(line.chars().take(end).skip(skipped)));
        let indent = " ".repeat(part(*column).chars().count());
        text.push_str(&format!("  {}\n  {indent}^\n", part(column + CONTEXT_MAX)));
    }
    if let Some(help) = &message.help {
        text.push_str(&format!("help: {}\n", runnable(help)));
    }
    text
}

fn connects(command: &str) -> bool {
    !command.starts_with("serve") && !command.ends_with("--help")
}

/// Appends the connection flags to the backticked commands in a hint, so that they reach the same
/// cluster.
pub(super) fn runnable(help: &str) -> String {
    let options = CONNECTION_OPTIONS.get().map_or("", String::as_str);
    let parts = help.split('`').enumerate().map(|(at, part)| {
        match part.strip_prefix("streamgauge ").filter(|_| at % 2 == 1) {
            Some(command) if connects(command) => {
                format!("{part}{options}")
            }
            _ => part.to_owned(),
        }
    });
    printable(&Vec::from_iter(parts).join("`"))
}

pub(super) fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "/._-:,".contains(c);
    match text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// A hint that converts a duration such as `7d` to a number, for a Kafka setting whose name ends in
/// its unit.
pub(super) fn duration_help(setting: &str, value: &str) -> Option<String> {
    let units = [(".ms", 1), (".minutes", 60_000), (".hours", 3_600_000)];
    let (_, unit_ms) = units.into_iter().find(|(end, _)| setting.ends_with(end))?;
    let count = humantime::parse_duration(value).ok()?.as_millis() / unit_ms;
    (count > 0).then(|| format!("write {setting}={count}"))
}
