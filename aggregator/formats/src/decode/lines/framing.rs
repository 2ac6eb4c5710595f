//! Finds the rows of a value that has several lines.

use super::{BYTE_ORDER_MARK, influx, syslog};
use crate::format::{Format, LineFormat};

/// The rule for where a row ends.
#[derive(Clone, Copy, Debug)]
pub enum Framing {
    Lines,
    /// Like `Lines`, but a line break within a quoted string does not end the row.
    Influx,
    /// A row ends after its length prefix's number of bytes, or else before the next syslog header.
    Syslog,
}

impl Framing {
    /// The framing of a format. `None` if its values are not split at lines.
    pub fn of(format: &Format) -> Option<Framing> {
        match format {
            Format::Lines(LineFormat::Otlp) => None,
            Format::Lines(format) => Some(Framing::of_lines(*format)),
            Format::Regex(it) => Framing::of_pattern(&it.pattern),
            _ => None,
        }
    }

    pub fn of_lines(format: LineFormat) -> Framing {
        match format {
            LineFormat::Influx => Framing::Influx,
            LineFormat::Syslog => Framing::Syslog,
            LineFormat::Logfmt | LineFormat::AccessLog | LineFormat::Cri | LineFormat::Otlp => {
                Framing::Lines
            }
        }
    }

    /// The framing for a regex. `None` if it begins with the flag `s`, and so reads a whole value.
    pub fn of_pattern(pattern: &str) -> Option<Framing> {
        let flags = pattern.strip_prefix("(?").unwrap_or_default().chars();
        let mut flags = flags.take_while(char::is_ascii_alphabetic);
        (!flags.any(|flag| flag == 's')).then_some(Framing::Lines)
    }

    #[inline]
    pub fn has_several_rows(self, value: &[u8]) -> bool {
        match self {
            Framing::Lines => value.trim_ascii().contains(&b'\n'),
            Framing::Influx if !value.trim_ascii().contains(&b'\n') => false,
            _ => self.rows(value).nth(1).is_some(),
        }
    }

    /// Splits `value` into rows, skipping blank ones.
    pub fn rows(self, value: &[u8]) -> impl Iterator<Item = &[u8]> {
        let mut rest = value;
        let rows = std::iter::from_fn(move || {
            // Strip a byte order mark before every row, since concatenated files have several.
            let text = rest.strip_prefix(BYTE_ORDER_MARK).unwrap_or(rest);
            let length = match self {
                _ if text.is_empty() => return None,
                Framing::Lines => line_length(text),
                Framing::Influx => influx::point_length(text),
                Framing::Syslog => syslog::message_length(text),
            };
            let (row, after) = text.split_at_checked(length)?;
            rest = after.strip_prefix(b"\n").unwrap_or(after);
            Some(row)
        });
        rows.filter(|row| !row.trim_ascii().is_empty())
    }
}

/// The number of bytes before the first line break.
pub(super) fn line_length(text: &[u8]) -> usize {
    let end = text.iter().position(|byte| *byte == b'\n');
    end.unwrap_or(text.len())
}
