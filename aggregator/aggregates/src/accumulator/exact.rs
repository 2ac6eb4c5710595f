//! Sums without rounding errors: an integer of any size times a power of ten.
//!
//! Integers and decimals are added as they are written, and a double as its exact decimal expansion
//! (every finite double has one). So the total depends neither on the order of the additions nor on
//! how they were split up. The common case is one checked addition of 128-bit integers; past 128
//! bits the mantissa becomes a big integer. Scales are bounded by [`SCALE_MAX`], and so is memory.
//!
//! A sum of only doubles stays a binary fraction, so that an addition is a shift and needs no
//! powers of five. It is expanded to decimal when it is encoded or added to a decimal.

use num_bigint::{BigInt, BigUint, Sign};
use streamgauge_common::codec::{CodecError, Reader, put_bytes, put_unsigned, put_wide};
use streamgauge_common::decimal::Decimal;

/// The most digits after the decimal point: the smallest double has 1074, and its square 2148.
pub const SCALE_MAX: u32 = 2200;

/// An exact sum, with the value `mantissa / 10^scale`.
#[derive(Debug, Clone, Eq)]
pub struct ExactSum {
    scale: u32,
    mantissa: Mantissa,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Mantissa {
    Small(i128),
    /// Only for values that do not fit [`Mantissa::Small`], so that equal sums have equal bytes.
    Big(Box<BigInt>),
    /// A binary fraction: the sum is this value over `2^scale`, and the mantissa is it times
    /// `5^scale`.
    Binary(i128),
    BigBinary(Box<BigInt>),
}

impl PartialEq for ExactSum {
    fn eq(&self, other: &ExactSum) -> bool {
        self.to_big() == other.to_big()
    }
}

impl Default for ExactSum {
    fn default() -> Self {
        ExactSum::ZERO
    }
}

impl ExactSum {
    pub const ZERO: ExactSum = ExactSum {
        scale: 0,
        mantissa: Mantissa::Small(0),
    };

    #[inline]
    pub fn add_integer(&mut self, value: i64) {
        self.add_decimal(i128::from(value), 0);
    }

    /// Adds `mantissa / 10^scale`; `scale` is at most [`SCALE_MAX`].
    #[inline]
    pub fn add_decimal(&mut self, mantissa: i128, scale: u32) {
        if scale == self.scale
            && let Mantissa::Small(total) = &mut self.mantissa
            && let Some(sum) = total.checked_add(mantissa)
        {
            *total = sum;
            return;
        }
        self.add_slowly(&ExactSum {
            scale,
            mantissa: Mantissa::Small(mantissa),
        });
    }

    /// Adds a finite double exactly. The caller must keep track of infinities and NaN itself.
    #[inline]
    pub fn add_double(&mut self, value: f64) {
        match odd_and_exponent(value) {
            (odd, exponent @ ..=0) => self.add_binary(odd.into(), exponent.unsigned_abs()),
            _ => self.merge(&ExactSum::from_double(value)),
        }
    }

    /// Adds `numerator / 2^scale`.
    #[inline]
    fn add_binary(&mut self, numerator: i128, scale: u32) {
        if let Mantissa::Binary(total) = &mut self.mantissa
            && let Some(shift) = self.scale.checked_sub(scale)
            && let Some(sum) = shifted(numerator, shift).and_then(|more| total.checked_add(more))
        {
            *total = sum;
            return;
        }
        self.add_binary_slowly(numerator, scale);
    }

    #[inline(never)]
    fn add_binary_slowly(&mut self, numerator: i128, scale: u32) {
        let common = self.scale.max(scale);
        let (own_shift, shift) = (common - self.scale, common - scale);
        match (&mut self.mantissa, self.scale) {
            (&mut Mantissa::Binary(total), _) | (&mut Mantissa::Small(total), 0) => {
                let both = shifted(total, own_shift).zip(shifted(numerator, shift));
                self.mantissa = match both.and_then(|(total, more)| total.checked_add(more)) {
                    Some(sum) => Mantissa::Binary(sum),
                    None => {
                        let total = BigInt::from(total) << own_shift;
                        Mantissa::BigBinary(Box::new(total + (BigInt::from(numerator) << shift)))
                    }
                };
            }
            (Mantissa::BigBinary(total), _) => {
                if own_shift > 0 {
                    **total <<= own_shift;
                }
                match shifted(numerator, shift) {
                    Some(more) => **total += more,
                    None => **total += BigInt::from(numerator) << shift,
                }
            }
            _ => self.add_slowly(&ExactSum {
                scale,
                mantissa: Mantissa::Binary(numerator),
            }),
        }
        self.scale = common;
    }

