//! Interprets texts as numbers or instants, for comparing and sorting them.

use std::cmp::Ordering;

use super::Value;
use crate::decimal::{Decimal, DecimalError};
use crate::timestamp::{Epoch, read_timestamp, timestamp_text};

/// The unit suffixes of durations, sizes and percentages that are common in logs.
const UNITS: &str = "ns us µs ms s m h % B kB KB MB GB KiB MiB GiB Ki Mi Gi";

/// Parses a text such as ` 12 `, `+5`, `.5` or `1E3`: exactly if it fits in 38 digits, otherwise as
/// the nearest double. `NaN` and the infinities are rejected.
pub fn read_number(text: &str) -> Option<Value<'static>> {
    let text = text.trim();
    if let Ok(whole) = text.parse() {
        return Some(Value::Int(whole));
    }
    match Decimal::parse_lenient(text) {
        Ok(decimal) => Some(Value::from_decimal(decimal)),
        Err(DecimalError::OutOfRange) => nearest_double(text),
        Err(DecimalError::Malformed) => None,
    }
}

/// Parses a number as the nearest double. `None` if it is beyond the range of doubles.
#[inline]
pub fn nearest_double(number: &str) -> Option<Value<'static>> {
    let double: f64 = number.parse().ok()?;
    double.is_finite().then_some(Value::Double(double))
}

/// Parses a number with more than 38 digits as a double. An integer that would lose digits is
/// assumed to be an identifier, and stays a text.
pub fn long_number(number: &str) -> Option<Value<'static>> {
    let double = nearest_double(number)?;
    let is_whole = !number.contains(['.', 'e', 'E']);
    Some(match is_whole && double.to_json() != number {
        true => Value::String(number.to_owned().into()),
        false => double,
    })
}

/// True for `1,5` and `1,234.5`. Their meaning depends on the sender's locale.
pub fn is_number_with_comma(text: &str) -> bool {
    text.contains(',') && read_number(&text.replace([',', '.'], "")).is_some()
}

/// True for a common placeholder for a missing number or time, such as `NA`. In a column of texts
/// it remains an ordinary text.
pub fn is_placeholder(text: &str) -> bool {
    const PLACEHOLDERS: [&str; 16] = [
        "-", "--", "---", "–", "—", ".", "..", "?", "na", "n/a", "#n/a", "nan", "nat", "null",
        "none", "\\N",
    ];
    text.len() <= 4 && PLACEHOLDERS.iter().any(|it| it.eq_ignore_ascii_case(text))
}

/// True for a number with a unit, such as `93ms` or `1.5 GB`.
pub fn has_unit(text: &str) -> bool {
    let mut numbers = UNITS.split(' ').filter_map(|unit| text.strip_suffix(unit));
    numbers.any(|number| read_number(number).is_some())
}

/// Parses a text as epoch milliseconds. Most non-times are rejected cheaply by their first bytes.
#[inline]
pub fn read_instant(text: &str) -> Option<i64> {
    may_be_time(text).then(|| read_timestamp(text))?
}

