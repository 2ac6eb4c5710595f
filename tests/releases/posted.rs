//! Alerts that were posted to the Alertmanager API, from level 33 on. After the upgrade they still
//! fire, no notification is repeated or lost, and their sender can resolve them.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::http::{get_json, send};
use streamgauge_tests::process::poll;
use streamgauge_tests::web_server::{WebServer, response};
use tempfile::NamedTempFile;

use crate::features::age_in_days;
use crate::routes::{REPEAT_DAYS, notifications, start_notifying, wait_for_status};
use crate::scenario::{ENDINGS, end};
use crate::{TIME_MAX, here, kept_level, level, levels_from, pack, say, unpack};

const FIRST_LEVEL: i16 = 33;

/// Built-in alerts are discarded.
const RECEIVERS: &str = "\
route:
  receiver: nobody
  group_by: [host]
  group_wait: 1ms
  group_interval: 1ms
  repeat_interval: 366d
  routes: [{ matchers: [alertname=HostDown], receiver: oncall }]
receivers:
  - name: nobody
  - { name: oncall, webhook_configs: [{ url: 'http://ADDRESS/oncall' }] }
";

const START: &str = "2026-01-01T00:00:00.000Z";
const RESOLUTION: &str = "2026-01-01T01:00:00.000Z";
const FAR_END: &str = "2999-01-01T00:00:00.000Z";

/// The host and the end of each alert, and the status of its notification at the upgrade. The alert
/// without an end has expired in any older directory, so the grace period of a start must keep it.
const ALERTS: [(&str, Option<&str>, &str); 3] = [
    ("lasting", Some(FAR_END), "sent"),
    ("renewed", None, "sent"),
    ("undelivered", Some(FAR_END), "failing"),
];
/// The fields of a listed alert that are compared.
const FIELDS: [&str; 6] = [
    "labels",
    "annotations",
    "startsAt",
    "generatorURL",
    "fingerprint",
    "receivers",
];

fn archive(level: i16, ending: &str) -> PathBuf {
    here().join(format!("{level}-posted-{ending}.tar.gz"))
}

fn expected(level: i16) -> PathBuf {
    here().join(format!("{level}-posted.expected"))
}

fn start(server: &WebServer, prepare: impl FnOnce(&Path)) -> (Broker, NamedTempFile) {
    start_notifying("releases-posted", server, RECEIVERS, prepare)
}

fn post(broker: &Broker, host: &str, ends_at: Option<&str>) {
    let mut alert = json!({
        "labels": { "alertname": "HostDown", "host": host, "severity": "page" },
        "annotations": { "summary": format!("{host} is down") },
        "startsAt": START,
        "generatorURL": format!("http://prometheus.example/{host}"),
    });
    if let Some(ends_at) = ends_at {
        alert["endsAt"] = ends_at.into();
    }
    let (address, body) = (broker.http_address(), json!([alert]).to_string());
    let headers = ["Content-Type: application/json"];
    let (status, answer) = send(address, "POST", "/api/v2/alerts", &headers, body.as_bytes());
    assert_eq!(status, 200, "{}", answer.body);
}

/// The posted alerts that fire, as sorted lines.
fn listed(broker: &Broker) -> Vec<String> {
    let path = "/api/v2/alerts?filter=alertname%3DHostDown";
    let alerts = get_json(broker.http_address(), path);
    let line = |alert: &Value| {
        let (fields, is_lasting) = (FIELDS.map(|it| &alert[it]), alert["endsAt"] == FAR_END);
        format!("{} lasts: {is_lasting}\n", json!(fields))
    };
    let mut lines = Vec::from_iter(alerts.as_array().expect("a list").iter().map(line));
    lines.sort();
    lines
}

/// Opens an archive, renews and resolves all alerts, and returns their list and the notifications.
fn upgrade(level: i16, ending: &str) -> String {
    let server = WebServer::accepting();
    let (mut broker, _file) = start(&server, |data| unpack(&archive(level, ending), data));
    let wait_until_sent = |broker: &Broker| {
        for (host, ..) in ALERTS {
            wait_for_status(broker, host, "page", "sent");
        }
    };
    wait_until_sent(&broker);
    level::raise_if_stopped(&mut broker, ending);
    wait_until_sent(&broker);
    let firing = listed(&broker);
    for (host, ends_at, _) in ALERTS {
        post(&broker, host, ends_at);
    }
    // A group's repeated notification would come before its resolution.
    let mut sent = Vec::new();
    for (host, ..) in ALERTS {
        post(&broker, host, Some(RESOLUTION));
        let resolution = format!(r#""resolved" "{host}""#);
        while !sent.iter().any(|it: &String| it.contains(&resolution)) {
            sent.extend(notifications(&server, 1));
        }
    }
    let are_resolved = poll(TIME_MAX, || listed(&broker).is_empty().then_some(()));
    assert!(are_resolved.is_some(), "{:?}", listed(&broker));

    sent.sort();
    if age_in_days(&broker, "notes") >= REPEAT_DAYS {
        for host in ["lasting", "renewed"] {
            let repeat = format!(r#""firing" "{host}""#);
            if let Some(at) = sent.iter().position(|it| it.contains(&repeat)) {
                sent.remove(at);
            }
        }
    }
    [firing, sent].concat().concat()
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    let [stopped, killed] = ENDINGS.map(|ending| {
        let server = WebServer::start(|request| {
            match request.json()["groupLabels"]["host"] == "undelivered" {
                true => response("500 Internal Server Error", ""),
                false => response("200 OK", ""),
            }
        });
        let (mut broker, _file) = start(&server, |_| ());
        // This record tells the age of the directory.
        say(&broker, "topic create notes", "");
        say(&broker, "produce notes", "{}\n");
        for (host, ends_at, status) in ALERTS {
            post(&broker, host, ends_at);
            wait_for_status(&broker, host, "page", status);
        }
        end(&mut broker, ending);
        pack(&broker, &archive(kept_level(), ending));
        drop(broker);
        upgrade(kept_level(), ending)
    });
    assert_eq!(stopped, killed, "the scenario is not deterministic");
    fs::write(expected(kept_level()), stopped).expect("the outputs can be written");
}

#[test]
fn posted_alerts_keep_firing_and_resolve_without_a_repeated_notification() {
    if only_streamgauge("data of its earlier versions") {
        return;
    }
    for level in levels_from(FIRST_LEVEL) {
        let expected = fs::read_to_string(expected(level)).expect("the outputs of the release");
        for ending in ENDINGS {
            assert_eq!(upgrade(level, ending), expected, "{level}, {ending}");
        }
    }
}
