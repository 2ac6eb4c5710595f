//! `time.format`: a pattern of Java's `DateTimeFormatter`, or of strftime if it has a `%`.
//!
//! Both syntaxes compile to the same list of pieces. Parsing is lenient where that cannot change
//! the meaning: in letter case, padding, the number of blanks, and the number of fraction digits.

use std::iter::Peekable;
use std::str::Chars;

use super::parts::Parts;
use super::scanner::Scanner;

/// The longest pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimePattern(Vec<Piece>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Letter(char),
    Blanks,
    Year,
    ShortYear,
    Month,
    MonthName,
    Day,
    DayOfYear,
    Weekday,
    Hour,
    HourOfHalfDay,
    HalfOfDay,
    Minute,
    Second,
    Fraction,
    Zone,
    /// Java's optional section `[…]`. Optional sections are not nested.
    Optional(Vec<Piece>),
}

impl TimePattern {
    pub fn parse(pattern: &str) -> Result<TimePattern, String> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(format!("is longer than {PATTERN_BYTES_MAX} bytes"));
        }
        if pattern.contains(['‘', '’', '“', '”']) {
            return Err("has a typographic quote; help: write ' in its place".to_owned());
        }
        let mut letters = pattern.trim().chars().peekable();
        let pieces = match pattern.contains('%') {
            true => of_strftime(&mut letters)?,
            false => of_java(&mut letters, false)?,
        };
        let pieces = with_optional_fraction(pieces);
        check(&pieces)?;
        Ok(TimePattern(pieces))
    }

    pub fn has_year(&self) -> bool {
        self.0.contains(&Piece::Year) || self.0.contains(&Piece::ShortYear)
    }

    /// Parses `text` with this pattern. `None` unless the whole text matches.
    pub fn read<'t>(&self, text: &'t str) -> Option<Parts<'t>> {
        let (mut text, mut parts) = (Scanner(text.trim()), Parts::default());
        read_pieces(&self.0, &mut text, &mut parts)?;
        text.0.is_empty().then_some(parts)
    }
}

fn read_pieces<'t>(pieces: &[Piece], text: &mut Scanner<'t>, parts: &mut Parts<'t>) -> Option<()> {
    let padded = |text: &mut Scanner<'t>| {
        text.word(" ");
        text.number(1..=2)
    };
    for piece in pieces {
        match piece {
            Piece::Letter(letter) => text.word(letter.encode_utf8(&mut [0; 4]))?,
            Piece::Blanks => text
                .0
                .starts_with(char::is_whitespace)
                .then(|| text.blanks())?,
            Piece::Year => parts.year = Some(text.number(4..=4)?),
            Piece::ShortYear => parts.year = Some(text.short_year()?),
            Piece::Month => parts.month = padded(text)?,
            Piece::MonthName => parts.month = text.month()?,
            Piece::Day => parts.day = padded(text)?,
            Piece::DayOfYear => parts.day_of_year = Some(text.number(1..=3)?),
            Piece::Weekday => text.weekday()?,
            Piece::Hour | Piece::HourOfHalfDay => parts.hour = padded(text)?,
            Piece::HalfOfDay => parts.is_pm = Some(text.half_of_day()?),
            Piece::Minute => parts.minute = text.number(1..=2)?,
            Piece::Second => parts.second = text.number(1..=2)?,
            Piece::Fraction => parts.millisecond = text.fraction()?,
            Piece::Zone => parts.zone = text.zone()?,
            Piece::Optional(pieces) => {
                let mut more = *parts;
                if text
                    .attempt(|text| read_pieces(pieces, text, &mut more))
                    .is_some()
                {
                    *parts = more;
                }
            }
        }
    }
    Some(())
}

/// Makes the decimal point and its digits optional, since many writers omit a fraction of zero.
fn with_optional_fraction(mut pieces: Vec<Piece>) -> Vec<Piece> {
    let is_fraction = |pair: &[Piece]| matches!(pair, [Piece::Letter('.' | ','), Piece::Fraction]);
    if let Some(at) = pieces.windows(2).position(is_fraction) {
        let fraction = pieces.drain(at..at + 2).collect();
        pieces.insert(at, Piece::Optional(fraction));
    }
    pieces
}

/// Refuses patterns that would give wrong times.
fn check(pieces: &[Piece]) -> Result<(), &'static str> {
    let all = pieces.iter().flat_map(|piece| match piece {
        Piece::Optional(pieces) => pieces.as_slice(),
        piece => std::slice::from_ref(piece),
    });
    let count = |kinds: &[Piece]| all.clone().filter(|piece| kinds.contains(piece)).count();
    let months = count(&[Piece::Month, Piece::MonthName]);
    if months > 1 || count(&[Piece::Minute]) > 1 {
        return Err(
            "has the month or the minute twice: the month is MM or %m, the minute mm or %M",
        );
    }
    if count(&[Piece::DayOfYear]) > 0 && months > 0 {
        return Err("has a month beside the day of the year: the day of the month is dd or %d");
    }
    if count(&[Piece::DayOfYear]) == 0 && (months == 0 || count(&[Piece::Day]) == 0) {
        return Err("needs a month (MM or %m) and a day (dd or %d)");
    }
    if count(&[Piece::HourOfHalfDay]) > 0 && count(&[Piece::HalfOfDay]) == 0 {
        return Err("has hours from 1 to 12 without AM or PM: hours from 0 to 23 are HH or %H");
    }
    Ok(())
}