    /// The exact value of a finite double.
    pub fn from_double(value: f64) -> ExactSum {
        let (odd, exponent) = odd_and_exponent(value);
        let (shift, scale) = (
            exponent.max(0).unsigned_abs(),
            exponent.min(0).unsigned_abs(),
        );
        match shifted(odd.into(), shift) {
            Some(numerator) => ExactSum {
                scale,
                mantissa: Mantissa::Binary(numerator),
            },
            None => ExactSum::from_big(BigInt::from(odd) << shift, 0),
        }
    }

    /// The exact square of a single value (a sum of doubles could exceed [`SCALE_MAX`]).
    pub fn squared(&self) -> ExactSum {
        let scale = 2 * self.scale;
        if let Mantissa::Small(mantissa) = self.mantissa
            && let Some(square) = mantissa.checked_mul(mantissa)
        {
            return ExactSum {
                scale,
                mantissa: Mantissa::Small(square),
            };
        }
        if let Mantissa::Binary(numerator) = self.mantissa
            && let Some(square) = numerator.checked_mul(numerator)
        {
            return ExactSum {
                scale,
                mantissa: Mantissa::Binary(square),
            };
        }
        let mantissa = self.big();
        ExactSum::from_big(&mantissa * &mantissa, scale)
    }

    pub fn merge(&mut self, other: &ExactSum) {
        match other.mantissa {
            Mantissa::Small(mantissa) => self.add_decimal(mantissa, other.scale),
            Mantissa::Binary(numerator) => self.add_binary(numerator, other.scale),
            _ if self.scale == 0 && self.mantissa == Mantissa::Small(0) => *self = other.clone(),
            _ => self.add_slowly(other),
        }
    }

    #[cold]
    fn add_slowly(&mut self, other: &ExactSum) {
        let scale = self.scale.max(other.scale);
        if let (Some(left), Some(right)) = (self.small_at(scale), other.small_at(scale))
            && let Some(sum) = left.checked_add(right)
        {
            *self = ExactSum {
                scale,
                mantissa: Mantissa::Small(sum),
            };
            return;
        }
        *self = ExactSum::from_big(self.big_at(scale) + other.big_at(scale), scale);
    }

    fn from_big(mantissa: BigInt, scale: u32) -> ExactSum {
        let mantissa = match i128::try_from(&mantissa) {
            Ok(small) => Mantissa::Small(small),
            Err(_) => Mantissa::Big(Box::new(mantissa)),
        };
        ExactSum { scale, mantissa }
    }

    fn small_at(&self, scale: u32) -> Option<i128> {
        match self.mantissa {
            Mantissa::Small(0) => Some(0),
            Mantissa::Small(mantissa) => {
                mantissa.checked_mul(10i128.checked_pow(scale - self.scale)?)
            }
            _ => None,
        }
    }

    fn big_at(&self, scale: u32) -> BigInt {
        let mantissa = self.big();
        if scale == self.scale {
            mantissa
        } else {
            (mantissa * power_of_five(scale - self.scale)) << (scale - self.scale)
        }
    }

    fn big(&self) -> BigInt {
        match &self.mantissa {
            Mantissa::Small(mantissa) => BigInt::from(*mantissa),
            Mantissa::Big(mantissa) => (**mantissa).clone(),
            Mantissa::Binary(numerator) => power_of_five(self.scale) * *numerator,
            Mantissa::BigBinary(numerator) => power_of_five(self.scale) * &**numerator,
        }
    }

    /// The mantissa and the scale, if the mantissa fits in 128 bits and is not a binary fraction.
    pub fn to_small(&self) -> Option<(i128, u32)> {
        match self.mantissa {
            Mantissa::Small(mantissa) => Some((mantissa, self.scale)),
            _ => None,
        }
    }

