//! Routed alerts, from level 32 on. After the upgrade, no notification is repeated or lost, and
//! each has the group key and the fingerprint by which its receiver knows the incident.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::poll;
use streamgauge_tests::web_server::{WebServer, response};
use tempfile::NamedTempFile;

use crate::features::age_in_days;
use crate::scenario::{ENDINGS, end};
use crate::{SETTINGS, TIME_MAX, here, kept_level, level, levels_from, pack, say, unpack};

const FIRST_LEVEL: i16 = 32;

const JOBS: &str = "\
topic: faults
from: { topic: checks }
group_by: [host, severity]
aggregate: { open: sum(change) }
emit: { every: 100ms }
---
topic: fault-alerts
from: { topic: faults }
rules: [{ alert: Fault, expr: open > 0 }]
";

/// The `repeat_interval` below, which is the longest possible.
pub const REPEAT_DAYS: u64 = 366;

/// Built-in alerts are discarded.
const RECEIVERS: &str = "\
receivers:
  nobody: { discard: true }
  oncall: { webhook: 'http://ADDRESS/oncall' }
  tickets: { webhook: 'http://ADDRESS/tickets' }
  chat: { webhook: 'http://ADDRESS/chat' }
route:
  receiver: nobody
  group_by: [host]
  group_wait: 1ms
  group_interval: 1ms
  repeat_interval: 366d
  routes:
    - matchers: [alertname=Fault]
      receiver: tickets
      routes:
        - { matchers: ['severity=~page|urgent'], receiver: oncall, group_by: [host, severity] }
        - { matchers: [severity=low], mute_time_intervals: [freeze] }
        - { matchers: [severity=info], receiver: chat }
inhibit_rules:
  - { source_matchers: [severity=page], target_matchers: [severity=ticket], equal: [host] }
time_intervals: [{ name: freeze, time_intervals: [{ years: ['YEARS'] }] }]
";

/// The host and the severity of each alert, and the status of its notification at the upgrade.
const ALERTS: [(&str, &str, &str); 5] = [
    ("a", "page", "sent"),
    ("a", "ticket", "inhibited"),
    ("b", "ticket", "sent"),
    ("c", "low", "muted"),
    ("d", "info", "failing"),
];

fn archive(level: i16, ending: &str) -> PathBuf {
    here().join(format!("{level}-routes-{ending}.tar.gz"))
}

fn expected(level: i16) -> PathBuf {
    here().join(format!("{level}-routes.expected"))
}

fn start(
    server: &WebServer,
    muted_years: &str,
    prepare: impl FnOnce(&Path),
) -> (Broker, NamedTempFile) {
    let receivers = RECEIVERS.replace("YEARS", muted_years);
    start_notifying("releases-routes", server, &receivers, prepare)
}

/// Returns the broker and its receivers file, in which `ADDRESS` stands for that of the server.
pub fn start_notifying(
    name: &str,
    server: &WebServer,
    receivers: &str,
    prepare: impl FnOnce(&Path),
) -> (Broker, NamedTempFile) {
    let file = NamedTempFile::new().expect("a file");
    let receivers = receivers.replace("ADDRESS", &server.address.to_string());
    fs::write(&file, receivers).expect("the file can be written");
    let setting = format!("alert.receivers.file={}", file.path().display());
    let at_once = "streamgauge.aggregation.combine.interval.ms=20";
    let settings = [&SETTINGS[..], &[&setting, at_once]].concat();
    let broker = level::open(name, &settings, prepare);
    (broker, file)
}

fn change_faults(broker: &Broker, host: &str, severity: &str, change: i32) {
    let check = json!({ "host": host, "severity": severity, "change": change });
    say(broker, "produce checks", &format!("{check}\n"));
}

pub fn wait_for_status(broker: &Broker, host: &str, severity: &str, status: &str) {
    let alerts = || get_json(broker.http_address(), "/api/alerts");
    let found = poll(TIME_MAX, || {
        alerts()["now"].as_array()?.iter().position(|alert| {
            alert["labels"]["host"] == host
                && alert["labels"]["severity"] == severity
                && alert["receivers"][0]["status"] == status
        })
    });
    assert!(found.is_some(), "{host} is not {status}: {}", alerts());
}

/// The next notifications, as sorted lines.
pub fn notifications(server: &WebServer, count: usize) -> Vec<String> {
    let mut lines = Vec::from_iter((0..count).map(|_| {
        let message = server.next().json();
        let [receiver, status, key] = ["receiver", "status", "groupKey"].map(|it| &message[it]);
        let [labels, fingerprint] = ["labels", "fingerprint"].map(|it| &message["alerts"][0][it]);
        let host = &labels["host"];
        format!("{receiver} {status} {host} {fingerprint} {key}\n")
    }));
    lines.sort();
    lines
}

/// Opens an archive, resolves all alerts, and returns the notifications.
fn upgrade(level: i16, ending: &str) -> String {
    // The mute is over, and the receivers accept everything.
    let server = WebServer::accepting();
    let (mut broker, _file) = start(&server, "1999", |data| {
        unpack(&archive(level, ending), data)
    });
    let are_repeats_due = age_in_days(&broker, "checks") >= REPEAT_DAYS;
    let mut sent = notifications(&server, if are_repeats_due { 5 } else { 3 });
    if are_repeats_due {
        sent.retain(|line| !line.contains(r#" "a" "#) && !line.contains(r#" "b" "#));
    }
    wait_for_status(&broker, "c", "low", "sent");
    wait_for_status(&broker, "d", "info", "sent");
    level::raise_if_stopped(&mut broker, ending);
    for (host, severity, _) in ALERTS {
        change_faults(&broker, host, severity, -1);
        // The page's resolution also ends the inhibition.
        sent.extend(notifications(
            &server,
            if severity == "page" { 2 } else { 1 },
        ));
    }
    sent.concat()
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    let [stopped, killed] = ENDINGS.map(|ending| {
        let server = WebServer::start(|request| {
            match request.line == "POST /chat" || request.json()["status"] == "resolved" {
                true => response("500 Internal Server Error", ""),
                false => response("200 OK", ""),
            }
        });
        let (mut broker, _file) = start(&server, "2000:2999", |_| ());
        say(&broker, "topic create checks", "");
        say(&broker, "apply -f -", JOBS);
        for (host, severity, status) in ALERTS {
            change_faults(&broker, host, severity, 1);
            wait_for_status(&broker, host, severity, status);
        }
        // Only the notifier's state says that this resolution is still to be delivered.
        change_faults(&broker, "e", "ticket", 1);
        wait_for_status(&broker, "e", "ticket", "sent");
        change_faults(&broker, "e", "ticket", -1);
        while server.next().json()["status"] != "resolved" {}
        end(&mut broker, ending);
        pack(&broker, &archive(kept_level(), ending));
        drop(broker);
        upgrade(kept_level(), ending)
    });
    assert_eq!(stopped, killed, "the scenario is not deterministic");
    fs::write(expected(kept_level()), stopped).expect("the outputs can be written");
}

#[test]
fn routes_neither_repeat_nor_lose_a_notification() {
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
