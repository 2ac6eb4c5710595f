//! The sum, minimum, maximum and count of one argument in 32 bytes, shared by the functions that
//! need only these.
//!
//! Each accumulator holds numbers of any size and is three times as large, which most rows never
//! need. So combine and merge keep a summary for each argument. It is converted to accumulators
//! when combine emits a row, and when merge computes a result ([`Summary::accumulator`]).

use std::cmp::Ordering;

use streamgauge_common::codec::{CodecError, Reader, put_signed, put_unsigned};
use streamgauge_common::decimal::Decimal;
use streamgauge_common::value::Value;

use super::average::Average;
use super::count::Count;
use super::extreme::{Maximum, Minimum};
use super::sum::Sum;
use super::{Accumulator, AggregateFunction};

/// The sum, minimum and maximum are stored as `n / 10^scale`, at the greatest scale added so far.
#[derive(Debug, Clone, Copy)]
pub struct Summary {
    sum: i64,
    minimum: i64,
    maximum: i64,
    count: u32,
    scale: u32,
}

impl Summary {
    pub const EMPTY: Summary = Summary {
        sum: 0,
        minimum: i64::MAX,
        maximum: i64::MIN,
        count: 0,
        scale: 0,
    };

    /// The summary of a single `number / 10^scale`.
    #[inline]
    pub fn of(number: i64, scale: u32) -> Summary {
        Summary {
            sum: number,
            minimum: number,
            maximum: number,
            count: 1,
            scale,
        }
    }

    /// True if the function can be computed from a summary.
    pub fn serves(function: AggregateFunction) -> bool {
        use AggregateFunction::*;
        matches!(function, Count | Sum | Min | Max | Avg)
    }

    /// Adds one record's value. Returns false, and adds nothing, if it is not an exact number or
    /// does not fit. The caller must then add it to accumulators.
    #[inline]
    #[must_use]
    pub fn add(&mut self, value: &Value<'_>) -> bool {
        let (number, scale) = match value {
            Value::Null => return true,
            Value::Int(number) => (*number, 0),
            Value::Decimal(number) => match i64::try_from(number.mantissa()) {
                Ok(mantissa) => (mantissa, number.scale()),
                Err(_) => return false,
            },
            _ => return false,
        };
        self.add_number(number, scale)
    }

    /// Like [`Summary::add`], for `number / 10^scale`.
    #[inline]
    #[must_use]
    pub fn add_number(&mut self, number: i64, scale: u32) -> bool {
        // Rescale by table lookup: scales often vary a little, so a branch would be mispredicted.
        const FACTORS: &[i64] = &[1, 10, 100, 1_000, 10_000];
        let number = match FACTORS.get(self.scale.wrapping_sub(scale) as usize) {
            Some(factor) => number.checked_mul(*factor),
            None => self.at_common_scale(number, scale),
        };
        let Some(number) = number else { return false };
        let (Some(sum), Some(count)) = (self.sum.checked_add(number), self.count.checked_add(1))
        else {
            return false;
        };
        *self = Summary {
            sum,
            minimum: self.minimum.min(number),
            maximum: self.maximum.max(number),
            count,
            scale: self.scale,
        };
        true
    }

    /// Rescales the number and the summary to the greater of their scales, and returns the number.
    /// `None`, with the summary unchanged, if either would overflow.
    fn at_common_scale(&mut self, number: i64, scale: u32) -> Option<i64> {
        let factor = 10i64.checked_pow(scale.abs_diff(self.scale))?;
        if scale < self.scale {
            return number.checked_mul(factor);
        }
        if self.count > 0 {
            *self = self.at_scale(scale)?;
        }
        self.scale = scale;
        Some(number)
    }

    /// Decodes a function's accumulator into the summary. If several functions share the summary,
    /// call this for each, with accumulators of the same values. Returns false if the accumulator
    /// does not fit, which leaves the summary invalid.
    #[inline(always)]
    pub fn read(
        &mut self,
        function: AggregateFunction,
        reader: &mut Reader<'_>,
    ) -> Result<bool, CodecError> {
        function.read_code(reader)?;
        if matches!(function, AggregateFunction::Sum)
            && self.count == 0
            && let Some((sum, scale)) = Sum::decode_small(reader)
        {
            *self = Summary {
                sum,
                minimum: 0,
                maximum: 0,
                count: 1,
                scale,
            };
            return Ok(true);
        }
        self.read_any(function, reader)
    }

