//! Writes times by a pattern.

use std::fmt::Write;

use jiff::civil::DateTime;

use super::calendar::TimePart;

/// The format of DATE_FORMAT: the common fields of Java's patterns, with English names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TimeFormat(Vec<Piece>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Letter(char),
    /// A number with at least so many digits.
    Number(TimePart, usize),
    YearOfCentury,
    /// A field that is written by this directive of strftime.
    Directive(&'static str),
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

    pub(super) fn needs_level_31(&self) -> bool {
        let mut pieces = self.0.iter();
        pieces.any(|piece| matches!(piece, Piece::Directive(_)))
    }

    pub(super) fn write(&self, time: DateTime) -> String {
        let mut text = String::new();
        for piece in &self.0 {
            // Writing to a String cannot fail.
            _ = match piece {
                Piece::Letter(letter) => text.write_char(*letter),
                Piece::Number(part, digits) => write!(text, "{:0digits$}", part.of(time)),
                Piece::YearOfCentury => write!(text, "{:02}", time.year().rem_euclid(100)),
                Piece::Directive(directive) => write!(text, "{}", time.strftime(directive)),
            };
        }
        text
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
                    "'{}' is not supported in a format; known are yyyy, yy, MM, MMM, MMMM, dd, \
                     DDD, EEE, EEEE, HH, hh, a, mm, ss and SSS, and other letters stand in quotes",
                    letter.to_string().repeat(count)
                ));
            }
        };
        Ok(Piece::Number(part, count))
    }
}
