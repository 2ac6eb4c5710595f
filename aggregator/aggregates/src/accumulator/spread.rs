//! `var_pop(x)`, `var_samp(x)`, `stddev_pop(x)` and `stddev_samp(x)`, from the exact sums of the
//! values and of their squares. So the result depends neither on the order of the records nor on
//! how far the values lie from zero.
//!
//! Over integers and decimals the result is a decimal, rounded half away from zero to at least 16
//! fraction digits, as for `avg`. If any value is a double, the result is the double nearest to the
//! exact one. If any value is NaN or infinite, the result is NaN. Over a single value, `var_samp`
//! and `stddev_samp` are NULL.
//!
//! Encoding: the count, unsigned, flags u8 (1 a double, 2 NaN or infinite), the exact sum of the
//! values, the exact sum of their squares.

use num_bigint::{BigInt, BigUint};
use streamgauge_common::codec::{CodecError, Reader, put_unsigned};
use streamgauge_common::decimal::Decimal;
use streamgauge_common::value::Value;

use super::AggregateFunction;
use super::exact::{ExactSum, nearest_double, nearest_double_of_root};

const DOUBLE: u8 = 1;
const NOT_FINITE: u8 = 2;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spread {
    function: AggregateFunction,
    count: u64,
    flags: u8,
    sum: ExactSum,
    squares: ExactSum,
}

impl Spread {
    pub fn new(function: AggregateFunction) -> Spread {
        Spread {
            function,
            count: 0,
            flags: 0,
            sum: ExactSum::ZERO,
            squares: ExactSum::ZERO,
        }
    }

    pub fn function(&self) -> AggregateFunction {
        self.function
    }

    /// Adds a number or a numeric string. Other values are ignored.
    pub fn add(&mut self, value: &Value<'_>) {
        let exact = match value {
            Value::Double(value) => {
                self.flags |= DOUBLE;
                if value.is_finite() {
                    ExactSum::from_double(*value)
                } else {
                    self.flags |= NOT_FINITE;
                    ExactSum::ZERO
                }
            }
            Value::String(_) => return self.add(&value.to_number().unwrap_or(Value::Null)),
            other => match other.as_decimal() {
                Some(decimal) => ExactSum::from(decimal),
                None => return,
            },
        };
        self.count += 1;
        self.squares.merge(&exact.squared());
        self.sum.merge(&exact);
    }

    pub fn merge(&mut self, other: &Spread) {
        self.count = self.count.saturating_add(other.count);
        self.flags |= other.flags;
        self.sum.merge(&other.sum);
        self.squares.merge(&other.squares);
    }

    pub fn result(&self) -> Value<'static> {
        use AggregateFunction::{StddevPop, StddevSamp, VarSamp};
        let is_sample = matches!(self.function, VarSamp | StddevSamp);
        let is_root = matches!(self.function, StddevPop | StddevSamp);
        let divisor = self.count.saturating_sub(u64::from(is_sample));
        if divisor == 0 {
            return Value::Null;
        }
        if self.flags & NOT_FINITE != 0 {
            return Value::Double(f64::NAN);
        }
        // The variance is (n * sum of squares - square of the sum) / (n * divisor).
        let (sum, sum_scale) = self.sum.to_big();
        let (squares, squares_scale) = self.squares.to_big();
        let scale = squares_scale.max(2 * sum_scale);
        let ten_to = |exponent: u32| BigInt::from(10u8).pow(exponent);
        let dividend = squares * self.count * ten_to(scale - squares_scale)
            - &sum * &sum * ten_to(scale - 2 * sum_scale);
        let divisor = BigInt::from(self.count) * divisor;
        let as_double = || {
            let denominator = divisor.magnitude() * BigUint::from(10u8).pow(scale);
            Value::Double(if is_root {
                nearest_double_of_root(dividend.magnitude(), &denominator)
            } else {
                nearest_double(dividend.magnitude(), &denominator)
            })
        };
        if self.flags & DOUBLE != 0 {
            return as_double();
        }
        let decimal = if is_root {
            Decimal::root_of_quotient(&dividend, scale, &divisor)
        } else {
            Decimal::quotient(&dividend, scale, &divisor, 0)
        };
        // Fall back to a double only if the result has more than 38 digits before the point.
        decimal.map_or_else(as_double, |decimal| {
            Value::from_decimal(decimal.normalized())
        })
    }

    pub fn heap_bytes(&self) -> usize {
        size_of::<Spread>() + self.sum.heap_bytes() + self.squares.heap_bytes()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.count);
        out.push(self.flags);
        self.sum.encode(out);
        self.squares.encode(out);
    }

    pub fn decode(
        function: AggregateFunction,
        reader: &mut Reader<'_>,
    ) -> Result<Spread, CodecError> {
        Ok(Spread {
            function,
            count: reader.unsigned()?,
            flags: reader.byte()?,
            sum: ExactSum::decode(reader)?,
            squares: ExactSum::decode(reader)?,
        })
    }
}
