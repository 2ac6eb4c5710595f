//! The JSON form of alerts, for the web UI and other clients. Times are in milliseconds since the
//! epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Map, Value, json};
use streamgauge_alerting::alert::Change;
use streamgauge_alerting::alert::EVENT_ID;
use streamgauge_alerting::blind::{Fault, is_blind_alert};
use streamgauge_alerting::history::Span;
use streamgauge_alerting::overview::{Overview, Shown};
use streamgauge_alerting::posted::{GeneratorUrls, is_posted};
use streamgauge_alerting::receivers::Receivers;
use streamgauge_alerting::silence::Silence;
use streamgauge_alerting::topics::AlertTopic;
use streamgauge_alerting::view;

use super::reply::WithArray;

/// The response to `GET /api/alerts`.
pub(super) struct Now {
    pub overview: Overview,
    pub generator_urls: GeneratorUrls,
    /// The rules that are not being evaluated, or whose evaluation is unconfirmed.
    pub faults: Vec<Fault>,
    pub topics: Vec<AlertTopic>,
    pub receivers: Arc<Receivers>,
    /// The error in the receivers file, if there is one.
    pub problem: Option<String>,
    /// Whether `alert.receivers.file` is set.
    pub has_file: bool,
    /// The alert that ended most recently.
    pub last: Option<Span>,
    pub now_ms: i64,
}

impl Now {
    pub fn to_json(&self) -> impl serde::Serialize {
        let overview = &self.overview;
        let rules: usize = self.topics.iter().map(|topic| topic.rules.len()).sum();
        let silences = overview.silences.iter();
        let alerts = overview.alerts.iter().map(|shown| self.alert(shown));
        let others = json!({
            "firing": overview.firing,
            "pending": overview.pending,
            "left_out": overview.left_out,
            "rules": rules,
            "unevaluated": self.faults,
            "last": self.last.as_ref().map(|last| span(last, self.now_ms)),
            "silences": silences.map(|(id, silenced)| silence(*id, silenced, self.now_ms)).collect::<Vec<_>>(),
            "receivers": self.receivers(),
            "problem": self.problem,
            "warnings": self.receivers.warnings(),
        });
        WithArray {
            name: "now",
            items: alerts,
            others,
        }
    }

    fn alert(&self, shown: &Shown) -> Value {
        let change = &shown.change;
        let mut alert = described(change, &shown.topic, self.now_ms);
        let from = match change.state.is_firing() {
            true => change.began_at(),
            false => change.since,
        };
        let over = shown.silence.and_then(|id| {
            let found = self.overview.silences.get(&id)?;
            Some(silence(id, found, self.now_ms))
        });
        let missing = change.notify.iter();
        let missing = missing.filter(|name| !self.receivers.has(name));
        alert.extend(fields(json!({
            "state": change.state,
            "from": from.milliseconds(),
            "since": change.since.milliseconds(),
            "ongoing": true,
            "can_dismiss": shown.can_dismiss,
            "summary": change.summary(),
            "annotations": change.annotations,
            "value_now": change.value,
            "values": change.values,
            "all_labels": change.labels,
            "fingerprint": change.fingerprint(),
            "silenced": over,
            "notify": self.receivers.names_of(change),
            "told": shown.notified,
            "missing_receivers": missing.collect::<Vec<_>>(),
            "runbook": shown.runbook,
            "generator_url": self.generator_urls.link(change),
        })));
        alert.extend(fields(json!(shown.recipients)));
        Value::Object(alert)
    }

    fn receivers(&self) -> Vec<Value> {
        let health = &self.overview.receivers;
        // Include the file's receivers, because `health` is empty until a notifier exists.
        let names: BTreeSet<&String> = self.receivers.by_name.keys().chain(health.keys()).collect();
        let receivers = names.into_iter().map(|name| (name, health.get(name)));
        let receivers = receivers.map(|(name, health)| {
            let found = self.receivers.by_name.get(name);
            let missing = || match self.has_file {
                true => "the file of alert.receivers.file has no receiver of this name",
                false => "no receivers are configured; set alert.receivers.file on every broker",
            };
            let error = match found {
                None => Some(missing().to_owned()),
                Some(_) => health.and_then(|health| health.error.clone()),
            };
            json!({
                "name": name,
                "receiver": self.receivers.name_of(name),
                "kind": found.map(|receiver| receiver.target.kind()),
                "sent": health.and_then(|health| health.sent_at),
                "waiting": health.map_or(0, |health| health.waiting),
                "error": error.as_deref().or(self.receivers.fault(name)),
                "failing_since": health.and_then(|health| health.failing_since),
            })
        });
        receivers.collect()
    }
}

/// Converts a span of alert history to JSON. An ongoing span is shown as ending at `now_ms`.
pub(super) fn span(span: &Span, now_ms: i64) -> Value {
    let mut described = described(&span.first, &span.topic, span.to.unwrap_or(now_ms));
    described.extend(fields(json!({
        "state": span.phase.name(),
        "from": span.from,
        "to": span.to.unwrap_or(now_ms),
        "ongoing": span.to.is_none(),
        "value_then": span.first.value,
        "value_now": span.last.as_ref().map(|last| &last.value),
    })));
    Value::Object(described)
}

