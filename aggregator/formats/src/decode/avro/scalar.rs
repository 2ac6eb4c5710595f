//! Avro's primitive and logical types, and the blocks of its arrays and maps.

use std::borrow::Cow;
use std::fmt::Write;

use streamgauge_common::value::Value;

use crate::decode::Field;
use crate::decode::binary::{
    Input, date, decimal, owned_text, text, time_of_day, timestamp, widened,
};
use crate::schema::avro::{Logical, Schema, TimeUnit, Type, TypeId};

#[derive(Clone, Copy, Debug, PartialEq)]
#[repr(u8)]
pub enum Scalar {
    Null,
    Boolean,
    Long,
    Float,
    Double,
    String,
    /// `size` is the length of an Avro `fixed`, and `None` for length-prefixed `bytes`.
    Bytes {
        size: Option<usize>,
    },
    Decimal {
        size: Option<usize>,
        scale: u32,
    },
    BigDecimal,
    VariableScaleDecimal,
    Uuid,
    Date,
    Time(TimeUnit),
    Timestamp(TimeUnit),
    LocalTimestamp(TimeUnit),
}

impl Scalar {
    /// The scalar for type `id`; `None` for records, enums, arrays, maps and unions.
    pub fn of(schema: &Schema, id: TypeId) -> Option<Scalar> {
        let size = match schema.get(id) {
            Type::Fixed { size, .. } => Some(*size),
            _ => None,
        };
        Some(match (schema.get(id), schema.logical(id)) {
            (_, Some(Logical::Decimal { scale, .. })) => Scalar::Decimal { size, scale },
            (_, Some(Logical::BigDecimal)) => Scalar::BigDecimal,
            (_, Some(Logical::Date)) => Scalar::Date,
            (_, Some(Logical::Time(unit))) => Scalar::Time(unit),
            (_, Some(Logical::Timestamp(unit))) => Scalar::Timestamp(unit),
            (_, Some(Logical::LocalTimestamp(unit))) => Scalar::LocalTimestamp(unit),
            (_, Some(Logical::VariableScaleDecimal)) => Scalar::VariableScaleDecimal,
            (Type::Fixed { .. }, Some(Logical::Uuid)) => Scalar::Uuid,
            (Type::Null, _) => Scalar::Null,
            (Type::Boolean, _) => Scalar::Boolean,
            (Type::Int | Type::Long, _) => Scalar::Long,
            (Type::Float, _) => Scalar::Float,
            (Type::Double, _) => Scalar::Double,
            (Type::String, _) => Scalar::String,
            (Type::Bytes | Type::Fixed { .. }, _) => Scalar::Bytes { size },
            _ => return None,
        })
    }

    #[inline(always)]
    pub fn read<'a>(&self, input: &mut Input<'a>) -> Option<Field<'a>> {
        Some(match *self {
            Scalar::Null => Field::Value(Value::Null),
            Scalar::Boolean => Field::Value(Value::Bool(input.array()? != [0])),
            Scalar::Long => Field::Value(Value::Int(input.signed()?)),
            Scalar::Float => {
                Field::Value(Value::Double(widened(f32::from_le_bytes(input.array()?))))
            }
            Scalar::Double => Field::Value(Value::Double(f64::from_le_bytes(input.array()?))),
            Scalar::String => text(bytes(input, None)?)?,
            Scalar::Bytes { size } => {
                Field::Value(Value::Bytes(Cow::Borrowed(bytes(input, size)?)))
            }
            Scalar::Decimal { size, scale } => decimal(bytes(input, size)?, scale.into()),
            Scalar::BigDecimal => {
                let mut inner = Input(bytes(input, None)?);
                decimal(bytes(&mut inner, None)?, inner.signed()?)
            }
            Scalar::VariableScaleDecimal => {
                let scale = input.signed()?;
                decimal(bytes(input, None)?, scale)
            }
            Scalar::Uuid => uuid(input.array()?),
            Scalar::Date => date(input.signed()?),
            Scalar::Time(unit) => time_of_day(input.signed()?, per_ms(unit)),
            Scalar::Timestamp(unit) => timestamp(input.signed()?, per_ms(unit), true),
            Scalar::LocalTimestamp(unit) => timestamp(input.signed()?, per_ms(unit), false),
        })
    }
}

/// Reads a non-negative zigzag varint, with a fast path for the usual single byte.
#[inline(always)]
pub fn count(input: &mut Input<'_>) -> Option<usize> {
    if let [first, rest @ ..] = input.0
        && first & 0x81 == 0
    {
        input.0 = rest;
        return Some(usize::from(first >> 1));
    }
    let count;
    (count, *input) = long_count(*input)?;
    Some(count)
}

#[cold]
#[inline(never)]
fn long_count(mut input: Input<'_>) -> Option<(usize, Input<'_>)> {
    Some((input.signed()?.try_into().ok()?, input))
}

/// Reads `size` bytes, or length-prefixed bytes if `size` is `None`.
#[inline(always)]
pub fn bytes<'a>(input: &mut Input<'a>, size: Option<usize>) -> Option<&'a [u8]> {
    let size = match size {
        Some(size) => size,
        None => count(input)?,
    };
    input.take(size)
}

/// Reads the index of a union branch or an enum symbol, and returns that item of `choices`.
#[inline(always)]
pub fn choose<'c, T>(input: &mut Input<'_>, choices: &'c [T]) -> Option<&'c T> {
    choices.get(count(input)?)
}

/// Tracks how many items remain in the current block of an array or a map.
#[derive(Default)]
pub struct Blocks {
    left: u64,
}

impl Blocks {
    pub fn has_next(&mut self, input: &mut Input<'_>) -> Option<bool> {
        if self.left == 0 {
            let count = input.signed()?;
            if count < 0 {
                // A negative count is followed by the block's size in bytes. Skip it.
                input.signed()?;
            }
            self.left = count.unsigned_abs();
        }
        let has_next = self.left > 0;
        self.left -= u64::from(has_next);
        Some(has_next)
    }
}

/// Bounds the work of decoding one value. Nulls and empty records take no bytes, so a few bytes
/// could encode any number of them.
pub(super) struct Budget(usize);

impl Budget {
    pub fn of(payload: &[u8]) -> Budget {
        Budget(payload.len().saturating_mul(16).saturating_add(4096))
    }

    #[inline]
    pub fn spend(&mut self) -> Option<()> {
        self.0 = self.0.checked_sub(1)?;
        Some(())
    }
}

#[inline]
pub fn milliseconds(count: i64, unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Millis => count,
        TimeUnit::Micros => count.div_euclid(1000),
        TimeUnit::Nanos => count.div_euclid(1_000_000),
    }
}

fn per_ms(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Millis => 1,
        TimeUnit::Micros => 1000,
        TimeUnit::Nanos => 1_000_000,
    }
}

fn uuid(bytes: [u8; 16]) -> Field<'static> {
    let mut text = String::with_capacity(36);
    for (at, byte) in bytes.iter().enumerate() {
        let dash = if matches!(at, 4 | 6 | 8 | 10) {
            "-"
        } else {
            ""
        };
        _ = write!(text, "{dash}{byte:02x}");
    }
    owned_text(text)
}
