//! Reads log files as rows, with the line decoders that jobs use or with a regular expression.

use regex::Regex;
use streamgauge_common::value::write_json_string;
use streamgauge_formats::decode::{DecodeError, Decoder, Projection, Schemas};
use streamgauge_logical_plan::declaration::{Format, LineFormat};
use streamgauge_physical_plan::plan::read_timestamp;

use super::entries::{begins_with_time, each_entry, has_clock, leading_time};
use super::json::Members;
use super::row::{Cell, Item, Visitor};
use crate::error::{Error, quoted};
use crate::input::Lines;
use crate::number::Number;
use crate::options::{FileFormat, Options, name_of};

/// The column for an entry's continuation lines, if no group of `--pattern` can take them.
const CONTINUATION: &str = "continuation";

pub(super) fn read(
    lines: Lines<'_>,
    format: FileFormat,
    options: &Options,
    reference_ms: i64,
    visit: &mut Visitor<'_>,
) -> Result<(), Error> {
    let line_format = match format {
        FileFormat::AccessLog => LineFormat::AccessLog,
        FileFormat::Syslog => LineFormat::Syslog,
        FileFormat::Cri => LineFormat::Cri,
        FileFormat::Logfmt => LineFormat::Logfmt,
        FileFormat::Influx => LineFormat::Influx,
        _ => match &options.pattern {
            Some(pattern) => return read_matches(lines, pattern, visit),
            None => return read_text(lines, visit),
        },
    };
    let decoder = Decoder::new(
        &Format::Lines(line_format),
        Projection::default(),
        &Schemas::default(),
    );
    let continues = |first: &str, line: &str| {
        format == FileFormat::Syslog
            && lacks_time(line)
            && !line.starts_with(['<', '#'])
            && has_clock(first)
    };
    each_entry(lines, continues, visit, |place, (line, rest), visit| {
        let json = match decoder.to_json_at(line.as_bytes(), reference_ms) {
            Err(DecodeError::NoData) => return visit(place, Item::Skipped("comment")),
            json => json.unwrap_or_default(),
        };
        let Ok(members) = serde_json::from_str::<Members>(&json) else {
            return visit(
                place,
                Item::Bad(format!("is not {}: {}", name_of(format), quoted(line))),
            );
        };
        let (mut cells, mut message) = (members.cells(), String::new());
        if !rest.is_empty() {
            let own = cells.iter().position(|(name, _)| *name == "message");
            let own = own.map(|at| cells.remove(at).1.text()).unwrap_or_default();
            write_json_string(&format!("{own}{rest}"), &mut message);
            cells.push(("message", Cell::Json(&message)));
        }
        // RFC 3164 times are local, but the decoder marks them as UTC, so remove the `Z`.
        let after_priority =
            line.trim_start_matches(|it: char| it.is_ascii_digit() || "<> ".contains(it));
        if format == FileFormat::Syslog
            && after_priority.starts_with(char::is_alphabetic)
            && let Some((_, cell)) = cells.iter_mut().find(|(name, _)| *name == "time")
            && let Cell::Json(time) = *cell
        {
            *cell = Cell::Text(time.trim_matches(['"', 'Z']));
        }
        visit(place, Item::Row(&cells))
    })
}

/// Whether a line has no timestamp of its own. True for any indented line, which may only quote
/// one.
fn lacks_time(line: &str) -> bool {
    line.starts_with([' ', '\t']) || !has_clock(line) && !begins_with_time(line)
}

/// Reads plain text. Each entry becomes a row with its text as `value` and any leading `time`.
fn read_text(lines: Lines<'_>, visit: &mut Visitor<'_>) -> Result<(), Error> {
    let continues = |first: &str, line: &str| lacks_time(line) && begins_with_time(first);
    let mut value = String::new();
    each_entry(lines, continues, visit, |place, (line, rest), visit| {
        let time = leading_time(line).map(|it| ("time", Cell::Text(it)));
        value.clear();
        write_json_string(&[line, rest].concat(), &mut value);
        let cells = Vec::from_iter(time.into_iter().chain([("value", Cell::Json(&value))]));
        visit(place, Item::Row(&cells))
    })
}

/// Reads rows with `--pattern`. An entry's continuation lines are appended to the group that ends
/// its first line, unless that group is a number.
fn read_matches(lines: Lines<'_>, pattern: &Regex, visit: &mut Visitor<'_>) -> Result<(), Error> {
    let names = Vec::from_iter(pattern.capture_names().flatten());
    if names.is_empty() {
        let reason = r"--pattern needs a named group for each column, as in (?<level>\w+)";
        return Err(Error::Invalid(reason.to_owned()));
    }
    // After a leading time, ignore the pattern: a loose one also matches stack trace lines.
    let continues = |first: &str, line: &str| {
        lacks_time(line) && (begins_with_time(first) || has_clock(first) && !pattern.is_match(line))
    };
    each_entry(lines, continues, visit, |place, (line, rest), visit| {
        let Some(groups) = pattern.captures(line) else {
            let reason = format!("does not match --pattern: {}", quoted(line));
            return visit(place, Item::Bad(reason));
        };
        let text = |name: &str| groups.name(name).map_or("", |it| it.as_str());
        let mut cells = Vec::from_iter(names.iter().map(|name| (*name, Cell::Text(text(name)))));
        let joined;
        if let Some(further) = rest.strip_prefix('\n') {
            let ends_line = |name: &&str| {
                groups.name(name).is_some_and(|it| it.end() == line.len())
                    && Number::split(text(name)).is_none()
            };
            match names.iter().rposition(ends_line) {
                Some(at) => {
                    joined = [text(names[at]), rest].concat();
                    cells[at].1 = Cell::Text(&joined);
                }
                None => cells.push((CONTINUATION, Cell::Text(further))),
            }
        }
        visit(place, Item::Row(&cells))
    })
}

/// The reference time that puts all times without a year into `year`. It is 24 December, because a
/// time may lie up to a week after its reference.
pub(super) fn end_of_year(year: i16) -> Option<i64> {
    read_timestamp(&format!("{year}-12-24T23:59:59.999Z"))
}
