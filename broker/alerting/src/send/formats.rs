//! Builds the JSON payloads for receivers that take HTTP requests.

use serde_json::{Value, json};

use super::chat_text::{escaped, literal, plain};
use super::content;
use super::label_names::with_valid_names;
use crate::alert::bounds::truncated;
use crate::alert::{Change, Time, digest};
use crate::incident::is_unnotified;
use crate::message::{Severity, annotations, condition, details, ended_at, status};
use crate::notification::Notification;
use crate::policy::REFRESHED_FOR_MS;
use crate::posted::is_posted;
use crate::state::Reported;
use crate::template::as_text;

/// The timestamp that Alertmanager writes for an unset time.
const NO_TIME: &str = "0001-01-01T00:00:00Z";
/// The maximum number of alerts listed in a Slack or Teams message, or a PagerDuty event.
pub const ALERTS_TO_READ_MAX: usize = 20;
/// The longest title or line in Slack and PagerDuty, before escaping. Twenty alerts then stay below
/// PagerDuty's limit of 512 KB for an event.
pub const LINE_BYTES_MAX: usize = 1_024;
/// The longest text of a link in PagerDuty.
const LINK_TEXT_BYTES_MAX: usize = 200;
/// The length limit for adding more alerts to the text of a Slack message.
const SLACK_TEXT_BYTES_MAX: usize = 7_500;

/// Returns a function that formats a batch of the message's alerts as an Alertmanager webhook
/// payload, version 4. The status and common entries describe the whole message. Alerts that were
/// not posted also include their values.
pub fn webhook(message: &Notification) -> impl Fn(&[&Reported]) -> Value {
    let head = json!({
        "version": "4",
        "groupKey": message.webhook_group_key(),
        "truncatedAlerts": message.left_out,
        "status": status(message.is_firing()),
        "receiver": message.receiver,
        "groupLabels": message.group,
        "commonLabels": message.common_labels(),
        "commonAnnotations": message.common(annotations),
        "externalURL": message.external_url,
    });
    move |alerts| {
        let alerts = alerts.iter().map(|alert| {
            let Reported { change, is_firing } = alert;
            let mut entry = json!({
                "status": status(*is_firing),
                "labels": change.all_labels(),
                "annotations": change.annotations,
                "startsAt": change.began_at(),
                "endsAt": match is_firing {
                    true => NO_TIME.to_owned(),
                    false => ended_at(change).to_string(),
                },
                "generatorURL": message.generator_url(alert),
                "fingerprint": change.fingerprint(),
            });
            if !is_posted(change) {
                (entry["value"], entry["values"]) = (json!(change.value), json!(change.values));
                if let Some(reason) = change.reason.as_ref().filter(|_| !is_firing) {
                    entry["reason"] = json!(reason);
                }
            }
            if change.is_event {
                entry["event"] = json!(true);
            }
            entry
        });
        let mut body = head.clone();
        body["alerts"] = alerts.collect();
        body
    }
}

/// Returns a function that formats a batch of alerts for Alertmanager's API, version 2.
pub fn alertmanager(message: &Notification, now_ms: i64) -> impl Fn(&[&Reported]) -> Value {
    move |alerts| {
        let alerts = alerts.iter().map(|alert| {
            let Reported { change, is_firing } = alert;
            // Send an incident that ended unnotified as firing, with an `ended_at` annotation. An
            // Alertmanager would drop an alert that is already resolved when it first arrives.
            let ended = is_unnotified(change).then(|| ended_at(change).to_string());
            let mut annotations = annotations(change);
            annotations.extend(ended.as_deref().map(|ended| ("ended_at", ended)));
            // Alertmanager resolves the alert at `ends_at`, unless a later message refreshes it.
            let ends_at = match *is_firing || ended.is_some() {
                true => Time::new(now_ms + REFRESHED_FOR_MS),
                false => ended_at(change).min(Time::new(now_ms)),
            };
            json!({
                "labels": with_valid_names(change.all_labels()),
                "annotations": with_valid_names(annotations),
                "startsAt": change.began_at().min(ends_at),
                "endsAt": ends_at,
                "generatorURL": message.generator_url(alert),
            })
        });
        Value::Array(alerts.collect())
    }
}

