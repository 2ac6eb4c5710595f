//! `corr(y, x)`, the covariances and the `regr_` functions, from exact sums. The result is the
//! double nearest to the exact one, so it depends neither on the order of the records nor on how
//! far the values lie from zero. Records are skipped unless both `x` and `y` are numbers.
//!
//! Encoding: the count, unsigned; 1 if a value was NaN or infinite, else 0; then the exact sums of
//! `x`, `y`, `x²`, `y²` and `(x + y)²`.

use num_bigint::{BigInt, Sign};
use streamgauge_common::codec::{CodecError, Reader, put_bool, put_unsigned};
use streamgauge_common::value::Value;

use super::AggregateFunction;
use super::combined::Combination;
use super::exact::{ExactSum, nearest_double, nearest_double_of_root};

/// A statistic of pairs of numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Statistic {
    Correlation,
    CovariancePop,
    CovarianceSamp,
    Slope,
    Intercept,
    Determination,
    Count,
    AverageX,
    AverageY,
    SquaresX,
    SquaresY,
    Products,
}

#[derive(Debug, Clone)]
pub struct Bivariate {
    statistic: Statistic,
    count: u64,
    has_infinity: bool,
    sums: [ExactSum; 5],
}

impl Bivariate {
    pub fn new(statistic: Statistic) -> Bivariate {
        Bivariate {
            statistic,
            count: 0,
            has_infinity: false,
            sums: Default::default(),
        }
    }

    pub fn function(&self) -> AggregateFunction {
        AggregateFunction::Combined(Combination::Bivariate(self.statistic))
    }

    pub fn add(&mut self, y: &Value<'_>, x: &Value<'_>) {
        let Some((x, y)) = x.to_number().zip(y.to_number()) else {
            return;
        };
        let exact = |number: Value<'_>| match number {
            Value::Double(double) => double.is_finite().then(|| ExactSum::from_double(double)),
            other => other.as_decimal().map(ExactSum::from),
        };
        self.count += 1;
        let Some((x, y)) = exact(x).zip(exact(y)) else {
            self.has_infinity = true;
            return;
        };
        let mut both = x.clone();
        both.merge(&y);
        let squares = [x.squared(), y.squared(), both.squared()];
        for (sum, term) in self
            .sums
            .iter_mut()
            .zip([&x, &y].into_iter().chain(&squares))
        {
            sum.merge(term);
        }
    }

    pub fn merge(&mut self, other: &Bivariate) {
        self.count = self.count.saturating_add(other.count);
        self.has_infinity |= other.has_infinity;
        for (sum, other) in self.sums.iter_mut().zip(&other.sums) {
            sum.merge(other);
        }
    }

    pub fn result(&self) -> Value<'static> {
        match (self.statistic, self.count) {
            (Statistic::Count, count) => Value::Int(i64::try_from(count).unwrap_or(i64::MAX)),
            (_, 0) => Value::Null,
            _ if self.has_infinity => Value::Double(f64::NAN),
            _ => self.computed().map_or(Value::Null, Value::Double),
        }
    }

    /// Computes the statistic. `None` where SQL's definition divides by zero.
    fn computed(&self) -> Option<f64> {
        // Scale all sums to integers, in units of 1 / `one`.
        let sums = self.sums.each_ref().map(ExactSum::to_big);
        let scale = sums.iter().map(|(_, scale)| *scale).max()?;
        let ten_to = |exponent: u32| BigInt::from(10u8).pow(exponent);
        let one = ten_to(scale);
        let [x, y, xx, yy, zz] = sums.map(|(sum, own)| sum * ten_to(scale - own));
        let (n, xy) = (BigInt::from(self.count), (zz - &xx - &yy) / 2u8);

        // The centered sums, times `n` and `one²`.
        let centered = |products: &BigInt, a: &BigInt, b: &BigInt| &n * products * &one - a * b;
        let (sxx, syy, sxy) = (
            centered(&xx, &x, &x),
            centered(&yy, &y, &y),
            centered(&xy, &x, &y),
        );
        let unit = &n * &one * &one;
        match self.statistic {
            Statistic::Count => None,
            Statistic::AverageX => quotient(&x, &(&n * &one)),
            Statistic::AverageY => quotient(&y, &(&n * &one)),
            Statistic::SquaresX => quotient(&sxx, &unit),
            Statistic::SquaresY => quotient(&syy, &unit),
            Statistic::Products => quotient(&sxy, &unit),
            Statistic::CovariancePop => quotient(&sxy, &(unit * &n)),
            Statistic::CovarianceSamp => quotient(&sxy, &(unit * (&n - 1u8))),
            Statistic::Slope => quotient(&sxy, &sxx),
            Statistic::Intercept => quotient(&(&y * &sxx - &x * &sxy), &(&n * &one * &sxx)),
            Statistic::Determination if syy.sign() == Sign::NoSign => quotient(&sxx, &sxx),
            Statistic::Determination => quotient(&(&sxy * &sxy), &(sxx * syy)),
            Statistic::Correlation => {
                let (square, product) = (&sxy * &sxy, sxx * syy);
                let root = || nearest_double_of_root(square.magnitude(), product.magnitude());
                (product.sign() == Sign::Plus).then(|| with_sign_of(&sxy, root()))
            }
        }
    }

    pub fn heap_bytes(&self) -> usize {
        size_of::<Bivariate>() + self.sums.iter().map(ExactSum::heap_bytes).sum::<usize>()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.count);
        put_bool(out, self.has_infinity);
        self.sums.iter().for_each(|sum| sum.encode(out));
    }

    pub fn decode(statistic: Statistic, reader: &mut Reader<'_>) -> Result<Bivariate, CodecError> {
        let mut decoded = Bivariate::new(statistic);
        (decoded.count, decoded.has_infinity) = (reader.unsigned()?, reader.bool()?);
        for sum in &mut decoded.sums {
            *sum = ExactSum::decode(reader)?;
        }
        Ok(decoded)
    }
}

/// `dividend / divisor` as the nearest double. `None` unless the divisor is positive.
fn quotient(dividend: &BigInt, divisor: &BigInt) -> Option<f64> {
    let magnitude = || nearest_double(dividend.magnitude(), divisor.magnitude());
    (divisor.sign() == Sign::Plus).then(|| with_sign_of(dividend, magnitude()))
}

fn with_sign_of(number: &BigInt, magnitude: f64) -> f64 {
    if number.sign() == Sign::Minus {
        -magnitude
    } else {
        magnitude
    }
}
