//! Lossless compression of a block's columns. A change needs a new `FORMAT` in `cache.rs`.
//!
//! Integers are delta-encoded. Each delta is stored as a multiple of a common unit above the
//! smallest delta, in as many bytes as the largest needs. So regular window ends take no bytes, and
//! small counts take one. Decimals of up to six places are stored as integers, and other numbers as
//! they are.

use std::ops::Range;

use serde::{Deserialize, Serialize};

const DIVISORS: [f64; 7] = [1.0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6];

/// Delta-encoded integers. All arithmetic wraps, so any values can be stored.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Integers {
    len: usize,
    /// The value that the first delta is added to.
    before: i64,
    delta_min: i64,
    unit: u64,
    /// The encoded deltas, little-endian and all of the same width.
    bytes: Box<[u8]>,
}

impl Integers {
    pub fn new(values: &[i64]) -> Integers {
        let deltas = values.iter().zip(values.iter().skip(1));
        let deltas = deltas.map(|(before, value)| value.wrapping_sub(*before));
        let delta_min = deltas.clone().min().unwrap_or(0);
        let excesses = deltas.map(|delta| delta.abs_diff(delta_min));
        let unit = excesses.clone().fold(0, gcd).max(1);
        let width = match excesses.clone().max().unwrap_or(0) / unit {
            0 => 0,
            0x1..=0xff => 1,
            0x100..=0xffff => 2,
            0x1_0000..=0xff_ffff => 3,
            0x100_0000..=0xffff_ffff => 4,
            _ => 8,
        };
        // Encode the first value as zero, which means `before` plus `delta_min`.
        let mut bytes = Vec::with_capacity(values.len() * width);
        bytes.resize(width, 0);
        for excess in excesses {
            let units = if unit == 1 { excess } else { excess / unit };
            bytes.extend(units.to_le_bytes().into_iter().take(width));
        }
        Integers {
            len: values.len(),
            before: values.first().unwrap_or(&0).wrapping_sub(delta_min),
            delta_min,
            unit,
            bytes: bytes.into(),
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn heap_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn to_vec(&self) -> Vec<i64> {
        let mut values = Vec::new();
        self.read(0..self.len, &mut values);
        values
    }

    /// Appends the values at the positions `rows` to `out`.
    pub fn read(&self, rows: Range<usize>, out: &mut Vec<i64>) {
        read_range(rows, out, |out| self.decode(out, |value| value));
    }

    fn decode<T>(&self, out: &mut Vec<T>, convert: impl Fn(i64) -> T) {
        match self.bytes.len() / self.len.max(1) {
            0 => self.accumulate((0..self.len).map(|_| 0), out, convert),
            1 => self.accumulate(self.units::<1>(), out, convert),
            2 => self.accumulate(self.units::<2>(), out, convert),
            3 => self.accumulate(self.units::<3>(), out, convert),
            4 => self.accumulate(self.units::<4>(), out, convert),
            _ => self.accumulate(self.units::<8>(), out, convert),
        }
    }

    fn units<const WIDTH: usize>(&self) -> impl Iterator<Item = u64> {
        let (chunks, _) = self.bytes.as_chunks::<WIDTH>();
        chunks.iter().map(|chunk| {
            let mut word = [0; 8];
            word[..WIDTH].copy_from_slice(chunk);
            u64::from_le_bytes(word)
        })
    }

    fn accumulate<T>(
        &self,
        units: impl Iterator<Item = u64>,
        out: &mut Vec<T>,
        convert: impl Fn(i64) -> T,
    ) {
        let (mut value, delta_min, unit) = (self.before, self.delta_min, self.unit);
        out.extend(units.map(move |units| {
            value = value.wrapping_add(delta_min.wrapping_add_unsigned(units.wrapping_mul(unit)));
            convert(value)
        }));
    }
}

/// Compressed floats. NaN marks a missing number and loses its payload; all other values are stored
/// bit for bit.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Numbers {
    Decimals {
        scaled: Integers,
        divisor: f64,
        /// A bitmap of the NaN values. Empty if there are none.
        missing: Box<[u8]>,
    },
    Doubles(Box<[f64]>),
}

impl Numbers {
    pub fn new(values: &[f64]) -> Numbers {
        let mut divisors = DIVISORS.into_iter();
        let found = divisors.find_map(|divisor| Some((scale(values, divisor)?, divisor)));
        let Some((scaled, divisor)) = found else {
            return Numbers::Doubles(values.into());
        };
        let bits = |chunk: &[f64]| {
            let nans = chunk.iter().rev().map(|value| u8::from(value.is_nan()));
            nans.fold(0, |bits, bit| (bits << 1) | bit)
        };
        Numbers::Decimals {
            scaled: Integers::new(&scaled),
            divisor,
            missing: match values.iter().any(|value| value.is_nan()) {
                true => values.chunks(8).map(bits).collect(),
                false => Box::default(),
            },
        }
    }

