//! The lines of logs as rows, through the decoders of jobs or a regular expression.

use regex::Regex;
use streamgauge_engine::declaration::{Format, LineFormat};
use streamgauge_engine::decode::{DecodeError, Decoder, Projection, Schemas};
use streamgauge_engine::plan::read_timestamp;
use streamgauge_engine::value::write_json_string;

use super::json::Members;
use super::row::{Cell, Item, Visitor, each_line};
use crate::error::{Error, Place, quoted};
use crate::input::Lines;
use crate::options::{FileFormat, Options, name_of};

/// A time at the start of a line: in brackets, as a date and a time of day, or as epoch seconds.
const LEADING_TIME: &str = r"(?x) ^(?:
    \[ ( [^\]]{6,30} [0-9]:[0-9]{2}:[0-9]{2} [^\]]{0,20} ) \]
  | ( [0-9]{1,4} [-/.] [0-9A-Za-z]{1,3} [-/.] [0-9]{2,4} [T\ ] [0-9]{1,2}:[0-9]{2}:[0-9]{2}
      (?:[.,][0-9]+)? (?:\ [AP]M\b)? (?: Z | \ ?[-+][0-9]{2}:?[0-9]{2} | \ UTC )? )
  | ( 1[0-9]{9} \. [0-9]+ ) \s )";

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
        _ => return read_text(lines, options.pattern.as_ref(), visit),
    };
    let decoder = Decoder::new(
        &Format::Lines(line_format),
        Projection::default(),
        &Schemas::default(),
    );
    each_line(lines, |number, line| {
        let (place, line) = match line {
            Ok(line) => (Place::Line(number), line),
            Err(bad) => return visit(Place::Line(number), bad),
        };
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
        let mut cells = members.cells();
        // The decoder gives the local time of RFC 3164 as UTC.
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

/// Without a pattern, a row has the line as `value`, and the `time` with which it begins.
fn read_text(
    lines: Lines<'_>,
    pattern: Option<&Regex>,
    visit: &mut Visitor<'_>,
) -> Result<(), Error> {
    if pattern.is_some_and(|it| it.capture_names().flatten().next().is_none()) {
        let reason = r"--pattern needs a named group for each column, as in (?<level>\w+)";
        return Err(Error::Invalid(reason.to_owned()));
    }
    let leading_time = Regex::new(LEADING_TIME).expect("the pattern is valid");
    each_line(lines, |number, line| {
        let (place, line) = match line {
            Ok(line) => (Place::Line(number), line),
            Err(bad) => return visit(Place::Line(number), bad),
        };
        let Some(pattern) = pattern else {
            let (time, mut value) = (leading_time.captures(line), String::new());
            let time = time.map(|it| ("time", Cell::Text(it.extract::<1>().1[0])));
            write_json_string(line, &mut value);
            let cells = Vec::from_iter(time.into_iter().chain([("value", Cell::Json(&value))]));
            return visit(place, Item::Row(&cells));
        };
        let Some(groups) = pattern.captures(line) else {
            return visit(
                place,
                Item::Bad(format!("does not match --pattern: {}", quoted(line))),
            );
        };
        let cell = |name| {
            (
                name,
                Cell::Text(groups.name(name).map_or("", |it| it.as_str())),
            )
        };
        visit(
            place,
            Item::Row(&Vec::from_iter(pattern.capture_names().flatten().map(cell))),
        )
    })
}

/// The reference that gives all times this year. A time may lie a week after its reference.
pub(super) fn end_of_year(year: i16) -> Option<i64> {
    read_timestamp(&format!("{year}-12-24T23:59:59.999Z"))
}
