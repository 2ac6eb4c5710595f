//! How the observations are taken to be spread within a bucket. This follows Prometheus 3.
//!
//! `libm` gives the same bits on every broker.

use libm::{exp2, log2};

#[derive(Debug, Clone, Copy)]
pub struct Bucket {
    /// Equal to `upper` if all observations count as that value.
    pub lower: f64,
    /// Infinite for the bucket above the last explicit bound.
    pub upper: f64,
    pub count: f64,
    /// True if the logarithms of the observations are spread evenly, and not the observations.
    pub is_logarithmic: bool,
}

impl Bucket {
    /// The value below which this share of the observations lies. Above the last bound, it is that
    /// bound.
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

    /// The share of the observations up to a value, inclusive.
    pub fn share_up_to(&self, value: f64) -> f64 {
        if value >= self.upper {
            return 1.0;
        }
        if value <= self.lower || self.upper == f64::INFINITY {
            return 0.0;
        }
        // The difference of two halves cannot overflow.
        let [lower, value, upper] = [self.lower, value, self.upper].map(|it| self.scaled(it) / 2.0);
        let share = (value - lower) / (upper - lower);
        if share.is_nan() { 0.0 } else { share }
    }

    /// The share of the observations from `lower` to `upper`, both inclusive.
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
