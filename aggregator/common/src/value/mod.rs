//! The values that expressions yield: SQL values over JSON.
//!
//! Numbers are one SQL type, exact `NUMERIC`: [`Value::Int`] is the fast form of a whole number and
//! equals the [`Value::Decimal`] of the same value. JSON makes no difference between `1` and `1.0`,
//! so neither do comparison, group keys and output. [`Value::Double`] comes from binary
//! formats, from `CAST(… AS DOUBLE)`, and from numbers that need more than 38 digits.
//!
//! The canonical encoding is one tag byte and a payload (integers little-endian). Equal values have
//! equal bytes, so that encoded group keys can be hashed and compared as bytes:
//!
//! ```text
//!   0 NULL        3 whole number  i64                    6 string  length u32, UTF-8
//!   1 false       4 decimal       scale u8, mantissa i128, no trailing zero
//!   2 true        5 double        bits u64 (no decimal equals it)   7 bytes  length u32, bytes
//!  12 list        length u32, JSON text                 13 object  length u32, JSON text
//!  14 timestamp   milliseconds i64
//! ```
//!
//! Tags 8 to 11 belong to `physical-plan/events/tuple.rs`.

pub mod json;
mod spelling;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt::Write as _;

use base64::prelude::{BASE64_STANDARD, Engine};

use crate::decimal::{Decimal, compare_with_double};
use crate::fault::Fault;
use crate::timestamp::timestamp_text;
pub use spelling::{
    has_unit, is_number_with_comma, is_placeholder, long_number, nearest_double, read_instant,
    read_number, sortable_text,
};

/// The years 1980 to 2199 in milliseconds. Only a number in this range can be compared with a
/// timestamp, since any other must be in another unit.
const COMPARABLE_MS: std::ops::Range<i64> = 315_532_800_000..7_258_118_400_000;

