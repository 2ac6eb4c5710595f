//! Parses and formats times in the machine's local time zone.

use jiff::Timestamp;
use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;

const SYSTEM_ZONE: &str = "/etc/localtime";

/// The time zone from the variable `TZ`, or else the system's, or else UTC.
pub(super) fn zone() -> Result<TimeZone, String> {
    let of_file = |path: &str| TimeZone::tzif(path, &std::fs::read(path).ok()?).ok();
    let Ok(variable) = std::env::var("TZ") else {
        return Ok(of_file(SYSTEM_ZONE).unwrap_or(TimeZone::UTC));
    };
    let found = match variable.trim_start_matches(':') {
        "" => Some(TimeZone::UTC),
        path if path.starts_with('/') => of_file(path),
        name => TimeZone::get(name).or_else(|_| TimeZone::posix(name)).ok(),
    };
    found.ok_or_else(|| format!("TZ is {variable:?}, expected a time zone such as Europe/Berlin"))
}

/// Parses a time with an offset, a local date and time, or a time of day. A time of day means its
/// first occurrence after `after_ms`.
pub(super) fn read(text: &str, zone: &TimeZone, after_ms: i64) -> Result<i64, String> {
    if let Ok(time) = text.parse::<Timestamp>() {
        return Ok(time.as_millisecond());
    }
    let local = text.parse::<DateTime>().ok().or_else(|| {
        let time: Time = text.parse().ok().filter(|_| text.contains(':'))?;
        let after = zone.to_datetime(Timestamp::from_millisecond(after_ms).ok()?);
        let day = match time > after.time() {
            true => after.date(),
            false => after.date().tomorrow().ok()?,
        };
        // Reject a time of day with a UTC offset, which the parser would silently ignore.
        (!text.contains(['+', '-'])).then(|| day.to_datetime(time))
    });
    let local = local.ok_or_else(|| {
        format!(
            "{text:?} is not a time such as 22:00, '2026-01-31 22:00' or 2026-01-31T22:00+01:00"
        )
    })?;
    let time = zone.to_ambiguous_timestamp(local).unambiguous();
    time.map(Timestamp::as_millisecond).map_err(|_| {
        format!("a clock change skips or repeats {local}; add an offset, as in {local}+01:00")
    })
}

/// Formats a time with the zone's offset, in a form that [`read`] accepts.
pub(super) fn text(time_ms: i64, zone: &TimeZone) -> String {
    match Timestamp::from_millisecond(time_ms) {
        Ok(time) => format!("{:.0}", time.display_with_offset(zone.to_offset(time))),
        Err(_) => format!("{time_ms} ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_local_unless_they_have_an_offset() {
        let zone = TimeZone::get("Europe/Berlin").unwrap();
        let now_ms = read("2026-03-28T20:00Z", &zone, 0).unwrap();
        let found = |typed| read(typed, &zone, now_ms).map(|time_ms| text(time_ms, &zone));
        for (typed, expected) in [
            ("22:00", "2026-03-28T22:00:00+01:00"),
            ("06:30", "2026-03-29T06:30:00+02:00"),
            ("2026-07-01", "2026-07-01T00:00:00+02:00"),
            ("2026-07-01 22:00", "2026-07-01T22:00:00+02:00"),
            ("2026-07-01T22:00-04:00", "2026-07-02T04:00:00+02:00"),
        ] {
            assert_eq!(found(typed).as_deref(), Ok(expected));
        }
        for (typed, reason) in [
            ("02:30", "clock change"),
            ("2026-10-25 02:30", "clock change"),
            ("22:00+05:00", "is not a time"),
            ("12", "is not a time"),
            ("tonight", "is not a time"),
        ] {
            assert!(found(typed).unwrap_err().contains(reason), "{typed}");
        }
    }
}
