//! The overlays that alert rules add to a chart: thresholds, forecast bands and firing periods.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use streamgauge_alerting::view;
use streamgauge_node::services::Broker;
use streamgauge_node::services::plans::Derived;
use streamgauge_physical_plan::alert::{Limit, Rule};
use streamgauge_results::chart::{Chart, ChartGroup, ChartQuery};
use streamgauge_results::filter::GroupFilter;
use streamgauge_results::topic::{Merge, ResultTopic};
use streamgauge_security::{Operation, Resource, Rights};

use super::usual::{self, UsualAt};
use super::{ApiRequest, alert_history};

/// The alert overlays of one chart. Times are milliseconds since the epoch.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(super) struct Marks {
    threshold: Option<Threshold>,
    band: Option<Band>,
    learning: Option<Learning>,
    firing: Vec<Firing>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule: Option<Shown>,
}

/// The rule that the chart was opened for. Its marks appear on every column that it uses, and hide
/// those of other rules.
#[derive(Debug, Clone, Copy)]
pub(super) struct Focus<'q> {
    pub alert: &'q str,
    /// See [`view::rule_id`].
    pub id: Option<&'q str>,
}

/// The rule that a [`Focus`] selects, as it appears in the response.
#[derive(Debug, PartialEq, Serialize)]
struct Shown {
    alert: String,
    expr: String,
    /// True if the rule's condition has changed since it raised the alert.
    has_changed: bool,
}

#[derive(Debug, PartialEq, Serialize)]
struct Threshold {
    alert: String,
    op: &'static str,
    value: f64,
}

/// The forecast band of an anomaly rule for one group.
#[derive(Debug, PartialEq, Serialize)]
struct Band {
    /// The position of the group in the chart.
    group: usize,
    alert: String,
    /// One bound for each step of the chart, closed steps first. Null where there is no forecast.
    lower: Vec<Option<f64>>,
    upper: Vec<Option<f64>>,
}

/// An anomaly rule that is still in its learning period, and so has no forecast.
#[derive(Debug, PartialEq, Serialize)]
struct Learning {
    alert: String,
    /// The remaining learning time in milliseconds.
    left: i64,
}

/// An interval in which an alert was firing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Firing {
    alert: String,
    /// The labels of the alert's group.
    labels: Map<String, Value>,
    from: i64,
    /// When the alert ended, or the end of the chart if it is still firing.
    to: i64,
    ongoing: bool,
}

/// The part of the response to `GET /api/alerts/history` that a chart needs.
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

/// Computes the marks for the chart of a column. Marks that come from other brokers are omitted if
/// those do not respond.
pub(super) async fn of(
    broker: &Arc<Broker>,
    rights: &Rights,
    topic: &ResultTopic,
    request: &ChartQuery,
    chart: &Chart,
    focus: Option<Focus<'_>>,
) -> Marks {
    let mut marks = Marks::default();
    let Some(column) = topic.columns.get(request.column) else {
        return marks;
    };
    let names = broker.derived_topics().alerts.into_iter();
    let names = names.filter(|name| rights.allow(Operation::Read, Resource::Topic(name)));
    let all = names.filter_map(|name| broker.derived(&name));
    let all = Vec::from_iter(all.filter(|it| it.plan.source.topic == topic.name()));
    let focused = focus.and_then(|focus| focus.find(&all));
    marks.rule = focus.zip(focused).map(|(focus, rule)| Shown {
        alert: rule.alert.clone(),
        expr: rule.text.clone(),
        has_changed: focus.id.is_some_and(|id| id != view::rule_id(&rule.text)),
    });
    let focused = focused.filter(|rule| view::names(&rule.text).contains(&&*column.name));
    for derived in &all {
        let name = &derived.plan.topic;
        let is_marked = |rule: &&Rule| match focused {
            Some(focused) => std::ptr::eq(*rule, focused),
            None => first_column(rule, topic) == Some(&*column.name),
        };
        let rules = Vec::from_iter(rules_of(derived).filter(is_marked));
        if rules.is_empty() {
            continue;
        }
        // Skip thresholds and bands if a step sums several windows: they apply to a single one.
        if chart.merged != Some(Merge::Sum) {
            let limit = rules.iter().find_map(|rule| threshold(rule, &column.name));
            marks.threshold = marks.threshold.or(limit);
            let unusual = rules
                .iter()
                .find(|rule| rule.needs_forecast() && rule.column() == Some(&*column.name));
            if let Some(rule) = unusual
                && marks.band.is_none()
                && marks.learning.is_none()
            {
                let known = usual_of_first(broker, topic, name, &rule.alert, chart).await;
                (marks.band, marks.learning) = drawn(&rule.alert, &known.unwrap_or_default());
            }
        }
        let fired = history(broker, name, request).await.unwrap_or_default();
        let is_shown = |firing: &Firing| {
            rules.iter().any(|rule| rule.alert == firing.alert)
                && is_of_groups(firing, topic, &request.filter)
        };
        marks.firing.extend(fired.into_iter().filter(is_shown));
    }
    marks
}

impl Focus<'_> {
    /// The rule of this name and id, or else the first of this name.
    fn find(self, all: &[Arc<Derived>]) -> Option<&Rule> {
        let rules = all.iter().flat_map(|derived| rules_of(derived));
        let rules = rules.filter(|rule| rule.alert == self.alert);
        rules.min_by_key(|rule| self.id != Some(&view::rule_id(&rule.text)))
    }
}

fn rules_of(derived: &Derived) -> impl Iterator<Item = &Rule> {
    derived.plan.rules.iter().flat_map(|rules| rules.iter())
}

/// Returns the first column that a rule uses, which is its subject. Further columns are mostly
/// guards, such as `requests > 50`.
fn first_column<'r>(rule: &'r Rule, topic: &ResultTopic) -> Option<&'r str> {
    let is_column = |name: &&str| topic.columns.iter().any(|column| &*column.name == *name);
    let mut names = rule.column().into_iter().chain(view::names(&rule.text));
    names.find(is_column)
}

fn threshold(rule: &Rule, column: &str) -> Option<Threshold> {
    let Limit { is_above, value } = rule.limit_on(column)?;
    Some(Threshold {
        alert: rule.alert.clone(),
        op: if is_above { ">" } else { "<" },
        value,
    })
}

/// Fetches the forecast for the chart's largest group, at each of its steps.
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

/// Fetches the firing intervals of an alert topic within the chart's time range.
async fn history(
    broker: &Arc<Broker>,
    alert_topic: &str,
    request: &ChartQuery,
) -> Option<Vec<Firing>> {
    let (from, to) = (request.from, request.to);
    let target = format!("/api/alerts/history?from={from}&to={to}&topic={alert_topic}");
    let request = ApiRequest::new("GET", &target, Bytes::new()).ok()?;
    let answer = alert_history::find(broker, &request).await.ok()?;
    let history: History = serde_json::from_slice(&answer.body).ok()?;
    let spans = history.lanes.into_iter().flat_map(|lane| lane.spans);
    let firing = spans.filter(|span| span.state == "firing");
    Some(firing.map(|span| span.firing).collect())
}

/// True if the alert's group passes the chart's filter.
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
