//! Helpers that the commands share: tables, logs on stderr, the signal to stop.

use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, UNIX_EPOCH};

use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};

use super::error::CommandError;

/// Prints `text` to stdout as it is, in one piece.
pub(super) fn print(text: &str) -> Result<(), CommandError> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())
        .and_then(|()| out.flush())
        .map_err(CommandError::output)
}

/// Aligns rows in columns, with two spaces between them. The first row is the heading. Every cell
/// is made [`printable`].
pub(super) fn table(rows: &[Vec<String>]) -> String {
    let rows = rows
        .iter()
        .map(|row| row.iter().map(|cell| printable(cell)).collect());
    let rows: Vec<Vec<String>> = rows.collect();
    let mut widths: Vec<usize> = Vec::new();
    for row in &rows {
        for (index, cell) in row.iter().enumerate() {
            let width = cell.chars().count();
            match widths.get_mut(index) {
                Some(widest) => *widest = width.max(*widest),
                None => widths.push(width),
            }
        }
    }
    let mut text = String::new();
    for row in rows {
        let cells = row.iter().zip(&widths);
        let line: Vec<String> = cells
            .map(|(cell, &width)| format!("{cell:width$}"))
            .collect();
        text.push_str(line.join("  ").trim_end());
        text.push('\n');
    }
    text
}

/// Formats a time as RFC 3339, or as a number if it is out of range, as a record's time may be.
pub(super) fn time_text(milliseconds: i64) -> String {
    /// The end of the year 9999.
    const END_MS: u64 = 253_402_300_800_000;
    match u64::try_from(milliseconds) {
        Ok(since) if since < END_MS => {
            humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(since)).to_string()
        }
        _ => format!("{milliseconds} ms"),
    }
}

/// Formats a duration, rounded down to whole seconds.
pub(super) fn duration_text(milliseconds: i64) -> String {
    let seconds = milliseconds.max(0).unsigned_abs() / 1000;
    humantime::format_duration(Duration::from_secs(seconds)).to_string()
}

pub(super) fn or_dash(text: String) -> String {
    if text.is_empty() {
        "-".to_owned()
    } else {
        text
    }
}

/// Escapes line breaks and terminal control characters, so that untrusted text is safe to print.
pub(super) fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        // Unicode line and paragraph separators, and bidirectional control characters.
        let is_layout = matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if character.is_control() || is_layout {
            out.extend(character.escape_default());
        } else {
            out.push(character);
        }
    }
    out
}

/// Like [`printable`], but keeps newlines.
pub(super) fn printable_lines(text: &str) -> String {
    let lines: Vec<String> = text.split('\n').map(printable).collect();
    lines.join("\n")
}

/// Formats the message and the fields of a log line through [`printable`], since they contain names
/// that clients have chosen.
pub(super) struct PrintableFields;

impl<'w> FormatFields<'w> for PrintableFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&printable(&text))
    }
}

/// Sets up human-readable logging to stderr.
pub(super) fn log_to_stderr(filter: EnvFilter) {
    log_through(filter, io::stderr().is_terminal(), io::stderr);
}

pub(super) fn log_through<W: Write + 'static>(
    filter: EnvFilter,
    has_colour: bool,
    writer: impl Fn() -> W + Send + Sync + 'static,
) {
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer)
        .with_ansi(has_colour)
        .with_target(false)
        .fmt_fields(PrintableFields)
        .finish();
    // Ignore the error if a subscriber is already set, and keep that one.
    let _ = tracing::subscriber::set_global_default(subscriber);
}

/// Returns when the process is asked to stop, by Ctrl-C or SIGTERM.
pub(super) async fn stop_signal() -> io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        interrupted = tokio::signal::ctrl_c() => interrupted,
        _ = terminate.recv() => Ok(()),
    }
}

/// Prompts for yes or no on the terminal. Returns false if there is no terminal.
pub(super) fn confirm(question: &str) -> Result<bool, CommandError> {
    let mut answer = String::new();
    if io::stdin().is_terminal() && io::stderr().is_terminal() {
        eprint!("{} [y/N] ", printable(question));
        io::stdin()
            .read_line(&mut answer)
            .map_err(CommandError::io("stdin"))?;
    }
    Ok(matches!(&*answer.trim().to_lowercase(), "y" | "yes"))
}

/// Returns a spinner that shows `text` until it is dropped, if stderr is a terminal.
pub(super) fn busy(text: String) -> indicatif::ProgressBar {
    let spinner = indicatif::ProgressBar::new_spinner().with_message(text);
    spinner.enable_steady_tick(std::time::Duration::from_millis(200));
    spinner
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_time_has_a_text() {
        assert_eq!(time_text(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(time_text(253_402_300_799_999), "9999-12-31T23:59:59.999Z");
        for beyond in [i64::MIN, -1, 253_402_300_800_000, i64::MAX] {
            assert_eq!(time_text(beyond), format!("{beyond} ms"));
        }
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [["TOPIC", "N"], ["a", "12"], ["long-name", "3"]];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(table(&rows), "TOPIC      N\na          12\nlong-name  3\n");
    }
}
