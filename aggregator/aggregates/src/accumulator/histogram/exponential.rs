//! OpenTelemetry's exponential buckets. Bucket `i` ends at `base^(i + 1)`, where the base is
//! `2^(2^-scale)`. So one step down in scale merges pairs of buckets, and needs no interpolation.
//!
//! ```text
//! scale signed | zero threshold | zero count
//! | for the positive and the negative side: count, each: step of the index signed | count
//! ```

use std::collections::BTreeMap;
use std::fmt::Write;

use streamgauge_common::codec::{CodecError, Reader, put_signed, put_unsigned};

use super::{
    BUCKETS_MAX, Bucket, put_count, put_double, read_count, read_double, write_array, write_member,
};

/// The range of scales that OpenTelemetry's SDKs use.
const SCALES: std::ops::RangeInclusive<i64> = -10..=20;
/// Prometheus' finest scale, at which a bucket is 0.27 % wide.
const SCALE_MAX: i64 = 8;
/// An upper limit on the absolute binary exponent of any double.
const EXPONENT_MAX: i64 = 1_100;
/// The relative error tolerated in a bound that a sender computed, such as its zero threshold.
const BOUND_ERROR: f64 = 1e-12;

#[derive(Debug, Clone, PartialEq)]
pub struct Exponential {
    scale: i64,
    zero_threshold: f64,
    zero_count: f64,
    /// The counts of the positive and the negative buckets that have observations, by index.
    sides: [BTreeMap<i64, f64>; 2],
}

