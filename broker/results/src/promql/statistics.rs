//! Statistics over non-empty lists of values, for aggregations over series and over time.

use std::cmp::Ordering;

pub(super) fn sum(values: &[f64]) -> f64 {
    compensated_sum(values.iter().copied())
}

/// Neumaier's variant of Kahan summation: rounding errors do not add up.
pub(super) fn compensated_sum(mut values: impl Iterator<Item = f64>) -> f64 {
    let mut sum = values.next().unwrap_or(0.0);
    let mut error = 0.0;
    for value in values {
        let next = sum + value;
        error += match sum.abs() >= value.abs() {
            true => (sum - next) + value,
            false => (value - next) + sum,
        };
        sum = next;
    }
    match sum.is_finite() && error != 0.0 {
        true => sum + error,
        false => sum,
    }
}

pub(super) fn mean(values: &[f64]) -> f64 {
    let count = count(values);
    match sum(values) {
        sum if sum.is_finite() => sum / count,
        // The sum may overflow although the mean does not.
        _ => compensated_sum(values.iter().map(|value| value / count)),
    }
}

pub(super) fn count(values: &[f64]) -> f64 {
    values.len() as f64
}

/// The minimum. It is NaN only if all values are NaN.
pub(super) fn min(values: &[f64]) -> f64 {
    values.iter().copied().fold(f64::NAN, f64::min)
}

/// The maximum. It is NaN only if all values are NaN.
pub(super) fn max(values: &[f64]) -> f64 {
    values.iter().copied().fold(f64::NAN, f64::max)
}

/// The population variance, by Welford's method, which gives exactly 0 for equal values.
pub(super) fn variance(values: &[f64]) -> f64 {
    let (mut count, mut mean, mut squares) = (0.0, 0.0, 0.0);
    for value in values {
        count += 1.0;
        let distance = value - mean;
        mean += distance / count;
        squares += distance * (value - mean);
    }
    squares / count
}

pub(super) fn deviation(values: &[f64]) -> f64 {
    variance(values).sqrt()
}

/// The quantile, interpolated between the two nearest ranks. NaN counts as the smallest value.
pub(super) fn quantile(share: f64, values: &[f64]) -> f64 {
    if let Some(result) = quantile_out_of_range(share) {
        return result;
    }
    let mut sorted = values.to_vec();
    sorted.sort_unstable_by(|left, right| descending(*right, *left));
    let rank = share * (count(values) - 1.0);
    let (below, weight) = (rank as usize, rank.fract());
    match (sorted.get(below), sorted.get(below + 1).or(sorted.last())) {
        (Some(below), Some(above)) => below * (1.0 - weight) + above * weight,
        _ => f64::NAN,
    }
}

/// The quantile if `share` is out of range: negative infinity below 0, infinity above 1, and NaN
/// for NaN. `None` if it is in range.
pub(super) fn quantile_out_of_range(share: f64) -> Option<f64> {
    match share {
        0.0..=1.0 => None,
        _ => Some(share * f64::INFINITY),
    }
}

/// A total order with NaN last.
pub(super) fn ascending(left: f64, right: f64) -> Ordering {
    let order = left.partial_cmp(&right);
    order.unwrap_or_else(|| left.is_nan().cmp(&right.is_nan()))
}

/// A total order with NaN last.
pub(super) fn descending(left: f64, right: f64) -> Ordering {
    ascending(-left, -right)
}
