//! Somebody on call: a webhook that the route names, and another one for heartbeats.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;
use streamgauge_tests::broker::NO_DISK_ALERT;
use streamgauge_tests::http::send;
use streamgauge_tests::process::poll;
use tempfile::TempDir;

use super::hook::Hook;

pub const TIME_MAX: Duration = Duration::from_secs(90);

pub struct Pager {
    pub alerts: Hook,
    pub heartbeats: Hook,
    settings: [String; 2],
    _directory: TempDir,
}

impl Pager {
    /// Each alert gets messages of its own, at once. `delay_ms` is that of the built-in alerts.
    pub fn new(delay_ms: u32) -> Pager {
        let (alerts, heartbeats) = (Hook::start(), Hook::start());
        let directory = tempfile::tempdir().expect("a temporary directory");
        let file = directory.path().join("receivers.yaml");
        let text = format!(
            "route: {{ receiver: ops }}\nreceivers:\n  \
             ops: {{ webhook: 'http://{}', group_by: ['...'], group_wait: 1ms, \
             group_interval: 1ms }}\n  \
             watchdog: {{ webhook: 'http://{}', heartbeat: 1s }}\n",
            alerts.address, heartbeats.address
        );
        fs::write(&file, text).expect("the file can be written");
        Pager {
            alerts,
            heartbeats,
            settings: [
                format!("alert.receivers.file={}", file.display()),
                format!("streamgauge.alert.delay.ms={delay_ms}"),
            ],
            _directory: directory,
        }
    }

    /// The settings of a broker that pages, and then `more`.
    pub fn settings<'a>(&'a self, more: &[&'a str]) -> Vec<&'a str> {
        let own = self.settings.iter().map(String::as_str);
        let own = own.chain([NO_DISK_ALERT]);
        own.chain(more.iter().copied()).collect()
    }

    /// The next messages are these, in any order, each as `firing BrokerDown 2`. Returns their
    /// summaries.
    #[track_caller]
    pub fn expect<S: AsRef<str>>(&self, expected: &[S]) -> String {
        let mut missing: Vec<&str> = expected.iter().map(S::as_ref).collect();
        let mut summaries = String::new();
        while !missing.is_empty() {
            let message = self.alerts.next();
            let alert = &message["alerts"][0];
            let status = alert["status"].as_str().expect("a status");
            let heard = format!("{status} {}", name_of(&alert["labels"]));
            let Some(at) = missing.iter().position(|it| *it == heard) else {
                panic!("heard {heard} instead of {missing:?}: {message:#}");
            };
            missing.remove(at);
            summaries.push_str(alert["annotations"]["summary"].as_str().expect("a summary"));
        }
        summaries
    }

    /// Waits for a heartbeat that arrives after this call.
    pub fn expect_heartbeat(&self) {
        self.heartbeats.taken();
        let message = self.heartbeats.next();
        assert_eq!(message["alerts"][0]["labels"]["alertname"], "Watchdog");
    }
}

fn name_of(labels: &Value) -> String {
    let parts = ["alertname", "broker", "job", "link"].map(|label| labels[label].as_str());
    Vec::from_iter(parts.into_iter().flatten()).join(" ")
}

/// Waits until a broker lists alerts that satisfy the condition, and returns the list.
#[track_caller]
pub fn wait_for_alerts(http: SocketAddr, condition: impl Fn(&[Value]) -> bool) -> Vec<Value> {
    let mut body = String::new();
    let found = poll(TIME_MAX, || {
        body = send(http, "GET", "/api/alerts", &[], b"").1.body;
        let listed: Value = serde_json::from_str(&body).ok()?;
        listed["now"].as_array().filter(|it| condition(it)).cloned()
    });
    found.unwrap_or_else(|| panic!("the alerts are not as expected: {body}"))
}

/// Waits until so many alerts are listed, and their notifications are on record.
#[track_caller]
pub fn wait_until_told(http: SocketAddr, count: usize) {
    let is_told = |alert: &Value| alert["told"]["ops"].is_i64() || alert["silenced"].is_object();
    wait_for_alerts(http, |now| now.len() == count && now.iter().all(is_told));
}
