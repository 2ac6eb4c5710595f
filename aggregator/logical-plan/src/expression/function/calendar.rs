//! Calendar arithmetic for the time functions. `zone.rs` handles time zones.

use jiff::civil::{Date, DateTime};
use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Span};
use streamgauge_common::timestamp::interval::{singular, unit_named};
use streamgauge_common::timestamp::read_timestamp;
use streamgauge_common::value::Value;

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
pub(super) const HOUR_MS: i64 = 3_600_000;
pub(crate) const DAY_MS: i64 = 24 * HOUR_MS;
pub(super) const WEEK_MS: i64 = 7 * DAY_MS;
/// 1970-01-04. As in Flink, times are rounded to weeks that begin on Sunday.
const FIRST_SUNDAY_MS: i64 = 3 * DAY_MS;

/// Reads a timestamp, a timestamp string, or milliseconds since the epoch.
pub(super) fn time_of(value: &Value<'_>) -> Option<DateTime> {
    let whole = |number: &Value<'_>| number.as_decimal()?.floor().to_i64();
    from_milliseconds(match value {
        Value::Timestamp(time) => *time,
        Value::String(text) => (read_timestamp(text).or_else(|| end_of_time(text)))
            .or_else(|| whole(&value.to_number()?))?,
        number => whole(number)?,
    })
}

/// Parses a time on 9999-12-31, the conventional end of an open period. The range of event times
/// ends a day earlier.
fn end_of_time(text: &str) -> Option<i64> {
    let text = Some(text).filter(|text| text.starts_with("9999-12-3"))?;
    Some(to_milliseconds(text.trim_end_matches('Z').parse().ok()?))
}

/// Converts epoch milliseconds to a UTC date and time. `None` outside the years -9999 to 9999.
pub(super) fn from_milliseconds(milliseconds: i64) -> Option<DateTime> {
    match jiff::Timestamp::from_millisecond(milliseconds) {
        Ok(instant) => Some(Offset::UTC.to_datetime(instant)),
        // This slower path covers the first and last day, which `jiff::Timestamp` excludes.
        Err(_) => EPOCH
            .checked_add(SignedDuration::from_millis(milliseconds))
            .ok(),
    }
}

pub(super) fn to_milliseconds(time: DateTime) -> i64 {
    let since_epoch = time.duration_since(EPOCH);
    since_epoch.as_secs() * 1000 + i64::from(since_epoch.subsec_millis())
}

/// Finds a zone by its IANA name, or by an offset such as `GMT+8` or `GMT-03:30`.
pub fn find_zone(name: &str) -> Option<TimeZone> {
    let signed = |prefix, sign| Some((name.strip_prefix(prefix)?, sign));
    let Some((offset, sign)) = signed("GMT+", 1).or(signed("GMT-", -1)) else {
        let zone = TimeZoneDatabase::bundled().get(name).ok();
        return zone.filter(|zone| !zone.is_unknown());
    };
    let (hours, minutes) = offset.split_once(':').unwrap_or((offset, "0"));
    let below = |text: &str, end: u8| text.parse::<u8>().ok().filter(|number| *number < end);
    let minutes = i32::from(below(hours, 24)?) * 60 + i32::from(below(minutes, 60)?);
    let offset = Offset::from_seconds(sign * minutes * 60).ok()?;
    Some(TimeZone::fixed(offset))
}

/// A field of a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimePart {
    Millennium,
    Century,
    Decade,
    Year,
    IsoYear,
    Quarter,
    Month,
    Week,
    DayOfYear,
    DayOfMonth,
    DayOfWeek,
    IsoDayOfWeek,
    Hour,
    Minute,
    Second,
    Millisecond,
    Microsecond,
    Nanosecond,
    Epoch,
}

const PARTS: [(&str, TimePart); 19] = [
    ("MILLENNIUM", TimePart::Millennium),
    ("CENTURY", TimePart::Century),
    ("DECADE", TimePart::Decade),
    ("YEAR", TimePart::Year),
    ("ISOYEAR", TimePart::IsoYear),
    ("QUARTER", TimePart::Quarter),
    ("MONTH", TimePart::Month),
    ("WEEK", TimePart::Week),
    ("DOY", TimePart::DayOfYear),
    ("DAY", TimePart::DayOfMonth),
    ("DOW", TimePart::DayOfWeek),
    ("ISODOW", TimePart::IsoDayOfWeek),
    ("HOUR", TimePart::Hour),
    ("MINUTE", TimePart::Minute),
    ("SECOND", TimePart::Second),
    ("MILLISECOND", TimePart::Millisecond),
    ("MICROSECOND", TimePart::Microsecond),
    ("NANOSECOND", TimePart::Nanosecond),
    ("EPOCH", TimePart::Epoch),
];

impl TimePart {
    pub fn parse(word: &str) -> Result<TimePart, String> {
        find_keyword(&PARTS, word, "field")
    }

