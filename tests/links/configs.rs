//! A mirror follows the configs of its source, and keeps the records that the source keeps.

use serde_json::json;
use streamgauge_client::list_offsets::EARLIEST_TIMESTAMP;
use streamgauge_client::{Client, ClientOptions};
use streamgauge_protocol::messages::DeleteRecordsRequest;
use streamgauge_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::requests::text;
use streamgauge_tests::wire::Wire;

use crate::kafka::Kafka;
use crate::local::{Local, command};
use crate::wait::{TIME_MAX, until};

pub fn a_mirror_follows_what_neither_link_nor_operator_sets(kafka: &Kafka) {
    let (source, topic) = (&kafka.source, "followed");
    let configs = json!({ "retention.ms": "3600000", "segment.ms": "600000" });
    source.create_topic(topic, &[&[1]], configs);
    let fields = "mirror: [{ topics: followed, configs: { retention.bytes: 1000000000 } }]";
    let (mut local, here) = kafka.link(topic, fields);
    local.await_mirror(topic, "running", 0);
    let alter_source = |changes: &str| {
        command(
            &source.bootstrap,
            &format!("topic alter {topic} {changes}"),
            "",
        )
        .expect_success(changes);
    };
    let expect = |expected: &[(&str, &str)]| {
        let configs = || here.call("configs", json!({ "topic": topic }));
        until(configs, |all| {
            expected.iter().all(|(name, value)| all[name] == *value)
        });
    };
    alter_source("-c max.message.bytes=6000000 -c retention.bytes=5 -c cleanup.policy=compact");
    expect(&[
        ("segment.ms", "600000"),
        ("max.message.bytes", "6000000"),
        ("cleanup.policy", "compact"),
        ("retention.bytes", "1000000000"),
    ]);

    // The source's brokers keep records for ever, unlike those here.
    local.run("topic alter followed -c max.message.bytes=7000000", "");
    local.broker.kill_and_restart();
    alter_source(
        "--delete-config retention.ms --delete-config segment.ms -c max.message.bytes=9999",
    );
    expect(&[
        ("retention.ms", "-1"),
        ("segment.ms", "604800000"),
        ("max.message.bytes", "7000000"),
    ]);
    local.await_link(|link| {
        link["warnings"]
            .to_string()
            .contains("7000000 here and 9999")
    });
    local.run("topic alter followed --delete-config max.message.bytes", "");
    expect(&[("max.message.bytes", "9999")]);
}

#[test]
fn a_mirror_expires_only_the_records_that_its_source_has_deleted() {
    if only_streamgauge("links") {
        return;
    }
    let mut source = Local::start(
        "keeping",
        &[],
        &["log.retention.check.interval.ms=86400000"],
    );
    for (topic, limit) in [
        ("aged", "ms=1"),
        ("large", "bytes=1"),
        ("young", "ms=3600000"),
    ] {
        source.run(
            &format!("topic create {topic} -p 1 -c retention.{limit}"),
            "",
        );
        source.run(&format!("produce {topic}"), "a\nb\nc\n");
    }
    let (servers, often) = (
        source.broker.bootstrap(),
        "log.retention.check.interval.ms=100",
    );
    let local = Local::linked("expiring", &servers, "mirror: ['.*']", &[often]);
    for topic in ["aged", "large", "young"] {
        local.await_mirror(topic, "running", 3);
    }
    let await_start = |topic: &str, offset: i64| {
        until(|| start_offset(&local, topic), |start| *start == offset);
    };

    // The source's retention may be raised at any time while the link is down.
    source.broker.kill();
    local.run("topic create ordinary -p 1 -c retention.ms=1", "");
    local.run("produce ordinary", "a\n");
    await_start("ordinary", 1);
    assert_eq!(["aged", "large"].map(|it| start_offset(&local, it)), [0, 0]);
    assert_eq!(local.api("/api/topics/aged")["retention_ms"], 1);

    source.broker.restart();
    for topic in ["young", "aged", "large"] {
        until(|| delete_records(&source, topic, 2), |code| *code == 0);
    }
    await_start("aged", 2);
    await_start("large", 2);
    assert_eq!(start_offset(&local, "young"), 0);
}

#[tokio::main(flavor = "current_thread")]
async fn start_offset(local: &Local, topic: &str) -> i64 {
    let options = ClientOptions::new(&local.broker.bootstrap());
    let mut client = Client::connect(options).await.unwrap();
    let starts = client.list_offsets(topic, 0..1, EARLIEST_TIMESTAMP, false);
    starts.await.unwrap()[0]
}

/// Returns the error code.
fn delete_records(broker: &Local, topic: &str, offset: i64) -> i16 {
    let partition = DeleteRecordsPartition::default().with_offset(offset);
    let topic = DeleteRecordsTopic::default()
        .with_name(text(topic))
        .with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    let mut wire = Wire::connect_for(broker.broker.address(), TIME_MAX);
    wire.ask(1, &request).expect("a response").topics[0].partitions[0].error_code
}
