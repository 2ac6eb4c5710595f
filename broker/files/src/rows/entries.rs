//! Joins the lines of a log entry, such as a message and its stack trace.

use std::sync::LazyLock;

use regex::Regex;
use streamgauge_physical_plan::plan::read_timestamp;

use super::row::{Visitor, each_line};
use crate::error::{Error, Place};
use crate::input::Lines;

/// The size limit of a multi-line entry. A line that would exceed it starts a new entry.
const ENTRY_BYTES_MAX: usize = 256 << 10;

/// A time at the start of a line, after any colour codes: in brackets, as a date and a time of day,
/// or as epoch seconds.
static LEADING_TIME: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?x) ^ (?: \x1b \[ [0-9;]* m )* (?:
        \[ ( [^\]]{6,30} [0-9]:[0-9]{2}:[0-9]{2} [^\]]{0,20} ) \]
      | ( [0-9]{1,4} [-/.] [0-9A-Za-z]{1,3} [-/.] [0-9]{2,4} [T\ ] [0-9]{1,2}:[0-9]{2}
          (?: :[0-9]{2} (?:[.,][0-9]+)? )? (?:\ [AP]M\b)?
          (?: Z | \ ?[-+][0-9]{2}:?[0-9]{2} | \ UTC | \ [A-Z]{2,3}[KT]\b )? )
      | ( 1[0-9]{9} \. [0-9]+ ) \s )";
    Regex::new(pattern).expect("the pattern is valid")
});

pub(super) fn begins_with_time(line: &str) -> bool {
    LEADING_TIME.is_match(line)
}

/// The timestamp at the start of a line, including its zone abbreviation if that is unambiguous.
pub(super) fn leading_time(line: &str) -> Option<&str> {
    let time = LEADING_TIME.captures(line)?.extract::<1>().1[0];
    let is_no_zone = |word: &str| {
        word.ends_with(['K', 'T'])
            && !line.starts_with('[')
            && read_timestamp(&format!("2026-01-01 00:00:00 {word}")).is_none()
    };
    let other_word = time.rsplit_once(' ').filter(|(_, word)| is_no_zone(word));
    Some(other_word.map_or(time, |(time, _)| time))
}

/// True if the text has a time of day with seconds.
pub(super) fn has_clock(text: &str) -> bool {
    let is_clock = |it: &[u8]| {
        matches!(
            it,
            [
                b'0'..=b'9',
                b':',
                b'0'..=b'5',
                b'0'..=b'9',
                b':',
                b'0'..=b'5',
                b'0'..=b'9'
            ]
        )
    };
    text.as_bytes().windows(7).any(is_clock)
}

/// A log entry: its first line, and its continuation lines, each preceded by a line break.
pub(super) type Entry<'e> = (&'e str, &'e str);

/// Groups lines into entries and calls `read` for each, which passes the resulting item to `visit`.
/// `continues(first, line)` decides whether `line` belongs to the entry that begins with `first`.
/// Unreadable lines go directly to `visit`.
pub(super) fn each_entry(
    lines: Lines<'_>,
    continues: impl Fn(&str, &str) -> bool,
    visit: &mut Visitor<'_>,
    mut read: impl FnMut(Place, Entry<'_>, &mut Visitor<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let bytes_max = ENTRY_BYTES_MAX.min(lines.limits.row_bytes);
    let (mut open, mut first, mut rest) = (None, String::new(), String::new());
    each_line(lines, |number, line| {
        if let Ok(line) = line
            && open.is_some()
            && first.len() + rest.len() + line.len() < bytes_max
            && continues(&first, line)
        {
            rest.extend(["\n", line]);
            return Ok(());
        }
        if let Some(place) = open.take() {
            read(place, (&first, &rest), visit)?;
        }
        match line {
            Ok(line) => line.clone_into(&mut first),
            Err(bad) => return visit(Place::Line(number), bad),
        }
        open = Some(Place::Line(number));
        rest.clear();
        Ok(())
    })?;
    open.map_or(Ok(()), |place| read(place, (&first, &rest), visit))
}
