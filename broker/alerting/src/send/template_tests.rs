//! Tests the templates of receivers, from the file to the texts of a message.

use std::sync::Arc;

use serde_json::{Value, json};

use super::formats::slack;
use crate::message::tests::message;
use crate::notification::Notification;
use crate::receivers::Receivers;
use crate::template::as_text;

/// A line for each template: the template, and what [`texts`] gave for it in release 0.1.5.
const RELEASED: &str = include_str!("released_templates.jsonl");

/// A message whose first alert has markup in every value. Its second one is resolved.
fn notification(template: &str) -> Notification {
    let ops = json!({ "slack": "http://a", "title": template, "text": template });
    let file = Receivers::parse(&format!("receivers: {}", json!({ "ops": ops }))).unwrap();
    let mut message = message(&[("*a* <!here>` {{ $link }}", true), ("elm", false)]);
    for (at, alert) in message.alerts.iter_mut().enumerate() {
        let change = Arc::make_mut(&mut alert.change);
        change.labels.insert("Names".into(), "\u{85}1.".into());
        change.values.insert("ratio".into(), json!(0.123_456));
        change.values.insert("top".into(), json!(["a", at]));
        let runbook = format!("https://wiki/?a={at}&b=|x>");
        let annotations = [
            ("summary", "a\r\n> \"b\""),
            ("url", "https://a.b/?c=|"),
            ("runbook", &runbook),
        ];
        change.annotations = annotations.map(|it| (it.0.into(), it.1.into())).into();
    }
    file.notification(message, None)
}

/// The title, the text for Slack, and a plain text whose values have 40 bytes in all.
fn texts(template: &str) -> Value {
    let mut message = notification(template);
    let title = message.title();
    message.alerts.truncate(1);
    let plain = message.templated_text(&message.alerts[0], as_text, 40);
    json!([
        title,
        slack(&message, None)["attachments"][0]["text"],
        plain
    ])
}

#[test]
fn released_templates_render_as_before() {
    for line in RELEASED.lines() {
        let (template, expected): (String, Value) = serde_json::from_str(line).unwrap();
        assert_eq!(texts(&template), expected, "{template}");
    }
}

#[test]
fn a_native_template_has_functions_and_its_values_stay_text() {
    for (template, title, text) in [
        (
            "{{ $values.ratio | humanizePercentage }} {{ printf `%.2f` $value }}",
            "12.35% 12.30",
            "12.35% 12.30",
        ),
        (
            "{{ .Status }}{{ if gt $resolved 0 }}!{{ end }} {{ $labels.shop | toUpper }}",
            "firing!",
            "firing `*A*` `&lt;!HERE&gt;'` {{ `$LINK` }}",
        ),
        (
            "{{ printf `<https://a/%.3s|%4s>` $labels.shop `*` }}",
            "<https://a/|   *>",
            "<https://a/%2Aa%2A|   *>",
        ),
    ] {
        let texts = texts(template);
        assert_eq!((&texts[0], &texts[1]), (&json!(title), &json!(text)));
    }
}

#[test]
fn a_native_template_that_fails_gives_the_default_and_a_long_one_is_cut() {
    let failed = texts("{{ $labels.shop | humanize }}");
    assert_eq!(failed[0], "RevenueDropped: 1 firing, 1 resolved");
    assert_eq!(failed[2], Value::Null);
    let loops = "{{ range $labels }}".repeat(30) + "a" + &"{{ end }}".repeat(30);
    assert!(texts(&loops)[2].as_str().unwrap().len() < 5_000);
}

#[test]
fn an_alertmanager_file_has_the_same_variables_and_functions() {
    let text = "route: { receiver: ops }\nreceivers: [{ name: ops, slack_configs: [{ \
                api_url: 'http://a', text: '{{ $labels.shop }} {{ $value | humanize }}' }] }]";
    let mut message = message(&[("<!here>", true)]);
    message.receiver = "ops/slack[0]".to_owned();
    let message = Receivers::parse(text).unwrap().notification(message, None);
    let body = slack(&message, None);
    assert_eq!(body["attachments"][0]["text"], "`&lt;!here&gt;` 12.3");
}