    pub fn of(self, time: DateTime) -> i64 {
        let year = i64::from(time.year());
        match self {
            TimePart::Millennium => (year + 999).div_euclid(1000),
            TimePart::Century => (year + 99).div_euclid(100),
            TimePart::Decade => year.div_euclid(10),
            TimePart::Year => year,
            TimePart::IsoYear => time.iso_week_date().year().into(),
            TimePart::Quarter => (i64::from(time.month()) + 2) / 3,
            TimePart::Month => time.month().into(),
            TimePart::Week => time.iso_week_date().week().into(),
            TimePart::DayOfYear => time.day_of_year().into(),
            TimePart::DayOfMonth => time.day().into(),
            TimePart::DayOfWeek => time.weekday().to_sunday_one_offset().into(),
            TimePart::IsoDayOfWeek => time.weekday().to_monday_one_offset().into(),
            TimePart::Hour => time.hour().into(),
            TimePart::Minute => time.minute().into(),
            TimePart::Second => time.second().into(),
            TimePart::Millisecond => time.millisecond().into(),
            TimePart::Microsecond => i64::from(time.millisecond()) * 1000,
            TimePart::Nanosecond => i64::from(time.millisecond()) * 1_000_000,
            TimePart::Epoch => to_milliseconds(time) / 1000,
        }
    }
}

/// The unit of a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeUnit {
    Milliseconds(i64),
    Months(i64),
}

/// The units by keyword, from the smallest to the largest.
pub(super) const UNITS: [(&str, TimeUnit); 9] = [
    ("MILLISECOND", TimeUnit::Milliseconds(1)),
    ("SECOND", TimeUnit::Milliseconds(1000)),
    ("MINUTE", TimeUnit::Milliseconds(60_000)),
    ("HOUR", TimeUnit::Milliseconds(HOUR_MS)),
    ("DAY", TimeUnit::Milliseconds(DAY_MS)),
    ("WEEK", TimeUnit::Milliseconds(WEEK_MS)),
    ("MONTH", TimeUnit::Months(1)),
    ("QUARTER", TimeUnit::Months(3)),
    ("YEAR", TimeUnit::Months(12)),
];

impl TimeUnit {
    pub fn parse(word: &str) -> Result<TimeUnit, String> {
        find_keyword(&UNITS, word, "unit")
    }

    /// The unit's length in milliseconds. For months, this is a lower bound (28 days each).
    pub fn about_ms(self) -> i64 {
        match self {
            TimeUnit::Milliseconds(unit) => unit,
            TimeUnit::Months(unit) => unit * 28 * DAY_MS,
        }
    }

    /// The number of whole units from `from` to `to`, which is negative if `to` is earlier.
    pub fn between(self, from: DateTime, to: DateTime) -> i64 {
        match self {
            TimeUnit::Milliseconds(unit) => (to_milliseconds(to) - to_milliseconds(from)) / unit,
            TimeUnit::Months(_) if to < from => -self.between(to, from),
            TimeUnit::Months(unit) => {
                let months = month_number(to) - month_number(from);
                let reached = TimeUnit::Months(1).add(from, months);
                (months - i64::from(reached.is_none_or(|reached| reached > to))) / unit
            }
        }
    }

    /// Adds `count` units, clamping the day to the end of a shorter month. `None` if out of range.
    pub fn add(self, time: DateTime, count: i64) -> Option<DateTime> {
        let sum = match self {
            TimeUnit::Milliseconds(unit) => {
                time.checked_add(SignedDuration::from_millis(count.checked_mul(unit)?))
            }
            TimeUnit::Months(unit) => {
                time.checked_add(Span::new().try_months(count.checked_mul(unit)?).ok()?)
            }
        };
        sum.ok()
    }

    /// The start of the unit that contains the time.
    pub fn floor(self, time: DateTime) -> Option<DateTime> {
        match self {
            TimeUnit::Milliseconds(unit) => {
                let time_ms = to_milliseconds(time);
                from_milliseconds(time_ms - (time_ms - FIRST_SUNDAY_MS).rem_euclid(unit))
            }
            TimeUnit::Months(unit) => {
                let month = i64::from(time.month());
                let first = i8::try_from(month - (month - 1) % unit).ok()?;
                Some(Date::new(time.year(), first, 1).ok()?.into())
            }
        }
    }

    /// Rounds a time up to the next start of a unit, unless it is already at one.
    pub(super) fn ceil(self, time: DateTime) -> Option<DateTime> {
        let floor = self.floor(time)?;
        self.add(floor, i64::from(floor < time))
    }
}

pub(super) fn month_number(time: DateTime) -> i64 {
    i64::from(time.year()) * 12 + i64::from(time.month())
}

/// Normalises the name of a unit or field, which may be quoted, plural or abbreviated.
pub fn keyword_of(written: &str) -> String {
    let word = written.trim_matches(['\'', '"']);
    unit_named(word).map_or_else(|| singular(word), str::to_owned)
}

fn find_keyword<T: Copy>(known: &[(&str, T)], word: &str, kind: &str) -> Result<T, String> {
    let word = keyword_of(word);
    let found = known.iter().find(|(name, _)| *name == word);
    found.map(|(_, meaning)| *meaning).ok_or_else(|| {
        let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
        format!("the {kind} must be one of {}", names.join(", "))
    })
}