/// A value; strings and bytes borrow from the record where they can.
#[derive(Clone, Debug)]
// Use an 8-byte tag: after a 1-byte tag, a move would copy the rest in unaligned pieces, which
// stalls the CPU.
#[repr(u64)]
pub enum Value<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Decimal(Decimal),
    Double(f64),
    String(Cow<'a, str>),
    Bytes(Cow<'a, [u8]>),
    /// A list, as valid JSON text. Lists are equal if their texts are.
    List(Cow<'a, str>),
    /// An object, as valid JSON text. Objects are equal if their texts are.
    Object(Cow<'a, str>),
    /// Milliseconds since the epoch.
    Timestamp(i64),
}

/// Why bytes could not be decoded as a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueCodecError {
    #[error("encoded value is cut short")]
    Truncated,
    #[error("encoded value has unknown tag {0}")]
    UnknownTag(u8),
    #[error("encoded {0} is invalid")]
    Invalid(&'static str),
}

impl<'a> Value<'a> {
    /// The length of a text, a list, an object or bytes. 0 for the values of a fixed size.
    #[inline]
    pub fn payload_bytes(&self) -> usize {
        match self {
            Value::String(text) | Value::List(text) | Value::Object(text) => text.len(),
            Value::Bytes(bytes) => bytes.len(),
            _ => 0,
        }
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    #[inline]
    pub fn is_number(&self) -> bool {
        matches!(self, Value::Int(_) | Value::Decimal(_) | Value::Double(_))
    }

    /// The type's name for messages.
    #[inline]
    pub fn type_name(&self) -> &'static str {
        match self {
            Value::Null => "NULL",
            Value::Bool(_) => "a boolean",
            Value::Int(_) | Value::Decimal(_) | Value::Double(_) => "a number",
            Value::String(_) => "a string",
            Value::Bytes(_) => "bytes",
            Value::List(_) => "an array",
            Value::Object(_) => "an object",
            Value::Timestamp(_) => "a timestamp",
        }
    }

    /// Like [`Value::type_name`], for the error that a number was expected. It is more specific for
    /// digits with a comma or a unit.
    pub fn name_as_no_number(&self) -> &'static str {
        match self {
            Value::String(text) if is_number_with_comma(text) => Fault::DigitsWithComma.text(),
            Value::String(text) if has_unit(text) => Fault::DigitsWithUnit.text(),
            other => other.type_name(),
        }
    }

    /// Coerces the value to a number: a number is returned as it is, and a text is parsed.
    pub fn to_number(&self) -> Option<Value<'static>> {
        match self {
            Value::String(text) => read_number(text),
            other => other.is_number().then(|| other.reborrow().into_owned()),
        }
    }

    /// The value as text: a string as it is, a timestamp in ISO-8601, all others as JSON.
    pub fn to_text(&self) -> Cow<'_, str> {
        match self {
            Value::String(text) | Value::List(text) | Value::Object(text) => Cow::Borrowed(text),
            Value::Timestamp(time) => Cow::Owned(timestamp_text(*time)),
            other => Cow::Owned(other.to_json()),
        }
    }

    /// The exact number, for integers and decimals.
    #[inline]
    pub fn as_decimal(&self) -> Option<Decimal> {
        match self {
            Value::Int(value) => Some(Decimal::from(*value)),
            Value::Decimal(value) => Some(*value),
            _ => None,
        }
    }

    /// The nearest double, for numbers.
    pub fn to_f64(&self) -> Option<f64> {
        match self {
            Value::Double(value) => Some(*value),
            other => other.as_decimal().map(Decimal::to_f64),
        }
    }

    /// Converts a decimal to a value. One with scale 0 in the `i64` range becomes [`Value::Int`].
    #[inline]
    pub fn from_decimal(decimal: Decimal) -> Value<'static> {
        if decimal.scale() == 0
            && let Ok(value) = i64::try_from(decimal.mantissa())
        {
            return Value::Int(value);
        }
        Value::Decimal(decimal)
    }

    /// A list or an object, given as valid JSON.
    #[inline]
    pub fn of_nested(json: Cow<'a, str>) -> Value<'a> {
        match json.starts_with('[') {
            true => Value::List(json),
            false => Value::Object(json),
        }
    }

    /// A copy that owns its text.
    pub fn into_owned(self) -> Value<'static> {
        match self {
            Value::Null => Value::Null,
            Value::Bool(value) => Value::Bool(value),
            Value::Int(value) => Value::Int(value),
            Value::Decimal(value) => Value::Decimal(value),
            Value::Double(value) => Value::Double(value),
            Value::String(value) => Value::String(Cow::Owned(value.into_owned())),
            Value::Bytes(value) => Value::Bytes(Cow::Owned(value.into_owned())),
            Value::List(json) => Value::List(Cow::Owned(json.into_owned())),
            Value::Object(json) => Value::Object(Cow::Owned(json.into_owned())),
            Value::Timestamp(time) => Value::Timestamp(time),
        }
    }

    /// A copy that borrows this value's text, and so does not allocate.
    #[inline]
    pub fn reborrow(&self) -> Value<'_> {
        match self {
            Value::Null => Value::Null,
            Value::Bool(value) => Value::Bool(*value),
            Value::Int(value) => Value::Int(*value),
            Value::Decimal(value) => Value::Decimal(*value),
            Value::Double(value) => Value::Double(*value),
            Value::String(value) => Value::String(Cow::Borrowed(value)),
            Value::Bytes(value) => Value::Bytes(Cow::Borrowed(value)),
            Value::List(json) => Value::List(Cow::Borrowed(json)),
            Value::Object(json) => Value::Object(Cow::Borrowed(json)),
            Value::Timestamp(time) => Value::Timestamp(*time),
        }
    }

    /// SQL's comparison of two values that are not NULL; `None` if their types cannot be compared.
    /// NaN equals itself and is greater than every number, as in PostgreSQL; `-0.0` equals `0`.
    pub fn compare(&self, other: &Value<'_>) -> Option<Ordering> {
        match (self, other) {
            (Value::Int(left), Value::Int(right)) => Some(left.cmp(right)),
            (Value::String(left), Value::String(right)) => {
                Some(left.as_bytes().cmp(right.as_bytes()))
            }
            (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
            (Value::Bytes(left), Value::Bytes(right)) => Some(left.cmp(right)),
            (Value::List(left), Value::List(right))
            | (Value::Object(left), Value::Object(right)) => Some(left.cmp(right)),
            (Value::Timestamp(left), Value::Timestamp(right)) => Some(left.cmp(right)),
            (Value::Double(left), Value::Double(right)) => Some(compare_doubles(*left, *right)),
            (Value::Double(left), right) => {
                Some(compare_number_with_double(right.as_decimal()?, *left).reverse())
            }
            (left, Value::Double(right)) => {
                Some(compare_number_with_double(left.as_decimal()?, *right))
            }
            (left, right) => Some(left.as_decimal()?.cmp(&right.as_decimal()?)),
        }
    }

    /// The comparison that expressions use. A decimal that is compared with a double is first
    /// converted to the nearest double, as in Flink: otherwise no double would ever equal `19.99`.
    /// A text that is compared with a number is parsed as a number, and times are compared as
    /// instants.
    #[inline]
    pub fn compare_as_written(&self, other: &Value<'_>) -> Option<Ordering> {
        match (self, other) {
            (Value::String(left), Value::String(right)) => {
                Some(spelling::compare_texts(left, right))
            }
            (Value::String(_) | Value::Timestamp(_), _) => self.compare_converted(other),
            (_, Value::String(_) | Value::Timestamp(_)) => {
                other.compare_converted(self).map(Ordering::reverse)
            }
            (Value::Double(left), right) => Some(compare_doubles(*left, right.to_f64()?)),
            (left, Value::Double(right)) => Some(compare_doubles(left.to_f64()?, *right)),
            _ => self.compare(other),
        }
    }

    /// Compares a text or a timestamp with a value that may be of another type.
    #[inline(never)]
    fn compare_converted(&self, other: &Value<'_>) -> Option<Ordering> {
        match (self, other) {
            (Value::Timestamp(left), Value::Timestamp(right)) => Some(left.cmp(right)),
            (Value::Timestamp(time), Value::String(text)) => {
                let order = time.cmp(&crate::timestamp::read_timestamp(text)?);
                Some(order.then_with(|| "".cmp(spelling::below_millisecond(text))))
            }
            (Value::Timestamp(time), number) => {
                let milliseconds = number.as_decimal()?.floor().to_i64()?;
                (COMPARABLE_MS.contains(&milliseconds)).then(|| time.cmp(&milliseconds))
            }
            (_, Value::Timestamp(_)) => other.compare_converted(self).map(Ordering::reverse),
            (text, number) if number.is_number() => text.to_number()?.compare_as_written(number),
            _ => None,
        }
    }

    /// A total order over all values: NULL, booleans, numbers, strings, bytes, lists, objects,
    /// timestamps. Used where the order itself must be deterministic; it agrees with
    /// [`Value::compare`] where that one is defined.
    pub fn total_cmp(&self, other: &Value<'_>) -> Ordering {
        fn rank(value: &Value<'_>) -> u8 {
            match value {
                Value::Null => 0,
                Value::Bool(_) => 1,
                Value::Int(_) | Value::Decimal(_) | Value::Double(_) => 2,
                Value::String(_) => 3,
                Value::Bytes(_) => 4,
                Value::List(_) => 5,
                Value::Object(_) => 6,
                Value::Timestamp(_) => 7,
            }
        }
        rank(self)
            .cmp(&rank(other))
            .then_with(|| self.compare(other).unwrap_or(Ordering::Equal))
    }

    /// Appends the canonical encoding (see the top of this file).
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Value::Null => out.push(0),
            Value::Bool(value) => out.push(1 + u8::from(*value)),
            Value::Int(value) => encode_int(*value, out),
            Value::Decimal(value) => encode_decimal(*value, out),
            Value::Double(value) => match Decimal::from_f64_exact(*value) {
                Some(decimal) => encode_decimal(decimal, out),
                None => {
                    let canonical = if value.is_nan() { f64::NAN } else { *value };
                    out.push(5);
                    out.extend_from_slice(&canonical.to_bits().to_le_bytes());
                }
            },
            Value::String(value) => encode_text(value.as_bytes(), out),
            Value::Bytes(value) => encode_bytes(7, value, out),
            Value::List(json) => encode_bytes(12, json.as_bytes(), out),
            Value::Object(json) => encode_bytes(13, json.as_bytes(), out),
            Value::Timestamp(time) => {
                out.push(14);
                out.extend_from_slice(&time.to_le_bytes());
            }
        }
    }

    /// The canonical encoding of an integer or a text of up to ten bytes, packed into a
    /// little-endian `u128`, and its length in bytes. `None` for other values.
    #[inline]
    pub fn encode_short(&self) -> Option<(u128, usize)> {
        match self {
            Value::Int(value) => Some((3 | u128::from(*value as u64) << 8, 9)),
            Value::String(text) if text.len() <= 10 => {
                let bytes = text
                    .bytes()
                    .rev()
                    .fold(0, |all, it| all << 8 | u128::from(it));
                Some((6 | (text.len() as u128) << 8 | bytes << 40, 5 + text.len()))
            }
            _ => None,
        }
    }

    /// The bytes of one encoded text, list, object or byte string. `None` for any other value.
    #[inline]
    pub fn encoded_payload(encoded: &[u8]) -> Option<&[u8]> {
        match encoded {
            [6 | 7 | 12 | 13, _, _, _, _, payload @ ..] => Some(payload),
            _ => None,
        }
    }

    /// Like [`Value::encode`], but a double stays a double.
    #[inline]
    pub fn encode_typed(&self, out: &mut Vec<u8>) {
        match self {
            Value::Double(double) => {
                out.push(5);
                out.extend_from_slice(&double.to_bits().to_le_bytes());
            }
            other => other.encode(out),
        }
    }

    /// A fast path of [`Value::decode`] for integers, decimals and strings; returns false for other
    /// types. Passing the value straight to `keep` saves a copy, whose loads would stall on the
    /// preceding stores.
    #[inline(always)]
    pub fn decode_usual(input: &mut &'a [u8], mut keep: impl FnMut(Value<'a>)) -> bool {
        let Some((tag, mut rest)) = input.split_first() else {
            return false;
        };
        let kept = match tag {
            3 => take(&mut rest)
                .map(|it| keep(Value::Int(i64::from_le_bytes(it))))
                .ok(),
            4 => take(&mut rest)
                .ok()
                .and_then(|[scale, mantissa @ ..]: [u8; 17]| {
                    let decimal = Decimal::new(i128::from_le_bytes(mantissa), scale.into());
                    decimal.map(|it| keep(Value::Decimal(it)))
                }),
            6 => take_text(&mut rest).map(|it| keep(Value::String(it))).ok(),
            _ => None,
        };
        kept.map(|()| *input = rest).is_some()
    }

    /// The length of the encoded value at the front of `input`. The extra tags of
    /// `physical-plan/events/tuple.rs` have a length prefix like a string's.
    #[inline]
    pub fn encoded_length(input: &[u8]) -> Option<usize> {
        Some(match input.split_first()? {
            (0..=2, _) => 1,
            (3 | 5 | 14, _) => 9,
            (4, _) => 18,
            (_, rest) => 5 + u32::from_le_bytes(*rest.first_chunk()?) as usize,
        })
    }

    /// The encoding of the first value in `input`, if that is a string.
    #[inline]
    pub fn encoded_text(input: &[u8]) -> Option<&[u8]> {
        match input.first()? {
            6 => input.get(..Value::encoded_length(input)?),
            _ => None,
        }
    }

    /// Takes one encoded value off the front of `input`; text borrows from it.
    #[inline]
    pub fn decode(input: &mut &'a [u8]) -> Result<Value<'a>, ValueCodecError> {
        let [tag] = take(input)?;
        Ok(match tag {
            0 => Value::Null,
            1 => Value::Bool(false),
            2 => Value::Bool(true),
            3 => Value::Int(i64::from_le_bytes(take(input)?)),
            4 => {
                let [scale] = take(input)?;
                let mantissa = i128::from_le_bytes(take(input)?);
                let decimal = Decimal::new(mantissa, u32::from(scale))
                    .ok_or(ValueCodecError::Invalid("decimal"))?;
                Value::Decimal(decimal)
            }
            5 => Value::Double(f64::from_bits(u64::from_le_bytes(take(input)?))),
            6 => Value::String(take_text(input)?),
            7 => Value::Bytes(Cow::Borrowed(take_bytes(input)?)),
            12 => Value::List(take_text(input)?),
            13 => Value::Object(take_text(input)?),
            14 => Value::Timestamp(i64::from_le_bytes(take(input)?)),
            unknown => return Err(ValueCodecError::UnknownTag(unknown)),
        })
    }

    /// Appends JSON text. NaN and infinities, which JSON lacks, become strings as in Flink's JSON
    /// format; bytes become base64 text, and a timestamp ISO-8601 text.
    pub fn write_json(&self, out: &mut String) {
        match self {
            Value::Null => out.push_str("null"),
            Value::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
            Value::Int(value) => write_number(*value, 0, out),
            Value::Decimal(value) => match i64::try_from(value.mantissa()) {
                Ok(mantissa) => write_number(mantissa, value.scale(), out),
                // Writing to a String cannot fail.
                Err(_) => _ = write!(out, "{value}"),
            },
            Value::Double(value) if value.is_finite() => {
                _ = write!(out, "{}", if *value == 0.0 { 0.0 } else { *value })
            }
            Value::Double(value) if value.is_nan() => out.push_str("\"NaN\""),
            Value::Double(value) => out.push_str(if *value > 0.0 {
                "\"Infinity\""
            } else {
                "\"-Infinity\""
            }),
            Value::String(value) => write_json_string(value, out),
            Value::Bytes(value) => write_base64(value, out),
            Value::List(json) | Value::Object(json) => out.push_str(json),
            Value::Timestamp(time) => write_json_string(&timestamp_text(*time), out),
        }
    }

    /// The value as JSON text.
    pub fn to_json(&self) -> String {
        let mut out = String::new();
        self.write_json(&mut out);
        out
    }
}