impl Value<'_> {
    pub fn is_text_of_number(&self) -> bool {
        self.spelled_number().is_some()
    }

    /// Parses a string value as a number. Most non-numbers are rejected cheaply by their first
    /// byte.
    #[inline]
    pub fn spelled_number(&self) -> Option<Value<'static>> {
        let Value::String(text) = self else {
            return None;
        };
        let may_begin = |it: &u8| matches!(it, b'0'..=b'9' | b'+' | b'-' | b'.' | ..=b' ');
        text.as_bytes()
            .first()
            .is_some_and(may_begin)
            .then(|| read_number(text))?
    }

    /// True for the empty text and for an [`is_placeholder`] text. In `max` and `max_by`, every
    /// other value ranks above these.
    pub fn is_missing(&self) -> bool {
        matches!(self, Value::String(text) if text.is_empty() || is_placeholder(text))
    }

    /// A text's numeric sort key for descending order. The empty text and `-` sort after all
    /// numbers, as they do after all other texts.
    #[inline]
    pub fn number_descending(&self) -> Option<Value<'static>> {
        match self {
            Value::String(text) if matches!(&**text, "" | "-") => Some(Value::Bool(text == "-")),
            _ => self.spelled_number(),
        }
    }

    /// Like [`Value::sortable`], for finding a maximum: missing values rank below all others.
    #[inline]
    pub fn sortable_for_max(&self) -> Option<Value<'static>> {
        (self.is_missing().then_some(Value::Bool(false))).or_else(|| self.sortable())
    }

    /// The sort key that replaces a text: the number that it parses to, or its
    /// [`Value::sortable_time`].
    pub fn sortable(&self) -> Option<Value<'static>> {
        self.spelled_number().or_else(|| self.sortable_time())
    }

    /// Compares two texts of which at least one is numeric. Against a non-numeric text, a number
    /// compares like the text `0`, so `-` and the empty text are less. `None` if the other text may
    /// be a time.
    pub fn compare_numeric_texts(&self, other: &Value<'_>) -> Option<Ordering> {
        let (Value::String(left), Value::String(right)) = (self, other) else {
            return None;
        };
        let against = |text: &str| (!may_be_time(text)).then(|| "0".cmp(text));
        match (self.spelled_number(), other.spelled_number()) {
            (Some(left), Some(right)) => left.compare_as_written(&right),
            (Some(_), None) => against(right),
            (None, Some(_)) => against(left).map(Ordering::reverse),
            (None, None) => None,
        }
    }

    /// Like [`Value::cmp_in_time_order`], but compares numeric texts as numbers.
    pub fn cmp_in_number_order(&self, other: &Value<'_>) -> Ordering {
        let (left, right) = (self.spelled_number(), other.spelled_number());
        let left = left.unwrap_or_else(|| self.reborrow());
        let order = left.cmp_in_time_order(&right.unwrap_or_else(|| other.reborrow()));
        order.then_with(|| self.total_cmp(other))
    }

    /// The epoch milliseconds of a timestamp or a time text, and its sub-millisecond digits.
    pub fn instant(&self) -> Option<(i64, &str)> {
        match self {
            Value::Timestamp(time) => Some((*time, "")),
            Value::String(text) => Some((read_instant(text)?, below_millisecond(text))),
            _ => None,
        }
    }

    /// Like [`Value::instant`], with the nanoseconds after the millisecond.
    pub fn exact_instant(&self) -> Option<(i64, u32)> {
        let (time, below) = self.instant()?;
        let digits = below.bytes().chain(std::iter::repeat(b'0')).take(6);
        Some((
            time,
            digits.fold(0, |all, it| all * 10 + u32::from(it - b'0')),
        ))
    }

    /// Maps PostgreSQL's `infinity` and `-infinity` to the last and first millisecond of SQL's
    /// years.
    pub fn open_end(&self) -> Option<i64> {
        match self {
            Value::String(text) if text == "infinity" => Some(253_402_300_799_999),
            Value::String(text) if text == "-infinity" => Some(-62_135_596_800_000),
            _ => None,
        }
    }

    /// The instant at which the text `infinity` sorts. In a sort key, times follow all texts.
    #[inline]
    pub fn last_instant(&self) -> Option<(i64, u32)> {
        self.open_end().filter(|end| *end > 0).map(|end| (end, 0))
    }

    /// Compares a time with an epoch number of any unit, or with `infinity` or `-infinity`. The
    /// time may be either operand.
    #[inline(never)]
    pub fn compare_with_epoch(&self, other: &Value<'_>) -> Option<Ordering> {
        let read = |value: &Value<'_>| {
            let epoch = Epoch::of(value).map(|it| (it.milliseconds, it.nanos));
            epoch.or_else(|| Some((value.open_end()?, 0)))
        };
        match (read(self), read(other)) {
            (Some(left), None) => Some(left.cmp(&other.exact_instant()?)),
            (None, Some(right)) => Some(self.exact_instant()?.cmp(&right)),
            _ => None,
        }
    }

    /// Formats a time as a text such as `2026-03-02T10:01:00.000`, which sorts in time order.
    #[inline]
    pub fn sortable_time(&self) -> Option<Value<'static>> {
        let (time, below) = self.instant()?;
        Some(Value::String(sortable_text(time, below).into()))
    }

    /// Like [`Value::total_cmp`], but compares each time as its [`Value::sortable_time`].
    pub fn cmp_in_time_order(&self, other: &Value<'_>) -> Ordering {
        let text = |(time, below)| Value::String(sortable_text(time, below).into());
        let order = match (self.instant(), other.instant()) {
            (Some(left), Some(right)) => left.cmp(&right),
            (Some(left), None) => text(left).total_cmp(other),
            (None, Some(right)) => self.total_cmp(&text(right)),
            (None, None) => Ordering::Equal,
        };
        order.then_with(|| self.total_cmp(other))
    }
}

