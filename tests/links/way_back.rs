//! The export of a promoted topic to the topic that it has mirrored.

use serde_json::{Value, json};

use crate::driver::{Client, numbered};
use crate::kafka::Kafka;
use crate::local::{Local, links_file, replace_file};
use crate::wait::until_equal;

pub fn only_records_after_the_promotion_go_back(kafka: &Kafka) {
    let (source, topic) = (&kafka.source, "back");
    source.create_topic(topic, &[&[1], &[2]], json!({}));
    // The marker takes an offset.
    let producer = source.producer(json!({ "transactional.id": topic }));
    producer.begin(topic, &numbered(0, 0..5)).unwrap();
    producer.commit().unwrap();
    source.write(topic, &numbered(1, 0..3));
    let (mut local, here) = kafka.link(topic, "mirror: [back]");
    kafka.await_copy(&here, topic, 8);
    local.run("link promote back", "");
    here.write(topic, &[numbered(0, 5..9), numbered(1, 3..4)].concat());

    export(&local, source, "mirror: [back], export: [back]");
    until_equal(|| (contents(source, topic), contents(&here, topic)));
    local.broker.kill_and_restart();
    local.run("topic alter back --partitions 3", "");
    for (partition, numbers) in [(0, "9"), (2, "0\n1")] {
        local.run(&format!("produce back --partition {partition}"), numbers);
    }
    until_equal(|| (contents(source, topic), contents(&here, topic)));
    assert_eq!(source.read(topic).len(), 16);
    local.await_link(|link| link["state"] == "running" && link["lag"] == 0);
}

pub fn a_forced_promotion_with_a_prefix_goes_back_to_its_source_topic(kafka: &Kafka) {
    let (source, topic) = (&kafka.source, "forced");
    source.create_topic(topic, &[&[1]], json!({}));
    source.write(topic, &numbered(0, 0..3));
    let fields = "prefix: eu., mirror: [forced]";
    let (mut local, here) = kafka.link(topic, fields);
    local.await_mirror("eu.forced", "running", 3);
    local.run("link promote eu.forced --force", "");
    source.write(topic, &numbered(0, 3..5));
    local.broker.kill_and_restart();
    here.write("eu.forced", &numbered(0, 5..8));

    export(&local, source, &format!("{fields}, export: [eu.forced]"));
    let keys = |records: Vec<Value>| Vec::from_iter(records.iter().map(|it| it["key"].clone()));
    until_equal(|| (keys(source.read(topic)), keys(numbered(0, 0..8))));
    local.await_link(|link| link["state"] == "running" && link["lag"] == 0);
}

fn export(local: &Local, source: &Client, fields: &str) {
    let file = local.broker.scratch_dir().join("links.yaml");
    replace_file(&file, &links_file(&source.bootstrap, fields));
}

/// Markers take offsets on the source, so those differ.
fn contents(client: &Client, topic: &str) -> Vec<Value> {
    let mut records = client.read(topic);
    for record in &mut records {
        record["offset"].take();
    }
    records
}
