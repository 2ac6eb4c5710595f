//! Finds the rows of a value that has several lines.

use super::{BYTE_ORDER_MARK, influx, syslog};
use crate::format::{Format, LineFormat};

/// The rule for where a row ends.
#[derive(Clone, Copy, Debug)]
pub enum Framing {
    Lines,
    /// A line break within a string does not end the row.
    Influx,
    /// A row has the length that precedes it, or else ends before the next header.
    Syslog,
}

impl Framing {
    /// `None` if each value is one row.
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

    /// A pattern that begins with the flag `s` reads a whole value.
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

    /// The rows that are not blank.
    pub fn rows(self, value: &[u8]) -> impl Iterator<Item = &[u8]> {
        let mut rest = value;
        let rows = std::iter::from_fn(move || {
            // Files that were concatenated have several marks.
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

/// The bytes before the first line break.
pub(super) fn line_length(text: &[u8]) -> usize {
    let end = text.iter().position(|byte| *byte == b'\n');
    end.unwrap_or(text.len())
}
