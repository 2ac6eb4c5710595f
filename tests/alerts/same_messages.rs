//! A broker and a real Alertmanager get one `alertmanager.yml` and the same alerts, and send the
//! same messages.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, Peer, only_streamgauge};
use streamgauge_tests::http;
use streamgauge_tests::process::poll;

use super::alertmanager::Alertmanager;
use super::hook::Hook;
use super::shop::run_on;

const TIME_MAX: Duration = Duration::from_secs(60);

/// The file, and the servers that it names.
fn config() -> (String, [Hook; 4]) {
    let mut text = include_str!("same_messages.yml").to_owned();
    let hooks = ["HOOK", "SHORT", "CHAT", "PAGER"].map(|name| {
        let hook = Hook::start();
        text = text.replace(name, &hook.address.to_string());
        hook
    });
    (text, hooks)
}

fn alerts(starts_at: Timestamp, ends_at: Option<Timestamp>) -> Value {
    json!(["db2", "db1"].map(|instance| json!({
        "labels": {
            "alertname": "DiskFull", "alert": "loud", "team": "db", "severity": "warning",
            "instance": instance,
        },
        "annotations": { "description": "The disk is full.\nFree some space." },
        "generatorURL": format!("http://prometheus.example/graph?of={instance}"),
        "startsAt": starts_at.to_string(),
        "endsAt": ends_at.map_or("0001-01-01T00:00:00Z".to_owned(), |it| it.to_string()),
    })))
}

/// Alertmanager may notify of one alert before it has taken the other, so this skips ahead.
fn next_with(hook: &Hook, is_complete: impl Fn(&Value) -> bool) -> Value {
    let mut message = hook.next();
    while !is_complete(&message) {
        message = hook.next();
    }
    message["externalURL"].take();
    message
}

/// The messages sent while the alerts fire and resolve, without each program's own defaults.
fn messages(hooks: &[Hook; 4], start: Timestamp, post: impl Fn(&Value) -> bool) -> Vec<Value> {
    let [hook, short, chat, pager] = hooks;
    let post = |alerts| poll(TIME_MAX, || post(&alerts).then_some(())).expect("alerts are taken");
    post(alerts(start, None));
    let mut all = vec![
        next_with(hook, |it| it["alerts"][1].is_object()),
        next_with(short, |it| it["truncatedAlerts"] == 1),
    ];
    let (slack, event) = (chat.next(), pager.next());
    let parts = [
        "color",
        "title",
        "title_link",
        "callback_id",
        "fields",
        "text",
        "mrkdwn_in",
    ];
    all.extend(parts.map(|name| slack["attachments"][0][name].clone()));
    all.extend(["channel", "username"].map(|name| slack[name].clone()));
    all.extend(["routing_key", "event_action"].map(|name| event[name].clone()));
    all.extend(["summary", "severity"].map(|name| event["payload"][name].clone()));
    all.push(event["payload"]["custom_details"]["team"].clone());
    post(alerts(start, Some(start + SignedDuration::from_secs(1))));
    let resolved = next_with(hook, |it| it["status"] == "resolved");
    all.push(resolved["alerts"][0]["endsAt"].clone());
    let end = next_with(pager, |it| it["event_action"] == "resolve");
    assert_eq!(end["dedup_key"], event["dedup_key"]);
    assert!(chat.taken().is_empty() && short.taken().is_empty());
    all
}

#[test]
fn an_alertmanager_yml_gives_alertmanagers_messages() {
    if only_streamgauge("alerts") {
        return;
    }
    let (text, hooks) = config();
    let Some(real) = Alertmanager::fetch().and_then(|package| package.start(&text)) else {
        return;
    };
    let start = Timestamp::new(Timestamp::now().as_second() - 60, 123_000_000).expect("a time");
    let theirs = messages(&hooks, start, |it| {
        real.call("POST", "/api/v2/alerts", it).is_some()
    });

    let (text, hooks) = config();
    // An integration that cannot send holds up no other.
    let text = text.replace(
        "    slack_configs:",
        "      - url_file: gone\n    slack_configs:",
    );
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, text).expect("the file can be written");
    let setting = format!("alert.receivers.file={}", file.path().display());
    let settings = [&setting, NO_DISK_ALERT, "http.listeners=127.0.0.1:0"];
    let broker = Broker::start_peer(Peer::Streamgauge, "alerts-same-messages", &settings);
    let address = broker.http_address();
    let ours = messages(&hooks, start, |alerts| {
        let (headers, body) = (["content-type: application/json"], alerts.to_string());
        http::send(address, "POST", "/api/v2/alerts", &headers, body.as_bytes()).0 == 200
    });
    for (ours, theirs) in ours.iter().zip(&theirs) {
        assert!(ours == theirs && !ours.is_null(), "{ours:#}\n{theirs:#}");
    }
    let test = run_on(
        &broker.bootstrap(),
        &["alert", "test-receiver", "db / on call"],
        "",
    );
    assert!(
        test.stderr.contains("call/webhook[2]: line 20"),
        "{}",
        test.stderr
    );
    assert_eq!(hooks[2].next()["username"], "gauge");
}
