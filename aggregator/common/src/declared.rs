//! The column types of CREATE TABLE, and the conversion of values to them.
//!
//! The conversions are those of Flink's JSON format. A value that has its type already is left as
//! it is.

use std::fmt;
use std::sync::Arc;

use crate::decimal::Decimal;
use crate::timestamp::{TimeReading, date_text};
use crate::value::{Value, read_number};

/// The years 1 to 9999, in days since 1970, which is how Debezium and Avro encode a date.
const DATE_DAYS: std::ops::RangeInclusive<i64> = -719_162..=2_932_896;

/// The type of a declared column, or of an expression over such columns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum DeclaredType {
    /// No declared type: each value keeps its own.
    #[default]
    Unknown,
    /// A column that is the literal NULL. In a union, it takes the type of the other branches'
    /// columns.
    Null,
    Boolean,
    Integer {
        bits: u32,
    },
    Decimal {
        precision: u32,
        scale: u32,
    },
    /// Any number. Integers and decimals stay exact.
    Double,
    String,
    Binary,
    /// A declared timestamp, with its number of fraction digits. Values keep the form in which they
    /// were read: a text, or also a [`Value::Timestamp`] if the precision is at most milliseconds.
    Timestamp {
        has_zone: bool,
        digits: u32,
    },
    /// A computed timestamp. The digits matter only in a cast to a string.
    Instant {
        digits: u32,
    },
    /// A text such as `2026-03-02`.
    Date,
    /// A text such as `10:01:00`.
    TimeOfDay,
    Array(Arc<DeclaredType>),
    /// A map, with the type of its values.
    Map(Arc<DeclaredType>),
    Row(Arc<[(String, DeclaredType)]>),
}

/// The outcome of reading a value as a type.
#[derive(Debug)]
pub enum Conversion {
    Unchanged,
    Converted(Value<'static>),
    Invalid,
}

impl DeclaredType {
    pub const BIGINT: DeclaredType = DeclaredType::Integer { bits: 64 };
    pub const INSTANT: DeclaredType = DeclaredType::Instant { digits: 3 };

    pub fn is_integer(&self) -> bool {
        matches!(self, DeclaredType::Integer { .. })
    }

    pub fn is_nested(&self) -> bool {
        use DeclaredType::{Array, Map, Row};
        matches!(self, Array(_) | Map(_) | Row(_))
    }

    /// The fields of a row, or of the rows in an array or a map.
    pub fn fields(&self) -> Option<&[(String, DeclaredType)]> {
        match self {
            DeclaredType::Row(fields) => Some(fields),
            DeclaredType::Array(element) | DeclaredType::Map(element) => element.fields(),
            _ => None,
        }
    }

    /// True for dates, times of day and timestamps.
    pub fn is_time(&self) -> bool {
        use DeclaredType::{Date, Instant, TimeOfDay, Timestamp};
        matches!(self, Timestamp { .. } | Instant { .. } | Date | TimeOfDay)
    }

    /// True for a declared timestamp whose values all fit [`Value::Timestamp`].
    pub fn is_in_milliseconds(&self) -> bool {
        matches!(self, DeclaredType::Timestamp { digits: ..=3, .. })
    }

    /// The number of fraction digits of a timestamp.
    pub fn digits(&self) -> Option<u32> {
        match self {
            DeclaredType::Timestamp { digits, .. } | DeclaredType::Instant { digits } => {
                Some(*digits)
            }
            _ => None,
        }
    }

    /// The type of the elements of an array, or of the values of a map.
    pub fn element(&self) -> &DeclaredType {
        match self {
            DeclaredType::Array(element) | DeclaredType::Map(element) => element,
            _ => &DeclaredType::Unknown,
        }
    }

    /// False if [`DeclaredType::convert`] leaves all values unchanged.
    pub fn converts(&self) -> bool {
        !self.is_nested() && !matches!(self, DeclaredType::Unknown | DeclaredType::Binary)
    }

    /// The number of fraction digits of an exact number.
    pub fn scale(&self) -> Option<u32> {
        match self {
            DeclaredType::Integer { .. } => Some(0),
            DeclaredType::Decimal { scale, .. } => Some(*scale),
            _ => None,
        }
    }

    /// True if the number `mantissa / 10^scale` has this type.
    #[inline]
    pub fn holds_number(&self, mantissa: i128, scale: u32) -> bool {
        const POWERS: [u128; 39] = {
            let (mut powers, mut at) = ([1; 39], 1);
            while at < powers.len() {
                powers[at] = powers[at - 1] * 10;
                at += 1;
            }
            powers
        };
        match *self {
            DeclaredType::Integer { bits } => {
                scale == 0 && matches!(mantissa >> (bits - 1), -1 | 0)
            }
            DeclaredType::Decimal {
                precision,
                scale: scale_max,
            } => {
                let digits = (precision + scale).saturating_sub(scale_max);
                let limit = POWERS.get(digits as usize);
                scale <= scale_max && limit.is_none_or(|limit| mantissa.unsigned_abs() < *limit)
            }
            DeclaredType::Double => true,
            _ => false,
        }
    }

