//! Queries over given series. `results` has those over topics, and the suite `metrics` compares
//! random queries with Prometheus.

mod language;
mod limits;
mod results;

use super::budget::Budget;
use super::evaluate::evaluate;
use super::metrics::Times;
use super::plan::{Bounds, plan};
use super::select::{Selected, Validity};
use super::{Data, Labels, METRIC_NAME, PromqlError, Query, Value};

const MINUTE: i64 = 60_000;

/// Labels and samples. A sample without a value ends the one before it.
type Stored = (Labels, Vec<(i64, Option<f64>)>);

/// Reads lines such as `a shop=amber: 1 - 3`, which have a sample for each minute from 1 on.
fn world(lines: &str) -> Vec<Stored> {
    let series = lines.lines().filter_map(|line| {
        let (labels, values) = line.split_once(':')?;
        let labels = labels.split_whitespace().map(|label| {
            let (name, value) = label.split_once('=').unwrap_or((METRIC_NAME, label));
            (name.to_owned(), value.to_owned())
        });
        let values = values.split_whitespace().map(|value| value.parse().ok());
        let times = (1..).map(|minute| minute * MINUTE);
        Some((labels.collect(), times.zip(values).collect()))
    });
    series.collect()
}

fn minutes(first: i64, count: usize) -> Times {
    Times {
        start_ms: first * MINUTE,
        step_ms: MINUTE,
        count,
    }
}

/// Samples hold for five minutes, as in Prometheus.
fn run(world: &[Stored], text: &str, times: Times, budget: &Budget) -> Result<Data, PromqlError> {
    let tree = Query::parse(text)?.tree;
    let validity = Validity {
        holds_ms: 5 * MINUTE,
        from_ms: i64::MIN,
    };
    let mut selected = Vec::from_iter(tree.selections.iter().map(|_| Selected::default()));
    for read in plan(&tree, times, Bounds::of(times))? {
        let selector = &tree.selections[read.selection].selector;
        for (labels, samples) in world.iter().filter(|(labels, _)| selector.takes(labels)) {
            let samples = samples.iter().copied();
            selected[read.selection].add(labels.clone(), samples, validity, &read, budget)?;
        }
    }
    evaluate(&tree, times, Bounds::of(times), selected, budget)
}

fn answer(world: &[Stored], text: &str, times: Times) -> String {
    short(run(world, text, times, &Budget::default()))
}

/// A result as `label values: values`, with `-` for a missing value, or the error.
fn short(result: Result<Data, PromqlError>) -> String {
    let number = |value: f64| ((value * 1e9).round() / 1e9).to_string();
    let line = |labels: Labels, values: Vec<String>| {
        let labels = Vec::from_iter(labels.into_values());
        format!("{}: {}", labels.join(","), values.join(" "))
    };
    let lines = match result {
        Err(error) => return error.to_string(),
        Ok(Data::String(text)) => return text,
        Ok(Data::Instant(Value::Scalar(value))) => return number(value),
        Ok(Data::Instant(Value::Vector(vector))) => Vec::from_iter(vector.into_iter().map(|it| {
            let values = it.values.iter();
            let values = values.map(|value| value.map_or("-".to_owned(), number));
            line(it.labels, values.collect())
        })),
        Ok(Data::Range(matrix)) => Vec::from_iter(matrix.into_iter().map(|it| {
            let samples = it.times_ms.iter().zip(it.values);
            let samples = samples.map(|(time_ms, value)| format!("{value}@{}", time_ms / 1000));
            line(it.labels, samples.collect())
        })),
    };
    lines.join("; ")
}
