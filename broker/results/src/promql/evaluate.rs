//! Computes an expression at all wanted times at once.

use std::collections::BTreeMap;

use super::PromqlError;
use super::parse::{Function, Grouping, METRIC_NAME, Node, Operator, Query};

/// By name. A label without a value is left out.
pub type Labels = BTreeMap<String, String>;

/// The values of one combination of labels, at each of the wanted times.
#[derive(Debug, Clone, PartialEq)]
pub struct Series {
    pub labels: Labels,
    pub values: Vec<Option<f64>>,
}

/// What an expression gives.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// The same number at all times.
    Scalar(f64),
    Vector(Vec<Series>),
}

impl Query {
    /// `selected` has the series of each selector, in their order.
    pub(super) fn evaluate(&self, selected: &[Vec<Series>]) -> Result<Value, PromqlError> {
        evaluate(&self.root, selected)
    }
}

fn evaluate(node: &Node, selected: &[Vec<Series>]) -> Result<Value, PromqlError> {
    match node {
        Node::Number(number) => Ok(Value::Scalar(*number)),
        Node::Selector(at) => Ok(Value::Vector(
            selected.get(*at).cloned().unwrap_or_default(),
        )),
        Node::Negated(inner) => match evaluate(inner, selected)? {
            Value::Scalar(number) => Ok(Value::Scalar(-number)),
            Value::Vector(series) => map(series, false, |value| Some(-value)),
        },
        Node::Aggregate {
            function,
            grouping,
            of,
        } => match evaluate(of, selected)? {
            Value::Vector(series) => Ok(Value::Vector(aggregate(*function, grouping, &series))),
            Value::Scalar(_) => Err(PromqlError::Bad("an aggregation needs a metric".to_owned())),
        },
        Node::Binary {
            operator,
            is_bool,
            left,
            right,
        } => {
            let (left, right) = (evaluate(left, selected)?, evaluate(right, selected)?);
            let compute = |left, right| operator.compute(*is_bool, left, right);
            let keeps_name = operator.is_comparison() && !is_bool;
            match (left, right) {
                (Value::Scalar(left), Value::Scalar(right)) => {
                    Ok(Value::Scalar(compute(left, right).unwrap_or(f64::NAN)))
                }
                (Value::Vector(left), Value::Scalar(right)) => {
                    map(left, keeps_name, |left| compute(left, right))
                }
                (Value::Scalar(left), Value::Vector(right)) => map(right, keeps_name, |right| {
                    // A comparison gives the value of the metric, on whichever side it stands.
                    let result = compute(left, right)?;
                    Some(if keeps_name { right } else { result })
                }),
                (Value::Vector(left), Value::Vector(right)) => {
                    join(left, right, keeps_name, compute)
                }
            }
        }
    }
}

impl Operator {
    fn is_comparison(self) -> bool {
        use Operator::*;
        matches!(
            self,
            Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual
        )
    }

    /// `None` if a comparison does not hold.
    fn compute(self, is_bool: bool, left: f64, right: f64) -> Option<f64> {
        let holds = match self {
            Operator::Add => return Some(left + right),
            Operator::Subtract => return Some(left - right),
            Operator::Multiply => return Some(left * right),
            Operator::Divide => return Some(left / right),
            Operator::Remainder => return Some(left % right),
            Operator::Power => return Some(left.powf(right)),
            Operator::Equal => left == right,
            Operator::NotEqual => left != right,
            Operator::Less => left < right,
            Operator::LessOrEqual => left <= right,
            Operator::Greater => left > right,
            Operator::GreaterOrEqual => left >= right,
        };
        match is_bool {
            true => Some(f64::from(u8::from(holds))),
            false => holds.then_some(left),
        }
    }
}

/// Computes each value by itself. What is computed is no longer the metric of this name.
fn map(
    mut series: Vec<Series>,
    keeps_name: bool,
    compute: impl Fn(f64) -> Option<f64>,
) -> Result<Value, PromqlError> {
    for one in &mut series {
        for value in &mut one.values {
            *value = value.and_then(&compute);
        }
    }
    match keeps_name {
        true => Ok(Value::Vector(series)),
        false => {
            let by_labels = without_names(series)?;
            let series = by_labels.into_iter();
            let series = series.map(|(labels, values)| Series { labels, values });
            Ok(Value::Vector(series.collect()))
        }
    }
}

