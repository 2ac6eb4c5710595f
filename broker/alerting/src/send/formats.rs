//! The JSON of receivers that take HTTP requests.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::alert::{Change, Time, digest};
use crate::message::{Message, condition, details, ended_at};
use crate::policy::REFRESHED_FOR_MS;
use crate::state::Reported;

/// What Alertmanager writes where a time is not known yet.
const NO_TIME: &str = "0001-01-01T00:00:00Z";
/// People read this many alerts in a message to Slack, and PagerDuty keeps as many.
const ALERTS_TO_READ_MAX: usize = 20;
/// The longest summary that PagerDuty takes.
const SUMMARY_LETTERS_MAX: usize = 1_024;

fn status(is_firing: bool) -> &'static str {
    match is_firing {
        true => "firing",
        false => "resolved",
    }
}

/// Alertmanager's format for webhooks, version 4, for any batch of the message's alerts. The status
/// and the common entries are those of the whole message. Each alert also has its values.
pub fn webhook(message: &Message) -> impl Fn(&[&Reported]) -> Value {
    let head = json!({
        "version": "4",
        "groupKey": message.group_key(),
        "truncatedAlerts": message.left_out,
        "status": status(message.is_firing()),
        "receiver": message.receiver,
        "groupLabels": message.group,
        "commonLabels": message.common_labels(),
        "commonAnnotations": message.common(annotations),
        "externalURL": message.external_url,
    });
    move |alerts| {
        let alerts = alerts.iter().map(|Reported { change, is_firing }| {
            json!({
                "status": status(*is_firing),
                "labels": change.all_labels(),
                "annotations": change.annotations,
                "startsAt": change.began_at(),
                "endsAt": match is_firing {
                    true => NO_TIME.to_owned(),
                    false => ended_at(change).to_string(),
                },
                "generatorURL": message.link(),
                "fingerprint": change.fingerprint(),
                "value": change.value,
                "values": change.values,
            })
        });
        let mut body = head.clone();
        body["alerts"] = alerts.collect();
        body
    }
}

fn annotations(change: &Change) -> BTreeMap<&str, &str> {
    let annotations = change.annotations.iter();
    annotations
        .map(|(name, text)| (name.as_str(), text.as_str()))
        .collect()
}

/// The body of a request to Alertmanager's API, version 2, for any batch of the message's alerts.
pub fn alertmanager(message: &Message, now_ms: i64) -> impl Fn(&[&Reported]) -> Value {
    move |alerts| {
        let alerts = alerts.iter().map(|Reported { change, is_firing }| {
            // Without a later message, the alert is resolved at this time.
            let ends_at = match is_firing {
                true => Time::new(now_ms + REFRESHED_FOR_MS),
                false => ended_at(change).min(Time::new(now_ms)),
            };
            let labels = change.all_labels().into_iter();
            let labels = labels.map(|(name, value)| (label_name(name), value));
            json!({
                "labels": labels.collect::<BTreeMap<_, _>>(),
                "annotations": change.annotations,
                "startsAt": change.began_at().min(ends_at),
                "endsAt": ends_at,
                "generatorURL": message.link(),
            })
        });
        Value::Array(alerts.collect())
    }
}

/// Alertmanager takes letters, digits and underscores only, and refuses all alerts of a request
/// that has anything else.
fn label_name(name: &str) -> String {
    let is_taken = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let name = name.replace(|letter| !is_taken(letter), "_");
    match name.starts_with(|first: char| first.is_ascii_digit()) {
        true => format!("_{name}"),
        false => name,
    }
}

/// For an incoming webhook of Slack, and of what understands the same, such as Mattermost.
pub fn slack(message: &Message, channel: Option<&str>) -> Value {
    let alerts = message.alerts.iter().take(ALERTS_TO_READ_MAX);
    let mut lines: Vec<String> = alerts
        .map(|Reported { change, is_firing }| {
            let summary = escaped(&change.summary());
            let details = escaped(&details(change, *is_firing));
            format!("*{summary}*\n{details}\n{}", escaped(&condition(change)))
        })
        .collect();
    let more = message.left_out + message.alerts.len().saturating_sub(ALERTS_TO_READ_MAX);
    if more > 0 {
        lines.push(format!("and {more} more"));
    }
    let title = message.title();
    let mut body = json!({
        "attachments": [{
            "color": if message.is_firing() { "danger" } else { "good" },
            "fallback": title,
            "title": title,
            "title_link": message.link(),
            "text": lines.join("\n"),
            "mrkdwn_in": ["text"],
        }],
    });
    if let Some(channel) = channel {
        body["channel"] = json!(channel);
    }
    body
}

