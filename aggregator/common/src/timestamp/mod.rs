//! Parses and formats timestamps.
//!
//! The usual forms of ISO-8601 are read and written here by arithmetic, because a job may do so for
//! every record. Its rare forms are left to jiff, which takes many times as long. `spellings` reads
//! the other unambiguous forms, and `pattern` those that a declaration describes.

pub mod clock;
mod epoch;
pub mod interval;
mod parts;
mod pattern;
mod reading;
mod scanner;
mod spellings;
mod unit;

use std::ops::{Range, RangeInclusive};

use jiff::Timestamp;
use jiff::civil::DateTime;

pub use epoch::Epoch;
use parts::{Context, Unread};
pub use reading::{PLAUSIBLE_MS, TimeReading};
pub use unit::Unit;

/// The years in which the fast path agrees exactly with jiff. jiff rounds times before 1970 the
/// other way, and near the year 10000 an offset can exceed its range.
const USUAL_YEARS: RangeInclusive<i64> = 1971..=9998;

/// The years 1970 to 9999 in milliseconds.
const WRITTEN_MS: Range<i64> = 0..253_402_300_800_000;

/// PostgreSQL's times after and before all others. They sort that way as texts too.
pub const INFINITIES: [&str; 2] = ["infinity", "-infinity"];

/// Formats a number of days since 1970 as a date such as `2026-11-22`.
pub fn date_text(days: i64) -> String {
    let mut text = timestamp_text(days.saturating_mul(86_400_000));
    text.truncate(text.find('T').unwrap_or(text.len()));
    text
}

/// Formats epoch milliseconds as `2026-11-22T10:00:00.000Z`, or as a number if out of range.
pub fn timestamp_text(milliseconds: i64) -> String {
    if !WRITTEN_MS.contains(&milliseconds) {
        return match Timestamp::from_millisecond(milliseconds) {
            Ok(timestamp) => format!("{timestamp:.3}"),
            Err(_) => milliseconds.to_string(),
        };
    }
    let (seconds, fraction_ms) = (milliseconds / 1000, milliseconds % 1000);
    let (minutes, second) = (seconds / 60, seconds % 60);
    let (hours, minute) = (minutes / 60, minutes % 60);
    let (year, month, day) = date(hours / 24);
    let mut text = *b"0000-00-00T00:00:00.000Z";
    for (at, pair) in [
        (0, year / 100),
        (2, year % 100),
        (5, month),
        (8, day),
        (11, hours % 24),
        (14, minute),
        (17, second),
        (20, fraction_ms / 10),
    ] {
        (text[at], text[at + 1]) = (b'0' + pair as u8 / 10, b'0' + pair as u8 % 10);
    }
    text[22] += (fraction_ms % 10) as u8;
    str::from_utf8(&text).unwrap_or_default().to_owned()
}

/// Parses an unambiguous timestamp to epoch milliseconds. A text without a zone is in UTC.
pub fn read_timestamp(text: &str) -> Option<i64> {
    read_usual(text.as_bytes()).or_else(|| read_any(text))
}

/// True if the text cannot be parsed as a time in any zone, other than with a format or as a
/// number.
pub fn spells_no_time(text: &str) -> bool {
    // A text in the year 9999 may parse in another zone: its last days exceed jiff's range only in
    // some.
    !INFINITIES.contains(&text)
        && !text.contains("9999")
        && matches!(read_in(text, Context::default()), Err(Unread::NoTime))
}

/// True if the text has a zone name whose offset can depend on the zone or the record with which it
/// is read. For example, `PST` means something else in Manila.
pub fn names_local_zone(text: &str) -> bool {
    let zone = spellings::read(text).map(|it| it.zone);
    matches!(zone, Ok(parts::Zone::Name(name)) if !["Z", "UTC", "GMT"].contains(&name))
}

/// True for a text that looks like a time, but has no year or an ambiguous order of its parts.
pub fn needs_format(text: &str) -> bool {
    // Require a plausible year or a time of day, since versions and IP addresses look like `1.2.26`
    // too.
    let third = text.split(['/', '-', '.', ' ']).nth(2).unwrap_or_default();
    let has_year = matches!(third.parse(), Ok(1900..2200));
    match spellings::read(text) {
        Err(Unread::AmbiguousOrder) => has_year || text.contains(' ') && text.contains(':'),
        other => matches!(other, Err(Unread::NoYear)),
    }
}

/// Like [`read_timestamp`], but faster if a text is in the same minute as the previous one.
#[derive(Default)]
pub struct TimestampReader {
    /// The previous text up to its minute, and the minutes since the epoch that it parsed to.
    last: Option<([u8; 16], i64)>,
}