/// The summary, the details and the condition of an alert, each within [`LINE_BYTES_MAX`].
pub fn lines(alert: &Reported) -> [String; 3] {
    let Reported { change, is_firing } = alert;
    let lines = [
        change.summary(),
        details(change, *is_firing),
        condition(change),
    ];
    lines.map(|line| truncated(&line, LINE_BYTES_MAX))
}

/// Builds the payload for an incoming webhook of Slack or a compatible service like Mattermost.
pub fn slack(message: &Notification, channel: Option<&str>) -> Value {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    for alert in message.by_importance().take(ALERTS_TO_READ_MAX) {
        let templated = message.templated_text(alert, escaped, 3 * LINE_BYTES_MAX);
        let entry = templated.unwrap_or_else(|| {
            let [summary, details, condition] = lines(alert);
            let summary = summary.lines().map(literal).filter(|line| !line.is_empty());
            let summary = Vec::from_iter(summary.map(|line| format!("*{line}*"))).join("\n");
            // A single alert needs no link of its own, because the title links to it.
            let link = match plain(&message.link_of(alert)) {
                link if link.is_empty() || message.alerts.len() == 1 => String::new(),
                link => format!(" <{link}|Open>"),
            };
            let lines = [summary + &link, literal(&details), literal(&condition)];
            lines.join("\n").trim().to_owned()
        });
        bytes += entry.len();
        if bytes > SLACK_TEXT_BYTES_MAX && !entries.is_empty() {
            break;
        }
        entries.push(entry);
    }
    let more = message.left_out + message.alerts.len() - entries.len();
    if more > 0 {
        entries.push(format!("and {more} more"));
    }
    let title = truncated(&plain(&message.title()), LINE_BYTES_MAX);
    let mut body = json!({
        "attachments": [{
            "color": if message.is_firing() { "danger" } else { "good" },
            "fallback": title,
            "title": title,
            "text": entries.join("\n"),
            "mrkdwn_in": ["text"],
        }],
    });
    if !message.external_url.is_empty() {
        body["attachments"][0]["title_link"] = json!(message.link());
    }
    if let Some(channel) = channel {
        body["channel"] = json!(channel);
    }
    content::slack(message, &mut body);
    body
}

/// Builds an event for PagerDuty's Events API, version 2. Each alert group maps to one incident.
pub fn pagerduty(message: &Notification, routing_key: &str) -> Value {
    if message.is_firing() {
        return pagerduty_trigger(message, routing_key);
    }
    let event = json!({
        "routing_key": routing_key,
        "event_action": "resolve",
        "dedup_key": digest(&message.group_key()),
    });
    content::pagerduty(message, event)
}

