//! Parses the date and time formats that need no pattern, because they are unambiguous.
//!
//! ```text
//! 2026-01-01 13:00:03,250 +0100       2026/01/01 12:00:05      20260101T120005Z
//! [01/Jan/2026:12:00:01 +0000]        Thu, 01 Jan 2026 12:00:02 GMT
//! Jan 1, 2026 12:00:01 PM             Thu Jan  1 12:00:01 UTC 2026
//! ```

use super::parts::{Parts, Unread, Zone};
use super::scanner::Scanner;

pub fn read(text: &str) -> Result<Parts<'_>, Unread> {
    let text = text.trim();
    let in_brackets = text
        .strip_prefix('[')
        .and_then(|text| text.strip_suffix(']'));
    let mut text = Scanner(in_brackets.unwrap_or(text));
    let has_weekday = text.weekday().is_some();
    if has_weekday {
        text.one_of(",.");
        text.blanks();
    }
    let mut parts = Parts::default();
    let date = match text.digits_ahead() {
        0 => month_first(&mut text, &mut parts),
        1 | 2 if has_ambiguous_order(text, has_weekday) => return Err(Unread::AmbiguousOrder),
        1 | 2 => day_first(&mut text, &mut parts),
        4 => year_first(&mut text, &mut parts),
        8 | 14 | 17 => digits_only(&mut text, &mut parts),
        _ => None,
    };
    let rest = date.and_then(|()| after_date(&mut text, &mut parts));
    match (rest, parts.year) {
        (None, _) => Err(Unread::NoTime),
        (Some(()), None) => Err(Unread::NoYear),
        (Some(()), Some(_)) => Ok(parts),
    }
}

/// True for dates shaped like `01/02/2026` or `26-Jan-01`, whatever the numbers: a job that
/// accepted the 13th and rejected the 12th would fail long after it was tested. After a weekday,
/// the second shape is HTTP's date format, which is unambiguous.
fn has_ambiguous_order(mut text: Scanner<'_>, has_weekday: bool) -> bool {
    let mut read = || {
        text.number::<u8>(1..=2)?;
        text.one_of("/-. ")?;
        let is_named = text.month().is_some();
        if !is_named {
            text.number::<u8>(1..=2)?;
        }
        text.one_of("/-. ")?;
        let is_year = text.number::<u16>(2..=4)? > 99;
        let is_hour = text.0.starts_with(':') && text.0.matches(':').count() < 3;
        Some(!is_named || !is_year && !is_hour && !has_weekday)
    };
    read().unwrap_or(false)
}

/// Parses `2026-01-01`, `2026/1/1`, `2026.01.01` or `2026-Jan-01`.
fn year_first(text: &mut Scanner<'_>, parts: &mut Parts<'_>) -> Option<()> {
    parts.year = Some(text.number(4..=4)?);
    let separator = text.one_of("-/. ")?;
    parts.month = text.number(1..=2).or_else(|| text.month())?;
    text.one_of("-/. ").filter(|other| *other == separator)?;
    text.blanks();
    parts.day = text.number(1..=2)?;
    (text.digits_ahead() == 0).then_some(())
}

/// Parses a date such as `20260101`. A time may follow without a separator.
fn digits_only(text: &mut Scanner<'_>, parts: &mut Parts<'_>) -> Option<()> {
    parts.year = Some(
        text.number(4..=4)
            .filter(|year| (1970..2200).contains(year))?,
    );
    parts.month = text.number(2..=2)?;
    parts.day = text.number(2..=2)?;
    Some(())
}

/// Parses `01/Jan/2026`, `1 January 2026` or `01-Jan-26`.
fn day_first(text: &mut Scanner<'_>, parts: &mut Parts<'_>) -> Option<()> {
    parts.day = day(text)?;
    text.one_of("/-.");
    text.blanks();
    parts.month = text.month()?;
    parts.year = text.attempt(|text| {
        text.one_of("/-.,");
        text.blanks();
        match text.digits_ahead() {
            4 => text.number(4..=4),
            2 => text.short_year().filter(|_| !text.0.starts_with(':')),
            _ => None,
        }
    });
    Some(())
}

/// Parses `Jan 1, 2026`, or `Jan  1` if the year follows the time.
fn month_first(text: &mut Scanner<'_>, parts: &mut Parts<'_>) -> Option<()> {
    parts.month = text.month()?;
    text.one_of("/-.");
    text.blanks();
    parts.day = day(text)?;
    parts.year = text.attempt(|text| {
        text.one_of("/-,");
        year(text)
    });
    Some(())
}

fn day(text: &mut Scanner<'_>) -> Option<i8> {
    let day = text.number(1..=2).filter(|_| text.digits_ahead() == 0)?;
    ["st", "nd", "rd", "th"].iter().find_map(|it| text.word(it));
    Some(day)
}

fn year(text: &mut Scanner<'_>) -> Option<i16> {
    text.blanks();
    text.number(4..=4)
}

/// Parses everything after the date. A date without a time means midnight.
fn after_date<'t>(text: &mut Scanner<'t>, parts: &mut Parts<'t>) -> Option<()> {
    if text.0.is_empty() {
        return Some(());
    }
    text.one_of("Tt:,_-");
    text.blanks();
    let _ = text.word("at ").or_else(|| text.word("@ "));
    let _ = text.word("- ");
    time_of_day(text, parts)?;
    text.blanks();
    parts.is_pm = text.half_of_day();
    // The year may precede the zone, as in `git log`, or follow it, as in the output of `date`.
    parts.year = parts.year.or_else(|| text.attempt(year));
    text.blanks();
    parts.zone = text.zone().unwrap_or_default();
    if let Zone::Offset(_) = parts.zone {
        skip_remarks_on_offset(text);
    }
    parts.year = parts.year.or_else(|| text.attempt(year));
    text.0.is_empty().then_some(())
}

fn time_of_day(text: &mut Scanner<'_>, parts: &mut Parts<'_>) -> Option<()> {
    if text.digits_ahead() >= 6 {
        parts.hour = text.number(2..=2)?;
        parts.minute = text.number(2..=2)?;
        parts.second = text.number(2..=2)?;
        parts.millisecond = text.number(3..=3).unwrap_or(0);
    } else {
        parts.hour = text.number(1..=2)?;
        let separator = text.one_of(":.")?;
        parts.minute = text.number(2..=2)?;
        // Seconds are optional only with `:`, since `12.30` alone may be a decimal number of hours.
        if separator == ':' && !text.0.starts_with(':') {
            return Some(());
        }
        text.one_of(":.").filter(|other| *other == separator)?;
        parts.second = text.number(2..=2)?;
    }
    if text.one_of(".,").is_some() {
        parts.millisecond = text.fraction()?;
    }
    Some(())
}

/// Skips the text that some writers add after an offset, as in Go's `+0530 IST m=+0.01` and
/// JavaScript's `GMT+0100 (Central European Standard Time)`.
fn skip_remarks_on_offset(text: &mut Scanner<'_>) {
    text.attempt(|text| {
        text.word(" ")?;
        text.zone()
    });
    let is_comment = text.0.starts_with(" (") && text.0.ends_with(')');
    if is_comment || text.0.starts_with(" m=") {
        text.0 = "";
    }
}
