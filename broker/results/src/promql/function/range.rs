//! Functions of the samples that a series has in a range.

use super::Parameter::{self, Factor, Range};
use super::Property::{AddsSamples, ExpectsCounter, KeepsName, ReadsEvaluationTime};
use super::{Arguments, Body, Function, Property, seconds};
use crate::promql::PromqlError;
use crate::promql::statistics::{self, compensated_sum, quantile};
use crate::promql::value::{LazySeries, Scalar, Series};

/// A series is extrapolated to the edge of a range if its nearest sample is within this many mean
/// sample intervals of that edge.
const EXTRAPOLATED_INTERVALS_MAX: f64 = 1.1;

pub(super) const FUNCTIONS: &[Function] = &[
    plain("sum_over_time", |it| it.of(statistics::sum)).with(AddsSamples),
    plain("avg_over_time", |it| it.of(statistics::mean)),
    plain("min_over_time", |it| it.of(statistics::min)),
    plain("max_over_time", |it| it.of(statistics::max)),
    plain("count_over_time", |it| it.of(statistics::count)),
    plain("stddev_over_time", |it| it.of(statistics::deviation)),
    plain("stdvar_over_time", |it| it.of(statistics::variance)),
    plain("mad_over_time", |it| it.of(median_absolute_deviation)),
    plain("present_over_time", |_| Some(1.0)),
    plain("first_over_time", |it| it.values.first().copied()).with(KeepsName),
    plain("last_over_time", |it| it.values.last().copied()).with(KeepsName),
    Function::new(
        "quantile_over_time",
        &[Parameter::Scalar, Range],
        Body::Range(|it| Some(quantile(it.scalars[0], it.values))),
    ),
    plain("increase", increase).with(ExpectsCounter),
    plain("rate", rate).with(ExpectsCounter),
    plain("irate", last_rate).with(ExpectsCounter),
    plain("resets", resets).with(ExpectsCounter),
    plain("delta", delta),
    plain("idelta", last_delta),
    plain("changes", changes),
    plain("deriv", |it| Some(Line::fit(it)?.slope)),
    Function::new(
        "predict_linear",
        &[Range, Parameter::Scalar],
        Body::Range(predict),
    )
    .with(ReadsEvaluationTime),
    Function::new(
        "double_exponential_smoothing",
        &[Range, Factor, Factor],
        Body::Range(smooth),
    ),
    // The name of `double_exponential_smoothing` in Prometheus 2.
    Function::new(
        "holt_winters",
        &[Range, Factor, Factor],
        Body::Range(smooth),
    ),
];

const fn plain(name: &'static str, reduce: Reduce) -> Function {
    Function::new(name, &[Range], Body::Range(reduce))
}

pub(super) type Reduce = fn(&Samples<'_>) -> Option<f64>;

/// The samples of one series in one range. There is at least one.
pub(super) struct Samples<'s> {
    times_ms: &'s [i64],
    values: &'s [f64],
    end_ms: i64,
    range_ms: i64,
    /// The step's evaluation time. With `offset` or `@`, it differs from `end_ms`.
    evaluation_ms: i64,
    scalars: [f64; 2],
}

impl Samples<'_> {
    fn of(&self, statistic: fn(&[f64]) -> f64) -> Option<f64> {
        Some(statistic(self.values))
    }

    /// Iterates over the pairs of consecutive values.
    fn pairs(&self) -> impl Iterator<Item = (f64, f64)> {
        self.values.windows(2).map(|pair| (pair[0], pair[1]))
    }
}

pub(super) fn apply(
    reduce: Reduce,
    property: Property,
    mut arguments: Arguments<'_>,
) -> Result<Vec<Series>, PromqlError> {
    let Some(range) = arguments.range.take() else {
        return Ok(Vec::new());
    };
    let is_constant = |scalar: &Scalar| matches!(scalar, Scalar::Constant(_));
    // With `@`, all steps have the same range.
    let are_steps_equal = range.ends.step_ms == 0
        && property != ReadsEvaluationTime
        && arguments.scalars.iter().all(is_constant);
    let mut vector = Vec::new();
    for series in range.series.into_iter().map(LazySeries::decode) {
        let mut values: Vec<Option<f64>> = Vec::with_capacity(range.ends.count);
        for (step, end_ms) in range.ends.iter().enumerate() {
            if are_steps_equal && let Some(&first) = values.first() {
                values.resize(range.ends.count, first);
                break;
            }
            arguments.budget.check_cancelled()?;
            let within = series.within(end_ms.saturating_sub(range.range_ms), end_ms);
            let samples = (!within.is_empty()).then(|| Samples {
                times_ms: &series.times_ms[within.clone()],
                values: &series.values[within],
                end_ms,
                range_ms: range.range_ms,
                evaluation_ms: arguments.times.at_ms(step),
                scalars: arguments.pair(step),
            });
            values.push(samples.as_ref().and_then(reduce));
        }
        if values.iter().any(Option::is_some) {
            arguments.budget.compute(values.len())?;
            let labels = series.labels;
            vector.push(Series { labels, values });
        }
    }
    Ok(vector)
}

