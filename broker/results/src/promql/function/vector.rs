//! Functions of a vector as a whole: conversions, absence and order.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use super::Parameter::{self, Range, Vector};
use super::{Arguments, Function, Property};
use crate::promql::PromqlError;
use crate::promql::aggregate::sort_by_value;
use crate::promql::selector::Selector;
use crate::promql::statistics::{ascending, descending};
use crate::promql::value::{
    Labels, METRIC_NAME, Operand, Scalar, Series, drop_empty, label, set_label,
};

const BY_LABELS: &[Parameter] = &[Vector, Parameter::Labels];

pub(super) const FUNCTIONS: &[Function] = &[
    Function::whole("vector", &[Parameter::Scalar], vector),
    Function::whole("scalar", &[Vector], scalar).returning_scalar(),
    Function::whole("absent", &[Vector], absent),
    Function::whole("absent_over_time", &[Range], absent_over_time),
    Function::whole("sort", &[Vector], |arguments| sort(arguments, ascending))
        .with(Property::Sorts),
    Function::whole("sort_desc", &[Vector], |arguments| {
        sort(arguments, descending)
    })
    .with(Property::Sorts),
    Function::whole("sort_by_label", BY_LABELS, |arguments| {
        sort_by_label(arguments, |order| order)
    })
    .with(Property::Sorts),
    Function::whole("sort_by_label_desc", BY_LABELS, |arguments| {
        sort_by_label(arguments, Ordering::reverse)
    })
    .with(Property::Sorts),
];

fn vector(arguments: Arguments<'_>) -> Result<Operand, PromqlError> {
    one_series(&arguments, Labels::new(), |step| {
        Some(arguments.scalar(0, step))
    })
}

/// Converts a vector to a scalar, which is NaN at steps that do not have exactly one sample.
fn scalar(arguments: Arguments<'_>) -> Result<Operand, PromqlError> {
    arguments.budget.compute(arguments.times.count)?;
    let only = |step: usize| {
        let mut values = arguments.vector.iter().filter_map(|it| it.values[step]);
        match (values.next(), values.next()) {
            (Some(value), None) => value,
            _ => f64::NAN,
        }
    };
    let values = (0..arguments.times.count).map(only);
    Ok(Operand::Scalar(Scalar::Varying(values.collect())))
}

fn absent(arguments: Arguments<'_>) -> Result<Operand, PromqlError> {
    one_series(&arguments, absent_labels(arguments.selector), |step| {
        let mut vector = arguments.vector.iter();
        vector.all(|it| it.values[step].is_none()).then_some(1.0)
    })
}

fn absent_over_time(mut arguments: Arguments<'_>) -> Result<Operand, PromqlError> {
    let mut are_absent = vec![true; arguments.times.count];
    if let Some(range) = arguments.range.take() {
        for series in range.series {
            arguments.budget.check_cancelled()?;
            let series = series.decode();
            for (is_absent, end_ms) in are_absent.iter_mut().zip(range.ends.iter()) {
                let start_ms = end_ms.saturating_sub(range.range_ms);
                *is_absent = *is_absent && series.within(start_ms, end_ms).is_empty();
            }
        }
    }
    one_series(&arguments, absent_labels(arguments.selector), |step| {
        are_absent.get(step)?.then_some(1.0)
    })
}

/// The labels that the missing series would have, as far as its selector determines them.
fn absent_labels(selector: Option<&Selector>) -> Labels {
    let mut labels = Labels::new();
    let mut seen = BTreeSet::new();
    for matcher in selector.iter().flat_map(|selector| &selector.matchers) {
        let value = matcher.equals().filter(|_| seen.insert(&matcher.label));
        let value = value.unwrap_or_default().to_owned();
        set_label(&mut labels, &matcher.label, value);
    }
    labels.remove(METRIC_NAME);
    labels
}

fn one_series(
    arguments: &Arguments<'_>,
    labels: Labels,
    value_at: impl Fn(usize) -> Option<f64>,
) -> Result<Operand, PromqlError> {
    arguments.budget.compute(arguments.times.count)?;
    let values = (0..arguments.times.count).map(|step| {
        arguments.budget.check_cancelled()?;
        Ok(value_at(step))
    });
    let values = values.collect::<Result<_, PromqlError>>()?;
    let mut vector = vec![Series { labels, values }];
    drop_empty(&mut vector);
    Ok(Operand::Vector(vector))
}

fn sort(
    mut arguments: Arguments<'_>,
    order: fn(f64, f64) -> Ordering,
) -> Result<Operand, PromqlError> {
    sort_by_value(&mut arguments.vector, order);
    Ok(Operand::Vector(arguments.vector))
}

/// Sorts series by the given labels, in natural order. Ties are ordered by all labels.
fn sort_by_label(
    mut arguments: Arguments<'_>,
    direction: fn(Ordering) -> Ordering,
) -> Result<Operand, PromqlError> {
    arguments.vector.sort_by(|left, right| {
        let mut orders = arguments.strings.iter().map(|name| {
            natural_key(label(&left.labels, name)).cmp(natural_key(label(&right.labels, name)))
        });
        let order = orders.find(|order| order.is_ne());
        direction(order.unwrap_or_else(|| left.labels.cmp(&right.labels)))
    });
    Ok(Operand::Vector(arguments.vector))
}

/// A sort key that compares runs of digits as numbers, so that `cpu2` precedes `cpu10`.
fn natural_key(text: &str) -> impl Iterator<Item = (u8, usize, &[u8])> {
    let bytes = text.as_bytes();
    let runs = bytes.chunk_by(|left, right| left.is_ascii_digit() && right.is_ascii_digit());
    runs.map(|run| match run {
        [other] if !other.is_ascii_digit() => (*other, 0, run),
        _ => {
            let zeros = run.iter().take_while(|digit| **digit == b'0').count();
            (b'0', run.len() - zeros, &run[zeros..])
        }
    })
}
