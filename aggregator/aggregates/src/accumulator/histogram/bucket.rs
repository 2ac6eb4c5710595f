//! Interpolation within a histogram bucket, as in Prometheus 3.
//!
//! Logarithms and powers use `libm`, so that every broker computes identical results.

use libm::{exp2, log2};

#[derive(Debug, Clone, Copy)]
pub struct Bucket {
    /// The lower bound. Equal to `upper` if all observations count as that value.
    pub lower: f64,
    /// The upper bound. Infinite for the bucket above the last explicit bound.
    pub upper: f64,
    pub count: f64,
    /// True if interpolation in this bucket is logarithmic rather than linear.
    pub is_logarithmic: bool,
}

impl Bucket {
    /// The value below which the fraction `share` of the observations lies. The `+Inf` bucket
    /// returns its lower bound.
    pub fn value_at(&self, share: f64) -> f64 {
        if share <= 0.0 || self.upper == f64::INFINITY || self.lower == self.upper {
            return self.lower;
        }
        if share >= 1.0 {
            return self.upper;
        }
        let (lower, upper) = (self.scaled(self.lower), self.scaled(self.upper));
        let scaled = lower * (1.0 - share) + upper * share;
        let value = match self.is_logarithmic {
            true => exp2(scaled).copysign(self.upper),
            false => scaled,
        };
        value.max(self.lower).min(self.upper)
    }

    /// The fraction of the observations that are at most `value`.
    pub fn share_up_to(&self, value: f64) -> f64 {
        if value >= self.upper {
            return 1.0;
        }
        if value <= self.lower || self.upper == f64::INFINITY {
            return 0.0;
        }
        // Halve the values, so that their differences cannot overflow.
        let [lower, value, upper] = [self.lower, value, self.upper].map(|it| self.scaled(it) / 2.0);
        let share = (value - lower) / (upper - lower);
        if share.is_nan() { 0.0 } else { share }
    }

    /// The fraction of the observations from `lower` to `upper`, both inclusive.
    pub fn share_in(&self, lower: f64, upper: f64) -> f64 {
        let below = match lower <= self.lower {
            true => 0.0,
            false => self.share_up_to(lower),
        };
        (self.share_up_to(upper) - below).max(0.0)
    }

    fn scaled(&self, value: f64) -> f64 {
        match self.is_logarithmic {
            true => log2(value.abs()),
            false => value,
        }
    }
}
