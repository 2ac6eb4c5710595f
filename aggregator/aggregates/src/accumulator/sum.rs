//! `sum(x)`: exact over integers and decimals. If any value is a double, the result is the double
//! nearest to the exact sum of all values. NaN and the infinities act as in IEEE 754, in any order.
//!
//! Encoding: flags u8 (1 there was a value, 2 a double, 4 NaN, 8 infinity, 16 minus infinity), then
//! the exact sum.

use num_bigint::BigInt;
use streamgauge_common::codec::{CodecError, Reader, put_signed, put_unsigned};
use streamgauge_common::decimal::Decimal;
use streamgauge_common::value::{Value, read_number};

use super::exact::ExactSum;

const SEEN: u8 = 1;
const DOUBLE: u8 = 2;
const NAN: u8 = 4;
const INFINITY: u8 = 8;
const MINUS_INFINITY: u8 = 16;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sum {
    total: ExactSum,
    flags: u8,
}

impl Sum {
    /// A non-empty sum with the given total.
    pub fn of(total: Decimal) -> Sum {
        Sum {
            total: total.into(),
            flags: SEEN,
        }
    }

    /// The sum's mantissa and scale. `None` if it exceeds 128 bits, is empty, or includes a double.
    pub fn exact(&self) -> Option<(i128, u32)> {
        self.total.to_small().filter(|_| self.flags == SEEN)
    }

    pub fn is_empty(&self) -> bool {
        self.flags == 0
    }

    /// Adds a number or a numeric string. Returns false, and adds nothing, for other values.
    #[inline]
    pub fn add(&mut self, value: &Value<'_>) -> bool {
        match value {
            Value::Int(value) => self.total.add_integer(*value),
            Value::Decimal(value) => self.total.add_decimal(value.mantissa(), value.scale()),
            Value::Double(value) => self.add_double(*value),
            Value::String(text) => return self.add_text(text),
            _ => return false,
        }
        self.flags |= SEEN;
        true
    }

    #[inline(never)]
    fn add_text(&mut self, text: &str) -> bool {
        read_number(text).is_some_and(|number| self.add(&number))
    }

    fn add_double(&mut self, value: f64) {
        self.flags |= DOUBLE;
        if value.is_nan() {
            self.flags |= NAN;
        } else if value == f64::INFINITY {
            self.flags |= INFINITY;
        } else if value == f64::NEG_INFINITY {
            self.flags |= MINUS_INFINITY;
        } else {
            self.total.add_double(value);
        }
    }

    pub fn merge(&mut self, other: &Sum) {
        self.total.merge(&other.total);
        self.flags |= other.flags;
    }

    /// The sum. If it has more than 38 digits before the point, which no decimal holds, it is given
    /// as the nearest double.
    pub fn result(&self) -> Value<'static> {
        if self.flags & SEEN == 0 {
            return Value::Null;
        }
        if self.flags & DOUBLE != 0 {
            return Value::Double(self.not_finite().unwrap_or_else(|| self.total.to_double()));
        }
        if let Some((mantissa, scale)) = self.total.to_small()
            && let Some(decimal) = Decimal::new(mantissa, scale)
        {
            return Value::from_decimal(decimal);
        }
        let (mantissa, scale) = self.total.to_big();
        match Decimal::from_bigint(&mantissa, scale) {
            Some(decimal) => Value::from_decimal(decimal),
            None => Value::Double(self.total.to_double()),
        }
    }

    /// The mean over `count` values, for [`super::average::Average`].
    pub fn divided_by(&self, count: u64) -> Value<'static> {
        if self.flags & DOUBLE != 0 {
            return Value::Double(
                self.not_finite()
                    .unwrap_or_else(|| self.total.divided_by(count)),
            );
        }
        if let Some((mantissa, scale)) = self.total.to_small()
            && let Some(decimal) = Decimal::small_quotient(mantissa, scale, count.into(), 0)
        {
            return Value::from_decimal(decimal);
        }
        let (mantissa, scale) = self.total.to_big();
        match Decimal::quotient(&mantissa, scale, &BigInt::from(count), 0) {
            Some(decimal) => Value::from_decimal(decimal.normalized()),
            None => Value::Double(self.total.divided_by(count)),
        }
    }

    fn not_finite(&self) -> Option<f64> {
        let both = INFINITY | MINUS_INFINITY;
        if self.flags & NAN != 0 || self.flags & both == both {
            Some(f64::NAN)
        } else if self.flags & INFINITY != 0 {
            Some(f64::INFINITY)
        } else if self.flags & MINUS_INFINITY != 0 {
            Some(f64::NEG_INFINITY)
        } else {
            None
        }
    }

    pub fn heap_bytes(&self) -> usize {
        self.total.heap_bytes()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.flags);
        self.total.encode(out);
    }

    /// Writes the encoding of [`Sum::of`] `mantissa / 10^scale` without constructing the sum.
    #[inline]
    pub(super) fn encode_small(mantissa: i64, scale: u32, out: &mut Vec<u8>) {
        out.push(SEEN);
        put_unsigned(out, u64::from(scale) * 2);
        put_signed(out, mantissa);
    }

    /// Reads what [`Sum::encode_small`] wrote. For any other sum, returns `None` and consumes
    /// nothing.
    #[inline(always)]
    pub(super) fn decode_small(reader: &mut Reader<'_>) -> Option<(i64, u32)> {
        let mut rest = reader.clone();
        let &[SEEN, head @ ..=36] = rest.exact(2).ok()? else {
            return None;
        };
        let mantissa = rest.signed().ok().filter(|_| head % 2 == 0)?;
        *reader = rest;
        Some((mantissa, u32::from(head / 2)))
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Sum, CodecError> {
        Ok(Sum {
            flags: reader.byte()?,
            total: ExactSum::decode(reader)?,
        })
    }
}
