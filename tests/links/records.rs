//! A Java consumer reads the same from a mirror as from its source, offset by offset.

use std::process::Command;

use serde_json::{Value, json};
use streamgauge_tests::fetch::kcat;
use streamgauge_tests::http;
use streamgauge_tests::process::run;

use crate::driver::{Client, numbered};
use crate::kafka::Kafka;
use crate::wait::{TIME_MAX, now_ms, until, until_equal};

const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];

pub fn codecs_and_append_times_are_kept(kafka: &Kafka) {
    let source = &kafka.source;
    let topics = ["codecs-created", "codecs-appended"];
    let append_time = json!({ "message.timestamp.type": "LogAppendTime" });
    source.create_topic(topics[0], &[&[1]], json!({}));
    source.create_topic(topics[1], &[&[2]], append_time);
    let every_byte: String = (0..=u8::MAX).map(char::from).collect();
    let records = [
        json!({ "key": every_byte, "value": every_byte, "timestamp": now_ms() }),
        json!({ "key": null, "value": "", "timestamp": now_ms() - 60_000 }),
        json!({ "key": "", "value": null, "headers": [["a", "1"], ["a", null], ["", ""]] }),
        json!({ "value": "long ".repeat(4_000) }),
    ];
    for codec in CODECS {
        let producer = source.producer(json!({ "compression.type": codec }));
        for topic in topics {
            producer.send(topic, &records).unwrap();
        }
    }
    let fields = "mirror: [{ topics: 'codecs-.*', configs: { retention.ms: 21600000 } }]";
    let (_local, here) = kafka.link("codecs", fields);
    for topic in topics {
        kafka.await_copy(&here, topic, CODECS.len() * records.len());
    }
    let configs = here.call("configs", json!({ "topic": topics[1] }));
    assert_eq!(configs["message.timestamp.type"], "LogAppendTime");
    assert_eq!(configs["retention.ms"], "21600000");
}

pub fn only_committed_records_are_copied(kafka: &Kafka) {
    let (source, topic) = (&kafka.source, "transactions");
    source.create_topic(topic, &[&[1]], json!({}));
    let [one, other] =
        ["one", "other"].map(|id| source.producer(json!({ "transactional.id": id })));
    one.begin(topic, &numbered(0, 0..3)).unwrap();
    other.begin(topic, &numbered(0, 3..6)).unwrap();
    one.send(topic, &numbered(0, 6..9)).unwrap();
    one.abort().unwrap();
    one.begin(topic, &numbered(0, 9..12)).unwrap();
    other.commit().unwrap();
    one.commit().unwrap();
    until(|| source.end_offset(topic, 0), |end| *end == 15);

    // An open transaction also holds back the plain records after it.
    one.begin(topic, &numbered(0, 15..18)).unwrap();
    source.write(topic, &numbered(0, 18..20));
    let (local, here) = kafka.link(topic, "mirror: [transactions]");
    local.await_mirror(topic, "running", 15);
    kafka.await_copy(&here, topic, 6);
    let lag = r#"streamgauge_link_mirror_lag{link="main",topic="transactions"}"#;
    local.await_metric(lag, |lag| lag == 5.0);
    one.commit().unwrap();
    kafka.await_copy(&here, topic, 11);

    // The log now ends with unused offsets, which consumers must get past.
    other.begin(topic, &numbered(0, 21..24)).unwrap();
    other.abort().unwrap();
    local.await_mirror(topic, "running", 25);
    local.await_metric(lag, |lag| lag == 0.0);
    kafka.await_copy(&here, topic, 11);
    assert_librdkafka_reads_to_the_end(&here, topic);
}

pub fn compacted_and_trimmed_logs_keep_their_offsets(kafka: &Kafka) {
    let source = &kafka.source;
    let (compacted, trimmed, emptied) = ("gaps-compacted", "gaps-trimmed", "gaps-emptied");
    let configs = json!({
        "cleanup.policy": "compact", "segment.ms": 1_000, "min.cleanable.dirty.ratio": 0,
    });
    source.create_topic(compacted, &[&[1]], configs);
    // Compaction removes the first and the third batch, and the start, middle and end of the
    // second. The timestamps give each batch a segment of its own.
    let producer = source.producer(json!({ "compression.type": "lz4" }));
    for (index, keys) in (0..).zip(["ab", "abcde", "ac", "ace", "z"]) {
        let time = now_ms() - 600_000 + index * 10_000;
        let record = |key| json!({ "key": key, "value": keys, "timestamp": time });
        let records: Vec<Value> = keys.chars().map(record).collect();
        producer.send(compacted, &records).unwrap();
    }
    for (topic, offset) in [(trimmed, 14), (emptied, 20)] {
        source.create_topic(topic, &[&[2]], json!({}));
        producer.send(topic, &numbered(0, 0..10)).unwrap();
        producer.send(topic, &numbered(0, 10..20)).unwrap();
        source.call(
            "delete_records",
            json!({ "topic": topic, "offset": offset }),
        );
    }
    until_equal(|| (offsets(&source.read(compacted)), vec![3, 5, 9, 10, 11, 12]));

    let (mut local, here) = kafka.link("gaps", "mirror: ['gaps-.*']");
    local.await_mirror(emptied, "running", 20);
    let counts = [(compacted, 6), (trimmed, 6), (emptied, 0)];
    for (topic, count) in counts {
        kafka.await_copy(&here, topic, count);
        assert_librdkafka_reads_to_the_end(&here, topic);
    }
    let configs = here.call("configs", json!({ "topic": compacted }));
    assert_eq!(configs["cleanup.policy"], "compact");

    // A restart must not mistake a partly copied batch for a changed source.
    local.broker.kill_and_restart();
    for (topic, count) in counts {
        producer.send(topic, &numbered(0, 20..22)).unwrap();
        kafka.await_copy(&here, topic, count + 2);
    }

    // The source deletes records before they are copied.
    let mut expected = here.read(trimmed);
    local.broker.kill();
    producer.send(trimmed, &numbered(0, 22..30)).unwrap();
    source.call("delete_records", json!({ "topic": trimmed, "offset": 27 }));
    expected.extend(source.read(trimmed));
    local.broker.restart();
    local.await_mirror(trimmed, "running", 30);
    assert_eq!(here.read(trimmed), expected);
    local.await_link(|link| link["last_error"]["message"].to_string().contains("22"));
}