    /// The mantissa and the scale.
    pub fn to_big(&self) -> (BigInt, u32) {
        (self.big(), self.scale)
    }

    fn is_negative(&self) -> bool {
        match &self.mantissa {
            Mantissa::Small(mantissa) | Mantissa::Binary(mantissa) => *mantissa < 0,
            Mantissa::Big(mantissa) | Mantissa::BigBinary(mantissa) => {
                mantissa.sign() == Sign::Minus
            }
        }
    }

    /// The sum divided by `count`, rounded once to the nearest double (ties to even).
    pub fn divided_by(&self, count: u64) -> f64 {
        let denominator = (power_of_five(self.scale).magnitude() << self.scale) * count;
        let quotient = nearest_double(self.big().magnitude(), &denominator);
        if self.is_negative() {
            -quotient
        } else {
            quotient
        }
    }

    /// The double that is nearest to the sum.
    pub fn to_double(&self) -> f64 {
        self.divided_by(1)
    }

    /// Bytes on the heap.
    pub fn heap_bytes(&self) -> usize {
        match &self.mantissa {
            Mantissa::Small(_) | Mantissa::Binary(_) => 0,
            Mantissa::Big(mantissa) | Mantissa::BigBinary(mantissa) => {
                size_of::<BigInt>() + mantissa.bits() as usize / 8 + 8
            }
        }
    }

    /// Writes `scale * 2`, plus 1 if the mantissa is a big integer, then the mantissa.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match &self.mantissa {
            Mantissa::Small(mantissa) => {
                put_unsigned(out, u64::from(self.scale) * 2);
                put_wide(out, *mantissa);
            }
            Mantissa::Big(mantissa) => {
                put_unsigned(out, u64::from(self.scale) * 2 + 1);
                put_bytes(out, &mantissa.to_signed_bytes_le());
            }
            Mantissa::Binary(_) | Mantissa::BigBinary(_) => {
                ExactSum::from_big(self.big(), self.scale).encode(out)
            }
        }
    }

    #[inline]
    pub fn decode(reader: &mut Reader<'_>) -> Result<ExactSum, CodecError> {
        let head = reader.unsigned32()?;
        let scale = head / 2;
        if scale > SCALE_MAX {
            return Err(reader.invalid(format!("a scale of {scale}")));
        }
        if head % 2 == 0 {
            Ok(ExactSum {
                scale,
                mantissa: Mantissa::Small(reader.wide()?),
            })
        } else {
            Ok(ExactSum::from_big(
                BigInt::from_signed_bytes_le(reader.bytes()?),
                scale,
            ))
        }
    }
}

impl From<Decimal> for ExactSum {
    fn from(value: Decimal) -> ExactSum {
        ExactSum {
            scale: value.scale(),
            mantissa: Mantissa::Small(value.mantissa()),
        }
    }
}

/// A finite double as an odd number times a power of two. Zero is `(0, 0)`.
#[inline]
fn odd_and_exponent(value: f64) -> (i64, i32) {
    debug_assert!(value.is_finite(), "{value} has no exact value");
    if value == 0.0 {
        return (0, 0);
    }
    let bits = value.to_bits();
    let fraction = (bits & ((1 << 52) - 1)) as i64;
    let (integer, exponent) = match ((bits >> 52) & 0x7ff) as i32 {
        0 => (fraction, -1074),
        biased => (fraction | (1 << 52), biased - 1075),
    };
    let zeros = integer.trailing_zeros();
    let odd = integer >> zeros;
    (
        if value < 0.0 { -odd } else { odd },
        exponent + zeros as i32,
    )
}

/// `number * 2^shift`, if 128 bits hold it.
#[inline]
fn shifted(number: i128, shift: u32) -> Option<i128> {
    match number.checked_shl(shift) {
        Some(product) => (product >> shift == number).then_some(product),
        None => (number == 0).then_some(0),
    }
}

fn power_of_five(exponent: u32) -> BigInt {
    /// The greatest power of five that 128 bits hold.
    const STEP: u32 = 55;
    let rest = BigInt::from(5u128.pow(exponent % STEP));
    (0..exponent / STEP).fold(rest, |power, _| power * 5u128.pow(STEP))
}