impl TimestampReader {
    #[inline]
    pub fn read(&mut self, text: &[u8]) -> Option<i64> {
        let usual = text.split_first_chunk().and_then(|(start, rest)| {
            let minutes = match &self.last {
                Some((last, minutes)) if last == start => *minutes,
                _ => self.last.insert((*start, read_minutes(start)?)).1,
            };
            Some(minutes * 60_000 + read_after_minute(rest)?)
        });
        usual.or_else(|| read_any(std::str::from_utf8(text).ok()?))
    }
}

/// Reads `2026-11-22T10:00:00.123Z`, also with a space for the `T`, with 0 to 9 digits after the
/// second, and with an offset such as `+01:00` or no zone.
fn read_usual(text: &[u8]) -> Option<i64> {
    let (start, rest) = text.split_first_chunk()?;
    Some(read_minutes(start)? * 60_000 + read_after_minute(rest)?)
}

/// Parses `2026-11-22T10:00` to minutes since the epoch.
fn read_minutes(text: &[u8; 16]) -> Option<i64> {
    let number = |at: usize, most| two_digits(text[at], text[at + 1], most);
    let (year, month, day) = (
        number(0, 99)? * 100 + number(2, 99)?,
        number(5, 12)?,
        number(8, 31)?,
    );
    let (hour, minute) = (number(11, 23)?, number(14, 59)?);
    let is_right = matches!(
        [text[4], text[7], text[10], text[13]],
        [b'-', b'-', b'T' | b' ', b':']
    ) && USUAL_YEARS.contains(&year)
        && month > 0
        && (1..=days_in_month(year, month)).contains(&day);
    is_right.then(|| (days_since_epoch(year, month, day) * 24 + hour) * 60 + minute)
}

/// Parses the rest of a timestamp, such as `:00.123+01:00`, to the milliseconds to add to its
/// minute.
#[inline]
fn read_after_minute(text: &[u8]) -> Option<i64> {
    let [b':', tens, ones, rest @ ..] = text else {
        return None;
    };
    let (fraction_ms, zone) = match rest {
        [b'.', first, second, third, b'Z'] => (
            two_digits(*first, *second, 99)? * 10 + two_digits(b'0', *third, 9)?,
            &[][..],
        ),
        [b'.', fraction @ ..] => read_fraction(fraction)?,
        _ => (0, rest),
    };
    let offset_minutes = match *zone {
        [] | [b'Z'] => 0,
        [sign @ (b'+' | b'-'), h1, h2, b':', min1, min2] => {
            let offset = two_digits(h1, h2, 23)? * 60 + two_digits(min1, min2, 59)?;
            if sign == b'-' { -offset } else { offset }
        }
        _ => return None,
    };
    Some((two_digits(*tens, *ones, 59)? - offset_minutes * 60) * 1000 + fraction_ms)
}

#[inline]
fn two_digits(tens: u8, ones: u8, most: i64) -> Option<i64> {
    let (tens, ones) = (tens.wrapping_sub(b'0'), ones.wrapping_sub(b'0'));
    let number = i64::from(tens) * 10 + i64::from(ones);
    (ones <= 9 && number <= most).then_some(number)
}

/// Parses 1 to 9 fraction digits to milliseconds. Also returns the text after the digits.
fn read_fraction(text: &[u8]) -> Option<(i64, &[u8])> {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let digit = |at: usize| match text.get(at) {
        Some(byte) if at < digits => i64::from(byte - b'0'),
        _ => 0,
    };
    let milliseconds = digit(0) * 100 + digit(1) * 10 + digit(2);
    (1..=9)
        .contains(&digits)
        .then(|| (milliseconds, &text[digits..]))
}

#[cold]
fn read_any(text: &str) -> Option<i64> {
    read_in(text, Context::default()).ok()
}

fn read_in(text: &str, context: Context<'_>) -> Result<i64, Unread> {
    let spelled = spellings::read(text).and_then(|parts| parts.instant(context));
    // Do not pass epoch numbers to jiff, which is slow to reject them.
    let is_epoch = || text.bytes().take_while(u8::is_ascii_digit).count() > 8;
    match spelled {
        // Prefer jiff's result before 1970, where it rounds fractions of a millisecond the other
        // way.
        Ok(..0) | Err(_) if !is_epoch() => read_iso(text, context).map_or(spelled, Ok),
        _ => spelled,
    }
}