/// Compares with [`Value::total_cmp`]: `Int(1)` equals `Decimal(1.0)`, NULL equals NULL.
impl PartialEq for Value<'_> {
    fn eq(&self, other: &Value<'_>) -> bool {
        self.total_cmp(other) == Ordering::Equal
    }
}

impl Eq for Value<'_> {}

fn write_number(mantissa: i64, scale: u32, out: &mut String) {
    json::spell_number(mantissa, scale, |text| {
        out.push_str(std::str::from_utf8(text).unwrap_or_default());
    });
}

/// Appends `text` as a quoted JSON string.
pub fn write_json_string(text: &str, out: &mut String) {
    out.push('"');
    if json::needs_no_escapes(text.as_bytes()) {
        out.push_str(text);
        return out.push('"');
    }
    let mut clean_from = 0;
    for (at, byte) in text.bytes().enumerate() {
        let escape = match byte {
            b'"' => "\\\"",
            b'\\' => "\\\\",
            b'\n' => "\\n",
            b'\r' => "\\r",
            b'\t' => "\\t",
            0..0x20 => "",
            _ => continue,
        };
        out.push_str(text.get(clean_from..at).unwrap_or_default());
        if escape.is_empty() {
            _ = write!(out, "\\u{byte:04x}");
        } else {
            out.push_str(escape);
        }
        clean_from = at + 1;
    }
    out.push_str(text.get(clean_from..).unwrap_or_default());
    out.push('"');
}