fn of_strftime(letters: &mut Peekable<Chars<'_>>) -> Result<Vec<Piece>, String> {
    let mut pieces = Vec::new();
    while let Some(letter) = letters.next() {
        if letter != '%' {
            push_letter(&mut pieces, letter);
            continue;
        }
        // Skip flags and widths, which matter only for formatting.
        let flags = std::iter::from_fn(|| letters.next_if(|it| "-_^#:.0123456789".contains(*it)));
        if flags.filter(|flag| *flag == '.').count() > 0 {
            pieces.push(Piece::Letter('.'));
        }
        let letter = letters.next().ok_or("ends with %")?;
        let short_for = match letter {
            'F' => "%Y-%m-%d",
            'D' => "%m/%d/%y",
            'T' => "%H:%M:%S",
            'R' => "%H:%M",
            'r' => "%I:%M:%S %p",
            _ => {
                pieces.push(strftime_piece(letter)?);
                continue;
            }
        };
        pieces.extend(of_strftime(&mut short_for.chars().peekable())?);
    }
    Ok(pieces)
}

fn strftime_piece(letter: char) -> Result<Piece, String> {
    Ok(match letter {
        'Y' => Piece::Year,
        'y' => Piece::ShortYear,
        'm' => Piece::Month,
        'b' | 'B' | 'h' => Piece::MonthName,
        'd' | 'e' => Piece::Day,
        'j' => Piece::DayOfYear,
        'a' | 'A' => Piece::Weekday,
        'H' | 'k' => Piece::Hour,
        'I' | 'l' => Piece::HourOfHalfDay,
        'p' | 'P' => Piece::HalfOfDay,
        'M' => Piece::Minute,
        'S' => Piece::Second,
        'f' | 'L' | 'N' => Piece::Fraction,
        'z' | 'Z' => Piece::Zone,
        'n' | 't' => Piece::Blanks,
        '%' => Piece::Letter('%'),
        's' => {
            return Err(
                "has %s; help: for epoch seconds write unit: s in place of a format".into(),
            );
        }
        _ => return Err(format!("has %{letter}, which is not supported")),
    })
}

/// Parses a Java pattern. `is_optional` is true inside an optional section, after its `[`.
fn of_java(letters: &mut Peekable<Chars<'_>>, is_optional: bool) -> Result<Vec<Piece>, String> {
    let mut pieces = Vec::new();
    let mut is_quoted = false;
    while let Some(letter) = letters.next() {
        match letter {
            '\'' if letters.next_if_eq(&'\'').is_none() => is_quoted = !is_quoted,
            _ if is_quoted => push_letter(&mut pieces, letter),
            '[' if is_optional => return Err("has [ ] within [ ]".to_owned()),
            '[' => pieces.push(Piece::Optional(of_java(letters, true)?)),
            ']' if is_optional => return Ok(pieces),
            // Accept `T` as a literal: it is not a pattern letter, and users often forget to quote
            // it.
            'T' => push_letter(&mut pieces, letter),
            _ if letter.is_ascii_alphabetic() => {
                let count = 1 + std::iter::from_fn(|| letters.next_if_eq(&letter)).count();
                pieces.push(java_piece(letter, count)?);
            }
            _ => push_letter(&mut pieces, letter),
        }
    }
    match is_quoted || is_optional {
        true => Err("has a quote or a bracket that is not closed".to_owned()),
        false => Ok(pieces),
    }
}

fn java_piece(letter: char, count: usize) -> Result<Piece, String> {
    Ok(match (letter, count) {
        ('y' | 'u' | 'Y', 2) => Piece::ShortYear,
        ('y' | 'u' | 'Y', _) => Piece::Year,
        ('M' | 'L', ..=2) => Piece::Month,
        ('M' | 'L', _) => Piece::MonthName,
        // Logstash's Joda-Time and Moment.js write DD for the day of the month.
        ('d' | 'D', ..=2) => Piece::Day,
        ('D', 3) => Piece::DayOfYear,
        ('E', _) => Piece::Weekday,
        ('H', ..=2) => Piece::Hour,
        ('h' | 'K', ..=2) => Piece::HourOfHalfDay,
        ('a' | 'A', 1) => Piece::HalfOfDay,
        ('m', ..=2) => Piece::Minute,
        ('s', ..=2) => Piece::Second,
        ('S', _) => Piece::Fraction,
        ('X' | 'x' | 'Z' | 'z' | 'O' | 'V', _) => Piece::Zone,
        _ => {
            let letters = letter.to_string().repeat(count);
            return Err(format!(
                "has '{letters}', which is not a pattern letter; help: put other letters in quotes"
            ));
        }
    })
}

fn push_letter(pieces: &mut Vec<Piece>, letter: char) {
    if !letter.is_whitespace() {
        pieces.push(Piece::Letter(letter));
    } else if pieces.last() != Some(&Piece::Blanks) {
        pieces.push(Piece::Blanks);
    }
}
