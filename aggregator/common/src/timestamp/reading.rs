//! Parses the value of a time field according to the settings `unit`, `format` and `time_zone`.

use std::fmt;

use jiff::tz::{TimeZone, TimeZoneDatabase};

use super::parts::{Context, Unread, Zone};
use super::pattern::TimePattern;
use super::{read_in, read_usual, spellings};
use crate::decimal::Decimal;
use crate::fault::Fault;
use crate::timestamp::Unit;
use crate::value::Value;

/// The years 1980 to 2199 in milliseconds. An epoch number lies within them in at most one unit:
/// seconds read as milliseconds fall into January 1970, and milliseconds read as seconds after the
/// year 50000.
pub const PLAUSIBLE_MS: std::ops::Range<i64> = 315_532_800_000..7_258_118_400_000;

pub(super) const UNITS: [Unit; 4] = [Unit::S, Unit::Ms, Unit::Us, Unit::Ns];

/// The settings for parsing a time field. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimeReading {
    pub unit: Option<Unit>,
    /// The text of the pattern, and its parsed form.
    pub format: Option<(String, TimePattern)>,
    pub zone: Option<TimeZone>,
}

impl TimeReading {
    /// Parses the settings. The error describes what is wrong with the format or the zone.
    pub fn new(
        unit: Option<Unit>,
        format: Option<&str>,
        time_zone: Option<&str>,
    ) -> Result<TimeReading, String> {
        let format = format.map(|text| TimePattern::parse(text).map(|it| (text.to_owned(), it)));
        let zone = time_zone.map(|name| {
            let zone = TimeZoneDatabase::bundled().get(name);
            zone.map_err(|_| format!("'{name}' is not a time zone"))
        });
        Ok(TimeReading {
            unit,
            format: format.transpose()?,
            zone: zone.transpose()?,
        })
    }

    /// True if a text that [`super::read_timestamp`] reads has the same meaning here.
    #[inline]
    pub fn reads_texts_as_usual(&self) -> bool {
        self.format.is_none() && self.zone.is_none()
    }

    /// Converts a value to epoch milliseconds. `sent_ms` is the record's Kafka timestamp, which
    /// supplies a missing year. The error has no record data, so that errors can be counted by
    /// their text.
    #[inline]
    pub fn read(&self, value: &Value<'_>, sent_ms: i64) -> Result<i64, &'static str> {
        match value {
            Value::String(text) => {
                let usual = self
                    .reads_texts_as_usual()
                    .then(|| read_usual(text.as_bytes()));
                usual
                    .flatten()
                    .map_or_else(|| self.read_text(text, sent_ms), Ok)
            }
            Value::Int(number) => match self.unit {
                Some(unit) => plausible(whole_ms(*number, unit)).ok_or(WRONG_UNIT),
                None => self.read_whole(*number, sent_ms),
            },
            Value::Decimal(number) => self.read_epoch(*number),
            Value::Double(number) => self.read_double(*number),
            Value::Timestamp(time) => Ok(*time),
            Value::Null => Err(Fault::TimeMissing.text()),
            _ => Err(Fault::TimeType.text()),
        }
    }

    /// True if `value`, which was read as `time_ms`, is a local time that occurs twice when the
    /// clocks go back, and the record's timestamp does not show which occurrence is meant.
    #[inline]
    pub fn is_repeated(&self, value: &Value<'_>, time_ms: i64, sent_ms: i64) -> bool {
        const SHIFT_MS_MAX: i64 = 2 * 3_600_000;
        let Some(zone) = &self.zone else {
            return false;
        };
        let offset_ms = |at_ms| {
            let instant = jiff::Timestamp::from_millisecond(at_ms);
            instant.map_or(0, |it| i64::from(zone.to_offset(it).seconds()) * 1000)
        };
        let shift_ms = offset_ms(time_ms) - offset_ms(time_ms.saturating_add(SHIFT_MS_MAX));
        shift_ms > 0
            && sent_ms.abs_diff(time_ms) >= shift_ms.unsigned_abs() / 2
            && self.read(value, time_ms + shift_ms) == Ok(time_ms + shift_ms)
    }

    pub fn has_format(&self) -> bool {
        self.format.is_some()
    }

    #[inline]
    pub fn zone(&self) -> Option<&TimeZone> {
        self.zone.as_ref()
    }

    /// True if the format has no year, so that the record's timestamp must supply it.
    #[inline]
    pub fn lacks_year(&self) -> bool {
        let format = self.format.as_ref();
        format.is_some_and(|(_, pattern)| !pattern.has_year())
    }

    /// Parses a function's text argument to epoch milliseconds. `zone` applies if the text has
    /// none.
    #[inline]
    pub fn read_text_in(
        &self,
        text: &str,
        zone: Option<&TimeZone>,
        sent_ms: Option<i64>,
    ) -> Option<i64> {
        self.read_in_context(text, Context { zone, sent_ms }).ok()
    }

    #[inline(never)]
    fn read_text(&self, text: &str, sent_ms: i64) -> Result<i64, &'static str> {
        let context = Context {
            zone: self.zone.as_ref(),
            sent_ms: (sent_ms >= 0).then_some(sent_ms),
        };
        self.read_in_context(text, context)
    }