    pub fn heap_bytes(&self) -> usize {
        match self {
            Numbers::Decimals {
                scaled, missing, ..
            } => scaled.heap_bytes() + missing.len(),
            Numbers::Doubles(values) => size_of_val(&**values),
        }
    }

    /// Appends the values at the positions `rows` to `out`.
    pub fn read(&self, rows: Range<usize>, out: &mut Vec<f64>) {
        read_range(rows, out, |out| self.decode(out));
    }

    fn decode(&self, out: &mut Vec<f64>) {
        let (scaled, divisor, missing) = match self {
            Numbers::Doubles(values) => return out.extend_from_slice(values),
            Numbers::Decimals {
                scaled,
                divisor,
                missing,
            } => (scaled, *divisor, missing),
        };
        let start = out.len();
        scaled.decode(out, |value| value as f64);
        let values = &mut out[start..];
        if divisor > 1.0 {
            values.iter_mut().for_each(|value| *value /= divisor);
        }
        for (chunk, bits) in values.chunks_mut(8).zip(missing) {
            for (at, value) in chunk.iter_mut().enumerate() {
                if (bits >> at) & 1 == 1 {
                    *value = f64::NAN;
                }
            }
        }
    }
}

/// Multiplies the values by `divisor` into integers. Returns `None` unless dividing restores every
/// value exactly. A NaN is stored as its neighbour's value, to keep deltas small.
fn scale(values: &[f64], divisor: f64) -> Option<Vec<i64>> {
    let round = |value: f64| (value * divisor + 0.5_f64.copysign(value)) as i64;
    let first = values.iter().find(|value| !value.is_nan());
    let mut last = first.map_or(0, |value| round(*value));
    let mut scaled = Vec::with_capacity(values.len());
    for value in values {
        if !value.is_nan() {
            last = round(*value);
            if (last as f64 / divisor).to_bits() != value.to_bits() {
                return None;
            }
        }
        scaled.push(last);
    }
    Some(scaled)
}

/// Calls `decode` to append values to `out`, and keeps only those at the positions `rows`.
fn read_range<T>(rows: Range<usize>, out: &mut Vec<T>, decode: impl FnOnce(&mut Vec<T>)) {
    let start = out.len();
    decode(out);
    out.truncate(start + rows.end);
    out.drain(start..start + rows.start);
}

fn gcd(mut left: u64, mut right: u64) -> u64 {
    while left > 1 {
        (left, right) = (right % left, left);
    }
    if left == 1 { 1 } else { right }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn integers() -> impl Strategy<Value = Vec<i64>> {
        let values = prop::collection::vec(any::<i64>(), 0..30);
        (values, 0..64u32, 1..70_000i64).prop_map(|(values, shift, unit)| {
            let values = values.into_iter();
            values.map(|it| (it >> shift).wrapping_mul(unit)).collect()
        })
    }

    fn numbers() -> impl Strategy<Value = Vec<f64>> {
        let odd = prop::sample::select(vec![f64::NAN, -0.0, f64::INFINITY, 1e300, 0.1 + 0.2]);
        let others = prop::collection::vec((0..30usize, prop_oneof![odd, any::<f64>()]), 0..2);
        let gaps = prop::collection::vec((0..30usize, Just(f64::NAN)), 0..9);
        (integers(), 0..9i32, others, gaps).prop_map(|(scaled, places, others, gaps)| {
            let values = scaled.iter().map(|it| *it as f64 / 10_f64.powi(places));
            let mut values = Vec::from_iter(values);
            for (at, other) in others.into_iter().chain(gaps) {
                values.insert(at.min(values.len()), other);
            }
            values
        })
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn integers_are_read_as_they_were_stored(values in integers()) {
            prop_assert_eq!(Integers::new(&values).to_vec(), values);
        }

        #[test]
        fn any_range_of_numbers_keeps_its_bits(values in numbers(), ends in [0..40usize, 0..40]) {
            let [start, end] = ends.map(|at| at.min(values.len()));
            let rows = start.min(end)..start.max(end);
            let mut found = vec![7.0];
            Numbers::new(&values).read(rows.clone(), &mut found);
            let expected = [&[7.0], &values[rows]].concat();
            prop_assert_eq!(format!("{found:?}"), format!("{expected:?}"));
        }
    }

    #[test]
    fn usual_columns_take_few_bytes() {
        let ends = |gap: i64| (0..256).map(move |at| (at + at / 7 * gap) * 60_000);
        assert_eq!(Integers::new(&Vec::from_iter(ends(0))).heap_bytes(), 0);
        assert_eq!(Integers::new(&Vec::from_iter(ends(5))).heap_bytes(), 256);
        let bytes_each = |value: fn(f64) -> f64| {
            let values = (0..256).map(|at| value(f64::from(at * at * 37 % 101)));
            Numbers::new(&Vec::from_iter(values)).heap_bytes() / 256
        };
        assert_eq!(bytes_each(|count| count + 1e6), 1);
        assert_eq!(bytes_each(|cents| cents * cents / 100.0), 2);
        assert_eq!(bytes_each(|sum| sum / 7.0), 8);
    }
}