fn median_absolute_deviation(values: &[f64]) -> f64 {
    if values.iter().any(|value| value.is_nan()) {
        return f64::NAN;
    }
    let median = quantile(0.5, values);
    let deviations = Vec::from_iter(values.iter().map(|value| (value - median).abs()));
    quantile(0.5, &deviations)
}

fn rate(samples: &Samples<'_>) -> Option<f64> {
    Some(increase(samples)? / seconds(samples.range_ms))
}

fn increase(samples: &Samples<'_>) -> Option<f64> {
    let &[first, .., last] = samples.values else {
        return None;
    };
    let resets = samples.pairs().filter(|(before, after)| after < before);
    let increase = resets.fold(last - first, |sum, (before, _)| sum + before);
    // Do not extrapolate back beyond the time at which the counter would have been zero.
    let share_before_max = match increase > 0.0 && first >= 0.0 {
        true => first / increase,
        false => f64::INFINITY,
    };
    Some(increase * extrapolation(samples, share_before_max)?)
}

fn delta(samples: &Samples<'_>) -> Option<f64> {
    let &[first, .., last] = samples.values else {
        return None;
    };
    Some((last - first) * extrapolation(samples, f64::INFINITY)?)
}

/// The factor that extrapolates the change between the first and the last sample to the whole
/// range. A series that begins or ends within the range is extended by half a sample interval on
/// that side. `share_before_max` limits the extension at the start, as a fraction of the sampled
/// time.
fn extrapolation(samples: &Samples<'_>, share_before_max: f64) -> Option<f64> {
    let &[first_ms, .., last_ms] = samples.times_ms else {
        return None;
    };
    let sampled = seconds_between(first_ms, last_ms);
    let interval = sampled / (samples.times_ms.len() - 1) as f64;
    let extension = |gap: f64| match gap < interval * EXTRAPOLATED_INTERVALS_MAX {
        true => gap,
        false => interval / 2.0,
    };
    let start_ms = samples.end_ms.saturating_sub(samples.range_ms);
    let before = extension(seconds_between(start_ms, first_ms)).min(sampled * share_before_max);
    let after = extension(seconds_between(last_ms, samples.end_ms));
    Some((sampled + before + after) / sampled)
}

fn last_rate(samples: &Samples<'_>) -> Option<f64> {
    let (&[.., before, last], &[.., before_ms, last_ms]) = (samples.values, samples.times_ms)
    else {
        return None;
    };
    let increase = if last < before { last } else { last - before };
    Some(increase / seconds_between(before_ms, last_ms))
}

fn last_delta(samples: &Samples<'_>) -> Option<f64> {
    let [before, last] = samples.values.last_chunk()?;
    Some(last - before)
}

fn resets(samples: &Samples<'_>) -> Option<f64> {
    let resets = samples.pairs().filter(|(before, after)| after < before);
    Some(resets.count() as f64)
}

fn changes(samples: &Samples<'_>) -> Option<f64> {
    let differs = |(before, after): &(f64, f64)| statistics::ascending(*before, *after).is_ne();
    Some(samples.pairs().filter(differs).count() as f64)
}

/// The least-squares line through the samples, with seconds since the end of the range as x.
struct Line {
    slope: f64,
    mean_x: f64,
    mean_y: f64,
}

impl Line {
    fn fit(samples: &Samples<'_>) -> Option<Line> {
        let &[first, _, ..] = samples.values else {
            return None;
        };
        let count = statistics::count(samples.values);
        let times = samples.times_ms.iter();
        let xs = times.map(|time_ms| seconds_between(samples.end_ms, *time_ms));
        // Subtract the first value, so that a constant series has a slope of exactly 0.
        let ys = samples.values.iter().map(|value| value - first);
        let mean_x = compensated_sum(xs.clone()) / count;
        let mean_y = compensated_sum(ys.clone()) / count;
        let products = xs.clone().zip(ys).map(|(x, y)| (x - mean_x) * (y - mean_y));
        let squares = xs.map(|x| (x - mean_x).powi(2));
        Some(Line {
            slope: compensated_sum(products) / compensated_sum(squares),
            mean_x,
            mean_y: first + mean_y,
        })
    }
}

fn predict(samples: &Samples<'_>) -> Option<f64> {
    let line = Line::fit(samples)?;
    let x = seconds_between(samples.end_ms, samples.evaluation_ms) + samples.scalars[0];
    Some(line.mean_y + line.slope * (x - line.mean_x))
}

/// Double exponential smoothing, by Holt's linear method.
fn smooth(samples: &Samples<'_>) -> Option<f64> {
    let &[first, second, ..] = samples.values else {
        return None;
    };
    let [level_factor, trend_factor] = samples.scalars;
    let (mut level, mut trend) = (first, second - first);
    for value in samples.values.iter().skip(1) {
        let next = level_factor * value + (1.0 - level_factor) * (level + trend);
        trend = trend_factor * (next - level) + (1.0 - trend_factor) * trend;
        level = next;
    }
    Some(level)
}

fn seconds_between(from_ms: i64, to_ms: i64) -> f64 {
    seconds(to_ms.saturating_sub(from_ms))
}
