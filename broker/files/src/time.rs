//! Parses dates and times in cells, by reordering them as in ISO 8601 for the aggregator's parser.

use jiff::tz::{TimeZone, TimeZoneDatabase};
use streamgauge_common::value::Value;
use streamgauge_physical_plan::plan::{TimeReading, timestamp_text};

use crate::error::Error;
use crate::options::DateOrder;

pub(crate) const DAY_MS: i64 = 86_400_000;
/// Two-digit years from this one on are of the 20th century, as in POSIX.
const PIVOT_YEAR: &str = "69";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Date,
    /// A date and a time without an offset.
    Local,
    Instant,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    /// Milliseconds since the epoch. A date or a local time is treated as UTC.
    pub ms: i64,
    pub form: Form,
}

#[derive(Clone, Debug)]
pub(crate) struct TimeParser {
    in_utc: TimeReading,
    /// Parses in UTC+1. If the result equals that of `in_utc`, the text has its own offset.
    elsewhere: TimeReading,
    /// Parses in the user's zone, which resolves abbreviations such as CST.
    in_zone: TimeReading,
    has_pattern: bool,
    pub zone: Option<TimeZone>,
    /// The reference time from which times without a year get their year.
    reference_ms: i64,
}

impl TimeParser {
    pub fn new(
        pattern: Option<&str>,
        zone: Option<&str>,
        reference_ms: i64,
    ) -> Result<TimeParser, Error> {
        let found = zone.map(|name| {
            TimeZoneDatabase::bundled().get(name).map_err(|_| {
                Error::Invalid(format!(
                    "'{name}' is not a time zone; write one such as Europe/Berlin"
                ))
            })
        });
        let reading = |zone| {
            TimeReading::new(None, pattern, zone)
                .map_err(|reason| Error::Invalid(format!("--time-format {reason}")))
        };
        Ok(TimeParser {
            zone: found.transpose()?,
            in_utc: reading(None)?,
            elsewhere: reading(Some("Etc/GMT-1"))?,
            in_zone: reading(zone)?,
            has_pattern: pattern.is_some(),
            reference_ms,
        })
    }

    pub fn parse(&self, text: &str, order: DateOrder) -> Option<Moment> {
        let iso = ShortDate::split(text).filter(|_| !self.has_pattern);
        let iso = match iso {
            Some(date) => Some(date.to_iso(order)?),
            None => None,
        };
        let text = iso.as_deref().unwrap_or(text);
        // Parse 9999 as 9998 plus a year: its last day means "no end", and is beyond jiff's range.
        if let Some(rest) = text.strip_prefix("9999-") {
            return Some(self.parse_usual(&format!("9998-{rest}"))?.after_days(365));
        }
        self.parse_usual(text).or_else(|| {
            // Accept 24:00, which meters write for the end of a day, as the next day's 00:00.
            let (date, rest) = text.split_once("24:00")?;
            date.ends_with([' ', 'T']).then_some(())?;
            let moment = self.parse_usual(&format!("{date}00:00{rest}"))?;
            Some(moment.after_days(1))
        })
    }

    fn parse_usual(&self, text: &str) -> Option<Moment> {
        let read = |reading: &TimeReading| {
            reading
                .read(&Value::String(text.into()), self.reference_ms)
                .ok()
        };
        let instant = |ms| Moment {
            ms,
            form: Form::Instant,
        };
        let Some(ms) = read(&self.in_utc) else {
            return self
                .zone
                .as_ref()
                .and_then(|_| read(&self.in_zone))
                .map(instant);
        };
        let clock = text.bytes().position(|it| it == b':').map(|at| &text[at..]);
        let is_plain =
            clock.is_some_and(|it| it.bytes().all(|it| matches!(it, b'0'..=b':' | b'.')));
        if !is_plain && (text.ends_with('Z') || read(&self.elsewhere) == Some(ms)) {
            return Some(instant(ms));
        }
        let is_date = clock.is_none() && ms % DAY_MS == 0;
        Some(Moment {
            ms,
            form: if is_date { Form::Date } else { Form::Local },
        })
    }
}

