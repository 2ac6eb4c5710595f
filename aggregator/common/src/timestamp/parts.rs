//! The parsed fields of a date and time, and their conversion to an instant.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone, TimeZoneDatabase};

/// Why a text cannot be converted to an instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unread {
    NoTime,
    /// The order of day and month is ambiguous, as in `01/02/2026`.
    AmbiguousOrder,
    /// The year is missing, as in syslog's `Jan  1 12:00:01`.
    NoYear,
    /// The zone's abbreviation is ambiguous: `CST` is used in China, Cuba and North America.
    AmbiguousZone,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Parts<'t> {
    pub year: Option<i16>,
    pub month: i8,
    pub day: i8,
    /// If set, this is used instead of `month` and `day`.
    pub day_of_year: Option<i16>,
    pub hour: i8,
    /// `Some` if the hour is on a 12-hour clock.
    pub is_pm: Option<bool>,
    pub minute: i8,
    pub second: i8,
    pub millisecond: i16,
    pub zone: Zone<'t>,
}

#[derive(Clone, Copy, Debug, Default)]
pub enum Zone<'t> {
    #[default]
    Missing,
    /// Seconds east of Greenwich.
    Offset(i32),
    /// An abbreviation, or a name such as `Europe/Paris`.
    Name(&'t str),
}

/// The information that supplies a text's missing zone or year.
#[derive(Clone, Copy, Debug, Default)]
pub struct Context<'z> {
    /// The default zone. `None` means UTC.
    pub zone: Option<&'z TimeZone>,
    /// The record's Kafka timestamp.
    pub sent_ms: Option<i64>,
}

/// The abbreviations that have one meaning in logs, with their hours east of Greenwich. Those of
/// North America are as in RFC 2822, except for CST and CDT.
const ABBREVIATIONS: [(&str, i32); 27] = [
    ("Z", 0),
    ("UTC", 0),
    ("GMT", 0),
    ("UT", 0),
    ("WET", 0),
    ("WEST", 1),
    ("CET", 1),
    ("CEST", 2),
    ("EET", 2),
    ("EEST", 3),
    ("SAST", 2),
    ("MSK", 3),
    ("HKT", 8),
    ("SGT", 8),
    ("AWST", 8),
    ("JST", 9),
    ("KST", 9),
    ("AEST", 10),
    ("AEDT", 11),
    ("NZST", 12),
    ("NZDT", 13),
    ("EDT", -4),
    ("EST", -5),
    ("MDT", -6),
    ("MST", -7),
    ("PDT", -7),
    ("PST", -8),
];

/// How far a time without a year may be ahead of its record's timestamp. Beyond that, it is placed
/// in the previous year.
const YEARLESS_AHEAD_MS_MAX: i64 = 7 * 86_400_000;

impl Parts<'_> {
    pub fn instant(&self, context: Context<'_>) -> Result<i64, Unread> {
        if let Some(year) = self.year {
            return self.instant_in(year, context);
        }
        let sent_ms = context.sent_ms.ok_or(Unread::NoYear)?;
        let sent = jiff::Timestamp::from_millisecond(sent_ms).map_err(|_| Unread::NoYear)?;
        let year = Offset::UTC.to_datetime(sent).year();
        let mut failure = Unread::NoTime;
        // Try up to four earlier years, since 29 February exists only in leap years.
        for year in (year - 4..=year + 1).rev() {
            match self.instant_in(year, context) {
                Ok(time) if time <= sent_ms + YEARLESS_AHEAD_MS_MAX => return Ok(time),
                Ok(_) | Err(Unread::NoTime) => {}
                Err(other) => failure = other,
            }
        }
        Err(failure)
    }

    fn instant_in(&self, year: i16, context: Context<'_>) -> Result<i64, Unread> {
        let local = self.local(year).ok_or(Unread::NoTime)?;
        let offset_seconds = match self.zone {
            Zone::Offset(seconds) => seconds,
            Zone::Missing => return context.instant_of(local),
            Zone::Name(name) if name.contains('/') => {
                let zone = TimeZoneDatabase::bundled().get(name);
                let zone = Some(&zone.map_err(|_| Unread::NoTime)?);
                return Context { zone, ..context }.instant_of(local);
            }
            Zone::Name(name) => {
                offset_of(name, local, context.zone).ok_or(Unread::AmbiguousZone)?
            }
        };
        at_offset(local, offset_seconds)
    }

    fn local(&self, year: i16) -> Option<DateTime> {
        let date = match self.day_of_year {
            Some(day) => Date::new(year, 1, 1).ok()?.with().day_of_year(day).build(),
            None => Date::new(year, self.month, self.day),
        };
        let hour = match self.is_pm {
            None => self.hour,
            Some(true) if self.hour > 12 => self.hour,
            Some(false) if self.hour > 12 => return None,
            Some(is_pm) => self.hour % 12 + 12 * i8::from(is_pm),
        };
        // A leap second counts as the second before it.
        let second = if self.second == 60 { 59 } else { self.second };
        let nanosecond = i32::from(self.millisecond) * 1_000_000;
        let time = Time::new(hour, self.minute, second, nanosecond).ok()?;
        Some(date.ok()?.to_datetime(time))
    }
}

impl Context<'_> {
    /// Converts a local time in the zone to an instant. A time in a DST gap uses the offset before
    /// the gap, as in Java. A time that occurs twice is the first occurrence, unless the record's
    /// timestamp is near the second.
    pub fn instant_of(self, local: DateTime) -> Result<i64, Unread> {
        let Some(zone) = self.zone else {
            return at_offset(local, 0);
        };
        match zone.to_ambiguous_timestamp(local).offset() {
            AmbiguousOffset::Unambiguous { offset }
            | AmbiguousOffset::Gap { before: offset, .. } => at_offset(local, offset.seconds()),
            AmbiguousOffset::Fold { before, after } => {
                let first = at_offset(local, before.seconds())?;
                let second = at_offset(local, after.seconds())?;
                let is_near = |sent_ms: i64| sent_ms.abs_diff(second) < second.abs_diff(first) / 2;
                Ok(match self.sent_ms.is_some_and(is_near) {
                    true => second,
                    false => first,
                })
            }
        }
    }
}

/// The UTC offset of an abbreviation in seconds, from the declared zone or else `ABBREVIATIONS`.
fn offset_of(abbreviation: &str, local: DateTime, zone: Option<&TimeZone>) -> Option<i32> {
    let in_zone = zone.and_then(|zone| {
        let instants = zone.to_ambiguous_timestamp(local);
        [instants.earlier().ok()?, instants.later().ok()?]
            .into_iter()
            .map(|instant| zone.to_offset_info(instant))
            .find(|info| info.abbreviation().eq_ignore_ascii_case(abbreviation))
            .map(|info| info.offset().seconds())
    });
    in_zone.or_else(|| {
        let mut known = ABBREVIATIONS.iter();
        let (_, hours) = known.find(|(name, _)| name.eq_ignore_ascii_case(abbreviation))?;
        Some(hours * 3600)
    })
}

fn at_offset(local: DateTime, offset_seconds: i32) -> Result<i64, Unread> {
    let instant = Offset::from_seconds(offset_seconds).and_then(|at| at.to_timestamp(local));
    Ok(instant.map_err(|_| Unread::NoTime)?.as_millisecond())
}
