//! Records and tombstones that are gone before a link has copied them.

use serde_json::{Value, json};
use streamgauge_client::list_offsets::EARLIEST_TIMESTAMP;
use streamgauge_client::{Client, ClientOptions};
use streamgauge_tests::broker::only_streamgauge;

use crate::local::Local;
use crate::wait::{INTERVAL, TIME_MAX, until, until_equal};

const GAPS: &str = r#"streamgauge_link_gaps{link="main"}"#;
const EXPIRING: &str = "log.retention.check.interval.ms=100";

#[test]
fn expired_records_are_reported_until_the_gap_is_accepted() {
    if only_streamgauge("links") {
        return;
    }
    let mut source = Local::start("expiring-source", &[], &[EXPIRING]);
    source.run("topic create in --partitions 1", "");
    source.run("produce in", "a\n");
    let fields = "mirror: [{ topics: in, configs: { retention.ms: -1 } }], export: [out], \
                  alert_after: 0s";
    let mut local = Local::linked("expiring", &source.broker.bootstrap(), fields, &[EXPIRING]);
    local.run("topic create out --partitions 1", "");
    local.run("produce out", "a\n");
    source.await_values("out", 0, &["a"]);
    local.await_mirror("in", "running", 1);
    local.await_link(|link| link["lag"] == 0);
    local.await_metric(GAPS, |gaps| gaps == 0.0);

    source.broker.kill();
    expire(&local, "out");
    local.broker.kill();
    source.broker.restart();
    expire(&source, "in");
    local.broker.restart();
    source.await_values("out", 0, &["a", "d"]);
    local.await_mirror("in", "running", 4);

    local.broker.kill_and_restart();
    local.await_metric(GAPS, |gaps| gaps == 2.0);
    let described = local.run("link describe main", "");
    for expected in [
        "topic 'in': the source deleted offsets 1 to 2 of partition 0",
        "topic 'out': offsets 1 to 2 of partition 0 were deleted before they were exported",
        "streamgauge link accept-gaps main --topic in",
    ] {
        assert!(described.contains(expected), "{described}");
    }
    await_gap_alert(&local, "firing");

    let accepted = local.run("link accept-gaps main --topic in", "");
    assert!(accepted.starts_with("accepted: topic 'in'"), "{accepted}");
    local.await_metric(GAPS, |gaps| gaps == 1.0);
    local.run("link accept-gaps main", "");
    await_gap_alert(&local, "resolved");
    local.broker.kill_and_restart();
    local.await_link(|link| link["state"] == "running" && link["warnings"] == json!([]));
}

