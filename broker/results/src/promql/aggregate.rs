//! Aggregations over the series of an instant vector.

use std::cmp::Ordering;

use indexmap::IndexMap;

use super::PromqlError;
use super::function::{Arguments, Parameter};
use super::statistics::{self, ascending, descending};
use super::tree::Grouping;
use super::value::{Labels, Series, drop_empty};

#[derive(Debug)]
pub(super) struct Aggregation {
    pub name: &'static str,
    pub parameters: &'static [Parameter],
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    /// One value for each group, from the parameter and the group's values.
    Reduce(fn(f64, &[f64]) -> f64),
    /// The first k series of each group, with their values sorted by this comparator.
    First(fn(f64, f64) -> Ordering),
    /// A fraction of the series, chosen by a hash of their labels.
    Ratio,
    CountValues,
}

const PLAIN: &[Parameter] = &[Parameter::Vector];
const WITH_SCALAR: &[Parameter] = &[Parameter::Scalar, Parameter::Vector];

pub(super) const AGGREGATIONS: &[Aggregation] = &[
    reduce("sum", |_, values| statistics::sum(values)),
    reduce("avg", |_, values| statistics::mean(values)),
    reduce("min", |_, values| statistics::min(values)),
    reduce("max", |_, values| statistics::max(values)),
    reduce("count", |_, values| statistics::count(values)),
    reduce("group", |_, _| 1.0),
    reduce("stddev", |_, values| statistics::deviation(values)),
    reduce("stdvar", |_, values| statistics::variance(values)),
    with_scalar("quantile", Kind::Reduce(statistics::quantile)),
    with_scalar("topk", Kind::First(descending)),
    with_scalar("bottomk", Kind::First(ascending)),
    with_scalar("limitk", Kind::First(|_, _| Ordering::Equal)),
    with_scalar("limit_ratio", Kind::Ratio),
    Aggregation {
        name: "count_values",
        parameters: &[Parameter::Label, Parameter::Vector],
        kind: Kind::CountValues,
    },
];

const fn reduce(name: &'static str, reduce: fn(f64, &[f64]) -> f64) -> Aggregation {
    Aggregation {
        name,
        parameters: PLAIN,
        kind: Kind::Reduce(reduce),
    }
}

const fn with_scalar(name: &'static str, kind: Kind) -> Aggregation {
    Aggregation {
        name,
        parameters: WITH_SCALAR,
        kind,
    }
}

impl Aggregation {
    pub fn named(name: &str) -> Option<&'static Aggregation> {
        let mut all = AGGREGATIONS.iter();
        all.find(|known| known.name.eq_ignore_ascii_case(name))
    }

    pub fn sorts(&self) -> bool {
        matches!(self.kind, Kind::First(_))
    }

    pub fn apply(
        &self,
        grouping: &Grouping,
        mut arguments: Arguments<'_>,
    ) -> Result<Vec<Series>, PromqlError> {
        let mut vector = std::mem::take(&mut arguments.vector);
        if matches!(self.kind, Kind::First(_) | Kind::Ratio)
            && (0..arguments.times.count).any(|step| arguments.scalar(0, step).is_nan())
        {
            let reason = format!("the first argument of {} is NaN", self.name);
            return Err(PromqlError::Failed(reason));
        }
        match self.kind {
            Kind::Reduce(reduce) => reduced(groups(grouping, vector), reduce, &arguments),
            Kind::First(order) => first(groups(grouping, vector), order, &arguments),
            Kind::CountValues => count_values(grouping, &vector, &arguments),
            Kind::Ratio => {
                for series in &mut vector {
                    keep_ratio(series, &arguments);
                }
                drop_empty(&mut vector);
                Ok(vector)
            }
        }
    }
}

type Groups = IndexMap<Labels, Vec<Series>>;

fn groups(grouping: &Grouping, vector: Vec<Series>) -> Groups {
    let mut groups = Groups::new();
    for series in vector {
        let key = grouping.key(&series.labels);
        groups.entry(key).or_default().push(series);
    }
    groups
}

