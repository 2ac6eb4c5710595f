//! Classic histograms: each bucket is a series that counts the observations up to its `le` label.
//! Observations are assumed to be spread evenly within a bucket.

use indexmap::IndexMap;

use super::Parameter::{Scalar, Vector};
use super::{Arguments, Function};
use crate::promql::PromqlError;
use crate::promql::statistics::{ascending, quantile_out_of_range};
use crate::promql::value::{Labels, Operand, Series, without_names};

/// The functions of Prometheus that take only native histograms.
pub(super) const NATIVE: [&str; 5] = [
    "histogram_avg",
    "histogram_count",
    "histogram_stddev",
    "histogram_stdvar",
    "histogram_sum",
];
const UPPER_BOUND: &str = "le";
/// Relative differences between counts below this are treated as rounding errors.
const COUNT_TOLERANCE: f64 = 1e-12;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::whole("histogram_quantile", &[Scalar, Vector], |arguments| {
        apply(arguments, quantile)
    }),
    Function::whole(
        "histogram_fraction",
        &[Scalar, Scalar, Vector],
        |arguments| apply(arguments, fraction),
    ),
];

#[derive(Clone, Copy)]
struct Bucket {
    upper_bound: f64,
    /// The cumulative count, which includes all lower buckets.
    count: f64,
}

/// The series of one histogram, each with its upper bound.
type Members = Vec<(f64, Vec<Option<f64>>)>;

/// Groups the series into histograms, and calls `estimate` for each at each step, with buckets of
/// distinct, ascending bounds. Series whose `le` is not a number are ignored.
fn apply(
    mut arguments: Arguments<'_>,
    estimate: fn(&mut [Bucket], [f64; 2]) -> f64,
) -> Result<Operand, PromqlError> {
    let mut histograms: IndexMap<Labels, Members> = IndexMap::new();
    for Series { mut labels, values } in std::mem::take(&mut arguments.vector) {
        if let Some(Ok(bound)) = labels.remove(UPPER_BOUND).map(|bound| bound.parse()) {
            histograms.entry(labels).or_default().push((bound, values));
        }
    }
    let mut vector = Vec::with_capacity(histograms.len());
    for (labels, mut members) in histograms {
        arguments.budget.check_cancelled()?;
        members.sort_by(|(left, _), (right, _)| ascending(*left, *right));
        let values = (0..arguments.times.count).map(|step| {
            let mut buckets = buckets_at(&members, step);
            (!buckets.is_empty()).then(|| estimate(&mut buckets, arguments.pair(step)))
        });
        let values = values.collect();
        vector.push(Series { labels, values });
    }
    Ok(Operand::Vector(without_names(vector)?))
}

/// Returns the buckets at a step. Series with equal bounds, such as `1` and `1.0`, are summed.
fn buckets_at(members: &Members, step: usize) -> Vec<Bucket> {
    let mut buckets: Vec<Bucket> = Vec::with_capacity(members.len());
    for (upper_bound, values) in members {
        let Some(count) = values[step] else { continue };
        match buckets.last_mut() {
            Some(last) if last.upper_bound == *upper_bound => last.count += count,
            _ => buckets.push(Bucket {
                upper_bound: *upper_bound,
                count,
            }),
        }
    }
    buckets
}

/// The number of observations. `None` if the `+Inf` bucket is missing or empty.
fn total(buckets: &[Bucket]) -> Option<f64> {
    let last = buckets.last()?;
    (last.upper_bound == f64::INFINITY && last.count != 0.0).then_some(last.count)
}

fn quantile(buckets: &mut [Bucket], [share, _]: [f64; 2]) -> f64 {
    if let Some(result) = quantile_out_of_range(share) {
        return result;
    }
    make_monotonic(buckets);
    let (Some(total), [finite @ .., _]) = (total(buckets), &*buckets) else {
        return f64::NAN;
    };
    let rank = share * total;
    let mut below: Option<Bucket> = None;
    for &bucket in finite {
        if bucket.count >= rank {
            let (start, before) = match below {
                Some(below) => (below.upper_bound, below.count),
                None if bucket.upper_bound > 0.0 => (0.0, 0.0),
                None => return bucket.upper_bound,
            };
            let within = (rank - before) / (bucket.count - before);
            return start + (bucket.upper_bound - start) * within;
        }
        below = Some(bucket);
    }
    below.map_or(f64::NAN, |highest| highest.upper_bound)
}

/// Corrects the cumulative counts, so that no bucket has fewer than the one below it.
fn make_monotonic(buckets: &mut [Bucket]) {
    let mut highest = f64::NEG_INFINITY;
    for bucket in buckets {
        let tolerance = COUNT_TOLERANCE * (bucket.count.abs() + highest.abs());
        if bucket.count < highest || (bucket.count - highest).abs() < tolerance {
            bucket.count = highest;
        }
        highest = bucket.count;
    }
}

fn fraction(buckets: &mut [Bucket], [lower, upper]: [f64; 2]) -> f64 {
    match total(buckets) {
        Some(total) if lower < upper => {
            let rank = |value| rank_of(buckets, value).min(total);
            (rank(upper) - rank(lower)) / total
        }
        Some(_) if lower >= upper => 0.0,
        _ => f64::NAN,
    }
}

/// Estimates the number of observations up to `value`. The observations in an unbounded bucket are
/// assumed to lie at its infinite end.
fn rank_of(buckets: &[Bucket], value: f64) -> f64 {
    let mut below = Bucket {
        upper_bound: match buckets.first() {
            Some(first) if first.upper_bound > 0.0 => 0.0,
            _ => f64::NEG_INFINITY,
        },
        count: 0.0,
    };
    for &bucket in buckets {
        if value <= below.upper_bound {
            break;
        }
        if value < bucket.upper_bound {
            if below.upper_bound == f64::NEG_INFINITY {
                return bucket.count;
            }
            let within = (value - below.upper_bound) / (bucket.upper_bound - below.upper_bound);
            return below.count + (bucket.count - below.count) * within;
        }
        below = bucket;
    }
    below.count
}
