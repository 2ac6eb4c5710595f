//! The value of an SQL interval, such as the `'1:30'` of `INTERVAL '1:30' MINUTE TO SECOND`, or
//! PostgreSQL's `'1 hour 30 minutes'`.

/// The units from the largest to the smallest, with the milliseconds of each.
const UNITS: [(&str, i64); 6] = [
    ("WEEK", 604_800_000),
    ("DAY", 86_400_000),
    ("HOUR", 3_600_000),
    ("MINUTE", 60_000),
    ("SECOND", 1000),
    ("MILLISECOND", 1),
];

const DAY_MS: i64 = 86_400_000;

/// Each unit with its abbreviations.
const ABBREVIATIONS: [(&str, &[&str]); 9] = [
    ("MILLISECOND", &["MS", "MSEC"]),
    ("SECOND", &["S", "SEC"]),
    ("MINUTE", &["M", "MIN"]),
    ("HOUR", &["H", "HR"]),
    ("DAY", &["D"]),
    ("WEEK", &["W"]),
    ("MONTH", &["MON", "MO"]),
    ("QUARTER", &[]),
    ("YEAR", &["Y", "YR"]),
];

/// An SQL interval. Months and days are stored separately, since their lengths vary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Interval {
    pub months: i64,
    pub days: i64,
    pub milliseconds: i64,
}

impl Interval {
    /// Reads a value in the units `from` to `to`.
    pub fn of_units(value: &str, from: &str, to: &str) -> Option<Interval> {
        if let Some(months) = months(value, from, to) {
            return Some(Interval {
                months,
                ..Interval::default()
            });
        }
        let total_ms = milliseconds(value, from, to)?;
        let days = if is_in_days(from) {
            total_ms / DAY_MS
        } else {
            0
        };
        Some(Interval {
            months: 0,
            days,
            milliseconds: total_ms - days * DAY_MS,
        })
    }

    /// Reads a text such as `90 seconds`, `1h30m` or `2 days 03:00:00`.
    pub fn parse(text: &str) -> Option<Interval> {
        let (mut rest, mut total) = (text.trim(), None);
        while !rest.is_empty() {
            let is_of_number = |it: char| it.is_ascii_digit() || "+-.:".contains(it);
            let after = rest.trim_start_matches(is_of_number);
            let number = rest.strip_suffix(after)?.trim_start_matches('+');
            rest = after.trim_start().trim_start_matches(char::is_alphabetic);
            let part = match (
                after.trim_start().strip_suffix(rest)?,
                number.matches(':').count(),
            ) {
                ("", 1) => Interval::of_units(number, "HOUR", "MINUTE"),
                ("", 2) => Interval::of_units(number, "HOUR", "SECOND"),
                (word, _) => unit_named(word).and_then(|it| Interval::of_units(number, it, it)),
            };
            total = Some(part?.plus(total.unwrap_or_default())?);
            rest = rest.trim_start_matches([' ', ',']);
        }
        total
    }

    fn plus(self, other: Interval) -> Option<Interval> {
        Some(Interval {
            months: self.months.checked_add(other.months)?,
            days: self.days.checked_add(other.days)?,
            milliseconds: self.milliseconds.checked_add(other.milliseconds)?,
        })
    }

    /// The length in milliseconds, with days of 24 hours. `None` if the interval has months.
    pub fn fixed_ms(self) -> Option<i64> {
        let total_ms = self
            .days
            .checked_mul(DAY_MS)?
            .checked_add(self.milliseconds);
        total_ms.filter(|_| self.months == 0)
    }