pub fn from_latest_skips_only_what_existed_before(kafka: &Kafka) {
    let (source, old, new) = (&kafka.source, "latest-old", "latest-new");
    source.create_topic(old, &[&[1]], json!({}));
    source.create_topic("not-latest-old", &[&[1]], json!({}));
    source.write(old, &numbered(0, 0..10));
    let (mut local, here) = kafka.link("latest", "mirror: [{ topics: 'latest-.*', from: latest }]");
    local.await_mirror(old, "running", 10);

    source.create_topic(new, &[&[2]], json!({}));
    source.write(new, &numbered(0, 0..5));
    source.call("create_partitions", json!({ "topic": old, "count": 2 }));
    source.write(old, &[numbered(0, 10..15), numbered(1, 0..5)].concat());
    kafka.await_copy(&here, new, 5);
    until_equal(|| (here.read(old), source.read(old).split_off(10)));
    assert_eq!(here.read(old).len(), 10);
    assert!(!local.run("topic list", "").contains("not-latest-old"));

    local.broker.kill();
    source.create_topic("latest-newer", &[&[1]], json!({}));
    source.write("latest-newer", &numbered(0, 0..5));
    local.broker.restart();
    kafka.await_copy(&here, "latest-newer", 5);
}

pub fn producers_are_refused(kafka: &Kafka) {
    let (source, topic) = (&kafka.source, "read-only");
    source.create_topic(topic, &[&[1]], json!({}));
    source.write(topic, &numbered(0, 0..3));
    let (local, here) = kafka.link(topic, "mirror: [read-only]");
    local.await_mirror(topic, "running", 3);

    let records = numbered(0, 100..102);
    for is_idempotent in [false, true] {
        let producer = here.producer(json!({ "enable.idempotence": is_idempotent }));
        let error = producer.send(topic, &records).unwrap_err();
        assert!(error.contains("PolicyViolation"), "{error}");
    }
    // The marker of the aborted transaction must not take an offset either.
    let producer = here.producer(json!({ "transactional.id": "refused" }));
    let error = producer.begin(topic, &records).unwrap_err();
    assert!(error.to_lowercase().contains("policy"), "{error}");
    producer.abort().unwrap();
    local.run("topic create writable --partitions 1", "");
    producer.begin("writable", &records).unwrap();
    producer.commit().unwrap();

    let address = local.broker.http_address();
    let (status, answer) = http::send(address, "POST", "/topics/read-only", &[], b"{}\n");
    assert_eq!(status, 400, "{}", answer.body);
    assert!(answer.body.contains("mirror"), "{}", answer.body);
    let grown = here.try_call("create_partitions", json!({ "topic": topic, "count": 2 }));
    assert!(
        grown.as_ref().is_err_and(|error| error.contains("mirror")),
        "{grown:?}"
    );

    assert_eq!(here.end_offset(topic, 0), 3);
    source.write(topic, &numbered(0, 3..6));
    kafka.await_copy(&here, topic, 6);
}

/// Reads uncommitted, which would also show aborted records if the mirror had them.
fn assert_librdkafka_reads_to_the_end(here: &Client, topic: &str) {
    let Some(kcat) = kcat() else { return };
    let mut command = Command::new(kcat);
    command.args(["-C", "-e", "-b", &here.bootstrap, "-t", topic, "-f", "%o\n"]);
    command.args([
        "-X",
        "isolation.level=read_uncommitted",
        "-X",
        "check.crcs=true",
    ]);
    let output = run(command, TIME_MAX).expect_success("kcat");
    let read: Vec<i64> = output.lines().map(|line| line.parse().unwrap()).collect();
    assert_eq!(read, offsets(&here.read(topic)), "{topic}");
}

fn offsets(records: &[Value]) -> Vec<i64> {
    let offset = |record: &Value| record["offset"].as_i64().expect("an offset");
    records.iter().map(offset).collect()
}
