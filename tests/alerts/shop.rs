//! A broker with a topic of alerts, into which the tests write.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, Peer, streamgauge};
use streamgauge_tests::process::{Finished, poll, run_with_input};
use tempfile::TempDir;

const TIME_MAX: Duration = Duration::from_secs(30);
pub const TOPIC: &str = "shop-alerts";

/// Settings of a receiver that make its messages come at once.
pub const AT_ONCE: &str = "group_by: [shop], group_wait: 1ms, group_interval: 1ms";

pub struct Shop {
    pub broker: Broker,
    directory: TempDir,
}

impl Shop {
    /// `receivers` is the part of the receivers' file below `receivers:`.
    pub fn open(name: &str, receivers: &str) -> Shop {
        let directory = tempfile::tempdir().expect("a temporary directory");
        write_receivers(&directory, receivers);
        let file = directory.path().join("receivers.yaml");
        let setting = format!("alert.receivers.file={}", file.display());
        let broker = Broker::start_peer(Peer::Streamgauge, name, &[&setting, NO_DISK_ALERT]);
        let shop = Shop { broker, directory };
        let create = ["topic", "create", TOPIC, "--partitions", "2"];
        shop.run(&create, "").expect_success("topic create");
        shop
    }

    /// Changes the receivers' file.
    pub fn set_receivers(&self, receivers: &str) {
        write_receivers(&self.directory, receivers);
    }

    pub fn run(&self, arguments: &[&str], input: &str) -> Finished {
        run_on(&self.broker.bootstrap(), arguments, input)
    }

    /// Runs a command until it has said all of this.
    pub fn until(&self, arguments: &[&str], parts: &[&str]) -> String {
        let mut said = String::new();
        let found = poll(TIME_MAX, || {
            let finished = self.run(arguments, "");
            said = finished.stdout + &finished.stderr;
            parts.iter().all(|part| said.contains(part)).then_some(())
        });
        assert!(found.is_some(), "{arguments:?}: not {parts:?} in:\n{said}");
        said
    }

    /// Stops and starts the broker, once it knows that its messages have arrived.
    pub fn restart(&mut self) {
        let is_done = || (self.alerts()["receivers"][0]["waiting"] == 0).then_some(());
        poll(TIME_MAX, is_done).expect("no message waits");
        self.broker.stop();
        self.broker.restart();
    }

    pub fn until_logged(&self, part: &str) {
        let found = poll(TIME_MAX, || {
            self.broker.log_tail().contains(part).then_some(())
        });
        assert!(found.is_some(), "not {part} in {}", self.broker.log_tail());
    }

    /// See [`write_on`].
    pub fn write(&self, shop: &str, state: &str, notify: &[&str]) {
        write_on(&self.broker.bootstrap(), shop, state, notify);
    }

    /// What `alert list` says, as JSON.
    pub fn alerts(&self) -> Value {
        let list = self.run(&["alert", "list", "--format", "json"], "");
        let json = list.expect_success("alert list");
        serde_json::from_str(&json).expect("JSON")
    }
}

pub fn run_on(bootstrap: &str, arguments: &[&str], input: &str) -> Finished {
    let mut command = streamgauge();
    command
        .args(arguments)
        .args(["--bootstrap-server", bootstrap]);
    run_with_input(command, input.as_bytes(), TIME_MAX)
}

/// Writes a change of the alert that a shop's revenue has dropped.
pub fn write_on(bootstrap: &str, shop: &str, state: &str, notify: &[&str]) {
    let now = jiff::Timestamp::now();
    let fired_at = now - jiff::SignedDuration::from_mins(1);
    let time = |time: jiff::Timestamp| format!("{time:.3}");
    let key = json!({ "alert": "RevenueDropped", "shop": shop });
    let value = json!({
        "alert": "RevenueDropped", "state": state, "before": "pending",
        "labels": { "shop": shop, "severity": "page" },
        "annotations": { "summary": format!("{shop} took 12 in a minute") },
        "value": 12.3, "values": { "orders": 3, "revenue": 12.3 }, "expr": "revenue < 100",
        "source": "orders-per-minute", "window_start": time(fired_at), "window_end": time(now),
        "since": time(fired_at), "fired_at": time(fired_at), "notify": notify,
    });
    let produce = ["produce", TOPIC, "--key-separator", "|"];
    run_on(bootstrap, &produce, &format!("{key}|{value}\n")).expect_success("produce");
}

pub fn write_receivers(directory: &TempDir, receivers: &str) {
    let text = format!("topics: [{TOPIC}]\nreceivers:\n{receivers}");
    fs::write(directory.path().join("receivers.yaml"), text).expect("the file can be written");
}