    /// The interval in standard SQL, as its value and unit keywords. `None` if it has no such form.
    pub fn standard(self) -> Option<(String, &'static [&'static str])> {
        let Interval {
            months,
            days,
            milliseconds,
        } = self;
        let (count, unit): (_, &[&str]) = match (months, days, milliseconds) {
            (0, 0, _) if milliseconds % 3_600_000 == 0 => (milliseconds / 3_600_000, &["HOUR"]),
            (0, 0, _) if milliseconds % 60_000 == 0 => (milliseconds / 60_000, &["MINUTE"]),
            (0, 0, _) if milliseconds % 1000 == 0 => (milliseconds / 1000, &["SECOND"]),
            (0, 0, _) => (milliseconds, &["MILLISECOND"]),
            (0, _, 0) => (days, &["DAY"]),
            (_, 0, 0) => (months, &["MONTH"]),
            (0, 1.., 1..DAY_MS) => {
                let (seconds, fraction) = (milliseconds / 1000, milliseconds % 1000);
                let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
                let value = format!("{days} {hour:02}:{minute:02}:{second:02}.{fraction:03}");
                return Some((value, &["DAY", "TO", "SECOND"]));
            }
            _ => return None,
        };
        Some((count.to_string(), unit))
    }
}

/// The unit that a word such as `hours` or `min` names.
pub fn unit_named(word: &str) -> Option<&'static str> {
    let spellings = [word.to_ascii_uppercase(), singular(word)];
    spellings.iter().find_map(|word| {
        let mut units = ABBREVIATIONS.iter();
        let found =
            units.find(|(unit, short)| *unit == word.as_str() || short.contains(&word.as_str()));
        found.map(|(unit, _)| *unit)
    })
}

/// True for DAY and WEEK.
pub fn is_in_days(unit: &str) -> bool {
    position(unit).is_some_and(|at| at <= 1)
}

/// Reads a value in the units `from` to `to`, which have fixed lengths.
pub fn milliseconds(value: &str, from: &str, to: &str) -> Option<i64> {
    total(value, UNITS.get(position(from)?..=position(to)?)?)
}

/// Reads a value in YEAR, QUARTER or MONTH, or `1-6` in YEAR TO MONTH.
pub fn months(value: &str, from: &str, to: &str) -> Option<i64> {
    let (year, month) = (("YEAR", 12), ("MONTH", 1));
    match (&*singular(from), &*singular(to)) {
        ("YEAR", "YEAR") => total(value, &[year]),
        ("QUARTER", "QUARTER") => total(value, &[("QUARTER", 3)]),
        ("MONTH", "MONTH") => total(value, &[month]),
        ("YEAR", "MONTH") => {
            let (years, months) = value.rsplit_once('-')?;
            total(&format!("{years} {months}"), &[year, month])
        }
        _ => None,
    }
}

/// True for the units that [`milliseconds`] supports.
pub fn has_fixed_length(unit: &str) -> bool {
    position(unit).is_some()
}

/// The name of a unit in upper case and without a plural ending.
pub fn singular(unit: &str) -> String {
    let name = unit.to_ascii_uppercase();
    name.strip_suffix('S').unwrap_or(&name).to_owned()
}

fn position(unit: &str) -> Option<usize> {
    let name = singular(unit);
    UNITS.iter().position(|(known, _)| *known == name)
}

/// Reads a value such as `1 10:30:00.5`, which has a number for each unit, the last one perhaps
/// with a fraction.
fn total(value: &str, units: &[(&str, i64)]) -> Option<i64> {
    let (negative, value) = match value.trim().strip_prefix('-') {
        Some(value) => (true, value),
        None => (false, value.trim()),
    };
    let mut numbers = value.split([' ', ':']);
    let mut total: i64 = 0;
    for (at, (_, unit)) in units.iter().enumerate() {
        let number = numbers.next()?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        let has_fraction = !fraction.is_empty();
        if whole.is_empty() || !digits(whole) || !digits(fraction) || fraction.len() > 9 {
            return None;
        }
        total = total.checked_add(whole.parse::<i64>().ok()?.checked_mul(*unit)?)?;
        if has_fraction {
            let scale = 10_i64.pow(fraction.len() as u32);
            let parts = fraction.parse::<i64>().ok()?.checked_mul(*unit)?;
            if at + 1 < units.len() || parts % scale != 0 {
                return None;
            }
            total = total.checked_add(parts / scale)?;
        }
    }
    if numbers.next().is_some() {
        return None;
    }
    Some(if negative { -total } else { total })
}
