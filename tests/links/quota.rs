//! Links under low quotas of Apache Kafka.

use std::ops::Range;

use serde_json::{Value, json};
use uuid::Uuid;

use crate::kafka::Kafka;
use crate::local::Local;
use crate::wait::{until, until_equal};

/// A batch of 256 KB then causes a pause of 15 s, which is longer than a link's request timeout.
const BYTES_PER_SECOND: &str = "10000";
/// The same for an export, whose gzip halves the batch.
const EXPORTED_BYTES_PER_SECOND: &str = "5500";

pub fn an_export_commits_and_aborts_nothing(kafka: &Kafka) {
    let (source, topic) = (&kafka.source, "slow-out");
    // Brokers apply metadata in order, so one that serves the topic has the quota too.
    set_quota(
        kafka,
        topic,
        "producer_byte_rate",
        Some(EXPORTED_BYTES_PER_SECOND),
    );
    source.create_topic(topic, &[&[1], &[1]], json!({}));
    let local = start(kafka, topic, "export: [slow-out]");
    let here = kafka.driver.client(&local.broker.bootstrap());
    here.create_topic(topic, &[&[1], &[1]], json!({}));
    let records = [kilobytes(0, 0..300), kilobytes(1, 300..320)].concat();
    let producer = here.producer(json!({ "batch.size": 1_000_000 }));
    producer.send(topic, &records).unwrap();

    let describe = || local.run("link describe slow-out", "");
    until(describe, |text| text.contains("'slow-out' is throttled"));
    let keys = |records: &[Value]| Vec::from_iter(records.iter().map(|it| it["key"].clone()));
    until_equal(|| (keys(&source.read(topic)), keys(&records)));
    // Only markers take further offsets.
    assert!(source.end_offset(topic, 0) < 350);
}

pub fn a_throttled_mirror_is_running(kafka: &Kafka) {
    let (source, topic) = (&kafka.source, "slow-in");
    set_quota(kafka, topic, "consumer_byte_rate", Some(BYTES_PER_SECOND));
    source.create_topic(topic, &[&[1]], json!({}));
    let local = start(kafka, topic, "mirror: [slow-in]");
    let status = || local.api("/api/links/slow-in");
    until(status, |link| link["mirrors"][0]["state"] == "running");
    let producer = source.producer(json!({ "batch.size": 1_000_000 }));
    let running = || {
        let link = status();
        assert_ne!(link["state"], "failing", "{link}");
        link
    };
    let is_throttled = |link: &Value| link["warnings"].to_string().contains("are throttled");
    let has_all = |link: &Value, end: i64| link["mirrors"][0]["partitions"][0]["end_offset"] == end;
    // On a busy machine, a batch can pass before the warning is seen.
    let mut end = 0;
    let send_more = || {
        producer.send(topic, &kilobytes(0, end..end + 250)).unwrap();
        end += 250;
        until(running, |link| is_throttled(link) || has_all(link, end))
    };
    until(send_more, is_throttled);
    set_quota(kafka, topic, "consumer_byte_rate", None);
    until(running, |link| has_all(link, end));
}

/// The link has its own name, and so its own client id.
fn start(kafka: &Kafka, name: &str, fields: &str) -> Local {
    let source = &kafka.source.bootstrap;
    let links = format!("links:\n  {name}: {{ bootstrap.servers: '{source}', {fields} }}\n");
    Local::start(name, &[("links.yaml", &links)], &[])
}

fn set_quota(kafka: &Kafka, link: &str, name: &str, value: Option<&str>) {
    let request = json!({ "user": format!("streamgauge-link-{link}"), "configs": { name: value } });
    kafka.source.call("set_client_quota", request);
}

/// Records of 1,024 random hexadecimal digits, which no codec compresses to less than half.
fn kilobytes(partition: usize, numbers: Range<i64>) -> Vec<Value> {
    let record = |number: i64| {
        let value = String::from_iter((0..32).map(|_| Uuid::new_v4().simple().to_string()));
        json!({ "partition": partition, "key": number.to_string(), "value": value })
    };
    numbers.map(record).collect()
}
