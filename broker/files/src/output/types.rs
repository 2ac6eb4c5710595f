//! Finds the narrowest type that holds all values of a column exactly. Values are JSON texts.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use streamgauge_batch::adhoc::SqlType;
use streamgauge_common::decimal::Decimal;
use streamgauge_physical_plan::plan::read_timestamp;

pub(super) const DECIMAL_DIGITS: u32 = 38;
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ColumnType {
    Boolean,
    Integer,
    Double,
    Decimal {
        scale: u32,
    },
    Date,
    Timestamp {
        has_zone: bool,
        has_nanos: bool,
    },
    /// Arrays and objects.
    Json,
    String,
    /// Values without a common type, which are written as strings.
    Mixed,
}

/// Bit flags for the kinds of values, combined in `Observed::kinds`.
const BOOLEAN: u16 = 1;
const NUMBER: u16 = 1 << 1;
const NOT_FINITE: u16 = 1 << 2;
const NESTED: u16 = 1 << 3;
const DATE: u16 = 1 << 4;
const INSTANT: u16 = 1 << 5;
const LOCAL_TIME: u16 = 1 << 6;
const OTHER_TEXT: u16 = 1 << 7;
const TEXTS: u16 = NOT_FINITE | DATE | INSTANT | LOCAL_TIME | OTHER_TEXT;

/// What has been observed of a column's values so far, from which its type is inferred.
#[derive(Debug, Default)]
pub(super) struct Observed {
    kinds: u16,
    /// The maximum number of digits before the decimal point. `scale` is the maximum after it.
    whole_digits: u32,
    scale: u32,
    /// True if some number, or some time in nanoseconds, does not fit in an `i64`.
    exceeds_long: bool,
    /// True if a double would change the digits of some number.
    exceeds_double: bool,
    has_nanos: bool,
}

impl Observed {
    pub fn add(&mut self, json: &str) {
        self.kinds |= match json.as_bytes() {
            b"null" => 0,
            b"true" | b"false" => BOOLEAN,
            b"\"NaN\"" | b"\"Infinity\"" | b"\"-Infinity\"" => NOT_FINITE,
            [b'[' | b'{', ..] => NESTED,
            // The column already has plain text, so skip parsing further strings as times.
            [b'"', ..] if self.kinds & OTHER_TEXT != 0 => OTHER_TEXT,
            [b'"', ..] if days(json).is_some() => DATE,
            [b'"', ..] => time(json).map_or(OTHER_TEXT, |(nanos, has_zone)| {
                self.has_nanos |= nanos % 1000 != 0;
                self.exceeds_long |= i64::try_from(nanos).is_err();
                if has_zone { INSTANT } else { LOCAL_TIME }
            }),
            _ => self.add_number(json),
        };
    }

    fn add_number(&mut self, json: &str) -> u16 {
        if let Ok(number) = json.parse::<i32>() {
            let digits = number
                .unsigned_abs()
                .checked_ilog10()
                .map_or(0, |it| it + 1);
            self.whole_digits = self.whole_digits.max(digits);
            return NUMBER;
        }
        let double = || json.parse::<f64>().ok().filter(|it| it.is_finite());
        let Ok(number) = Decimal::parse(json).map(Decimal::normalized) else {
            // Treat a number of more than 38 digits as a double, as queries do.
            (self.whole_digits, self.exceeds_long) = (DECIMAL_DIGITS + 1, true);
            self.exceeds_double |= double().is_none();
            return NUMBER;
        };
        let digits = number
            .mantissa()
            .unsigned_abs()
            .checked_ilog10()
            .map_or(0, |it| it + 1);
        self.whole_digits = self.whole_digits.max(digits.saturating_sub(number.scale()));
        self.scale = self.scale.max(number.scale());
        self.exceeds_long |= number.to_i64().is_none();
        if digits > f64::DIGITS {
            let nearest = double().and_then(|it| Decimal::parse(&it.to_string()).ok());
            self.exceeds_double |= nearest != Some(number);
        }
        NUMBER
    }