/// Joins the series of two sides that have the same labels, but for the name of the metric.
fn join(
    left: Vec<Series>,
    right: Vec<Series>,
    keeps_name: bool,
    compute: impl Fn(f64, f64) -> Option<f64>,
) -> Result<Value, PromqlError> {
    let right = without_names(right)?;
    let names: Vec<Labels> = left.iter().map(|series| series.labels.clone()).collect();
    let joined = |labels: &Labels, values: Vec<Option<f64>>| {
        let right = right.get(labels)?;
        let pairs = values.into_iter().zip(right);
        let values = pairs.map(|(left, right)| compute(left?, (*right)?));
        Some(values.collect::<Vec<_>>())
    };
    if !keeps_name {
        let left = without_names(left)?.into_iter();
        let series = left.filter_map(|(labels, values)| {
            let values = joined(&labels, values)?;
            Some(Series { labels, values })
        });
        return Ok(Value::Vector(series.collect()));
    }
    // Refuses what has no single partner, as above.
    without_names(left.clone())?;
    let series = left.into_iter().zip(names).filter_map(|(series, labels)| {
        let mut nameless = series.labels;
        nameless.remove(METRIC_NAME);
        let values = joined(&nameless, series.values)?;
        Some(Series { labels, values })
    });
    Ok(Value::Vector(series.collect()))
}

/// Takes away the names of the metrics. Fails if two series then have the same labels at the same
/// time.
fn without_names(series: Vec<Series>) -> Result<BTreeMap<Labels, Vec<Option<f64>>>, PromqlError> {
    let mut found: BTreeMap<Labels, Vec<Option<f64>>> = BTreeMap::new();
    for Series { mut labels, values } in series {
        labels.remove(METRIC_NAME);
        let Some(known) = found.get_mut(&labels) else {
            found.insert(labels, values);
            continue;
        };
        for (known, value) in known.iter_mut().zip(values) {
            if known.is_some() && value.is_some() {
                let labels = text_of(&labels);
                return Err(PromqlError::Failed(format!(
                    "several metrics have the labels {labels}; name one of them"
                )));
            }
            *known = known.or(value);
        }
    }
    Ok(found)
}

fn text_of(labels: &Labels) -> String {
    let labels = labels.iter();
    let labels: Vec<String> = labels
        .map(|(name, value)| format!("{name}={value:?}"))
        .collect();
    format!("{{{}}}", labels.join(", "))
}