pub(super) fn silence(id: u64, silence: &Silence, now_ms: i64) -> Value {
    let mut matchers: Map<String, Value> = Map::new();
    for matcher in &silence.matchers {
        // Show an equality matcher as its value alone, without the operator.
        let shown = match matcher.operator() {
            "=" => matcher.value.clone(),
            operator => format!("{operator} {}", matcher.value),
        };
        let shown = match matchers.get(&matcher.name).and_then(Value::as_str) {
            Some(before) => format!("{before}, {shown}"),
            None => shown,
        };
        matchers.insert(matcher.name.clone(), json!(shown));
    }
    json!({
        "id": id,
        "state": silence_state(silence, now_ms),
        "matchers": matchers,
        "conditions": silence.matchers,
        "from": silence.starts_at,
        "until": silence.ends_at,
        "by": silence.by,
        "comment": silence.comment,
    })
}

pub(super) fn silence_state(silence: &Silence, now_ms: i64) -> &'static str {
    match silence.is_active(now_ms) {
        true => "active",
        false if now_ms < silence.ends_at => "pending",
        false => "expired",
    }
}

fn fields(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(fields) => fields,
        _ => Map::new(),
    }
}

/// The JSON fields that describe an alert: its name, group and condition. `until_ms` is the alert's
/// end time, for the link to its chart.
pub(super) fn described(change: &Change, alert_topic: &str, until_ms: i64) -> Map<String, Value> {
    let evaluated = match change.source.is_empty() {
        true => alert_topic,
        false => &change.source,
    };
    let labels = match change.group.is_empty() {
        true => BTreeMap::from_iter(change.shown_labels()),
        false => BTreeMap::from_iter(&change.group),
    };
    let usual = change.values.get("usual").filter(|_| !change.is_event);
    let condition = Condition::of(&change.expr);
    fields(json!({
        "alert": change.alert,
        "topic": evaluated,
        "alert_topic": alert_topic,
        "labels": labels,
        "severity": change.labels.get("severity"),
        "expr": change.expr,
        "value": change.value,
        "aggregate": condition.left,
        "op": condition.operator,
        "limit": usual.cloned().or(condition.limit.map(|limit| json!(limit))),
        "anomaly": usual.is_some(),
        "is_blind": is_blind_alert(change),
        "is_posted": is_posted(change),
        "event_id": change.label(EVENT_ID),
        "view": view::fragment(change, until_ms),
    }))
}

/// The parts of a rule's condition, if it is a simple comparison such as `revenue < 100`.
#[derive(Debug, PartialEq)]
pub(super) struct Condition<'e> {
    pub left: &'e str,
    pub operator: Option<&'e str>,
    pub limit: Option<f64>,
}

impl Condition<'_> {
    pub fn of(expr: &str) -> Condition<'_> {
        // An anomaly rule ends in "below usual" or "above usual" instead of a numeric limit.
        for (words, operator) in [(" below usual", "<"), (" above usual", ">")] {
            if let Some(left) = expr.strip_suffix(words) {
                return Condition {
                    left,
                    operator: Some(operator),
                    limit: None,
                };
            }
        }
        let Some(at) = expr.find(['<', '>', '=', '!']) else {
            return Condition {
                left: expr,
                operator: None,
                limit: None,
            };
        };
        let (left, rest) = expr.split_at(at);
        let length = rest.find(|letter| !"<>=!".contains(letter));
        let (operator, right) = rest.split_at(length.unwrap_or(rest.len()));
        Condition {
            left: left.trim(),
            operator: Some(operator),
            limit: right.trim().parse().ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_alerting::matcher::Matcher;

    use super::*;

    #[test]
    fn a_simple_condition_has_a_column_and_a_limit() {
        let condition = |left, operator, limit| Condition {
            left,
            operator,
            limit,
        };
        for (expr, expected) in [
            (
                "revenue < 100",
                condition("revenue", Some("<"), Some(100.0)),
            ),
            ("a / b >= 0.5", condition("a / b", Some(">="), Some(0.5))),
            ("a < 1 and b > 2", condition("a", Some("<"), None)),
            ("orders below usual", condition("orders", Some("<"), None)),
            ("is_down", condition("is_down", None, None)),
            ("", condition("", None, None)),
        ] {
            assert_eq!(Condition::of(expr), expected);
        }
    }

    #[test]
    fn conditions_on_one_label_are_shown_together() {
        let matchers =
            ["shop!=a", "shop!=b", "alert=Low"].map(|text| Matcher::parse(text).unwrap());
        let shown = silence(
            3,
            &Silence {
                matchers: matchers.into(),
                starts_at: 1,
                ends_at: 2,
                by: String::new(),
                comment: String::new(),
            },
            1,
        );
        assert_eq!(
            shown["matchers"],
            json!({ "shop": "!= a, != b", "alert": "Low" })
        );
        assert_eq!(shown["conditions"][0], "shop!=\"a\"");
    }
}