    /// The `declared` type if it holds all the values, or else the type inferred from them.
    pub fn column_type(&self, declared: Option<SqlType>) -> ColumnType {
        let has_only = |kinds: u16| self.kinds & !kinds == 0;
        let decimal = |scale: u32| {
            let scale = scale.max(self.scale);
            let fits = has_only(NUMBER) && self.whole_digits + scale <= DECIMAL_DIGITS;
            fits.then_some(ColumnType::Decimal { scale })
        };
        let timestamp = |has_zone: bool, kinds: u16| {
            let has_nanos = self.has_nanos;
            let fits = has_only(kinds) && !(has_nanos && self.exceeds_long);
            fits.then_some(ColumnType::Timestamp {
                has_zone,
                has_nanos,
            })
        };
        let is_long = has_only(NUMBER) && self.scale == 0 && !self.exceeds_long;
        let are_doubles = has_only(NUMBER | NOT_FINITE);
        let of_declared = declared.and_then(|declared| match declared {
            SqlType::Boolean => has_only(BOOLEAN).then_some(ColumnType::Boolean),
            SqlType::Integer => is_long.then_some(ColumnType::Integer),
            SqlType::Decimal { scale } => decimal(scale),
            SqlType::Double => are_doubles.then_some(ColumnType::Double),
            SqlType::String => has_only(TEXTS).then_some(ColumnType::String),
            SqlType::Date => has_only(DATE).then_some(ColumnType::Date),
            SqlType::Timestamp { has_zone } => {
                timestamp(has_zone || self.kinds & INSTANT != 0, INSTANT | LOCAL_TIME)
            }
        });
        let of_values = match self.kinds {
            0 | NOT_FINITE => None,
            BOOLEAN => Some(ColumnType::Boolean),
            NESTED => Some(ColumnType::Json),
            DATE => Some(ColumnType::Date),
            INSTANT | LOCAL_TIME => timestamp(self.kinds == INSTANT, self.kinds),
            _ if is_long => Some(ColumnType::Integer),
            _ if are_doubles && !self.exceeds_double => Some(ColumnType::Double),
            _ => decimal(0),
        };
        let text = if has_only(TEXTS) {
            ColumnType::String
        } else {
            ColumnType::Mixed
        };
        of_declared.or(of_values).unwrap_or(text)
    }
}

/// The JSON number multiplied by `10^scale`, if the result is an integer.
pub(super) fn scaled(json: &str, scale: u32) -> Option<i128> {
    let number = Decimal::parse(json).ok()?.normalized();
    number
        .mantissa()
        .checked_mul(10_i128.checked_pow(scale.checked_sub(number.scale())?)?)
}

/// The content of a JSON string, if it begins with a date such as `2026-03-02`.
fn dated(json: &str) -> Option<&str> {
    let text = json.strip_prefix('"')?.strip_suffix('"')?;
    let start = text.as_bytes().first_chunk::<10>()?;
    matches!(start, [b'0'..=b'9', _, _, _, b'-', _, _, b'-', _, _]).then_some(text)
}

/// Parses a JSON string that holds a date into days since the epoch.
pub(super) fn days(json: &str) -> Option<i32> {
    let date: Date = dated(json).filter(|text| text.len() == 10)?.parse().ok()?;
    (date.duration_since(EPOCH.date()).as_hours() / 24)
        .try_into()
        .ok()
}

/// Parses a JSON string into nanoseconds since the epoch, and whether it has a UTC offset.
pub(super) fn time(json: &str) -> Option<(i128, bool)> {
    let text = dated(json).filter(|text| text.contains(':') && !text.contains('['))?;
    // Fast path for the format in which queries write timestamps.
    if let [.., b'T', _, _, b':', _, _, b':', _, _, b'.', _, _, _, b'Z'] = text.as_bytes()
        && let Some(ms) = read_timestamp(text)
    {
        return Some((i128::from(ms) * 1_000_000, true));
    }
    if text.get(10..)?.contains(['Z', 'z', '+', '-']) {
        return Some((text.parse::<Timestamp>().ok()?.as_nanosecond(), true));
    }
    Some((
        text.parse::<DateTime>()
            .ok()?
            .duration_since(EPOCH)
            .as_nanos(),
        false,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn type_of(values: &str, declared: Option<SqlType>) -> ColumnType {
        let mut observed = Observed::default();
        values.split('|').for_each(|json| observed.add(json));
        observed.column_type(declared)
    }

    #[test]
    fn a_column_gets_the_narrowest_type_that_holds_its_values() {
        use ColumnType::{Boolean, Date, Decimal, Double, Integer, Json, Mixed, String};
        let timestamp = |has_zone, has_nanos| ColumnType::Timestamp {
            has_zone,
            has_nanos,
        };
        for (values, expected) in [
            ("null", String),
            ("true|null", Boolean),
            ("1|-9223372036854775808|2.0", Integer),
            ("1|0.1|1e300", Double),
            (r#"1.5|"NaN""#, Double),
            ("9007199254740993|0.5", Decimal { scale: 1 }),
            ("3.3333333333333333", Decimal { scale: 16 }),
            ("9007199254740993|1e300", Mixed),
            (r#"7|"7""#, Mixed),
            (r#"[1]|{"a":2}"#, Json),
            (r#""2026-03-02""#, Date),
            (r#""2026-02-30""#, String),
            (
                r#""2026-03-02T10:00:00.000Z"|"2026-03-02T10:00:00+01:00""#,
                timestamp(true, false),
            ),
            (r#""2026-03-02 10:00:00.123456789""#, timestamp(false, true)),
            (r#""2026-03-02 10:00:00"|"2026-03-02T10:00:00Z""#, String),
        ] {
            assert_eq!(type_of(values, None), expected, "{values}");
        }
        for (values, declared, expected) in [
            ("1", SqlType::Double, Double),
            ("1.5", SqlType::Decimal { scale: 2 }, Decimal { scale: 2 }),
            ("null", SqlType::Integer, Integer),
            (
                "18446744073709551615",
                SqlType::Integer,
                Decimal { scale: 0 },
            ),
            (r#""2026-03-02""#, SqlType::String, String),
        ] {
            assert_eq!(type_of(values, Some(declared)), expected, "{values}");
        }
    }
}