fn aggregate(function: Function, grouping: &Grouping, series: &[Series]) -> Vec<Series> {
    /// The sum, the least or the greatest value so far, and the number of values.
    type Sums = Vec<(f64, u32)>;
    let mut groups: BTreeMap<Labels, Sums> = BTreeMap::new();
    for one in series {
        let mut labels = one.labels.clone();
        match grouping {
            Grouping::By(wanted) => labels.retain(|label, _| wanted.contains(label)),
            Grouping::Without(unwanted) => {
                labels.retain(|label, _| label != METRIC_NAME && !unwanted.contains(label));
            }
        }
        let sums = groups.entry(labels).or_default();
        sums.resize(one.values.len(), (0.0, 0));
        for ((sum, count), value) in sums.iter_mut().zip(&one.values) {
            let Some(value) = *value else { continue };
            *sum = match function {
                _ if *count == 0 => value,
                Function::Sum | Function::Average | Function::Count => *sum + value,
                Function::Min => sum.min(value),
                Function::Max => sum.max(value),
            };
            *count += 1;
        }
    }
    let result = |(sum, count): (f64, u32)| match function {
        _ if count == 0 => None,
        Function::Count => Some(f64::from(count)),
        Function::Average => Some(sum / f64::from(count)),
        _ => Some(sum),
    };
    let groups = groups.into_iter().map(|(labels, sums)| Series {
        labels,
        values: sums.into_iter().map(result).collect(),
    });
    groups.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a` and `b` in two shops, at two times. One value is missing.
    fn selected(query: &Query) -> Vec<Vec<Series>> {
        let world = [
            ("a", "amber", "DE", [Some(1.0), Some(6.0)]),
            ("a", "birch", "DE", [Some(2.0), None]),
            ("b", "amber", "DE", [Some(4.0), Some(3.0)]),
            ("b", "birch", "DE", [Some(0.0), Some(5.0)]),
            ("c", "amber", "NL", [Some(9.0), Some(9.0)]),
        ];
        let series = world.map(|(name, shop, country, values)| Series {
            labels: [(METRIC_NAME, name), ("shop", shop), ("country", country)]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            values: values.to_vec(),
        });
        let selectors = query.selectors.iter().map(|selector| {
            let mut taken = series.to_vec();
            taken.retain(|series| {
                let mut matchers = selector.matchers.iter();
                matchers.all(|matcher| {
                    matcher.takes(series.labels.get(&matcher.label).map_or("", String::as_str))
                })
            });
            taken
        });
        selectors.collect()
    }

    /// The result in short: `labels: values`, with `-` where there is none.
    fn answer(text: &str) -> String {
        let query = Query::parse(text).unwrap();
        let selected = selected(&query);
        let series = match query.evaluate(&selected) {
            Ok(Value::Scalar(number)) => return number.to_string(),
            Ok(Value::Vector(series)) => series,
            Err(error) => return error.to_string(),
        };
        let lines = series
            .iter()
            .filter(|series| series.values.iter().any(Option::is_some));
        let lines = lines.map(|series| {
            let labels: Vec<&str> = series.labels.values().map(String::as_str).collect();
            let values = series.values.iter();
            let values =
                values.map(|value| value.map_or("-".to_owned(), |value| value.to_string()));
            format!(
                "{}: {}",
                labels.join(","),
                values.collect::<Vec<_>>().join(" ")
            )
        });
        lines.collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn expressions_give_what_prometheus_gives() {
        for (query, expected) in [
            ("1+1", "2"),
            ("2 ^ 3 ^ 2 - 1", "511"),
            ("-1 ^ 2 * 3", "-3"),
            ("(1 + 2) * 3 % 5", "4"),
            ("1 - 2 - 3", "-4"),
            ("2 > bool 1", "1"),
            ("1 / 0", "inf"),
            ("0x10 + 1e2", "116"),
            ("a", "a,DE,amber: 1 6; a,DE,birch: 2 -"),
            ("-a", "DE,amber: -1 -6; DE,birch: -2 -"),
            ("a{shop='amber'} * 2 + 1", "DE,amber: 3 13"),
            ("a > 1", "a,DE,amber: - 6; a,DE,birch: 2 -"),
            ("1 < a", "a,DE,amber: - 6; a,DE,birch: 2 -"),
            ("a > bool 1", "DE,amber: 0 1; DE,birch: 1 -"),
            ("a / b", "DE,amber: 0.25 2; DE,birch: inf -"),
            ("a < b", "a,DE,amber: 1 -"),
            ("b - a{shop!='birch'}", "DE,amber: 3 -3"),
            ("a + c", ""),
            ("sum(b)", ": 4 8"),
            ("sum by (shop) (b)", "amber: 4 3; birch: 0 5"),
            ("avg(b) without (shop)", "DE: 2 4"),
            ("min(b)", ": 0 3"),
            ("max by (country, nothing) (b)", "DE: 4 5"),
            ("count({__name__=~'a|b'}) by (__name__)", "a: 2 1; b: 2 2"),
            ("count({__name__=~'a|b'})", ": 4 3"),
            ("sum(a) / count(a)", ": 1.5 6"),
        ] {
            assert_eq!(answer(query), expected, "{query}");
        }
        assert!(answer("{__name__=~'a|b'} * 2").contains("several metrics have the labels"));
        assert!(answer("c + {__name__=~'a|b'}").contains("several metrics"));
    }
}