/// The length of what [`write_json_string`] writes.
pub fn json_string_bytes(text: &str) -> usize {
    let escaped = text.bytes().map(|byte| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 2,
        0..0x20 => "\\u0000".len(),
        _ => 1,
    });
    2 + escaped.sum::<usize>()
}

fn write_base64(bytes: &[u8], out: &mut String) {
    out.push('"');
    BASE64_STANDARD.encode_string(bytes, out);
    out.push('"');
}

fn compare_doubles(left: f64, right: f64) -> Ordering {
    left.partial_cmp(&right)
        .unwrap_or_else(|| left.is_nan().cmp(&right.is_nan()))
}

fn compare_number_with_double(number: Decimal, double: f64) -> Ordering {
    if double.is_finite() {
        return compare_with_double(number, double);
    }
    if double == f64::NEG_INFINITY {
        Ordering::Greater
    } else {
        Ordering::Less
    }
}

#[inline]
fn encode_int(value: i64, out: &mut Vec<u8>) {
    out.push(3);
    out.extend_from_slice(&value.to_le_bytes());
}

#[inline]
pub fn without_trailing_zeros(mut mantissa: i64, mut scale: u32) -> (i64, u32) {
    while scale > 0 && mantissa % 10 == 0 {
        (mantissa, scale) = (mantissa / 10, scale - 1);
    }
    (mantissa, scale)
}

