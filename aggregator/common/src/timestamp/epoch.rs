//! Reads a number as an epoch time, and infers its unit from its magnitude.

use super::Unit;
use super::reading::{UNITS, plausible, whole_ms};
use crate::decimal::Decimal;
use crate::value::{Value, read_number};

const NANOS_PER_MS: i64 = 1_000_000;

/// An epoch time in the years 1980 to 2199. A number falls in that range in at most one unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Epoch {
    pub milliseconds: i64,
    /// The additional nanoseconds within the millisecond.
    pub nanos: u32,
    pub unit: Unit,
}

impl Epoch {
    /// Reads a number, or a numeric text, as an epoch time.
    pub fn of(value: &Value<'_>) -> Option<Epoch> {
        match value {
            Value::Int(whole) => Epoch::of_whole(*whole),
            Value::Decimal(number) => Epoch::of_decimal(*number),
            // Use the decimal digits that the double has in JSON, as event times do.
            Value::Double(number) => Epoch::of_decimal(Decimal::parse(&number.to_string()).ok()?),
            // Skip ISO dates cheaply: their fifth byte is a hyphen.
            Value::String(text) if text.as_bytes().get(4).is_some_and(u8::is_ascii_digit) => {
                Epoch::of(&read_number(text)?)
            }
            _ => None,
        }
    }

    fn of_whole(number: i64) -> Option<Epoch> {
        UNITS.into_iter().find_map(|unit| {
            let milliseconds = plausible(whole_ms(number, unit))?;
            Some(Epoch {
                milliseconds,
                nanos: (number % NANOS_PER_MS * nanos_in(unit) % NANOS_PER_MS) as u32,
                unit,
            })
        })
    }

    fn of_decimal(number: Decimal) -> Option<Epoch> {
        let whole = Epoch::of_whole(number.floor().to_i64()?)?;
        let fraction = number.checked_sub(number.floor())?.truncate(9);
        let nanos = fraction.checked_mul(nanos_in(whole.unit).into())?;
        let nanos = nanos.floor().to_i64()? + i64::from(whole.nanos);
        Some(Epoch {
            milliseconds: whole.milliseconds + nanos / NANOS_PER_MS,
            nanos: (nanos % NANOS_PER_MS) as u32,
            unit: whole.unit,
        })
    }

    /// The digits of the second's fraction from the fourth on, without trailing zeros.
    pub fn below_millisecond(self) -> String {
        match self.nanos {
            0 => String::new(),
            nanos => format!("{nanos:06}").trim_end_matches('0').to_owned(),
        }
    }
}

fn nanos_in(unit: Unit) -> i64 {
    match unit {
        Unit::S => 1_000_000_000,
        Unit::Ms => NANOS_PER_MS,
        Unit::Us => 1_000,
        Unit::Ns => 1,
    }
}

impl Value<'_> {
    /// A timestamp or an epoch time as epoch milliseconds and additional nanoseconds.
    #[inline]
    pub fn exact_time(&self) -> Option<(i64, u32)> {
        self.exact_instant()
            .or_else(|| Epoch::of(self).map(|it| (it.milliseconds, it.nanos)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::timestamp::TimeReading;

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn a_number_is_read_as_a_time_field_reads_it(
            mantissa in (any::<i64>(), 0..40_u32).prop_map(|(bits, shift)| bits >> shift),
            scale in 1..=9_u32,
        ) {
            let number = Value::Decimal(Decimal::new(i128::from(mantissa), scale).unwrap());
            let expected = TimeReading::default().read(&number, -1).ok();
            for value in [Value::String(number.to_json().into()), number] {
                prop_assert_eq!(Epoch::of(&value).map(|it| it.milliseconds), expected);
            }
        }
    }
}
