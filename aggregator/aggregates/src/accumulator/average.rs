//! `avg(x)`: the exact sum, divided once at the end.
//!
//! Over integers and decimals the quotient is a decimal, rounded half away from zero to at least 16
//! fraction digits (as PostgreSQL's `numeric`). If any value is a double, the result is the double
//! nearest to the exact mean. Encoding: the count, unsigned, then the sum.

use streamgauge_common::codec::{CodecError, Reader, put_unsigned};
use streamgauge_common::value::Value;

use super::sum::Sum;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Average {
    sum: Sum,
    count: u64,
}

impl Average {
    pub fn of(sum: Sum, count: u64) -> Average {
        Average { sum, count }
    }

    pub fn sum(&self) -> &Sum {
        &self.sum
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    #[inline]
    pub fn add(&mut self, value: &Value<'_>) {
        self.count += u64::from(self.sum.add(value));
    }

    pub fn merge(&mut self, other: &Average) {
        self.sum.merge(&other.sum);
        self.count = self.count.saturating_add(other.count);
    }

    pub fn result(&self) -> Value<'static> {
        match self.count {
            0 => Value::Null,
            count => self.sum.divided_by(count),
        }
    }

    pub fn heap_bytes(&self) -> usize {
        self.sum.heap_bytes()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.count);
        self.sum.encode(out);
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Average, CodecError> {
        Ok(Average {
            count: reader.unsigned()?,
            sum: Sum::decode(reader)?,
        })
    }
}
