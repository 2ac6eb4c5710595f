//! What alert rules add to a chart of results: their thresholds, what is usual, and when alerts
//! fired.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use streamgauge_aggregator::alert::{Limit, Rule};
use streamgauge_node::services::Broker;
use streamgauge_node::services::plans::Derived;
use streamgauge_results::chart::{Chart, ChartGroup, ChartQuestion};
use streamgauge_results::filter::GroupFilter;
use streamgauge_results::topic::{Merge, ResultTopic};
use streamgauge_security::{Operation, Resource, Rights};

use super::usual::{self, UsualAt};
use super::{Question, alerts};

/// See the file's head. Times are milliseconds since the epoch.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(super) struct Marks {
    threshold: Option<Threshold>,
    band: Option<Band>,
    learning: Option<Learning>,
    firing: Vec<Firing>,
}

#[derive(Debug, PartialEq, Serialize)]
struct Threshold {
    alert: String,
    op: &'static str,
    value: f64,
}

/// What is usual for one group.
#[derive(Debug, PartialEq, Serialize)]
struct Band {
    /// The position of the group in the chart.
    group: usize,
    alert: String,
    /// One for each step of the chart, those that are over first; null where nothing is usual.
    lower: Vec<Option<f64>>,
    upper: Vec<Option<f64>>,
}

/// A rule that cannot say yet what is usual.
#[derive(Debug, PartialEq, Serialize)]
struct Learning {
    alert: String,
    /// For so many milliseconds.
    left: i64,
}

/// A stretch of time in which an alert fired.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Firing {
    alert: String,
    /// The group.
    labels: Map<String, Value>,
    from: i64,
    /// For an alert that goes on, the end of the chart.
    to: i64,
    ongoing: bool,
}

/// The answer to `GET /api/alerts/history`, as far as a chart needs it.
#[derive(Debug, Deserialize)]
struct History {
    lanes: Vec<Lane>,
}

#[derive(Debug, Deserialize)]
struct Lane {
    spans: Vec<Span>,
}

#[derive(Debug, Deserialize)]
struct Span {
    state: String,
    #[serde(flatten)]
    firing: Firing,
}

/// Marks the chart of a column. Without an answer from the brokers that know about alerts, the
/// chart goes without.
pub(super) async fn of(
    broker: &Arc<Broker>,
    rights: &Rights,
    topic: &ResultTopic,
    question: &ChartQuestion,
    chart: &Chart,
) -> Marks {
    let mut marks = Marks::default();
    let Some(column) = topic.columns.get(question.column) else {
        return marks;
    };
    for name in broker.derived_topics().alerts {
        let Some(derived) = broker.derived(&name) else {
            continue;
        };
        let rules = rules_about(&derived, topic.name(), &column.name);
        if rules.is_empty() || !rights.allow(Operation::Read, Resource::Topic(&name)) {
            continue;
        }
        // A sum over several windows is beyond what is usual for one.
        if chart.merged != Some(Merge::Sum) {
            let limit = rules.iter().find_map(|rule| threshold(rule));
            marks.threshold = marks.threshold.or(limit);
            let unusual = rules.iter().find(|rule| rule.goes_by_usual());
            if let Some(rule) = unusual
                && marks.band.is_none()
                && marks.learning.is_none()
            {
                let known = usual_of_first(broker, topic, &name, &rule.alert, chart).await;
                (marks.band, marks.learning) = drawn(&rule.alert, &known.unwrap_or_default());
            }
        }
        let fired = history(broker, &name, question).await.unwrap_or_default();
        let is_shown = |firing: &Firing| {
            rules.iter().any(|rule| rule.alert == firing.alert)
                && is_of_groups(firing, topic, &question.filter)
        };
        marks.firing.extend(fired.into_iter().filter(is_shown));
    }
    marks
}

/// The rules of an alert topic about a column of these results.
fn rules_about<'d>(derived: &'d Derived, topic: &str, column: &str) -> Vec<&'d Rule> {
    let rules = derived.plan.rules.iter();
    let rules = rules.filter(|_| derived.plan.source.topic == topic);
    let rules = rules.flat_map(|rules| rules.iter());
    rules.filter(|rule| rule.column() == Some(column)).collect()
}