/// Writes two records after the topic's first, lets all expire, and writes a fourth.
#[tokio::main(flavor = "current_thread")]
async fn expire(broker: &Local, topic: &str) {
    broker.run(&format!("produce {topic}"), "b\nc\n");
    broker.run(&format!("topic alter {topic} -c retention.ms=1"), "");
    let options = ClientOptions::new(&broker.broker.bootstrap());
    let mut client = Client::connect(options).await.unwrap();
    let expiring = async {
        loop {
            let starts = client.list_offsets(topic, 0..1, EARLIEST_TIMESTAMP, false);
            if starts.await.unwrap() == [3] {
                break;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    };
    let expired = tokio::time::timeout(TIME_MAX, expiring).await;
    expired.expect("the records expire");
    broker.run(&format!("topic alter {topic} -c retention.ms=-1"), "");
    broker.run(&format!("produce {topic}"), "d\n");
}

#[track_caller]
fn await_gap_alert(local: &Local, state: &str) {
    let last_state = || {
        let changes = local.records("__link_alerts", 0).into_iter();
        let mut changes =
            changes.filter_map(|it| serde_json::from_str::<Value>(it["value"].as_str()?).ok());
        let last = changes.rfind(|it| it["labels"]["cause"] == "gap");
        last.unwrap_or_default()["state"].clone()
    };
    until(last_state, |last| last == state);
}

#[test]
fn missed_tombstones_are_exported_anew_but_delete_no_foreign_row() {
    if only_streamgauge("links") {
        return;
    }
    let mut source = Local::start("tables-source", &[], &[]);
    let (bootstrap, cleaner) = (source.broker.bootstrap(), "log.cleaner.backoff.ms=100");
    let mut local = Local::linked("tables", &bootstrap, "export: [own, shared]", &[cleaner]);
    let configs = "-c cleanup.policy=compact -c delete.retention.ms=100 -c segment.ms=100 \
                   -c max.compaction.lag.ms=100 -c min.cleanable.dirty.ratio=0";
    let write = |broker: &Local, topic: &str, key: &str, value: Option<&str>| {
        let line = json!({ "key": key, "value": value }).to_string();
        broker.run(&format!("produce {topic} --format json"), &line);
    };
    let tables = ["own", "shared"];
    for topic in tables {
        local.run(&format!("topic create {topic} -p 1 {configs}"), "");
        write(&local, topic, "a", Some("1"));
        write(&local, topic, "b", Some("2"));
        source.await_values(topic, 0, &["1", "2"]);
    }
    local.await_link(|link| link["lag"] == 0);
    write(&source, "shared", "foreign", Some("3"));

    source.broker.kill();
    for topic in tables {
        write(&local, topic, "a", None);
        // Only a further compaction removes the tombstone, and that needs new records.
        let first_keys = || {
            write(&local, topic, "c", Some("4"));
            let records = local.records(topic, 0);
            Value::from_iter(records.iter().take(2).map(|it| it["key"].clone()))
        };
        until(first_keys, |keys| *keys == json!(["b", "c"]));
    }
    local.broker.kill_and_restart();
    source.broker.restart();
    let await_keys = |topic: &str, expected: &[&str]| {
        until_equal(|| {
            (
                live_keys(&source, topic),
                expected.iter().map(|it| json!(it)).collect(),
            )
        });
    };
    await_keys("own", &["b", "c"]);
    await_keys("shared", &["b", "foreign", "c"]);
    local.await_metric(GAPS, |gaps| gaps == 1.0);
    let warnings = local.api("/api/links/main")["warnings"].to_string();
    assert!(warnings.contains("'shared': compaction may"), "{warnings}");

    // The remedy that the warning names.
    source.run("topic delete shared", "");
    write(&local, "shared", "d", Some("5"));
    await_keys("shared", &["b", "c", "d"]);
    local.await_metric(GAPS, |gaps| gaps == 0.0);
}

#[test]
fn a_restarted_mirror_has_a_gap_only_if_its_backlog_was_compacted() {
    if only_streamgauge("links") {
        return;
    }
    let source = Local::start("compacted-source", &[], &["log.cleaner.backoff.ms=100"]);
    let configs = "-c cleanup.policy=compact -c delete.retention.ms=100 -c segment.ms=100 \
                   -c max.compaction.lag.ms=100 -c min.cleanable.dirty.ratio=0";
    source.run(&format!("topic create table -p 1 {configs}"), "");
    let write = |key: &str, value: Option<&str>| {
        let line = json!({ "key": key, "value": value }).to_string();
        source.run("produce table --format json", &line);
    };
    write("a", Some("1"));
    let bootstrap = source.broker.bootstrap();
    let mut local = Local::linked("compacted", &bootstrap, "mirror: [table]", &[]);
    local.await_mirror("table", "running", 1);

    local.broker.kill();
    write("b", Some("2"));
    local.broker.restart();
    local.await_mirror("table", "running", 2);
    local.await_metric(GAPS, |gaps| gaps == 0.0);

    local.broker.kill();
    write("a", None);
    // Only a further compaction removes the tombstone, and that needs new records.
    let first_keys = || {
        write("c", Some("3"));
        let records = source.records("table", 0);
        Value::from_iter(records.iter().take(2).map(|it| it["key"].clone()))
    };
    until(first_keys, |keys| *keys == json!(["b", "c"]));
    local.broker.restart();
    let expected = "removed tombstones at offsets 2 to";
    local.await_link(|link| link["warnings"].to_string().contains(expected));
}

#[test]
fn a_mirror_that_is_younger_than_the_retention_has_missed_no_tombstones() {
    if only_streamgauge("links") {
        return;
    }
    let source = Local::start("old-source", &[], &["log.cleaner.backoff.ms=100"]);
    let configs = "-c cleanup.policy=compact -c delete.retention.ms=3600000 -c segment.ms=100 \
                   -c max.compaction.lag.ms=100 -c min.cleanable.dirty.ratio=0";
    source.run(&format!("topic create table -p 1 {configs}"), "");
    let written = std::cell::Cell::new(0_i64);
    let write = |key: &str| {
        let timestamp = 1_600_000_000_000 + 1_000 * written.replace(written.get() + 1);
        let line = json!({ "key": key, "value": "1", "timestamp": timestamp }).to_string();
        source.run("produce table --format json", &line);
    };
    write("a");
    let bootstrap = source.broker.bootstrap();
    let mut local = Local::linked("young", &bootstrap, "mirror: [table]", &[]);
    local.await_mirror("table", "running", 1);

    // As during a first copy, the mirror ends in old records, and the rest has been compacted.
    local.broker.kill();
    let removed = || {
        write("b");
        json!(written.get() - source.records("table", 0).len() as i64)
    };
    until(removed, |count| *count != 0);
    local.broker.restart();
    let link = local.await_mirror("table", "running", written.get());
    let warnings = link["warnings"].to_string();
    assert!(!warnings.contains("tombstones"), "{warnings}");
    local.await_metric(GAPS, |gaps| gaps == 0.0);
}

fn live_keys(broker: &Local, topic: &str) -> Vec<Value> {
    let mut keys = Vec::new();
    for record in broker.records(topic, 0) {
        keys.retain(|key| *key != record["key"]);
        keys.extend((!record["value"].is_null()).then(|| record["key"].clone()));
    }
    keys
}