    fn read_any(
        &mut self,
        function: AggregateFunction,
        reader: &mut Reader<'_>,
    ) -> Result<bool, CodecError> {
        let of_value = |value: Value<'_>| match value {
            Value::Null => Some((0, None)),
            Value::Int(number) => Some((1, Some((number.into(), 0)))),
            Value::Decimal(number) => Some((1, Some((number.mantissa(), number.scale())))),
            _ => None,
        };
        let of_sum = |count, sum: &Sum| match count {
            0 => Some((0, None)),
            _ => sum.exact().map(|exact| (count, Some(exact))),
        };
        let read = match function {
            AggregateFunction::Count => Some((Count::decode(reader)?.count(), None)),
            AggregateFunction::Min => of_value(Minimum::decode(reader)?.result()),
            AggregateFunction::Max => of_value(Maximum::decode(reader)?.result()),
            AggregateFunction::Avg => {
                let average = Average::decode(reader)?;
                of_sum(average.count(), average.sum())
            }
            _ => {
                let sum = Sum::decode(reader)?;
                of_sum(u64::from(!sum.is_empty()), &sum)
            }
        };
        let included = read.and_then(|(count, number)| self.include(function, count, number));
        Ok(included.is_some())
    }

    /// Stores one function's count and its sum, minimum or maximum. `None` if they do not fit.
    #[inline]
    fn include(
        &mut self,
        function: AggregateFunction,
        count: u64,
        number: Option<(i128, u32)>,
    ) -> Option<()> {
        if count == 0 {
            return Some(());
        }
        if self.count == 0 {
            // Start at 0, so that a field that no function sets cannot overflow on rescaling.
            (self.minimum, self.maximum) = (0, 0);
        }
        self.count = self.count.max(u32::try_from(count).ok()?);
        let Some((mantissa, scale)) = number else {
            return Some(());
        };
        let number = i64::try_from(mantissa).ok()?;
        let number = match scale == self.scale {
            true => number,
            false => self.at_common_scale(number, scale)?,
        };
        match function {
            AggregateFunction::Min => self.minimum = number,
            AggregateFunction::Max => self.maximum = number,
            _ => self.sum = number,
        }
        Some(())
    }

    /// Adds the values of another summary. Returns false, and adds nothing, if the result does not
    /// fit.
    #[inline]
    #[must_use]
    pub fn merge(&mut self, other: &Summary) -> bool {
        if other.count == 0 {
            return true;
        }
        if self.count == 0 {
            *self = *other;
            return true;
        }
        match self.sum_with(other) {
            Some(sum) => {
                *self = sum;
                true
            }
            None => false,
        }
    }

    #[inline]
    fn sum_with(&self, other: &Summary) -> Option<Summary> {
        let (left, right) = match self.scale.cmp(&other.scale) {
            Ordering::Equal => (*self, *other),
            Ordering::Less => (self.at_scale(other.scale)?, *other),
            Ordering::Greater => (*self, other.at_scale(self.scale)?),
        };
        Some(Summary {
            sum: left.sum.checked_add(right.sum)?,
            minimum: left.minimum.min(right.minimum),
            maximum: left.maximum.max(right.maximum),
            count: left.count.checked_add(right.count)?,
            scale: left.scale,
        })
    }

    /// The same numbers at a greater scale, if they fit.
    fn at_scale(&self, scale: u32) -> Option<Summary> {
        let factor = 10i64.checked_pow(scale.checked_sub(self.scale)?)?;
        Some(Summary {
            sum: self.sum.checked_mul(factor)?,
            minimum: self.minimum.checked_mul(factor)?,
            maximum: self.maximum.checked_mul(factor)?,
            count: self.count,
            scale,
        })
    }

    /// Writes `count unsigned`. If there are values, `scale unsigned | sum, minimum, maximum signed`
    /// follow.
    #[inline(always)]
    pub fn pack(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.count.into());
        if self.count > 0 {
            put_unsigned(out, self.scale.into());
            put_signed(out, self.sum);
            put_signed(out, self.minimum);
            put_signed(out, self.maximum);
        }
    }

    /// Reads what [`Summary::pack`] wrote.
    #[inline(always)]
    pub fn unpack(reader: &mut Reader<'_>) -> Result<Summary, CodecError> {
        let count = reader.unsigned32()?;
        if count == 0 {
            return Ok(Summary::EMPTY);
        }
        Ok(Summary {
            count,
            scale: reader.unsigned32()?,
            sum: reader.signed()?,
            minimum: reader.signed()?,
            maximum: reader.signed()?,
        })
    }

    /// Writes the encoding of [`Summary::accumulator`]. `sum` and `avg` avoid constructing it.
    #[inline]
    pub fn encode(&self, function: AggregateFunction, out: &mut Vec<u8>) {
        let is_mean = matches!(function, AggregateFunction::Avg);
        if self.count == 0 || !is_mean && !matches!(function, AggregateFunction::Sum) {
            return self.accumulator(function).encode(out);
        }
        out.push(function.code());
        if is_mean {
            put_unsigned(out, self.count.into());
        }
        Sum::encode_small(self.sum, self.scale, out);
    }

    /// The state that an accumulator of this function would have after the same values.
    pub fn accumulator(&self, function: AggregateFunction) -> Accumulator {
        if self.count == 0 {
            return Accumulator::new(function);
        }
        let number = |mantissa: i64| {
            // The scale came from a valid decimal, so this cannot fail.
            Decimal::new(mantissa.into(), self.scale).unwrap_or(Decimal::ZERO)
        };
        let value = |mantissa| Value::from_decimal(number(mantissa).normalized());
        let count = self.count.into();
        match function {
            AggregateFunction::Count => Accumulator::Count(Count::of(count)),
            AggregateFunction::Sum => Accumulator::Sum(Sum::of(number(self.sum))),
            AggregateFunction::Avg => {
                Accumulator::Avg(Average::of(Sum::of(number(self.sum)), count))
            }
            AggregateFunction::Min => Accumulator::Min(Minimum::of(value(self.minimum))),
            _ => Accumulator::Max(Maximum::of(value(self.maximum))),
        }
    }
}