/// The three characters that Slack gives a meaning.
fn escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;");
    text.replace('<', "&lt;").replace('>', "&gt;")
}

/// An event for PagerDuty's Events API, version 2. All events of a group are about one incident.
pub fn pagerduty(message: &Message, routing_key: &str) -> Value {
    let dedup_key = digest(&message.group_key());
    if !message.is_firing() {
        return json!({
            "routing_key": routing_key,
            "event_action": "resolve",
            "dedup_key": dedup_key,
        });
    }
    let named = message.alerts.iter().take(ALERTS_TO_READ_MAX);
    let named = named.map(|Reported { change, is_firing }| {
        json!({
            "summary": change.summary(),
            "details": details(change, *is_firing),
            "condition": condition(change),
        })
    });
    let summary: String = message.title().chars().take(SUMMARY_LETTERS_MAX).collect();
    let first = message.alerts.first();
    let source = first.map_or("streamgauge", |alert| alert.change.source.as_str());
    json!({
        "routing_key": routing_key,
        "event_action": "trigger",
        "dedup_key": dedup_key,
        "client": "Streamgauge",
        "client_url": message.link(),
        "payload": {
            "summary": summary,
            "source": if source.is_empty() { "streamgauge" } else { source },
            "severity": severity(message),
            "custom_details": {
                "alerts": named.collect::<Vec<_>>(),
                "count": message.alerts.len() + message.left_out,
            },
        },
    })
}

/// PagerDuty knows four severities. A label that says something else counts as an error.
fn severity(message: &Message) -> &'static str {
    let labels = message.common_labels();
    match labels.get("severity").copied().unwrap_or_default() {
        "critical" | "page" => "critical",
        "warning" | "ticket" => "warning",
        "info" => "info",
        _ => "error",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::tests::message;

    #[test]
    fn a_webhook_gets_what_alertmanager_would_send() {
        let message = message(&[("amber", true), ("elm", false)]);
        let body = webhook(&message)(&Vec::from_iter(&message.alerts));
        assert_eq!(body["version"], "4");
        assert_eq!(body["status"], "firing");
        assert_eq!(body["groupLabels"]["alertname"], "RevenueDropped");
        assert_eq!(body["commonLabels"]["severity"], "page");
        assert_eq!(body["alerts"][0]["labels"]["shop"], "amber");
        assert_eq!(body["alerts"][0]["endsAt"], NO_TIME);
        assert_eq!(body["alerts"][1]["status"], "resolved");
        assert_eq!(body["alerts"][1]["endsAt"], "2026-12-17T10:01:00.000Z");
        assert_eq!(body["alerts"][1]["value"], 12.3);
    }

    #[test]
    fn an_alertmanager_gets_only_labels_that_it_takes() {
        let now_ms = Time::new(i64::MAX).milliseconds();
        let message = message(&[("amber", true)]);
        let body = alertmanager(&message, now_ms)(&Vec::from_iter(&message.alerts));
        assert_eq!(body[0]["labels"]["alertname"], "RevenueDropped");
        for (name, expected) in [("shop", "shop"), ("a.b-c", "a_b_c"), ("2nd", "_2nd")] {
            assert_eq!(label_name(name), expected);
        }
    }

    #[test]
    fn people_read_no_markup_of_others() {
        assert_eq!(escaped("<!channel> & co"), "&lt;!channel&gt; &amp; co");
        let body = slack(&message(&[("amber", true); 30]), Some("#ops"));
        assert_eq!(body["channel"], "#ops");
        let text = body["attachments"][0]["text"].as_str().unwrap();
        assert!(text.ends_with("and 10 more"), "{text}");
    }

    #[test]
    fn all_events_of_a_group_are_one_incident() {
        let trigger = pagerduty(&message(&[("amber", true)]), "key");
        let resolve = pagerduty(&message(&[("amber", false)]), "key");
        assert_eq!(trigger["dedup_key"], resolve["dedup_key"]);
        assert_eq!(trigger["payload"]["severity"], "critical");
        assert_eq!(resolve["event_action"], "resolve");
    }
}
