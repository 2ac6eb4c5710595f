//! The alerts that `examples/README.md` lists: each fires on its incident, is quiet on healthy
//! data, and reaches its receiver in `examples/settings/receivers.yaml`.
//!
//! The files are applied as they are, except for time zones, and for waits by the wall clock.

mod on_call;
mod records;

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::Value;
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, only_streamgauge, streamgauge};
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::http::send;
use streamgauge_tests::process::{poll, run_with_input};

use super::pager::wait_for_alerts;
use on_call::{Notice, OnCall, offset_hours, zone};
use records::{INCIDENT, MINUTE_MS, Records};

const TIME_MAX: Duration = Duration::from_secs(180);
const DAY: i64 = 14;
const NIGHT: i64 = 2;

/// The text of an example, with each of these parts replaced.
fn example(name: &str, replacements: &[(&str, &str)]) -> String {
    let path = format!("{}/../examples/{name}.yaml", env!("CARGO_MANIFEST_DIR"));
    let mut text = fs::read_to_string(path).expect(name);
    for (part, replacement) in replacements {
        assert!(text.contains(part), "{name} lacks {part}");
        text = text.replace(part, replacement);
    }
    text
}

fn on(broker: &Broker, command: &str, input: &str) -> String {
    let mut program = streamgauge();
    program.args(command.split(' '));
    program.args(["--bootstrap-server", &broker.bootstrap()]);
    run_with_input(program, input.as_bytes(), TIME_MAX).expect_success(command)
}

const NOTICES: [Notice; 11] = [
    ("oncall", "ServiceFails", "checkout"),
    ("ops", "ServiceSlow", "search"),
    ("oncall", "FastBurn", "checkout"),
    ("ops", "SlowRequests", "api-slow"),
    ("oncall", "PaymentsDeclined", "Norway"),
    ("ops", "PaymentsDeclined", "Sweden"),
    ("oncall", "HostMemoryLow", "host-swapping"),
    ("oncall", "HostSilent", "host-dead"),
    ("oncall", "DiskFullInFourHours", "host-filling"),
    ("oncall", "NoOrders", "amber"),
    ("ops", "OrdersHalved", "dune"),
];
const HEALTHY: [&str; 5] = ["blip", "api-fast", "Denmark", "host-well", "birch"];
const ALERT_TOPICS: [&str; 9] = [
    "system-alerts",
    "error-budget-alerts",
    "http-alerts",
    "payment-alerts",
    "host-usage-alerts",
    "hosts-alerts",
    "host-forecast-alerts",
    "shop-hours-alerts",
    "last-week-alerts",
];

/// An alert's name, and the value of its group column.
fn identity(alert: &Value) -> (String, String) {
    let columns = ["service", "country", "host", "shop"];
    let subject = columns.iter().find_map(|it| alert["labels"][it].as_str());
    let [name, subject] = [alert["alert"].as_str(), subject].map(Option::unwrap_or_default);
    (name.to_owned(), subject.to_owned())
}

#[test]
fn the_alerts_on_a_shops_records_fire_for_their_incidents_alone() {
    if only_streamgauge("alerts") {
        return;
    }
    let mut on_call = OnCall::at(DAY);
    let otlp = "streamgauge.ingest.otlp.metrics.topic=metrics";
    let settings = [&on_call.setting(), NO_DISK_ALERT, otlp, "num.partitions=2"];
    let broker = Broker::start_with("examples-shop", &settings);
    let (http, offset_hours) = (broker.http_address(), offset_hours(DAY));
    let now_ms = Timestamp::now().as_millisecond() / MINUTE_MS * MINUTE_MS;
    let records = Records { now_ms };
    // Each source is in the order of time, which only one partition keeps.
    for topic in ["requests", "payments", "samples", "orders", "metrics"] {
        on(&broker, &format!("topic create {topic} --partitions 1"), "");
    }
    for name in [
        "request-health",
        "system-alerts",
        "error-budget",
        "http-services",
        "declined-payments",
        "starters/prometheus/hosts",
        "orders-last-week",
    ] {
        on(&broker, "apply -f -", &example(name, &[]));
    }
    let shop_orders = example("shop-orders", &[("Europe/Berlin", &zone(offset_hours))]);
    on(&broker, "apply -f -", &shop_orders);
    for (topic, lines) in [
        ("requests", records.requests()),
        ("payments", records.payments()),
        ("samples", records.samples()),
        ("orders", records.orders(offset_hours)),
    ] {
        on(&broker, &format!("produce {topic} --format json"), &lines);
    }
    let (json, body) = (["Content-Type: application/json"], records.histograms());
    let (status, answer) = send(http, "POST", "/v1/metrics", &json, body.as_bytes());
    assert_eq!(status, 200, "{}", answer.body);

    // The route of test shops discards their alerts, and Norway's page inhibits its ticket.
    let firing = NOTICES.iter().map(|it| (it.1, it.2));
    let firing = firing.chain([("NoOrders", "test-shop")]);
    let firing = BTreeSet::from_iter(firing.map(|it| (it.0.to_owned(), it.1.to_owned())));
    on_call.expect(&NOTICES, &HEALTHY);
    let listed = wait_for_alerts(http, |now| {
        let now = Vec::from_iter(
            now.iter()
                .filter(|it| it["state"] == "firing")
                .map(identity),
        );
        now.len() == firing.len() + 1 && BTreeSet::from_iter(now) == firing
    });
    let held = listed.iter().filter_map(|alert| {
        let status = alert["receivers"][0]["status"].as_str()?;
        let is_held = ["inhibited", "discarded"].contains(&status);
        is_held.then(|| format!("{} {status}", identity(alert).1))
    });
    let held = Vec::from_iter(BTreeSet::from_iter(held));
    assert_eq!(held, ["Norway inhibited", "test-shop discarded"]);

    // Nothing has fired before its incident, such as NoOrders in one of the eight nights.
    let mut fired = BTreeSet::new();
    poll(TIME_MAX, || {
        for topic in ALERT_TOPICS {
            let consume = format!("consume {topic} --from-beginning --timeout 200ms");
            for line in on(&broker, &consume, "").lines() {
                let change: Value = serde_json::from_str(line).expect("JSON");
                let Some(fired_at) = change["fired_at"].as_str() else {
                    continue;
                };
                let began_ms = match topic {
                    "last-week-alerts" => records.halved_since_ms(),
                    _ => now_ms + INCIDENT * MINUTE_MS,
                };
                let fired_at: Timestamp = fired_at.parse().expect("a time");
                assert!(fired_at.as_millisecond() > began_ms, "{change}");
                fired.insert(identity(&change));
            }
        }
        fired.is_superset(&firing).then_some(())
    });
    assert_eq!(fired, firing);
    on_call.expect(&NOTICES, &[&HEALTHY[..], &["test-shop"]].concat());
}