fn read_iso(text: &str, context: Context<'_>) -> Option<i64> {
    if let Ok(timestamp) = text.parse::<Timestamp>() {
        return Some(timestamp.as_millisecond());
    }
    // A text with a zone that failed above must not be read as if it had none.
    let tail = text.get(10..).unwrap_or_default();
    if text.ends_with(['Z', 'z']) || text.contains('[') || tail.contains(['+', '-']) {
        return None;
    }
    context.instant_of(text.parse::<DateTime>().ok()?).ok()
}

fn days_in_month(year: i64, month: i64) -> i64 {
    match month {
        4 | 6 | 9 | 11 => 30,
        2 if year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) => 29,
        2 => 28,
        _ => 31,
    }
}

/// The days from 0000-03-01 to 1970-01-01. Years are counted from March, so that the leap day is
/// the last of its year.
const DAYS_BEFORE_EPOCH: i64 = 719_468;

/// The days from 1970-01-01 to a date of the Gregorian calendar.
fn days_since_epoch(year: i64, month: i64, day: i64) -> i64 {
    let (year, month) = match month {
        1 | 2 => (year - 1, month + 9),
        _ => (year, month - 3),
    };
    // From March on, month lengths repeat in groups of five (31, 30, 31, 30, 31), which have 153
    // days.
    let day_of_year = (153 * month + 2) / 5 + day - 1;
    year * 365 + year / 4 - year / 100 + year / 400 + day_of_year - DAYS_BEFORE_EPOCH
}

/// Year, month and day of a number of days since 1970-01-01, which is not negative.
fn date(days: i64) -> (i64, i64, i64) {
    const IN_4_YEARS: i64 = 4 * 365 + 1;
    const IN_100_YEARS: i64 = 25 * IN_4_YEARS - 1;
    const IN_400_YEARS: i64 = 4 * IN_100_YEARS + 1;
    let days = days + DAYS_BEFORE_EPOCH;
    let (eras, days) = (days / IN_400_YEARS, days % IN_400_YEARS);
    // Subtract the leap days so far, so that every year has 365 days.
    let leap_days = days / (IN_4_YEARS - 1) - days / IN_100_YEARS + days / (IN_400_YEARS - 1);
    let year = (days - leap_days) / 365;
    let day_of_year = days - (year * 365 + year / 4 - year / 100);
    let month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month + 2) / 5 + 1;
    let year = eras * 400 + year;
    match month {
        0..10 => (year, month + 3, day),
        _ => (year + 1, month - 9, day),
    }
}

#[cfg(test)]
mod reading_tests;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn usual_forms_need_no_help() {
        for text in [
            "2025-11-22T10:00:00.123Z",
            "2025-11-22T11:00:00.1234+01:00",
            "2025-11-21T22:30:00.123456789-11:30",
            "2025-11-22 10:00:00.123",
        ] {
            assert_eq!(
                read_usual(text.as_bytes()),
                Some(1_763_805_600_123),
                "{text}"
            );
        }
        assert_eq!(read_usual(b"2024-02-29T00:00:00"), Some(1_709_164_800_000));
    }

    proptest! {
        #![proptest_config(test_scale::cases(2000))]

        #[test]
        fn times_are_written_as_jiff_writes_them(time in prop_oneof![WRITTEN_MS, any::<i64>()]) {
            let expected = match Timestamp::from_millisecond(time) {
                Ok(timestamp) => format!("{timestamp:.3}"),
                Err(_) => time.to_string(),
            };
            prop_assert_eq!(timestamp_text(time), expected);
        }

        #[test]
        fn times_are_read_as_jiff_reads_them(
            text in "(19|20|21|99)[0-9][0-9]-(0[0-9]|1[0-3])-([0-2][0-9]|3[0-2])[T ]([01][0-9]|2[0-4]):[0-6][0-9]:([0-5][0-9]|60)([.,][0-9]{0,10})?(Z|z|[+-]([01][0-9]|2[0-9]):[0-6][0-9]|)",
            damage in prop::option::weighted(0.2, (any::<prop::sample::Index>(), "[0-9 :TZ.+-]")),
        ) {
            let mut text = text;
            if let Some((at, letter)) = damage {
                let at = at.index(text.len());
                text.replace_range(at..at + 1, &letter);
            }
            prop_assert_eq!(read_timestamp(&text), read_any(&text), "{}", text);
            if let Some(time) = read_iso(&text, Context::default()) {
                prop_assert_eq!(read_timestamp(&text), Some(time), "{}", text);
            }
            let mut reader = TimestampReader::default();
            for text in [&text, &format!("{}:07Z", &text[..16]), &format!("{}7:07Z", &text[..15])] {
                prop_assert_eq!(reader.read(text.as_bytes()), read_any(text), "{}", text);
            }
        }
    }
}