fn threshold(rule: &Rule) -> Option<Threshold> {
    let Limit { is_above, value } = rule.limit()?;
    Some(Threshold {
        alert: rule.alert.clone(),
        op: if is_above { ">" } else { "<" },
        value,
    })
}

/// What is usual for the largest group in all steps of the chart.
async fn usual_of_first(
    broker: &Arc<Broker>,
    topic: &ResultTopic,
    alert_topic: &str,
    alert: &str,
    chart: &Chart,
) -> Option<Vec<UsualAt>> {
    let group = columns_json(topic, chart.groups.first()?)?;
    let starts: Vec<i64> = chart.starts.iter().chain(&chart.open).copied().collect();
    usual::usual(broker, alert_topic, alert, &group, &starts).await
}

/// The group columns as a JSON object.
fn columns_json(topic: &ResultTopic, group: &ChartGroup) -> Option<String> {
    let values: Vec<Value> = serde_json::from_str(&format!("[{}]", group.values_json)).ok()?;
    let names = topic.group_columns().map(str::to_owned);
    let columns: Map<String, Value> = names.zip(values).collect();
    Some(Value::Object(columns).to_string())
}

fn drawn(alert: &str, known: &[UsualAt]) -> (Option<Band>, Option<Learning>) {
    let learning = known.last().and_then(|last| last.learning_ms);
    if let Some(left) = learning {
        let alert = alert.to_owned();
        return (None, Some(Learning { alert, left }));
    }
    let band = known.iter().any(|usual| usual.usual.is_some());
    let band = band.then(|| Band {
        group: 0,
        alert: alert.to_owned(),
        lower: known.iter().map(|usual| usual.lower).collect(),
        upper: known.iter().map(|usual| usual.upper).collect(),
    });
    (band, None)
}

/// When the alerts of a topic fired during the time of the chart.
async fn history(
    broker: &Arc<Broker>,
    alert_topic: &str,
    question: &ChartQuestion,
) -> Option<Vec<Firing>> {
    let (from, to) = (question.from, question.to);
    let target = format!("/api/alerts/history?from={from}&to={to}&topic={alert_topic}");
    let question = Question::new("GET", &target, Bytes::new()).ok()?;
    let answer = alerts::history(broker, &question).await.ok()?;
    let history: History = serde_json::from_slice(&answer.body).ok()?;
    let spans = history.lanes.into_iter().flat_map(|lane| lane.spans);
    let firing = spans.filter(|span| span.state == "firing");
    Some(firing.map(|span| span.firing).collect())
}

/// True if the chart may show the alert's group.
fn is_of_groups(firing: &Firing, topic: &ResultTopic, filter: &GroupFilter) -> bool {
    let labels = topic.group_columns().map(|column| {
        let label = firing.labels.get(column).and_then(Value::as_str);
        label.unwrap_or_default().into()
    });
    filter.takes(&labels.collect::<Vec<Box<str>>>())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn usual(start_ms: i64, lower: Option<f64>, learning_ms: Option<i64>) -> UsualAt {
        UsualAt {
            start_ms,
            usual: lower.map(|lower| lower + 2.0),
            lower,
            upper: lower.map(|lower| lower + 4.0),
            learning_ms,
        }
    }

    #[test]
    fn a_rule_has_a_band_or_says_how_long_it_learns() {
        let (band, learning) = drawn("Odd", &[usual(0, Some(1.0), None), usual(1, None, None)]);
        let band = band.unwrap();
        assert_eq!(
            (band.lower, band.upper),
            (vec![Some(1.0), None], vec![Some(5.0), None])
        );
        assert_eq!(learning, None);
        let (band, learning) = drawn("Odd", &[usual(0, None, Some(9)), usual(1, None, Some(8))]);
        assert_eq!((band, learning.unwrap().left), (None, 8));
        assert_eq!(drawn("Odd", &[]), (None, None));
    }

    #[test]
    fn the_history_of_alerts_is_read_as_it_is_written() {
        let span = json!({
            "state": "firing", "alert": "Low", "labels": { "shop": "elm" }, "value_then": 3,
            "from": 5, "to": 9, "ongoing": true,
        });
        let span: Span = serde_json::from_value(span).unwrap();
        assert_eq!((span.firing.from, span.firing.to), (5, 9));
        assert_eq!(span.firing.labels["shop"], "elm");
    }
}