/// Appends the canonical encoding of `mantissa / 10^scale`.
#[inline]
pub fn encode_number(mantissa: i64, scale: u32, out: &mut Vec<u8>) {
    let (mantissa, scale) = without_trailing_zeros(mantissa, scale);
    if scale == 0 {
        return encode_int(mantissa, out);
    }
    out.extend_from_slice(&[4, scale as u8]);
    out.extend_from_slice(&i128::from(mantissa).to_le_bytes());
}

fn encode_decimal(decimal: Decimal, out: &mut Vec<u8>) {
    let normalized = decimal.normalized();
    if let Some(value) = normalized.to_i64() {
        return encode_int(value, out);
    }
    out.push(4);
    out.push(normalized.scale() as u8);
    out.extend_from_slice(&normalized.mantissa().to_le_bytes());
}

#[inline]
pub fn encode_text(utf8: &[u8], out: &mut Vec<u8>) {
    encode_bytes(6, utf8, out);
}

#[inline]
fn encode_bytes(tag: u8, bytes: &[u8], out: &mut Vec<u8>) {
    out.push(tag);
    // The length fits a `u32`: values come from records, which Kafka limits to under 2 GiB.
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}

#[inline]
fn take<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], ValueCodecError> {
    let (head, tail) = input
        .split_first_chunk::<N>()
        .ok_or(ValueCodecError::Truncated)?;
    *input = tail;
    Ok(*head)
}

