//! KafkaJS as it is installed. Without add-ons, it reads only gzip and uncompressed batches.

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use streamgauge_tests::broker::{Broker, Peer, empty_directory, free_port, streamgauge};
use streamgauge_tests::fetch::node_packages;
use streamgauge_tests::process::run;

use crate::local::{ANY_HTTP_PORT, Local};
use crate::wait::{TIME_MAX, until};

const NO_DELAY: &str = "group.initial.rebalance.delay.ms=0";
const DEMO_RESULTS: [&str; 4] = [
    "orders-per-minute",
    "page-views",
    "request-health",
    "revenue-live",
];

/// The values of each topic's committed records, or `None` without Node.
fn read(broker: &Broker, topics: &[&str]) -> Option<Value> {
    let modules = node_packages("kafkajs", "security/node/package.json")?;
    let mut node = Command::new("node");
    node.env("NODE_PATH", modules)
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("links/read.js"))
        .arg(broker.bootstrap())
        .args(topics);
    let output = run(node, TIME_MAX).expect_success("KafkaJS");
    Some(serde_json::from_str(&output).expect("JSON"))
}

#[test]
fn kafkajs_reads_the_results_of_the_demo() {
    let directory = empty_directory("e2e", "links-demo");
    let mut demo = streamgauge();
    demo.args(["demo", "--duration", "1s", "--past", "3m", "--listen"])
        .arg(format!("127.0.0.1:{}", free_port()))
        .arg("--data-dir")
        .arg(directory.join("data"))
        .env("STREAMGAUGE_HTTP_LISTENERS", "127.0.0.1:0");
    run(demo, TIME_MAX).expect_success("the demo");
    let settings = Vec::from([ANY_HTTP_PORT, NO_DELAY].map(str::to_owned));
    let broker = Broker::start_in(
        directory,
        Peer::Streamgauge,
        Box::new(streamgauge),
        settings,
    );
    let demo = Local { broker };
    for topic in DEMO_RESULTS {
        until(|| demo.records(topic, 0).len(), |count| *count > 0);
    }
    let Some(found) = read(&demo.broker, &DEMO_RESULTS) else {
        return;
    };
    for topic in DEMO_RESULTS {
        let first = found[topic][0].as_str().unwrap_or_default();
        assert!(first.contains("window_start"), "{topic}: {found}");
    }
}

#[test]
fn kafkajs_reads_an_export() {
    let source = Local::start("plain-source", &[], &[]);
    let here = Local::linked("plain", &source.broker.bootstrap(), "export: [sales]", &[]);
    here.run("topic create sales --partitions 1", "");
    here.run("produce sales", "a\nb\n");
    source.await_values("sales", 0, &["a", "b"]);
    if let Some(found) = read(&source.broker, &["sales"]) {
        assert_eq!(found["sales"], serde_json::json!(["a", "b"]));
    }
}

#[test]
fn kafkajs_subscribes_to_a_topic_that_is_yet_to_be_created() {
    let here = Local::start("plain-new", &[], &[]);
    if let Some(found) = read(&here.broker, &["refunds"]) {
        assert_eq!(found["refunds"], serde_json::json!([]));
    }
}