#[test]
fn lag_and_a_full_disk_are_sent_at_night_and_a_missing_backup_in_the_morning() {
    if only_streamgauge("alerts") {
        return;
    }
    let mut on_call = OnCall::at(NIGHT);
    let settings = [
        &on_call.setting(),
        "streamgauge.alert.disk.percent=1",
        "streamgauge.alert.delay.ms=4000",
        "streamgauge.metrics.topic.interval.ms=250",
    ];
    let broker = Broker::start_with("examples-night", &settings);
    on(&broker, "topic create backup-reports", "");
    let in_seconds = [("tumbling: 1h", "tumbling: 1s"), ("for: 26h", "for: 3s")];
    on(&broker, "apply -f -", &example("backups", &in_seconds));
    let in_seconds = [
        ("orderness: 10s", "orderness: 1s"),
        ("tumbling: 1m", "tumbling: 1s"),
        ("for: 2m", "for: 2s"),
    ];
    on(&broker, "apply -f -", &example("consumer-lag", &in_seconds));
    on(&broker, "topic create dlq.orders", "");
    let dead_letters = example("dead-letters", &in_seconds[..2]);
    on(&broker, "apply -f -", &dead_letters);
    // The counter needs a reading from before the letter.
    on(&broker, "consume dead-letters --from-beginning -n 1", "");
    let letter = r#"{"value":null,"headers":{"__dlq.errors.group":"workers"}}"#;
    on(&broker, "produce dlq.orders --format json", letter);
    on(&broker, "produce backlog", &"{}\n".repeat(1_500));
    for (group, to) in [("shipping", "latest"), ("billing", "earliest")] {
        let reset = format!("group reset-offsets {group} --topic backlog --to {to}");
        on(&broker, &reset, "");
    }

    let is_backup = |alert: &Value| alert["alert"] == "NoBackup" && alert["state"] == "firing";
    wait_for_alerts(broker.http_address(), |now| {
        (now.iter()).any(|it| is_backup(it) && it["receivers"][0]["status"] == "muted")
    });
    let mut notices = vec![
        ("ops", "ConsumerLag", "billing"),
        ("ops", "DeadLetters", "dlq.orders"),
        ("oncall", "DiskNearlyFull", "% full"),
    ];
    on_call.expect(&notices, &["shipping"]);
    assert!(!on_call.has_heard("NoBackup"));

    on_call.set_hour(DAY);
    notices.push(("db-team", "NoBackup", "no recent backup"));
    on_call.expect(&notices, &["shipping"]);
    let resolved = poll(TIME_MAX, || {
        let report = r#"{"database":"shop","ok":true}"#;
        on(&broker, "produce backup-reports", report);
        on_call.has_heard("NoBackup: 0 firing").then_some(())
    });
    assert!(resolved.is_some(), "reports do not resolve the alert");
}

#[test]
fn a_lost_broker_pages_and_its_replicas_are_reported() {
    if only_streamgauge("alerts") {
        return;
    }
    let mut on_call = OnCall::at(DAY);
    let delay = "streamgauge.alert.delay.ms=6000";
    let settings = [&on_call.setting(), NO_DISK_ALERT, delay];
    let mut cluster = Cluster::start_prepared("examples-cluster", &settings, |_, _| ());
    let has_heartbeat = poll(TIME_MAX, || on_call.has_heard("Watchdog").then_some(()));
    assert!(has_heartbeat.is_some());
    cluster.wait_until_in_sync("__alert_state", TIME_MAX);
    assert!(!on_call.has_heard("PartitionsUnderReplicated"));

    let leader = cluster.leader("__alert_state", 0);
    let names = NODES.into_iter().zip(["broker=1", "broker=2", "broker=3"]);
    let (lost, label) = names.rev().find(|it| it.0 != leader).expect("a follower");
    cluster.kill(lost);
    let notices = [
        ("oncall", "BrokerDown", label),
        ("ops", "PartitionsUnderReplicated", label),
    ];
    on_call.expect(&notices, &[]);
}