impl Exponential {
    /// `sides` has the first bucket index and the counts of the positive, then the negative side.
    pub fn new(
        scale: i64,
        (zero_threshold, zero_count): (f64, f64),
        sides: [(i64, Vec<f64>); 2],
    ) -> Result<Exponential, &'static str> {
        if !SCALES.contains(&scale) {
            return Err("needs a scale from -10 to 20");
        }
        if !(0.0..f64::INFINITY).contains(&zero_threshold) {
            return Err("needs a zero_threshold of at least 0");
        }
        let sides = sides.map(|(offset, counts)| {
            let indexes = (0..).map(|at| offset.saturating_add(at));
            BTreeMap::from_iter(indexes.zip(counts).filter(|(_, count)| *count > 0.0))
        });
        let index_max = EXPONENT_MAX << scale.max(0);
        let mut indexes = sides.iter().flat_map(BTreeMap::keys);
        if !indexes.all(|index| (-index_max..=index_max).contains(index)) {
            return Err("has a bucket beyond the range of doubles");
        }
        let mut new = Exponential {
            scale,
            zero_threshold,
            zero_count,
            sides,
        };
        new.downscale(SCALE_MAX);
        Ok(new)
    }

    pub fn count(&self) -> f64 {
        self.zero_count + self.sides.iter().flat_map(BTreeMap::values).sum::<f64>()
    }

    pub(super) fn counts_mut(&mut self) -> impl Iterator<Item = &mut f64> {
        let sides = self.sides.iter_mut().flat_map(BTreeMap::values_mut);
        sides.chain([&mut self.zero_count])
    }

    /// The non-empty buckets, in ascending order. If only one side has observations, the zero
    /// bucket extends only to that side.
    pub(super) fn filled(&self) -> Vec<Bucket> {
        let ([positive, negative], threshold) = (&self.sides, self.zero_threshold);
        let above = |(index, count): (&i64, &f64)| Bucket {
            lower: self.bound(*index).max(threshold),
            upper: self.bound(index + 1).max(threshold),
            count: *count,
            is_logarithmic: true,
        };
        let below = |bucket: Bucket| Bucket {
            lower: -bucket.upper,
            upper: -bucket.lower,
            ..bucket
        };
        let reach = |own: &BTreeMap<_, _>, other: &BTreeMap<_, _>| match own.is_empty() {
            true if !other.is_empty() => 0.0,
            _ => threshold,
        };
        let zero = (self.zero_count > 0.0).then(|| Bucket {
            lower: 0.0 - reach(negative, positive),
            upper: reach(positive, negative),
            count: self.zero_count,
            is_logarithmic: false,
        });
        let lower = negative.iter().rev().map(above).map(below).chain(zero);
        lower.chain(positive.iter().map(above)).collect()
    }

    /// The lower bound of a positive bucket.
    fn bound(&self, index: i64) -> f64 {
        let exponent = index as f64 * libm::exp2(-(self.scale as f64));
        libm::exp2(exponent).clamp(f64::MIN_POSITIVE, f64::MAX)
    }

    /// The counts minus those of `earlier`. `None` if a count decreased or the buckets became
    /// finer, which implies a reset: a running histogram cannot split its buckets.
    pub fn since(&self, earlier: &Exponential) -> Option<Exponential> {
        if self.scale > earlier.scale || self.zero_threshold < earlier.zero_threshold {
            return None;
        }
        let (mut step, mut earlier) = (self.clone(), earlier.clone());
        earlier.widen_zero(self.zero_threshold);
        earlier.downscale(self.scale);
        step.zero_count -= earlier.zero_count;
        for (own, other) in step.sides.iter_mut().zip(earlier.sides) {
            for (index, count) in other {
                *own.get_mut(&index).filter(|own| **own >= count)? -= count;
            }
            own.retain(|_, count| *count > 0.0);
        }
        (step.zero_count >= 0.0).then_some(step)
    }

    /// Adds `other`. The sum has the lower of the two scales and the wider zero bucket.
    pub fn add(&mut self, mut other: Exponential) {
        self.widen_zero(other.zero_threshold);
        other.widen_zero(self.zero_threshold);
        self.downscale(other.scale);
        other.downscale(self.scale);
        self.zero_count += other.zero_count;
        for (own, other) in self.sides.iter_mut().zip(other.sides) {
            for (index, count) in other {
                *own.entry(index).or_default() += count;
            }
        }
    }

    /// Lowers the scale until each side spans at most [`BUCKETS_MAX`] buckets, including empty
    /// ones.
    pub(super) fn narrowed(mut self) -> Exponential {
        while self.sides.iter().any(|it| extent(it).count() > BUCKETS_MAX) {
            self.downscale(self.scale - 1);
        }
        self
    }

    fn downscale(&mut self, scale: i64) {
        let steps = self.scale - scale;
        if steps <= 0 {
            return;
        }
        self.scale = scale;
        for side in &mut self.sides {
            for (index, count) in std::mem::take(side) {
                *side.entry(index >> steps).or_default() += count;
            }
        }
    }

    /// Raises the zero threshold, and merges the buckets that end within it into the zero bucket.
    fn widen_zero(&mut self, threshold: f64) {
        if threshold <= self.zero_threshold {
            return;
        }
        self.zero_threshold = threshold;
        let mut sides = std::mem::take(&mut self.sides);
        for side in &mut sides {
            while let Some(first) = side.first_entry()
                && self.bound(first.key() + 1) <= threshold * (1.0 + BOUND_ERROR)
            {
                self.zero_count += first.remove();
            }
        }
        self.sides = sides;
    }

    pub(super) fn write_members(&self, out: &mut String) {
        write_member("scale", self.scale as f64, out);
        write_member("zero_count", self.zero_count, out);
        write_member("zero_threshold", self.zero_threshold, out);
        for (name, side) in ["positive", "negative"].into_iter().zip(&self.sides) {
            _ = write!(out, ",\"{name}\":{{\"offset\":{}", extent(side).start);
            let counts = extent(side).map(|index| side.get(&index).copied().unwrap_or(0.0));
            write_array("bucket_counts", counts, out);
            out.push('}');
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_signed(out, self.scale);
        put_double(out, self.zero_threshold);
        put_count(out, self.zero_count);
        for side in &self.sides {
            put_unsigned(out, side.len() as u64);
            let mut previous = 0;
            for (index, count) in side {
                put_signed(out, index - std::mem::replace(&mut previous, *index));
                put_count(out, *count);
            }
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Exponential, CodecError> {
        let scale = reader.signed()?;
        let zero = (read_double(reader)?, read_count(reader)?);
        let empty = Exponential::new(scale, zero, Default::default());
        let mut decoded = empty.map_err(|reason| reader.invalid(reason))?;
        let index_max = EXPONENT_MAX << decoded.scale.max(0);
        for side in &mut decoded.sides {
            let mut index = 0i64;
            for _ in 0..reader.count()? {
                index = index.saturating_add(reader.signed()?);
                side.insert(index.clamp(-index_max, index_max), read_count(reader)?);
            }
        }
        Ok(decoded)
    }
}

/// The indexes from the first bucket with observations to the last.
fn extent(side: &BTreeMap<i64, f64>) -> std::ops::Range<i64> {
    let ends = side.first_key_value().zip(side.last_key_value());
    ends.map_or(0..0, |((first, _), (last, _))| *first..last + 1)
}
