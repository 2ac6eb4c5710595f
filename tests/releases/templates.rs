//! Go templates in a rule's annotations and in a receiver, from level 34 on. The messages after the
//! upgrade are those of the release, for its alerts and for a new one of its stored rule.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::web_server::{WebServer, response};
use tempfile::NamedTempFile;

use crate::operators::inputs::delete_records;
use crate::routes::{start_notifying, wait_for_status};
use crate::scenario::{ENDINGS, end};
use crate::{here, kept_level, level, levels_from, pack, say, unpack};

const FIRST_LEVEL: i16 = 34;

const JOBS: &str = r#"
topic: disks
from: { topic: writes }
group_by: [host, severity]
aggregate: { used: sum(bytes) }
emit: { every: 100ms }
---
topic: disk-alerts
from: { topic: disks }
rules:
- alert: Full
  expr: used > 1000
  annotations:
    summary: '{{ $labels.host | toUpper }} uses {{ $value | humanize1024 }}B'
    size: '{{ if gt $value 1e6 }}large{{ else }}{{ printf "%.1f" $value }}{{ end }}'
"#;

/// Built-in alerts are discarded.
const RECEIVERS: &str = r#"
receivers:
  nobody: { discard: true }
  chat:
    slack: 'http://ADDRESS/chat'
    send_resolved: true
    title: '{{ $labels.alertname | toLower }}: {{ printf "%02d" $firing }} firing'
    text: '{{ $status }}: {{ $summary }}, {{ $annotations.size }}'
route:
  receiver: nobody
  group_by: [host]
  group_wait: 1ms
  group_interval: 1ms
  repeat_interval: 366d
  routes: [{ matchers: [alertname=Full], receiver: chat }]
"#;

fn archive(level: i16, ending: &str) -> PathBuf {
    here().join(format!("{level}-templates-{ending}.tar.gz"))
}

fn expected(level: i16) -> PathBuf {
    here().join(format!("{level}-templates.expected"))
}

fn start(server: &WebServer, prepare: impl FnOnce(&Path)) -> (Broker, NamedTempFile) {
    start_notifying("releases-templates", server, RECEIVERS, prepare)
}

fn write(broker: &Broker, host: &str, bytes: i64) {
    let write = json!({ "host": host, "severity": "page", "bytes": bytes });
    say(broker, "produce writes", &format!("{write}\n"));
}

/// The title and the text of the next message.
fn message(server: &WebServer) -> String {
    let message = server.next().json();
    let [title, text] = ["title", "text"].map(|name| &message["attachments"][0][name]);
    assert!(title.is_string() && text.is_string(), "{message}");
    format!("{title} {text}\n")
}

/// Opens an archive, and returns the undelivered message, a new alert's and a resolution.
fn upgrade(level: i16, ending: &str) -> String {
    let server = WebServer::accepting();
    let (mut broker, _file) = start(&server, |data| unpack(&archive(level, ending), data));
    let undelivered = message(&server);
    wait_for_status(&broker, "ash", "page", "sent");
    level::raise_if_stopped(&mut broker, ending);
    // The release has counted the first 600 bytes.
    write(&broker, "elm", 936);
    let new = message(&server);
    write(&broker, "ash", -3_000_000);
    [undelivered, new, message(&server)].concat()
}

#[test]
#[ignore = "earlier.sh runs this with the program of a release"]
fn keep() {
    let [stopped, killed] = ENDINGS.map(|ending| {
        let server = WebServer::start(|_| response("500 Internal Server Error", ""));
        let (mut broker, _file) = start(&server, |_| ());
        say(&broker, "topic create writes", "");
        say(&broker, "apply -f -", JOBS);
        write(&broker, "elm", 600);
        write(&broker, "ash", 3_000_000);
        wait_for_status(&broker, "ash", "page", "failing");
        let refused = message(&server);
        assert!(refused.contains("ASH uses 2.861MiB, large"), "{refused}");
        delete_records(&broker, [("writes", 1)].into());
        end(&mut broker, ending);
        pack(&broker, &archive(kept_level(), ending));
        drop(broker);
        upgrade(kept_level(), ending)
    });
    assert_eq!(stopped, killed, "the scenario is not deterministic");
    fs::write(expected(kept_level()), stopped).expect("the outputs can be written");
}

#[test]
fn templates_give_the_messages_of_a_release() {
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
