//! Confluent's serializers write Avro, JSON and Protobuf. Deserializers with a client of their own,
//! and so with an empty cache, read the records back.

use std::path::Path;
use std::process::Command;

use streamgauge_tests::fetch::{go_program, node_packages, python_with};

use crate::*;

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/registry");

fn check(name: &str, mut client: Command) {
    if only_streamgauge("the schema registry") {
        return;
    }
    let broker = Broker::start_with(name, SETTINGS);
    let address = broker.http_address();
    client
        .arg(format!("http://{address}"))
        .arg(broker.bootstrap())
        .env("no_proxy", "*");
    run(client, TIME_MAX).expect_success(name);
    for (topic, start) in [("avro", "{"), ("json", "{"), ("protobuf", "syntax = ")] {
        let text = http::get(
            address,
            &format!("/subjects/{topic}-value/versions/1/schema"),
            &[],
        )
        .body;
        assert!(text.starts_with(start), "{text}");
    }
}

#[test]
fn pythons_serializers_work() {
    let requirements = Path::new(HERE).join("requirements.txt");
    if let Some(python) = python_with("registry-python", &requirements, "Python's serializers") {
        let mut python = Command::new(python);
        python.arg(format!("{HERE}/serializers.py"));
        check("registry-python", python);
    }
}

#[test]
fn gos_serializers_work() {
    if let Some(program) = go_program("registry-go", &Path::new(HERE).join("go")) {
        check("registry-go", Command::new(program));
    }
}

#[test]
fn nodes_serializers_work() {
    if let Some(modules) = node_packages("registry-node", "registry/node/package.json") {
        let mut node = Command::new("node");
        node.env("NODE_PATH", modules)
            .arg(format!("{HERE}/node/serializers.js"));
        check("registry-node", node);
    }
}
