//! Exports, with the byte limits of both clusters and the configs of the target topic.

use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_client::{
    Client, ClientOptions, Consumer, ConsumerOptions, StartOffset, TopicPartition,
};

use crate::driver::numbered;
use crate::kafka::Kafka;
use crate::local::command;
use crate::wait::{now_ms, retry, until, until_equal};

pub fn batches_shrink_to_the_limit_of_the_target(kafka: &Kafka) {
    let topic = "narrow";
    kafka
        .source
        .create_topic(topic, &[&[1]], json!({ "max.message.bytes": 1_000 }));
    let (_local, here) = kafka.link(topic, "export: [narrow]");
    here.create_topic(topic, &[&[1]], json!({}));
    here.write(topic, &numbered(0, 0..500));
    let keys = |records: Vec<Value>| Vec::from_iter(records.iter().map(|it| it["key"].clone()));
    until_equal(|| (keys(kafka.source.read(topic)), keys(numbered(0, 0..500))));
}

#[tokio::main(flavor = "current_thread")]
pub async fn a_busy_partition_does_not_starve_the_next(kafka: &Kafka) {
    let (source, topic) = (&kafka.source, "busy");
    source.create_topic(topic, &[&[1], &[1]], json!({}));
    for partition in [0, 0, 1] {
        source.write(topic, &numbered(partition, 0..1));
    }
    let client = Client::connect(ClientOptions::new(&source.bootstrap))
        .await
        .unwrap();
    let options = ConsumerOptions {
        partition_bytes_max: 1,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(client, options);
    let partitions = [0, 1].map(|index| TopicPartition::new(topic, index));
    for partition in &partitions {
        consumer
            .assign(partition.clone(), StartOffset::At(0))
            .await
            .unwrap();
    }
    for partition in &partitions {
        consumer.poll(Duration::ZERO).await.unwrap();
        assert_eq!(consumer.position(partition), Some(1));
    }
}

pub fn a_new_target_has_the_retention_of_the_topic(kafka: &Kafka) {
    let topic = "kept";
    let (_local, here) = kafka.link(topic, "export: [kept]");
    here.create_topic(topic, &[&[1]], json!({ "retention.ms": 987_654 }));
    let configs = retry(|| kafka.source.try_call("configs", json!({ "topic": topic })));
    assert_eq!(configs["retention.ms"], "987654");
}

pub fn a_refused_timestamp_names_the_config_of_the_target(kafka: &Kafka) {
    let (source, topic) = (&kafka.source, "early");
    source.create_topic(topic, &[&[1]], json!({}));
    let (local, here) = kafka.link(topic, "export: [early]");
    let config = format!("message.timestamp.after.max.ms={}", i64::MAX);
    local.run(&format!("topic create early -p 1 -c {config}"), "");
    let next_week = now_ms() + 7 * 86_400_000;
    here.write(topic, &[json!({ "value": "a", "timestamp": next_week })]);
    local.await_link(|link| link["errors"].to_string().contains(&config));
    let remedy = format!("topic alter early -c {config}");
    command(&source.bootstrap, &remedy, "").expect_success(&remedy);
    until(|| source.read(topic).len(), |count| *count == 1);
}
