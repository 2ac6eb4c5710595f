//! Formats times by a Java-style pattern.

use std::fmt::Write;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use super::calendar::TimePart;

/// The format of DATE_FORMAT: the common fields of Java's patterns, with English names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeFormat(Vec<Piece>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Letter(char),
    /// A numeric field, zero-padded to this many digits.
    Number(TimePart, usize),
    YearOfCentury,
    /// The week-based year, with this many digits. See [`week`].
    WeekYear(usize),
    Week(usize),
    /// A field that is written by this directive of strftime.
    Directive(&'static str),
    /// The offset or the abbreviation of the time zone, written by this strftime directive.
    Zone(&'static str),
    /// The zone's offset, written by this strftime directive, or `Z` if the offset is zero.
    IsoOffset(&'static str),
}

impl TimeFormat {
    pub fn parse(format: &str) -> Result<TimeFormat, String> {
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

    /// Formats `time`, which must be the local time in `zone` at `instant_ms`.
    pub fn write(&self, time: DateTime, instant_ms: i64, zone: Option<&TimeZone>) -> String {
        let zoned = || {
            let instant = jiff::Timestamp::from_millisecond(instant_ms).unwrap_or_default();
            instant.to_zoned_datetime(zone.cloned().unwrap_or(TimeZone::UTC))
        };
        let mut text = String::with_capacity(2 * self.0.len() + 8);
        for piece in &self.0 {
            // Writing to a String cannot fail.
            _ = match piece {
                Piece::Letter(letter) => text.write_char(*letter),
                Piece::Number(part, 2) if let Ok(number @ ..100) = u8::try_from(part.of(time)) => {
                    text.extend([number / 10, number % 10].map(|it| char::from(b'0' + it)));
                    Ok(())
                }
                Piece::Number(part, digits) => write!(text, "{:0digits$}", part.of(time)),
                Piece::YearOfCentury => write!(text, "{:02}", time.year().rem_euclid(100)),
                Piece::WeekYear(2) => write!(text, "{:02}", week(time).0.rem_euclid(100)),
                Piece::WeekYear(digits) => write!(text, "{:0digits$}", week(time).0),
                Piece::Week(digits) => write!(text, "{:0digits$}", week(time).1),
                Piece::Directive(directive) => write!(text, "{}", time.strftime(directive)),
                Piece::IsoOffset(_) if zoned().offset().is_zero() => text.write_char('Z'),
                Piece::Zone(directive) | Piece::IsoOffset(directive) => {
                    write!(text, "{}", zoned().strftime(directive))
                }
            };
        }
        text
    }
}

/// The week-based year and week number, as in Java's English locale: weeks begin on Sunday, and the
/// first contains 1 January.
fn week(time: DateTime) -> (i16, i16) {
    let saturday = time.day_of_year() + 6 - i16::from(time.weekday().to_sunday_zero_offset());
    match saturday > time.days_in_year() {
        true => (time.year() + 1, 1),
        false => (time.year(), (saturday + 6) / 7),
    }
}

impl Piece {
    fn field(letter: char, count: usize) -> Result<Piece, String> {
        let part = match (letter, count) {
            ('y', 2) => return Ok(Piece::YearOfCentury),
            ('M', 3) => return Ok(Piece::Directive("%b")),
            ('M', 4) => return Ok(Piece::Directive("%B")),
            ('E', ..=3) => return Ok(Piece::Directive("%a")),
            ('E', 4) => return Ok(Piece::Directive("%A")),
            ('h', 1) => return Ok(Piece::Directive("%-I")),
            ('h', 2) => return Ok(Piece::Directive("%I")),
            ('a', 1) => return Ok(Piece::Directive("%p")),
            ('Y', ..=4) => return Ok(Piece::WeekYear(count)),
            ('w', ..=2) => return Ok(Piece::Week(count)),
            ('Z', ..=3) => return Ok(Piece::Zone("%z")),
            ('z', ..=3) => return Ok(Piece::Zone("%Z")),
            ('X', 2) => return Ok(Piece::IsoOffset("%z")),
            ('X', 3) => return Ok(Piece::IsoOffset("%:z")),
            ('Q', ..=2) => TimePart::Quarter,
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
                    "'{}' is not supported in a format; help: use yyyy, yy, MM, MMM, MMMM, dd, \
                     DDD, EEE, EEEE, HH, hh, a, mm, ss, SSS, Q, YYYY, ww, Z, XXX and z, and put \
                     other letters in quotes",
                    letter.to_string().repeat(count)
                ));
            }
        };
        Ok(Piece::Number(part, count))
    }
}