/// The double nearest to the square root of `numerator / denominator`.
pub(super) fn nearest_double_of_root(numerator: &BigUint, denominator: &BigUint) -> f64 {
    // Compute at least 128 bits of the root, plus a sticky bit that is set if it is inexact, so
    // that rounding to 53 bits resolves near-ties correctly.
    let half_shift = 128 - (numerator.bits() as i64 - denominator.bits() as i64) / 2;
    let shift = 2 * half_shift.unsigned_abs();
    let (numerator, denominator) = if half_shift >= 0 {
        (numerator << shift, denominator.clone())
    } else {
        (numerator.clone(), denominator << shift)
    };
    let root = (&numerator / &denominator).sqrt();
    let inexact = &root * &root * &denominator != numerator;
    let root = (root << 1u8) + u8::from(inexact);
    let one = BigUint::from(1u8);
    match half_shift + 1 {
        shift @ 0.. => nearest_double(&root, &(one << shift as u64)),
        shift => nearest_double(&(root << shift.unsigned_abs()), &one),
    }
}

/// `numerator / denominator` rounded to the nearest double, ties to even; subnormal results too.
pub(super) fn nearest_double(numerator: &BigUint, denominator: &BigUint) -> f64 {
    const PRECISION: i64 = 53;
    const EXPONENT_MIN: i64 = -1022;
    const EXPONENT_MAX: i64 = 1023;
    if numerator.bits() == 0 {
        return 0.0;
    }
    // A quotient of 64 or 65 bits, and whether there is a remainder, is enough for rounding.
    let shift = 64 - (numerator.bits() as i64 - denominator.bits() as i64);
    let (numerator, denominator) = if shift >= 0 {
        (numerator << shift as u64, denominator.clone())
    } else {
        (numerator.clone(), denominator << shift.unsigned_abs())
    };
    let quotient = &numerator / &denominator;
    let inexact = &quotient * &denominator != numerator;
    let Ok(quotient) = u128::try_from(&quotient) else {
        return f64::INFINITY;
    };
    let bits = i64::from(u128::BITS - quotient.leading_zeros());
    let exponent = bits - 1 - shift;
    if exponent > EXPONENT_MAX {
        return f64::INFINITY;
    }
    let precision = if exponent >= EXPONENT_MIN {
        PRECISION
    } else {
        PRECISION - (EXPONENT_MIN - exponent)
    };
    if precision < 0 {
        return 0.0;
    }
    let dropped = bits - precision;
    let kept = quotient >> dropped;
    let below = quotient & ((1u128 << dropped) - 1);
    let half = 1u128 << (dropped - 1);
    let round_up = below > half || (below == half && (inexact || kept & 1 == 1));
    let integer = (kept + u128::from(round_up)) as f64;
    // Scale in two steps, since `powi` cannot make 2^-1074 itself. Each product is exact.
    let scale = (dropped - shift) as i32;
    integer * 2f64.powi(scale / 2) * 2f64.powi(scale - scale / 2)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sum_of(parts: &[(i128, u32)]) -> ExactSum {
        let mut sum = ExactSum::ZERO;
        for &(mantissa, scale) in parts {
            sum.add_decimal(mantissa, scale);
        }
        sum
    }

    #[test]
    fn a_tenth_added_ten_times_is_one() {
        assert_eq!(sum_of(&[(1, 1); 10]).to_big(), (BigInt::from(10), 1));
        assert_eq!(
            sum_of(&[(10, 2), (-25, 1), (3, 0)]).to_big(),
            (BigInt::from(60), 2)
        );
    }

    #[test]
    fn sums_past_128_bits_stay_exact_and_come_back() {
        let mut sum = sum_of(&[(i128::MAX, 0), (i128::MAX, 0)]);
        assert_eq!(
            sum.to_big().0.to_string(),
            "340282366920938463463374607431768211454"
        );
        assert!(sum.heap_bytes() > 0);
        sum.add_decimal(-i128::MAX, 0);
        assert_eq!(
            (sum.to_big(), sum.heap_bytes()),
            ((BigInt::from(i128::MAX), 0), 0)
        );
    }

    #[test]
    fn doubles_are_added_exactly() {
        let mut sum = ExactSum::ZERO;
        for value in [
            1e300,
            1.0,
            -1e300,
            0.5,
            f64::from_bits(1),
            -f64::from_bits(1),
        ] {
            sum.add_double(value);
        }
        assert_eq!(sum.to_double(), 1.5);
    }

    #[test]
    fn quotients_are_rounded_once() {
        assert_eq!(sum_of(&[(2030, 2)]).divided_by(2), 10.15);
        assert_eq!(sum_of(&[(1, 0)]).divided_by(3), 1.0 / 3.0);
        assert_eq!(sum_of(&[(-10, 0)]).divided_by(4), -2.5);
        assert_eq!(ExactSum::ZERO.divided_by(7), 0.0);
        // Half way between two doubles, the even one is taken.
        assert_eq!(
            sum_of(&[((1 << 53) + 1, 0)]).to_double(),
            9007199254740992.0
        );
        assert_eq!(
            sum_of(&[((1 << 53) + 3, 0)]).to_double(),
            9007199254740996.0
        );
    }

    proptest! {
        #![proptest_config(test_scale::cases(128))]

        #[test]
        fn any_split_and_order_gives_the_same_sum(
            parts in proptest::collection::vec((any::<i128>(), 0u32..40), 0..12), doubles in proptest::collection::vec(any::<f64>(), 0..4),
            split in 0usize..12,
        ) {
            let doubles: Vec<f64> = doubles.into_iter().filter(|value| value.is_finite()).collect();
            let split = split.min(parts.len());
            let mut whole = sum_of(&parts);
            doubles.iter().for_each(|value| whole.add_double(*value));
            let mut right = sum_of(&parts[split..]);
            doubles.iter().rev().for_each(|value| right.add_double(*value));
            right.merge(&sum_of(&parts[..split]));
            prop_assert_eq!(&whole, &right);
            let mut bytes = Vec::new();
            whole.encode(&mut bytes);
            let mut reader = Reader::new("sum", &bytes);
            prop_assert_eq!(ExactSum::decode(&mut reader).unwrap(), whole);
            prop_assert!(reader.is_empty());
        }

        #[test]
        fn binary_sums_are_encoded_as_the_sums_of_the_expansions(
            parts in proptest::collection::vec((-1e3..1e3f64, -4i32..4), 0..40),
            spread in 0i32..40,
        ) {
            let (mut sum, mut squares) = (ExactSum::ZERO, ExactSum::ZERO);
            let (mut plain_sum, mut plain_squares) = (ExactSum::ZERO, ExactSum::ZERO);
            for (number, exponent) in parts {
                let value = number * 2f64.powi(exponent * spread);
                sum.add_double(value);
                squares.merge(&ExactSum::from_double(value).squared());
                let text = format!("{value:.400}");
                let (whole, fraction) = text.trim_end_matches('0').split_once('.').unwrap();
                let digits = format!("{whole}{fraction}").parse().unwrap();
                let expansion = ExactSum::from_big(digits, fraction.len() as u32);
                plain_sum.merge(&expansion);
                plain_squares.merge(&expansion.squared());
            }
            for (fast, plain) in [(sum, plain_sum), (squares, plain_squares)] {
                let (mut left, mut right) = (Vec::new(), Vec::new());
                fast.encode(&mut left);
                plain.encode(&mut right);
                prop_assert_eq!(left, right);
            }
        }

        #[test]
        fn a_double_survives_its_exact_expansion(bits: u64) {
            let value = f64::from_bits(bits);
            prop_assume!(value.is_finite() && value != 0.0);
            let mut sum = ExactSum::ZERO;
            sum.add_double(value);
            prop_assert_eq!(sum.to_double(), value);
        }

        #[test]
        fn the_nearest_double_is_what_the_standard_parser_says(mantissa: i128, scale in 0u32..400) {
            let sum = sum_of(&[(mantissa, scale)]);
            prop_assert_eq!(sum.to_double(), format!("{mantissa}e-{scale}").parse::<f64>().unwrap());
        }
    }
}
