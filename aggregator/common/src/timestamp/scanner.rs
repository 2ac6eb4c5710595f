//! A scanner that consumes the numbers, names and zones of a timestamp from the front of a text.

use std::ops::RangeInclusive;

use super::parts::Zone;

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] = [
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
    "sunday",
];

/// The remaining text. A method that does not match consumes nothing. Matching ignores case.
#[derive(Clone, Copy)]
pub struct Scanner<'t>(pub &'t str);

impl<'t> Scanner<'t> {
    /// Runs `read`, and consumes its input only if it succeeds.
    pub fn attempt<T>(&mut self, read: impl FnOnce(&mut Scanner<'t>) -> Option<T>) -> Option<T> {
        let mut ahead = *self;
        let found = read(&mut ahead)?;
        *self = ahead;
        Some(found)
    }

    pub fn word(&mut self, word: &str) -> Option<()> {
        let (front, rest) = self.0.split_at_checked(word.len())?;
        front.eq_ignore_ascii_case(word).then(|| self.0 = rest)
    }

    pub fn one_of(&mut self, signs: &str) -> Option<char> {
        let sign = self.0.chars().next().filter(|sign| signs.contains(*sign))?;
        self.0 = &self.0[sign.len_utf8()..];
        Some(sign)
    }

    pub fn blanks(&mut self) {
        self.0 = self.0.trim_start();
    }

    /// The number of digits that come next.
    pub fn digits_ahead(&self) -> usize {
        self.0.bytes().take_while(u8::is_ascii_digit).count()
    }

    /// Consumes a number, greedily, whose count of digits is in the range `digits`.
    pub fn number<T: std::str::FromStr>(&mut self, digits: RangeInclusive<usize>) -> Option<T> {
        let count = self.digits_ahead().min(*digits.end());
        let (number, rest) = self.0.split_at(count);
        let number = number.parse().ok().filter(|_| digits.contains(&count))?;
        self.0 = rest;
        Some(number)
    }

    /// Consumes a two-digit year, and maps it to 1969 to 2068 as in POSIX.
    pub fn short_year(&mut self) -> Option<i16> {
        let year: i16 = self.number(2..=2)?;
        Some(if year < 69 { 2000 + year } else { 1900 + year })
    }

    /// Consumes the digits after a decimal point, and returns them as milliseconds.
    pub fn fraction(&mut self) -> Option<i16> {
        let count = self.digits_ahead();
        let first: i16 = self.number(1..=3)?;
        self.0 = &self.0[self.digits_ahead()..];
        Some(first * 10_i16.pow(3_usize.saturating_sub(count) as u32))
    }

    /// Consumes an English month name, or at least its first three letters, and returns its number.
    pub fn month(&mut self) -> Option<i8> {
        self.name(&MONTHS).map(|at| at as i8 + 1)
    }

    pub fn weekday(&mut self) -> Option<()> {
        self.name(&WEEKDAYS).map(|_| ())
    }

    fn name(&mut self, names: &[&str]) -> Option<usize> {
        let count = self.0.bytes().take_while(u8::is_ascii_alphabetic).count();
        let (word, rest) = self.0.split_at(count);
        let begins = |name: &&str| {
            name.get(..count)
                .is_some_and(|it| it.eq_ignore_ascii_case(word))
        };
        let at = names.iter().position(begins).filter(|_| count >= 3)?;
        self.0 = rest;
        Some(at)
    }

    /// Consumes AM or PM, and returns true for PM.
    pub fn half_of_day(&mut self) -> Option<bool> {
        let halves = [("am", false), ("pm", true), ("a.m.", false), ("p.m.", true)];
        halves.into_iter().find_map(|(word, is_pm)| {
            self.attempt(|text| {
                text.word(word)?;
                (!text.0.starts_with(char::is_alphabetic)).then_some(is_pm)
            })
        })
    }

    /// Consumes a zone such as `+01:00`, `GMT+1`, `Z`, `CET` or `Europe/Paris`.
    pub fn zone(&mut self) -> Option<Zone<'t>> {
        let offset = self.attempt(|text| {
            let _ = text.word("UTC").or_else(|| text.word("GMT"));
            text.offset()
        });
        offset
            .map(Zone::Offset)
            .or_else(|| self.zone_name().map(Zone::Name))
    }

    fn offset(&mut self) -> Option<i32> {
        let sign = if self.one_of("+-−")? == '+' { 1 } else { -1 };
        let digits = self.digits_ahead();
        let hours: i32 = self.number(1..=if digits == 3 { 1 } else { 2 })?;
        let minutes = match digits > 2 || self.word(":").is_some() {
            true => self.number(2..=2)?,
            false => 0,
        };
        (hours < 24 && minutes < 60).then_some(sign * (hours * 60 + minutes) * 60)
    }

    fn zone_name(&mut self) -> Option<&'t str> {
        let letters = self.0.bytes().take_while(u8::is_ascii_alphabetic).count();
        let is_of_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"/_+-".contains(byte);
        let count = match self.0[letters..].starts_with('/') {
            true if letters > 0 => self.0.bytes().take_while(is_of_name).count(),
            _ if (2..=5).contains(&letters) => letters,
            _ if letters == 1 && self.0.starts_with(['Z', 'z']) => letters,
            _ => return None,
        };
        let (name, rest) = self.0.split_at(count);
        self.0 = rest;
        Some(name)
    }
}
