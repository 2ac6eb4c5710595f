//! Lengths and periods of the calendar: days, weeks and months.
//!
//! All times here are local times, in milliseconds since 1970-01-01 00:00 local time. In local
//! time, every day has 24 hours.

use std::fmt;

pub(super) const DAY_MS: i64 = 86_400_000;

/// The Monday of the week of 1970-01-01, in days relative to that date.
const FIRST_MONDAY: i64 = -3;

/// A length of time. All but [`Length::Time`] depend on the calendar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Length {
    /// A fixed duration in milliseconds.
    Time(i64),
    Days(i64),
    /// Weeks begin on Monday.
    Weeks(i64),
    Months(i64),
}

impl fmt::Display for Length {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (count, unit) = match self {
            Length::Time(count) => (count, "ms"),
            Length::Days(count) => (count, "d"),
            Length::Weeks(count) => (count, "w"),
            Length::Months(count) => (count, "mo"),
        };
        write!(formatter, "{count}{unit}")
    }
}

impl Length {
    /// The length in milliseconds, with days of 24 hours and months of average length.
    pub fn about_ms(self) -> i64 {
        match self {
            Length::Time(count) => count,
            Length::Days(count) => count.saturating_mul(DAY_MS),
            Length::Weeks(count) => count.saturating_mul(7 * DAY_MS),
            Length::Months(count) => count.saturating_mul(DAY_MS * 146_097 / 4800),
        }
    }

    /// Subtracts this length from a local time. If the earlier month has no such day, returns the
    /// end of that month.
    pub fn before(self, time: i64) -> i64 {
        match self {
            Length::Months(count) => {
                let month = month_of(time);
                let start = month_start(month - count);
                let end = month_start(month - count + 1);
                end.min(start + time - month_start(month))
            }
            _ => time - self.about_ms(),
        }
    }

    /// The latest local time for which [`Length::before`] returns at most `time`.
    pub fn after(self, time: i64) -> i64 {
        match self {
            Length::Months(count) => {
                let month = month_of(time);
                let start = month_start(month + count);
                let end = month_start(month + count + 1);
                (end - 1).min(start + time - month_start(month))
            }
            _ => time + self.about_ms(),
        }
    }
}

/// The local time at which a month begins. Months are counted from January 1970.
pub(super) fn month_start(month: i64) -> i64 {
    const DAYS_BEFORE: [i64; 12] = [0, 31, 59, 90, 120, 151, 181, 212, 243, 273, 304, 334];
    const LEAP_DAYS_BEFORE_1970: i64 = 477;
    let year = 1970 + month.div_euclid(12);
    let of_year = month.rem_euclid(12);
    let last_february = if of_year > 1 { year } else { year - 1 };
    let leap_days = last_february.div_euclid(4) - last_february.div_euclid(100)
        + last_february.div_euclid(400)
        - LEAP_DAYS_BEFORE_1970;
    ((year - 1970) * 365 + leap_days + DAYS_BEFORE[of_year as usize]) * DAY_MS
}

/// The month that contains a local time, counted from January 1970.
pub(super) fn month_of(time: i64) -> i64 {
    // 400 years have 146,097 days. The guess is wrong by one month at most.
    let guess = (time.div_euclid(DAY_MS) * 4800).div_euclid(146_097);
    let later = [guess, guess + 1].map(|month| i64::from(month_start(month) <= time));
    guess - 1 + later.into_iter().sum::<i64>()
}

/// Periods of the calendar that follow one another without gaps, such as weeks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Periods {
    pub unit: Unit,
    /// How many units each period has.
    count: i64,
    /// The number of a day or month at which a period begins, which aligns all periods.
    pub first: i64,
    /// An offset that is added to the start of every period.
    pub later_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Day,
    Month,
}

impl Unit {
    /// The number of the day or month in which a time lies, counted from 1970.
    fn of(self, time: i64) -> i64 {
        match self {
            Unit::Day => time.div_euclid(DAY_MS),
            Unit::Month => month_of(time),
        }
    }

    fn start(self, number: i64) -> i64 {
        match self {
            Unit::Day => number * DAY_MS,
            Unit::Month => month_start(number),
        }
    }
}

impl Periods {
    /// Periods of the given length. `None` for a length that does not depend on the calendar.
    pub fn new(length: Length) -> Option<Periods> {
        let (unit, count, first) = match length {
            Length::Time(_) => return None,
            Length::Days(count) => (Unit::Day, count, 0),
            Length::Weeks(count) => (Unit::Day, count.saturating_mul(7), FIRST_MONDAY),
            Length::Months(count) => (Unit::Month, count, 0),
        };
        Some(Periods {
            unit,
            count,
            first,
            later_ms: 0,
        })
    }

    /// The same periods, realigned so that one of them begins on the day or month of `start`.
    pub fn counted_from(self, start: i64) -> Periods {
        let first = self.unit.of(start);
        Periods { first, ..self }
    }

    /// The start and the exclusive end of the period that contains a local time.
    pub fn around(&self, time: i64) -> (i64, i64) {
        let time = time - self.later_ms;
        let number = self.unit.of(time);
        let first = number - (number - self.first).rem_euclid(self.count);
        let start = |number| self.unit.start(number) + self.later_ms;
        (start(first), start(first + self.count))
    }
}