fn reduced(
    groups: Groups,
    reduce: fn(f64, &[f64]) -> f64,
    arguments: &Arguments<'_>,
) -> Result<Vec<Series>, PromqlError> {
    let mut result = Vec::with_capacity(groups.len());
    let mut present = Vec::new();
    for (labels, members) in groups {
        arguments.budget.check_cancelled()?;
        let values = (0..arguments.times.count).map(|step| {
            present.clear();
            present.extend(members.iter().filter_map(|series| series.values[step]));
            (!present.is_empty()).then(|| reduce(arguments.scalar(0, step), &present))
        });
        let values = values.collect();
        result.push(Series { labels, values });
    }
    Ok(result)
}

/// Keeps the first k series of each group, separately at each step. Ties keep the input order.
fn first(
    groups: Groups,
    order: fn(f64, f64) -> Ordering,
    arguments: &Arguments<'_>,
) -> Result<Vec<Series>, PromqlError> {
    let mut result = Vec::new();
    for mut members in groups.into_values() {
        for step in 0..arguments.times.count {
            arguments.budget.check_cancelled()?;
            let values = members.iter().enumerate();
            let values = values.filter_map(|(at, series)| Some((at, series.values[step]?)));
            let mut ranked = Vec::from_iter(values);
            ranked.sort_by(|(_, left), (_, right)| order(*left, *right));
            for (at, _) in ranked.into_iter().skip(arguments.scalar(0, step) as usize) {
                members[at].values[step] = None;
            }
        }
        drop_empty(&mut members);
        sort_by_value(&mut members, order);
        result.append(&mut members);
    }
    Ok(result)
}

/// Sorts the series of an instant query by value. Range queries have no such order.
pub(super) fn sort_by_value(vector: &mut [Series], order: fn(f64, f64) -> Ordering) {
    let value = |series: &Series| match series.values[..] {
        [Some(value)] => value,
        _ => f64::NAN,
    };
    vector.sort_by(|left, right| order(value(left), value(right)));
}

/// Keeps the samples that `limit_ratio` selects by the hash of their labels. A negative ratio
/// selects from the other end, so the ratios `r` and `r - 1` complement each other.
fn keep_ratio(series: &mut Series, arguments: &Arguments<'_>) {
    let position = position_of(&series.labels);
    for (step, value) in series.values.iter_mut().enumerate() {
        let ratio = arguments.scalar(0, step);
        let is_kept = match ratio < 0.0 {
            true => position >= 1.0 + ratio,
            false => position < ratio,
        };
        *value = value.filter(|_| is_kept);
    }
}

/// Hashes labels to a number in `[0, 1)`. The result is the same on all brokers.
fn position_of(labels: &Labels) -> f64 {
    let texts = labels.iter().flat_map(|(name, value)| [name, value]);
    let bytes = texts.flat_map(|text| text.bytes().chain([0xff]));
    let hash = bytes.fold(0_u64, |hash, byte| {
        (hash.rotate_left(29) ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    });
    (hash >> 11) as f64 / (1_u64 << 53) as f64
}

fn count_values(
    grouping: &Grouping,
    vector: &[Series],
    arguments: &Arguments<'_>,
) -> Result<Vec<Series>, PromqlError> {
    let name = arguments.string(0);
    let is_dropped = matches!(grouping, Grouping::Without(_)) && !grouping.keeps(name);
    let mut counts: IndexMap<Labels, Vec<Option<f64>>> = IndexMap::new();
    for series in vector {
        let mut key = grouping.key(&series.labels);
        for (step, value) in series.values.iter().enumerate() {
            arguments.budget.check_cancelled()?;
            let Some(value) = *value else { continue };
            if !is_dropped {
                key.insert(name.to_owned(), number_text(value));
            }
            if !counts.contains_key(&key) {
                arguments.budget.add_series(&key, series.values.len())?;
                counts.insert(key.clone(), vec![None; series.values.len()]);
            }
            *counts[&key][step].get_or_insert(0.0) += 1.0;
        }
    }
    let counts = counts.into_iter();
    Ok(Vec::from_iter(
        counts.map(|(labels, values)| Series { labels, values }),
    ))
}

fn number_text(number: f64) -> String {
    match number {
        f64::INFINITY => "+Inf".to_owned(),
        f64::NEG_INFINITY => "-Inf".to_owned(),
        _ => number.to_string(),
    }
}