    #[inline]
    pub fn convert(&self, value: &Value<'_>) -> Conversion {
        let is_unchanged = match (self, value) {
            (_, Value::Null)
            | (DeclaredType::Boolean, Value::Bool(_))
            | (DeclaredType::Double, Value::Double(_))
            | (DeclaredType::String, Value::String(_) | Value::Bytes(_)) => true,
            (_, Value::Int(number)) => self.holds_number((*number).into(), 0),
            (_, Value::Decimal(number)) => self.holds_number(number.mantissa(), number.scale()),
            _ => false,
        };
        match is_unchanged {
            true => Conversion::Unchanged,
            false => self.convert_other(value),
        }
    }

    #[inline(never)]
    fn convert_other(&self, value: &Value<'_>) -> Conversion {
        let exact = |number: Decimal| {
            let fits = self.holds_number(number.mantissa(), number.scale());
            fits.then(|| Value::from_decimal(number))
        };
        let converted = match (self, value) {
            (DeclaredType::Boolean, Value::String(text)) => [false, true]
                .into_iter()
                .zip(["false", "true"])
                .find(|(_, word)| text.trim().eq_ignore_ascii_case(word))
                .map(|(truth, _)| Value::Bool(truth)),
            (DeclaredType::Boolean, _) => None,
            (DeclaredType::Integer { .. }, Value::String(text)) => {
                let whole = text.trim().parse::<i64>().ok();
                whole.and_then(|whole| exact(whole.into()))
            }
            (DeclaredType::Integer { .. }, _) => {
                decimal_of(value).and_then(|number| exact(number.truncate(0).normalized()))
            }
            (DeclaredType::Decimal { scale, .. }, _) => {
                decimal_of(value).and_then(|number| exact(number.round(*scale)))
            }
            (DeclaredType::Double, Value::String(text)) => match text.trim() {
                // Flink and Kafka Connect write non-finite doubles as these strings. Read them as
                // NULL.
                "NaN" | "Infinity" | "-Infinity" => Some(Value::Null),
                number => read_number(number),
            },
            (DeclaredType::Double, _) => None,
            (DeclaredType::Date, Value::Int(days)) if DATE_DAYS.contains(days) => {
                Some(Value::String(date_text(*days).into()))
            }
            (DeclaredType::String, _) => Some(Value::String(value.to_text().into_owned().into())),
            (DeclaredType::Timestamp { has_zone, .. }, _) if self.is_in_milliseconds() => {
                match (TimeReading::default().read(value, -1), value) {
                    (Ok(_), Value::String(text)) if !has_zone && is_local_time(text) => {
                        return normalize_local_time(text);
                    }
                    (time, _) => time.ok().map(Value::Timestamp),
                }
            }
            (_, Value::String(text)) if self.is_time() && is_local_time(text) => {
                return normalize_local_time(text);
            }
            _ => return Conversion::Unchanged,
        };
        converted.map_or(Conversion::Invalid, Conversion::Converted)
    }
}

fn decimal_of(value: &Value<'_>) -> Option<Decimal> {
    match value.to_number()? {
        Value::Double(double) => Decimal::from_f64_exact(double)
            .filter(|whole| whole.scale() == 0)
            .or_else(|| Decimal::parse(&double.to_string()).ok())
            .or_else(|| Decimal::parse(&format!("{double:.38}")).ok()),
        exact => exact.as_decimal(),
    }
}

/// True for a timestamp such as `2026-03-02 10:01:00.5`, which has no zone.
fn is_local_time(text: &str) -> bool {
    match text.as_bytes().split_first_chunk::<11>() {
        Some(([_, _, _, _, b'-', _, _, b'-', _, _, b' ' | b'T'], clock)) => clock
            .iter()
            .all(|byte| matches!(byte, b'0'..=b'9' | b':' | b'.')),
        _ => false,
    }
}

/// Rewrites a timestamp in Flink's JSON format, so that the texts sort in time order.
fn normalize_local_time(text: &str) -> Conversion {
    let Some((date, clock)) = text.get(..10).zip(text.get(11..)) else {
        return Conversion::Unchanged;
    };
    let clock = match clock.contains('.') {
        true => clock.trim_end_matches('0').trim_end_matches('.'),
        false => clock,
    };
    let seconds = if clock.len() == 5 { ":00" } else { "" };
    match text.get(10..).and_then(|rest| rest.strip_prefix(' ')) {
        Some(written) if written == clock && seconds.is_empty() => Conversion::Unchanged,
        _ => Conversion::Converted(Value::String(format!("{date} {clock}{seconds}").into())),
    }
}

impl fmt::Display for DeclaredType {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            DeclaredType::Decimal { precision, scale } => {
                return write!(out, "DECIMAL({precision}, {scale})");
            }
            DeclaredType::Unknown | DeclaredType::Null => "ANY",
            DeclaredType::Boolean => "BOOLEAN",
            DeclaredType::Integer { bits: 8 } => "TINYINT",
            DeclaredType::Integer { bits: 16 } => "SMALLINT",
            DeclaredType::Integer { bits: 32 } => "INT",
            DeclaredType::Integer { .. } => "BIGINT",
            DeclaredType::Double => "DOUBLE",
            DeclaredType::String => "STRING",
            DeclaredType::Binary => "BYTES",
            DeclaredType::Timestamp { has_zone: true, .. } => "TIMESTAMP_LTZ",
            DeclaredType::Timestamp { .. } | DeclaredType::Instant { .. } => "TIMESTAMP",
            DeclaredType::Date => "DATE",
            DeclaredType::TimeOfDay => "TIME",
            DeclaredType::Array(_) => "ARRAY",
            DeclaredType::Map(_) => "MAP",
            DeclaredType::Row(_) => "ROW",
        })
    }
}