/// See [`Value::sortable_time`].
pub fn sortable_text(time: i64, below_millisecond: &str) -> String {
    let mut text = timestamp_text(time);
    text.truncate(text.trim_end_matches('Z').len());
    text + below_millisecond
}

/// A cheap test whether a text begins like a format of `read_timestamp`: `2026-03-02`,
/// `20260302T10`, `02/Mar/2026`, `[02/Mar/2026`, or a month or weekday name. Digits alone do not
/// count as a time.
#[inline]
fn may_be_time(text: &str) -> bool {
    let Some(start) = text.as_bytes().first_chunk::<10>() else {
        return false;
    };
    match start {
        [b'0'..=b'9', _, _, b'0'..=b'9', b'-' | b'/' | b'.', ..]
        | [b'0'..=b'9', _, b'/' | b' ' | b'-', b'A'..=b'z', ..]
        | [b'0'..=b'9', b'/' | b' ' | b'-', b'A'..=b'z', ..]
        | [b'0'..=b'9', .., b'T', _]
        | [b'[', b'0'..=b'9', ..] => true,
        [first @ b'A'..=b'W', second, third, ..] => NAMES.contains(&&[*first, *second, *third]),
        _ => false,
    }
}

#[rustfmt::skip]
const NAMES: [&[u8; 3]; 19] = [
    b"Mon", b"Tue", b"Wed", b"Thu", b"Fri", b"Sat", b"Sun", b"Jan", b"Feb", b"Mar", b"Apr", b"May",
    b"Jun", b"Jul", b"Aug", b"Sep", b"Oct", b"Nov", b"Dec",
];

/// Compares two texts as instants if both are times, and otherwise by their bytes.
#[inline]
pub(super) fn compare_texts(left: &str, right: &str) -> Ordering {
    if may_be_time(right)
        && may_be_time(left)
        && let Some(order) = compare_times(left, right)
    {
        return order;
    }
    left.cmp(right)
}

#[inline(never)]
fn compare_times(left: &str, right: &str) -> Option<Ordering> {
    let order = read_timestamp(left)?.cmp(&read_timestamp(right)?);
    Some(order.then_with(|| below_millisecond(left).cmp(below_millisecond(right))))
}

/// The digits of a time's fraction from the fourth on, without trailing zeros.
pub(super) fn below_millisecond(time: &str) -> &str {
    let clock = time.split_once(':').map_or("", |(_, clock)| clock);
    let fraction = clock.split_once(['.', ',']).map_or("", |(_, rest)| rest);
    let digits = fraction.bytes().take_while(u8::is_ascii_digit).count();
    fraction.get(3..digits).unwrap_or("").trim_end_matches('0')
}
