//! Many alerts, large ones and odd ones arrive, also at receivers that have limits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::http;
use streamgauge_tests::process::poll;
use streamgauge_tests::web_server::{WebServer, response};

use super::shop::{Shop, TOPIC};

/// A record for the receiver `ops`, as a job writes it for a group.
fn record(alert: &str, state: &str, group: &Value, more: &Value) -> String {
    let mut key = group.clone();
    key["alert"] = json!(alert);
    let mut value = json!({ "alert": alert, "state": state, "notify": ["ops"], "labels": {} });
    for (name, column) in group.as_object().expect("an object") {
        value["labels"][name] = json!(column.as_str().unwrap_or(""));
    }
    for (field, entries) in more.as_object().expect("an object") {
        for (name, text) in entries.as_object().expect("an object") {
            value[field][name] = text.clone();
        }
    }
    format!("{key}\t{value}\n")
}

fn of_shop(shop: impl Into<Value>, state: &str) -> String {
    record("Low", state, &json!({ "shop": shop.into() }), &json!({}))
}

fn write(shop: &Shop, records: impl IntoIterator<Item = String>) {
    let records: String = records.into_iter().collect();
    let produce = ["produce", TOPIC, "--key-separator", "\t"];
    shop.run(&produce, &records).expect_success("produce");
}

fn open(name: &str, kind: &str, server: &WebServer, more: &str) -> Shop {
    let url = format!("url: 'http://{}'", server.address);
    let timing = "group_wait: 1ms, group_interval: 1ms, send_resolved: true";
    let settings = match kind {
        "alertmanager" => format!("{kind}: {{ {url} }}"),
        "pagerduty" => format!("{kind}: {{ {url}, routing_key: k }}, {timing}"),
        _ => format!("{kind}: {{ {url} }}, {timing}"),
    };
    Shop::open(name, &format!("  ops: {{ {settings}{more} }}\n"))
}

fn alerts(body: &Value) -> &Vec<Value> {
    let list = body.get("alerts").unwrap_or(body);
    list.as_array().expect("alerts")
}

/// The first request of which this is true.
fn first(server: &WebServer, is_wanted: impl Fn(&str) -> bool) -> Value {
    loop {
        let body = server.next().json();
        if is_wanted(&body.to_string()) {
            return body;
        }
    }
}

#[test]
fn a_webhook_gets_every_alert_and_every_end_despite_its_limits() {
    if only_streamgauge("alerts") {
        return;
    }
    const BYTES_MAX: usize = 30_000;
    let server = WebServer::start(|request| match request.body.len() > BYTES_MAX {
        true => response("413 Content Too Large", ""),
        false => response("200 OK", ""),
    });
    let shop = open("alerts-many", "webhook", &server, "");
    for (state, count) in [("firing", 450), ("resolved", 10)] {
        write(&shop, (0..count).map(|at| of_shop(format!("{at}"), state)));
        let mut seen = BTreeSet::new();
        while seen.len() < count {
            let request = server.next();
            let body = request.json();
            assert_eq!(body["status"], "firing", "that of the whole group");
            assert_eq!(body["truncatedAlerts"], 0);
            let taken = alerts(&body)
                .iter()
                .filter(|alert| alert["status"] == state);
            let taken = taken.filter(|_| request.body.len() <= BYTES_MAX);
            seen.extend(taken.map(|alert| alert["fingerprint"].to_string()));
        }
    }
}

#[test]
fn a_retry_leaves_out_the_requests_that_were_accepted() {
    if only_streamgauge("alerts") {
        return;
    }
    let mut is_busy = true;
    let server = WebServer::start(move |_| {
        is_busy = !is_busy;
        match is_busy {
            true => response("429 Too Many Requests\r\nretry-after: 1", ""),
            false => response("200 OK", ""),
        }
    });
    let shop = open("alerts-resumed", "webhook", &server, "");
    write(&shop, (0..450).map(|at| of_shop(format!("{at}"), "firing")));
    let mut seen = BTreeSet::new();
    for _ in 0..6 {
        let body = server.next().json();
        seen.extend(alerts(&body).iter().map(|it| it["fingerprint"].to_string()));
        if seen.len() == 450 {
            return;
        }
        server.next();
    }
    panic!("only {} alerts have arrived", seen.len());
}

#[test]
fn a_chat_title_counts_all_alerts() {
    if only_streamgauge("alerts") {
        return;
    }
    let server = WebServer::accepting();
    let shop = open("alerts-counted", "slack", &server, "");
    write(&shop, (0..250).map(|at| of_shop(format!("{at}"), "firing")));
    first(&server, |body| body.contains("Low: 250 firing"));
    write(&shop, [of_shop("7", "resolved")]);
    first(&server, |body| body.contains("Low: 249 firing, 1 resolved"));
}

#[test]
fn null_the_empty_string_and_the_word_null_are_three_alerts() {
    if only_streamgauge("alerts") {
        return;
    }
    let server = WebServer::accepting();
    let shop = open("alerts-null", "webhook", &server, "");
    let groups = [Value::Null, json!(""), json!("null")];
    write(&shop, groups.map(|group| of_shop(group, "firing")));
    first(&server, |body| body.matches("fingerprint").count() == 3);
    write(&shop, [of_shop("", "resolved")]);
    let body = first(&server, |body| body.contains("resolved"));
    let states = alerts(&body).iter();
    let states = states.map(|alert| json!([alert["labels"]["shop"], alert["status"]]));
    let expected = json!([["null", "firing"], ["null", "firing"], ["", "resolved"]]);
    assert_eq!(Value::from_iter(states), expected);
}

