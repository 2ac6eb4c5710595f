//! Functions over times, which are timestamps, texts or milliseconds since the epoch. All are in
//! UTC.

use std::fmt::Write;

use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{Span, Timestamp};

use crate::types::timestamp::read_timestamp;
use crate::types::value::Value;

pub(super) fn time_of(value: &Value<'_>) -> Option<DateTime> {
    let whole = |number: &Value<'_>| number.as_decimal()?.floor().to_i64();
    let milliseconds = match value {
        Value::Timestamp(time) => *time,
        Value::String(text) => read_timestamp(text).or_else(|| whole(&value.to_number()?))?,
        number => whole(number)?,
    };
    Some(Offset::UTC.to_datetime(Timestamp::from_millisecond(milliseconds).ok()?))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimePart {
    Year,
    Quarter,
    Month,
    Week,
    DayOfYear,
    DayOfMonth,
    DayOfWeek,
    Hour,
    Minute,
    Second,
    Millisecond,
}

impl TimePart {
    pub(super) fn of(self, time: DateTime) -> i64 {
        match self {
            TimePart::Year => time.year().into(),
            TimePart::Quarter => (i64::from(time.month()) + 2) / 3,
            TimePart::Month => time.month().into(),
            TimePart::Week => time.iso_week_date().week().into(),
            TimePart::DayOfYear => time.day_of_year().into(),
            TimePart::DayOfMonth => time.day().into(),
            TimePart::DayOfWeek => time.weekday().to_sunday_one_offset().into(),
            TimePart::Hour => time.hour().into(),
            TimePart::Minute => time.minute().into(),
            TimePart::Second => time.second().into(),
            TimePart::Millisecond => time.millisecond().into(),
        }
    }
}

/// The unit of TIMESTAMPDIFF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeUnit {
    Seconds(i64),
    Months(i64),
}

impl TimeUnit {
    pub(super) fn parse(word: &str) -> Result<TimeUnit, String> {
        Ok(match word.to_ascii_uppercase().as_str() {
            "SECOND" => TimeUnit::Seconds(1),
            "MINUTE" => TimeUnit::Seconds(60),
            "HOUR" => TimeUnit::Seconds(3600),
            "DAY" => TimeUnit::Seconds(86_400),
            "WEEK" => TimeUnit::Seconds(604_800),
            "MONTH" => TimeUnit::Months(1),
            "QUARTER" => TimeUnit::Months(3),
            "YEAR" => TimeUnit::Months(12),
            _ => {
                return Err(
                    "the unit must be SECOND, MINUTE, HOUR, DAY, WEEK, MONTH, QUARTER or YEAR"
                        .into(),
                );
            }
        })
    }

    /// The number of whole units; negative if `to` is the earlier time.
    pub(super) fn between(self, from: DateTime, to: DateTime) -> i64 {
        match self {
            TimeUnit::Seconds(unit) => to.duration_since(from).as_secs() / unit,
            TimeUnit::Months(_) if to < from => -self.between(to, from),
            TimeUnit::Months(unit) => {
                let month = |time: DateTime| i64::from(time.year()) * 12 + i64::from(time.month());
                let months = month(to) - month(from);
                let reached = Span::new()
                    .try_months(months)
                    .and_then(|span| from.checked_add(span));
                (months - i64::from(!reached.is_ok_and(|reached| reached <= to))) / unit
            }
        }
    }
}

/// The format of DATE_FORMAT: the numeric fields of Java's patterns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TimeFormat(Vec<Piece>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Letter(char),
    /// A number with at least so many digits.
    Number(TimePart, usize),
    YearOfCentury,
}

impl TimeFormat {
    pub(super) fn parse(format: &str) -> Result<TimeFormat, String> {
        let mut pieces = Vec::new();
        let mut is_quoted = false;
        let mut letters = format.chars().peekable();
        while let Some(letter) = letters.next() {
            if letter == '\'' && letters.next_if_eq(&'\'').is_none() {
                is_quoted = !is_quoted;
            } else if is_quoted || !letter.is_ascii_alphabetic() {
                pieces.push(Piece::Letter(letter));
            } else {
                let count = 1 + std::iter::from_fn(|| letters.next_if_eq(&letter)).count();
                pieces.push(Piece::field(letter, count)?);
            }
        }
        match is_quoted {
            true => Err("a quote in the format is not closed".into()),
            false => Ok(TimeFormat(pieces)),
        }
    }

    pub(super) fn write(&self, time: DateTime) -> String {
        let mut text = String::new();
        for piece in &self.0 {
            // Writing to a String cannot fail.
            _ = match piece {
                Piece::Letter(letter) => text.write_char(*letter),
                Piece::Number(part, digits) => write!(text, "{:0digits$}", part.of(time)),
                Piece::YearOfCentury => write!(text, "{:02}", time.year().rem_euclid(100)),
            };
        }
        text
    }
}

impl Piece {
    fn field(letter: char, count: usize) -> Result<Piece, String> {
        let part = match (letter, count) {
            ('y', 2) => return Ok(Piece::YearOfCentury),
            ('y', ..=4) => TimePart::Year,
            ('M', ..=2) => TimePart::Month,
            ('d', ..=2) => TimePart::DayOfMonth,
            ('D', ..=3) => TimePart::DayOfYear,
            ('H', ..=2) => TimePart::Hour,
            ('m', ..=2) => TimePart::Minute,
            ('s', ..=2) => TimePart::Second,
            ('S', 3) => TimePart::Millisecond,
            _ => {
                return Err(format!(
                    "'{}' is not supported in a format; known are yyyy, yy, MM, dd, DDD, HH, mm, \
                     ss and SSS, and other letters stand in quotes",
                    letter.to_string().repeat(count)
                ));
            }
        };
        Ok(Piece::Number(part, count))
    }
}