impl Moment {
    fn after_days(self, days: i64) -> Moment {
        Moment {
            ms: self.ms + days * DAY_MS,
            ..self
        }
    }

    /// Appends a JSON string in ISO 8601. The digits below a millisecond come from the `cell`.
    pub fn write(self, cell: &str, json: &mut String) {
        let text = timestamp_text(self.ms);
        json.push('"');
        if self.form == Form::Date {
            json.extend(text.split('T').next());
        } else {
            json.extend([
                text.trim_end_matches('Z'),
                below_millisecond(cell).unwrap_or(""),
            ]);
            json.extend((self.form == Form::Instant).then_some('Z'));
        }
        json.push('"');
    }
}

fn below_millisecond(cell: &str) -> Option<&str> {
    let mut clock = cell.bytes().enumerate().skip_while(|(_, it)| *it != b':');
    let fraction = &cell[clock.find(|(_, it)| matches!(it, b'.' | b','))?.0 + 1..];
    fraction.get(3..leading_digits(fraction).min(9))
}

fn leading_digits(text: &str) -> usize {
    text.bytes().take_while(u8::is_ascii_digit).count()
}

/// A date that does not begin with a full year, such as `1/2/2026` or `01-Feb-26`.
pub(crate) struct ShortDate<'t> {
    parts: [&'t str; 3],
    separator: char,
    /// The text after the date, such as a time of day.
    rest: &'t str,
}

impl<'t> ShortDate<'t> {
    pub fn split(text: &'t str) -> Option<ShortDate<'t>> {
        let (first, rest) =
            text.split_at(Some(leading_digits(text)).filter(|it| (1..=2).contains(it))?);
        let separator = rest.chars().next().filter(|it| "/.- ".contains(*it))?;
        let (second, rest) = rest[1..].trim_start().split_once(separator)?;
        let rest = rest.trim_start();
        let (third, rest) = rest.split_at(leading_digits(rest));
        let is_named = second.starts_with(char::is_alphabetic);
        let is_date = match (third.len(), separator) {
            (4, _) => !is_named && separator != ' ',
            (2, ' ') => is_named && !rest.starts_with(':'),
            // Reject `1.2.26`, which is more likely a version number.
            (2, '.') => first.len() + second.len() >= 4 || rest.contains(':'),
            (length, _) => length == 2,
        };
        is_date.then_some(ShortDate {
            parts: [first, second, third],
            separator,
            rest,
        })
    }

    /// Whether dates are commonly written in this `order` with this date's separator.
    pub fn is_usual(&self, order: DateOrder) -> bool {
        match order {
            DateOrder::Dmy => true,
            DateOrder::Mdy => self.separator != '.',
            DateOrder::Ymd => self.separator == '-' && leading_digits(self.parts[1]) > 0,
        }
    }

    fn to_iso(&self, order: DateOrder) -> Option<String> {
        let [year, month, day] = match (order, self.parts) {
            (DateOrder::Dmy, [day, month, year])
            | (DateOrder::Mdy, [month, day, year])
            | (DateOrder::Ymd, [year, month, day]) => [year, month, day],
        };
        let century = match (year.len(), day.len()) {
            (4, _) => "",
            (2, ..=2) if year < PIVOT_YEAR => "20",
            (2, ..=2) => "19",
            _ => return None,
        };
        let zero = |part: &str| if part.len() == 1 { "0" } else { "" };
        Some(
            [
                century,
                year,
                "-",
                zero(month),
                month,
                "-",
                zero(day),
                day,
                self.rest,
            ]
            .concat(),
        )
    }
}

/// True for a text such as `8:05`, `08.05.30` or `8:05:30 PM`.
pub(crate) fn is_time_of_day(text: &str) -> bool {
    let (hour, rest) = text.split_at(leading_digits(text));
    matches!(
        (hour.parse(), rest.as_bytes()),
        (
            Ok(0..=24_u8),
            [b':', b'0'..=b'5', b'0'..=b'9', ..] | [b'.', b'0'..=b'5', _, b'.', b'0'..=b'5', _]
        )
    )
}