#[test]
fn pagerduty_gets_a_small_event_with_the_highest_severity() {
    if only_streamgauge("alerts") {
        return;
    }
    let server = WebServer::accepting();
    let shop = open("alerts-pagerduty", "pagerduty", &server, ", group_by: []");
    let of = |alert, severity: &str, shop: String| {
        let more =
            json!({ "labels": { "severity": severity }, "annotations": { "summary": shop } });
        record(alert, "firing", &json!({ "shop": shop }), &more)
    };
    write(&shop, [of("Slow", "ticket", "x".repeat(270_000))]);
    let request = server.next();
    assert!(request.body.len() < 512_000, "{}", request.body.len());
    assert_eq!(request.json()["payload"]["severity"], "warning");
    write(&shop, [of("Down", "page", "elm".to_owned())]);
    let payload = &first(&server, |body| body.contains("Down"))["payload"];
    assert_eq!(payload["severity"], "critical");
    assert_eq!(payload["summary"], "Down, Slow: 2 firing");
}

#[test]
fn an_alertmanager_gets_valid_distinct_names_and_the_requests_after_a_refused_one() {
    if only_streamgauge("alerts") {
        return;
    }
    let server = WebServer::start(|_| response("400 Bad Request", "one alert is invalid"));
    let shop = open("alerts-names", "alertmanager", &server, "");
    let more = json!({ "annotations": { "runbook-url": "a", "runbook_url": "b" } });
    let group = |at: usize| json!({ "地域": format!("{at}"), "店舗": "x" });
    write(
        &shop,
        (0..250).map(|at| record("Low", "firing", &group(at), &more)),
    );
    let mut seen = BTreeSet::new();
    while seen.len() < 250 {
        for alert in alerts(&server.next().json()) {
            let named = |field| -> BTreeMap<String, String> {
                serde_json::from_value(alert[field].clone()).expect("texts")
            };
            let (labels, annotations) = (named("labels"), named("annotations"));
            assert_eq!((labels.len(), annotations.len()), (3, 2), "{alert}");
            assert_eq!(annotations["runbook_url"], "b");
            let mut letters = labels
                .keys()
                .chain(annotations.keys())
                .flat_map(|it| it.chars());
            assert!(letters.all(|it| it.is_ascii_alphanumeric() || it == '_'));
            seen.insert(labels);
        }
    }
}

#[test]
fn a_group_value_is_no_markup_in_a_chat() {
    if only_streamgauge("alerts") {
        return;
    }
    let server = WebServer::accepting();
    let shop = open("alerts-markup", "slack", &server, "");
    let value = "<!channel> @channel [pay](https://a.example) <https://a.example|pay>\n# big";
    write(&shop, [of_shop(value, "firing")]);
    let body = server.next().json();
    for field in ["title", "fallback", "text"] {
        let text = body["attachments"][0][field].as_str().expect("a text");
        for markup in ["<", "@channel", "](", "\n#"] {
            assert!(!text.contains(markup), "{markup} in {field}: {text}");
        }
    }
}

#[test]
fn retry_after_pauses_all_groups_of_the_receiver() {
    if only_streamgauge("alerts") {
        return;
    }
    let mut heads = ["429 Too Many Requests\r\nretry-after: 6"].into_iter();
    let server = WebServer::start(move |_| response(heads.next().unwrap_or("200 OK"), ""));
    let shop = open("alerts-throttled", "slack", &server, ", group_by: [shop]");
    write(&shop, [of_shop("amber", "firing")]);
    let refused = server.next();
    shop.until(&["alert", "list"], &["answered 429"]);
    write(&shop, [of_shop("elm", "firing")]);
    for request in [server.next(), server.next()] {
        let pause = request.at - refused.at;
        assert!(pause > Duration::from_millis(5_900), "{pause:?}");
    }
}

#[test]
fn a_failing_receiver_is_shown_until_a_notification_arrives() {
    if only_streamgauge("alerts") {
        return;
    }
    let server =
        WebServer::start(
            |request| match request.json()["groupLabels"]["alertname"] == "Test" {
                false => response("500 Internal Server Error", ""),
                true => response("200 OK", ""),
            },
        );
    let shop = open("alerts-failing", "webhook", &server, "");
    let has_metric = |line: &str| {
        let metrics = || http::get(shop.broker.http_address(), "/metrics", &[]).body;
        let found = poll(Duration::from_secs(20), || {
            metrics().contains(line).then_some(())
        });
        found.expect(line);
    };
    write(&shop, [of_shop("amber", "firing")]);
    has_metric("streamgauge_alert_receiver_failing{receiver=\"ops\"} 1");
    let since = shop.alerts()["receivers"][0]["failing_since"].clone();
    assert!(since.is_i64(), "{since}");
    // Nobody is to hear of this alert any more, and the failure outlasts it.
    let silence = shop.run(&["alert", "silence", "add", "Low"], "");
    silence.expect_success("alert silence add");
    write(&shop, [of_shop("amber", "resolved")]);
    shop.until(
        &["alert", "list"],
        &["0 waiting: answered 500", "failing for"],
    );
    assert_eq!(shop.alerts()["receivers"][0]["failing_since"], since);
    let test = shop.run(&["alert", "test-receiver", "ops"], "");
    test.expect_success("alert test-receiver");
    has_metric("streamgauge_alert_receiver_failing{receiver=\"ops\"} 0");
}
