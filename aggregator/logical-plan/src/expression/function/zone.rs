//! Time zone handling for the arguments and results of function calls.
//!
//! A string without an offset is a *wall-clock time*, which functions use as written. Any other
//! time is an instant, which they convert to the call's time zone, or to UTC if it has none.

use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use streamgauge_common::timestamp::clock::offset_ms;
use streamgauge_common::value::Value;

use super::arguments::{Arguments, Fallible, Outcome};
use super::calendar::{DAY_MS, HOUR_MS, from_milliseconds, to_milliseconds};
use super::{Call, Constant, TimeForm};

pub use streamgauge_common::timestamp::clock::is_wall_clock;

/// The local time of an instant in a zone.
pub(super) fn local(zone: &TimeZone, utc: DateTime) -> DateTime {
    let offset = SignedDuration::from_millis(offset_ms(zone, to_milliseconds(utc)));
    utc.saturating_add(offset)
}

/// The earliest and latest instant for a local time in a zone, which differ if it is ambiguous. A
/// time in a gap uses the offset from before the change.
fn instants(zone: &TimeZone, local: DateTime) -> (i64, i64) {
    let at = |offset: Offset| to_milliseconds(local) - i64::from(offset.seconds()) * 1000;
    match zone.to_ambiguous_timestamp(local).offset() {
        AmbiguousOffset::Unambiguous { offset } | AmbiguousOffset::Gap { before: offset, .. } => {
            (at(offset), at(offset))
        }
        AmbiguousOffset::Fold { before, after } => (at(before), at(after)),
    }
}

/// Converts a local time to an instant. As in PostgreSQL, an ambiguous time gives the later one.
pub(crate) fn instant_in(zone: &TimeZone, local_ms: i64) -> i64 {
    from_milliseconds(local_ms).map_or(local_ms, |local| instants(zone, local).1)
}

/// Formats a local time as a string such as `2026-03-02 10:01:00`.
pub(super) fn wall_clock_text(local: DateTime) -> Value<'static> {
    let text = TimeForm::Local.convert(&Value::Timestamp(to_milliseconds(local)));
    text.unwrap_or(Value::Null)
}

impl Call {
    pub fn zone(&self) -> Option<&TimeZone> {
        self.constants.iter().find_map(|constant| match constant {
            Constant::Zone(zone) => Some(zone),
            _ => None,
        })
    }

    /// True if this call may return a wall-clock string instead of a timestamp.
    pub(crate) fn may_give_wall_clock(&self) -> bool {
        let mut constants = self.constants.iter();
        constants.any(|it| matches!(it, Constant::KeepsWallClock | Constant::GivesWallClock))
    }
}

impl Arguments<'_, '_> {
    pub(super) fn is_wall_clock(&self, at: usize) -> bool {
        matches!(self.value(at), Value::String(text) if is_wall_clock(text))
    }

    /// Reads argument `at` as a local date and time in the call's time zone.
    pub fn time(&self, at: usize) -> Fallible<DateTime> {
        let written = self.written_time(at)?;
        Ok(match self.call.zone() {
            Some(zone) if !self.is_wall_clock(at) => local(zone, written),
            _ => written,
        })
    }

    /// Reads argument `at` as epoch milliseconds. A wall-clock time is in the call's time zone.
    pub fn instant(&self, at: usize) -> Fallible<i64> {
        let written_ms = to_milliseconds(self.written_time(at)?);
        Ok(match self.call.zone() {
            Some(zone) if self.is_wall_clock(at) => instant_in(zone, written_ms),
            _ => written_ms,
        })
    }

    /// Converts `result`, a local time in the call's zone, to the call's return value. It was
    /// computed from argument `at` in units of `step_ms`. `None` gives an out-of-range error.
    pub fn timestamp(&self, at: usize, result: Option<DateTime>, step_ms: i64) -> Outcome<'static> {
        let result = result.and_then(|time| from_milliseconds(to_milliseconds(time)));
        let result = result.ok_or_else(|| self.out_of_range())?;
        if self.call.may_give_wall_clock()
            && (self.call.constants.contains(&Constant::GivesWallClock) || self.is_wall_clock(at))
        {
            return Ok(wall_clock_text(result));
        }
        let Some(zone) = self.call.zone() else {
            return Ok(Value::Timestamp(to_milliseconds(result)));
        };
        // For short units, keep the argument's UTC offset, so that the two occurrences of a
        // repeated hour stay distinct.
        let own_ms = to_milliseconds(self.time(at)?) - self.instant(at)?;
        let instant = to_milliseconds(result) - own_ms;
        let keeps_offset =
            step_ms <= HOUR_MS || step_ms < DAY_MS && offset_ms(zone, instant) == own_ms;
        Ok(Value::Timestamp(match keeps_offset {
            true => instant,
            false => instants(zone, result).0,
        }))
    }
}