pub fn pagerduty_trigger(message: &Notification, routing_key: &str) -> Value {
    // Event alerts never resolve, so give each message about them its own incident key.
    let of_event = message.first_event().map(Change::fingerprint);
    let dedup_key = digest(&(message.group_key() + &of_event.unwrap_or_default()));
    let named = message
        .by_importance()
        .take(ALERTS_TO_READ_MAX)
        .map(|alert| {
            if let Some(text) = message.templated_text(alert, as_text, 3 * LINE_BYTES_MAX) {
                return json!(text);
            }
            let [summary, details, condition] = lines(alert);
            json!({ "summary": summary, "details": details, "condition": condition })
        });
    let first = message.by_importance().next().map(|alert| &alert.change);
    let source = first.filter(|it| !is_posted(it));
    let source = source.map(|change| truncated(&change.source, LINE_BYTES_MAX));
    let source = source.filter(|source| !source.is_empty());
    let severity = first.map_or(Severity::Error, |change| Severity::of(change));
    let mut event = json!({
        "routing_key": routing_key,
        "event_action": "trigger",
        "dedup_key": dedup_key,
        "client": "Streamgauge",
        "payload": {
            "summary": message.title(),
            "source": source.as_deref().unwrap_or("streamgauge"),
            "severity": severity.name(),
            "custom_details": {
                "alerts": named.collect::<Vec<_>>(),
                "count": message.alerts.len() + message.left_out,
            },
        },
    });
    if !message.external_url.is_empty() {
        let links = message
            .by_importance()
            .take(ALERTS_TO_READ_MAX)
            .map(|alert| {
                let text = truncated(&alert.change.summary(), LINK_TEXT_BYTES_MAX);
                json!({ "href": message.link_of(alert), "text": text })
            });
        event["client_url"] = json!(message.link());
        event["links"] = links.collect();
    }
    content::pagerduty(message, event)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notification::tests::message;
    use crate::template;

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
    }

    #[test]
    fn an_alertmanager_gets_an_unnotified_incident_as_firing_with_its_end() {
        let mut message = message(&[("amber", false), ("elm", false)]);
        let change = crate::incident::unnotified(&message.alerts[0].change);
        let now_ms = ended_at(&change).milliseconds() + 1_000;
        message.alerts[0].change = std::sync::Arc::new(change);
        let body = alertmanager(&message, now_ms)(&Vec::from_iter(&message.alerts));
        let ended = "2026-12-17T10:01:00.000Z";
        assert_eq!(
            body[0]["endsAt"],
            json!(Time::new(now_ms + REFRESHED_FOR_MS))
        );
        assert_eq!(body[0]["annotations"]["ended_at"], ended);
        assert_eq!(body[1]["endsAt"], ended);
    }

    #[test]
    fn people_read_no_markup_of_others() {
        assert_eq!(plain("<!channel> & co"), "&lt;!channel&gt; &amp; co");
        let body = slack(&message(&[("amber", true); 30]), Some("#ops"));
        assert_eq!(body["channel"], "#ops");
        let text = body["attachments"][0]["text"].as_str().unwrap();
        assert!(text.ends_with("and 10 more"), "{text}");
    }

    #[test]
    fn a_template_has_markup_and_its_values_have_none() {
        let mut message = message(&[("*a* <!here>`", true), ("elm", false)]);
        let change = std::sync::Arc::make_mut(&mut message.alerts[0].change);
        (change.annotations).insert("runbook".into(), "https://wiki/?a=1&b=|x>".into());
        let title = "[{{ $status }}:{{$firing}}] {{ $labels.alertname }} {{ $labels.shop }}";
        let text = "*{{ $labels.shop }}* `{{ $labels.shop }}` {{ $values.orders }} {{ $status }}\n\
                    <https://a/{{ $labels.shop }}|{{ $value }}> <{{ $runbook }}|Runbook>\n";
        message.templates.title = template::parse(title).ok();
        message.templates.text = template::parse(text).ok();
        let body = slack(&message, None);
        let expected = "*`*a*` `&lt;!here&gt;'`* `*a* &lt;!here&gt;'` 3 firing\n\
                        <https://a/%2Aa%2A%20%3C%21here%3E%60|12.3> \
                        <https://wiki/?a=1&amp;b=%7Cx%3E|Runbook>\n*elm* `elm` 3 resolved\n";
        let text = body["attachments"][0]["text"].as_str().unwrap();
        assert!(text.starts_with(expected), "{text}");
        let event = &pagerduty(&message, "key")["payload"];
        assert_eq!(event["summary"], "[firing:1] RevenueDropped");
        let first = event["custom_details"]["alerts"][0].as_str().unwrap();
        assert!(first.starts_with("**a* <!here>`*") && message.text().starts_with(first));
        message.templates.title = template::parse("{{ $labels.shop }}").ok();
        assert_eq!(message.title(), "RevenueDropped: 1 firing, 1 resolved");
        // A value that the alerts do not have in common is empty, also after a function.
        std::sync::Arc::make_mut(&mut message.alerts[0].change).value = 99.into();
        message.templates.title = template::parse("[prod] {{ $value | humanize }}").ok();
        assert_eq!(message.title(), "[prod]");
    }

    #[test]
    fn an_annotation_keeps_its_lines_and_can_be_the_target_of_a_link() {
        let mut message = message(&[("amber", true)]);
        let change = std::sync::Arc::make_mut(&mut message.alerts[0].change);
        change.annotations = [
            ("summary", "a\r\n> b"),
            ("url", "https://a.b/?c=|"),
            ("all", "!here"),
        ]
        .map(|(name, text)| (name.to_owned(), text.to_owned()))
        .into();
        let text = |message: &Notification| slack(message, None)["attachments"][0]["text"].take();
        assert!(
            text(&message)
                .as_str()
                .unwrap()
                .starts_with("*a*\n*`&gt;` b*\n")
        );
        for (template, expected) in [
            (
                "<{{ $annotations.url }}|Board>",
                "<https://a.b/?c=%7C|Board>",
            ),
            (
                "[B]({{$annotations.url}}/{{$annotations.all}})",
                "[B](https://a.b/?c=%7C/%21here)",
            ),
            ("<{{ $annotations.all }}|Board>", "<`!here`|Board>"),
            ("{{ $summary }}", "a\n`&gt;` b"),
            (
                "`{{ $summary }}` ```{{ $summary }}```",
                "`a  &gt; b` ```a\n&gt; b```",
            ),
        ] {
            message.templates.text = template::parse(template).ok();
            assert_eq!(text(&message), expected);
        }
    }

    #[test]
    fn long_texts_fit_into_an_event_and_a_chat_message() {
        let mut message = message(&[("amber", true); 30]);
        let long = "\u{1}<".repeat(100_000);
        for alert in &mut message.alerts {
            let change = std::sync::Arc::make_mut(&mut alert.change);
            change.annotations.clear();
            (change.alert, change.expr, change.source) = (long.clone(), long.clone(), long.clone());
        }
        message.group.insert("shop".to_owned(), long);
        let event = pagerduty(&message, "key");
        assert!(event.to_string().len() < 512_000);
        let summary = event["payload"]["summary"].as_str().unwrap();
        assert!(summary.len() <= 1_024 && summary.ends_with("30 firing"));
        assert!(slack(&message, None).to_string().len() < 16_000);
    }

    /// A message in the format of each type of receiver.
    fn in_all_formats(message: &Notification) -> [String; 6] {
        let alerts = Vec::from_iter(&message.alerts);
        [
            webhook(message)(&alerts).to_string(),
            alertmanager(message, 0)(&alerts).to_string(),
            slack(message, None).to_string().replace("&amp;", "&"),
            pagerduty(message, "key").to_string(),
            crate::send::teams::card(message).to_string(),
            message.text(),
        ]
    }

    #[test]
    fn every_format_links_to_the_chart_of_each_alert() {
        let alerts = [("a&b |>", true), ("elm", false)];
        for count in 1..=2 {
            let mut message = message(&alerts[..count]);
            let links = Vec::from_iter(message.alerts.iter().map(|it| message.link_of(it)));
            let chart = "http://gauge.example:9644/#/jobs/orders-per-minute?alert=RevenueDropped&";
            assert!(links[0].starts_with(chart), "{}", links[0]);
            assert!(links[0].contains("&column=revenue&group.shop=a%26b%20%7C%3E&from="));
            for template in [
                None,
                Some("{{ $link }}".to_owned() + &"{{ $value }}".repeat(99)),
            ] {
                message.templates.text = template.map(|it| template::parse(&it).unwrap());
                for text in in_all_formats(&message) {
                    assert!(links.iter().all(|link| text.contains(link)), "{text}");
                }
            }
            message.external_url.clear();
            assert!(in_all_formats(&message).iter().all(|it| !it.contains("#/")));
        }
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