#[inline(always)]
fn take_text<'a>(input: &mut &'a [u8]) -> Result<Cow<'a, str>, ValueCodecError> {
    let text = simdutf8::basic::from_utf8(take_bytes(input)?);
    text.map(Cow::Borrowed)
        .map_err(|_| ValueCodecError::Invalid("string"))
}

#[inline]
fn take_bytes<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], ValueCodecError> {
    let length = u32::from_le_bytes(take(input)?) as usize;
    let (head, tail) = input
        .split_at_checked(length)
        .ok_or(ValueCodecError::Truncated)?;
    *input = tail;
    Ok(head)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encoded(value: &Value<'_>) -> Vec<u8> {
        let mut out = Vec::new();
        value.encode(&mut out);
        out
    }

    fn any_value() -> impl Strategy<Value = Value<'static>> {
        prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::Bool),
            any::<i64>().prop_map(Value::Int),
            (-20i64..20).prop_map(Value::Int),
            (-2000i64..2000, 0u32..4).prop_map(|(mantissa, scale)| Value::Decimal(
                Decimal::new(mantissa.into(), scale).unwrap()
            )),
            any::<f64>().prop_map(Value::Double),
            (-2000i32..2000).prop_map(|eighths| Value::Double(f64::from(eighths) / 8.0)),
            ".{0,4}".prop_map(|text| Value::String(text.into())),
            prop::collection::vec(any::<u8>(), 0..4).prop_map(|bytes| Value::Bytes(bytes.into())),
            (0..3).prop_map(|n| Value::List(format!("[{n}]").into())),
            (0..3).prop_map(|n| Value::Object(format!("{{\"a\":{n}}}").into())),
            (-20i64..20).prop_map(Value::Timestamp),
        ]
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn numbers_are_written_as_decimals_show_themselves(
            mantissa in prop_oneof![any::<i64>(), -200..200i64, Just(0), Just(i64::MIN)],
            scale in 0..=38u32,
        ) {
            let decimal = Decimal::new(mantissa.into(), scale).unwrap();
            prop_assert_eq!(Value::Decimal(decimal).to_json(), decimal.to_string());
            prop_assert_eq!(Value::Int(mantissa).to_json(), mantissa.to_string());
        }

        #[test]
        fn equal_values_and_only_they_have_equal_encodings(left in any_value(), right in any_value()) {
            prop_assert_eq!(left == right, encoded(&left) == encoded(&right));
        }

        #[test]
        fn encodings_round_trip(value in any_value()) {
            let bytes = encoded(&value);
            let mut input = bytes.as_slice();
            prop_assert_eq!(Value::decode(&mut input).unwrap(), value);
            prop_assert!(input.is_empty());
        }

        #[test]
        fn any_bytes_decode_or_fail_cleanly(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let _ = Value::decode(&mut bytes.as_slice());
        }

        #[test]
        fn the_total_order_is_transitive(a in any_value(), b in any_value(), c in any_value()) {
            if a.total_cmp(&b).is_le() && b.total_cmp(&c).is_le() {
                prop_assert!(a.total_cmp(&c).is_le());
            }
            prop_assert_eq!(a.total_cmp(&b), b.total_cmp(&a).reverse());
        }

        #[test]
        fn strings_are_written_as_serde_json_reads_them(text in ".{0,20}") {
            let json = Value::String(text.as_str().into()).to_json();
            prop_assert_eq!(json.len(), json_string_bytes(&text));
            prop_assert_eq!(serde_json::from_str::<String>(&json).unwrap(), text);
        }
    }

    #[test]
    fn one_and_one_point_zero_are_one_group() {
        let int = Value::Int(1);
        for other in [
            Value::Decimal(Decimal::new(100, 2).unwrap()),
            Value::Double(1.0),
        ] {
            assert_eq!(int, other);
            assert_eq!(encoded(&int), encoded(&other));
        }
        assert_eq!(encoded(&Value::Double(-0.0)), encoded(&Value::Int(0)));
        assert_eq!(
            encoded(&Value::Double(f64::NAN)),
            encoded(&Value::Double(-f64::NAN))
        );
    }

    #[test]
    fn values_of_different_types_do_not_compare() {
        assert_eq!(Value::Int(1).compare(&Value::String("1".into())), None);
        assert_eq!(Value::Null.compare(&Value::Int(1)), None);
        assert_eq!(
            Value::Double(f64::NAN).compare(&Value::Int(1)),
            Some(Ordering::Greater)
        );
    }

    #[test]
    fn json_output_is_valid_and_canonical() {
        assert_eq!(
            Value::Decimal(Decimal::new(1200, 2).unwrap()).to_json(),
            "12"
        );
        assert_eq!(Value::Double(f64::INFINITY).to_json(), "\"Infinity\"");
        assert_eq!(
            Value::Bytes(vec![1, 2, 3, 4].into()).to_json(),
            "\"AQIDBA==\""
        );
        assert_eq!(
            Value::String("a\"\u{1}\n".into()).to_json(),
            "\"a\\\"\\u0001\\n\""
        );
    }
}