    fn read_in_context(&self, text: &str, context: Context<'_>) -> Result<i64, &'static str> {
        let instant = match &self.format {
            None => read_in(text, context),
            // Also accept a text with its own offset that the pattern rejects. Binary timestamps
            // arrive in that form.
            Some((_, pattern)) => pattern
                .read(text)
                .or_else(|| spellings::read(text).ok().filter(|it| has_offset(it.zone)))
                .map_or(Err(Unread::NoTime), |parts| parts.instant(context)),
        };
        instant.or_else(|unread| {
            let is_epoch = self.format.is_none() || self.unit.is_some();
            match Decimal::parse(text.trim()) {
                Ok(number) if is_epoch => self.read_epoch(number),
                _ => Err(self.reason(unread)),
            }
        })
    }

    fn reason(&self, unread: Unread) -> &'static str {
        match (unread, self.format.is_some()) {
            (Unread::NoTime, false) => Fault::NotIso.text(),
            (Unread::NoTime, true) => Fault::TimeFormat.text(),
            (Unread::AmbiguousOrder, _) => Fault::DateOrder.text(),
            (Unread::NoYear, false) => Fault::NoYear.text(),
            (Unread::NoYear, true) => Fault::NoTimestamp.text(),
            (Unread::AmbiguousZone, _) => Fault::TimeZone.text(),
        }
    }

    /// Reads an integer without a unit: an epoch time, or the digits of a date such
    /// as 20260101120001.
    fn read_whole(&self, number: i64, sent_ms: i64) -> Result<i64, &'static str> {
        let epoch = || UNITS.iter().find_map(|it| plausible(whole_ms(number, *it)));
        let digits = || self.read_text(&number.to_string(), sent_ms).ok();
        let time = match self.format {
            Some(_) => digits().or_else(epoch),
            // Do not read eight digits as a date, since they are more likely a counter.
            None => epoch().or_else(|| (number > 99_999_999).then(digits)?),
        };
        time.ok_or(NO_EPOCH)
    }

    fn read_epoch(&self, number: Decimal) -> Result<i64, &'static str> {
        // Python, for example, writes epoch seconds with a fraction.
        let in_unit = |unit| {
            let milliseconds = match unit {
                Unit::S => Decimal::from(1000).checked_mul(number),
                Unit::Ms => Some(number),
                Unit::Us => number.floor().checked_div(1000.into()),
                Unit::Ns => number.floor().checked_div(1_000_000.into()),
            };
            plausible(milliseconds?.floor().to_i64()?)
        };
        match self.unit {
            Some(unit) => in_unit(unit).ok_or(WRONG_UNIT),
            None => UNITS.into_iter().find_map(in_unit).ok_or(NO_EPOCH),
        }
    }

    /// Reads a double by the decimal digits that it has in JSON, so that both give the same
    /// millisecond.
    #[inline(never)]
    fn read_double(&self, number: f64) -> Result<i64, &'static str> {
        self.read_epoch(Decimal::parse(&number.to_string()).unwrap_or(Decimal::from(-1)))
    }
}

/// Formats the settings for the text that identifies a job's state.
impl fmt::Display for TimeReading {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}", self.unit)?;
        if let Some((format, _)) = &self.format {
            write!(formatter, " format {format:?}")?;
        }
        match self.zone.as_ref().and_then(TimeZone::iana_name) {
            Some(zone) => write!(formatter, " in {zone}"),
            None => Ok(()),
        }
    }
}

const WRONG_UNIT: &str = Fault::TimeUnit.text();
const NO_EPOCH: &str = Fault::NoEpoch.text();

fn has_offset(zone: Zone<'_>) -> bool {
    matches!(zone, Zone::Offset(_) | Zone::Name("Z"))
}

#[inline]
pub(super) fn whole_ms(number: i64, unit: Unit) -> i64 {
    match unit {
        Unit::S => number.saturating_mul(1000),
        Unit::Ms => number,
        Unit::Us => number.div_euclid(1000),
        Unit::Ns => number.div_euclid(1_000_000),
    }
}

#[inline]
pub(super) fn plausible(milliseconds: i64) -> Option<i64> {
    PLAUSIBLE_MS.contains(&milliseconds).then_some(milliseconds)
}
