//! The values of expressions.

use std::collections::BTreeMap;

use indexmap::IndexMap;
use indexmap::map::Entry;

use super::PromqlError;
use super::metrics::Times;
use crate::table::{PackedSamples, Samples};

/// The label that holds a metric's name.
pub const METRIC_NAME: &str = "__name__";

/// Label values by name. Labels with empty values are omitted.
pub type Labels = BTreeMap<String, String>;

/// A series of an instant vector: its labels, and its value at each step.
#[derive(Debug, Clone, PartialEq)]
pub struct Series {
    pub labels: Labels,
    pub values: Vec<Option<f64>>,
}

/// A series of a range vector: its labels, and its samples in time order.
#[derive(Debug, Clone, PartialEq)]
pub struct RangeSeries {
    pub labels: Labels,
    pub times_ms: Vec<i64>,
    pub values: Vec<f64>,
}

/// The value of a scalar or an instant vector.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// The same number at all times. A scalar that varies is one series without labels.
    Scalar(f64),
    Vector(Vec<Series>),
}

/// The value of any query. Range vectors and strings can only be evaluated at a single time.
#[derive(Debug, Clone, PartialEq)]
pub enum Data {
    Instant(Value),
    Range(Vec<RangeSeries>),
    String(String),
}

/// The value of a node, at all steps.
pub(super) enum Operand {
    Scalar(Scalar),
    Vector(Vec<Series>),
    Range(RangeVector),
    String(String),
}

pub(super) enum Scalar {
    Constant(f64),
    /// The value at each step.
    Varying(Vec<f64>),
}

/// A range vector, with the samples that the ranges of all steps cover.
pub(super) struct RangeVector {
    pub series: Vec<LazySeries>,
    /// The end time of each step's range.
    pub ends: Times,
    pub range_ms: i64,
}

/// A series of a range vector. A function decodes one at a time, so long ranges stay compressed.
#[derive(Debug)]
pub(super) enum LazySeries {
    Decoded(RangeSeries),
    Packed(Labels, PackedSamples),
}

impl LazySeries {
    pub fn labels(&self) -> &Labels {
        match self {
            LazySeries::Decoded(RangeSeries { labels, .. }) | LazySeries::Packed(labels, _) => {
                labels
            }
        }
    }

    /// The number of samples that decoding adds to the query's memory.
    pub fn packed_rows(&self) -> usize {
        match self {
            LazySeries::Decoded(_) => 0,
            LazySeries::Packed(_, samples) => samples.rows(),
        }
    }

    /// Decompresses the series and drops its NaN samples, which may leave it empty.
    pub fn decode(self) -> RangeSeries {
        let (
            labels,
            Samples {
                ends: mut times_ms,
                mut values,
            },
        ) = match self {
            LazySeries::Decoded(series) => return series,
            LazySeries::Packed(labels, samples) => (labels, samples.decode()),
        };
        let mut are_numbers = values.iter().map(|it| !it.is_nan());
        times_ms.retain(|_| are_numbers.next() == Some(true));
        values.retain(|it| !it.is_nan());
        RangeSeries {
            labels,
            times_ms,
            values,
        }
    }
}

impl Scalar {
    pub fn at(&self, step: usize) -> f64 {
        match self {
            Scalar::Constant(number) => *number,
            Scalar::Varying(numbers) => numbers.get(step).copied().unwrap_or(f64::NAN),
        }
    }
}

impl RangeSeries {
    pub(super) fn new(labels: Labels, samples: impl Iterator<Item = (i64, f64)>) -> RangeSeries {
        let (mut times_ms, mut values): (Vec<_>, Vec<_>) = samples.unzip();
        times_ms.shrink_to_fit();
        values.shrink_to_fit();
        RangeSeries {
            labels,
            times_ms,
            values,
        }
    }

    /// The positions of the samples in a range, which is open at its start and closed at its end.
    pub(super) fn within(&self, start_ms: i64, end_ms: i64) -> std::ops::Range<usize> {
        let until = |time_ms: i64| self.times_ms.partition_point(|sample| *sample <= time_ms);
        until(start_ms)..until(end_ms)
    }
}

/// Replaces each value with `compute(step, value)`, and drops the series that become empty.
pub(super) fn map_values(
    vector: &mut Vec<Series>,
    mut compute: impl FnMut(usize, f64) -> Option<f64>,
) {
    for series in vector.iter_mut() {
        for (step, value) in series.values.iter_mut().enumerate() {
            *value = value.and_then(|value| compute(step, value));
        }
    }
    drop_empty(vector);
}

pub(super) fn drop_empty(vector: &mut Vec<Series>) {
    vector.retain(|series| series.values.iter().any(Option::is_some));
}

/// Removes the metric names, because a computed value is no longer that metric.
pub(super) fn without_names(mut vector: Vec<Series>) -> Result<Vec<Series>, PromqlError> {
    for series in &mut vector {
        series.labels.remove(METRIC_NAME);
    }
    merged(vector)
}

/// Merges the series that have the same labels. Fails if two of them have a value at one step.
pub(super) fn merged(vector: Vec<Series>) -> Result<Vec<Series>, PromqlError> {
    let mut found: IndexMap<Labels, Vec<Option<f64>>> = IndexMap::with_capacity(vector.len());
    for Series { labels, values } in vector {
        let mut known = match found.entry(labels) {
            Entry::Occupied(known) => known,
            Entry::Vacant(place) => {
                place.insert(values);
                continue;
            }
        };
        let mut pairs = known.get().iter().zip(&values);
        if pairs.any(|(known, value)| known.is_some() && value.is_some()) {
            return Err(PromqlError::Failed(format!(
                "several series have the labels {}; select one metric, or aggregate them",
                text_of(known.key())
            )));
        }
        for (known, value) in known.get_mut().iter_mut().zip(values) {
            *known = known.or(value);
        }
    }
    let found = found.into_iter();
    Ok(Vec::from_iter(
        found.map(|(labels, values)| Series { labels, values }),
    ))
}

/// Sets a label, or removes it if the value is empty.
pub(super) fn set_label(labels: &mut Labels, name: &str, value: String) {
    match value.is_empty() {
        true => labels.remove(name),
        false => labels.insert(name.to_owned(), value),
    };
}

/// The value of a label, or the empty string if it is missing.
pub(super) fn label<'l>(labels: &'l Labels, name: &str) -> &'l str {
    labels.get(name).map_or("", String::as_str)
}

pub(super) fn text_of(labels: &Labels) -> String {
    let labels = labels.iter();
    let labels: Vec<String> = labels
        .map(|(name, value)| format!("{name}={value:?}"))
        .collect();
    format!("{{{}}}", labels.join(", "))
}
