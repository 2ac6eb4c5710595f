//! A job finds the schemas of mirrored records in the source's registry.

use serde_json::{Value, json};
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::web_server::{WebServer, response};
use streamgauge_tests::wire::Wire;
use streamgauge_tests::{http, requests};

use crate::local::Local;
use crate::wait::{TIME_MAX, now_ms, retry};

const JOB: &str = "\
topic: decoded
from: { topic: readings, format: avro, start: earliest }
select: [meter, watts]
";

#[test]
fn a_job_decodes_avro_with_the_registry_of_the_source() {
    if only_streamgauge("links") {
        return;
    }
    let source = Local::start("registry", &[], &[]);
    source.run("topic create readings --partitions 1", "");
    let id = register_schema(&source);
    // Lengths and numbers are in zigzag encoding: "elm" and 21.
    let value = [&[0][..], &id.to_be_bytes(), b"\x06elm\x2a"].concat();
    let batch = BatchBuilder::new()
        .record(now_ms(), None, Some(&value))
        .build();
    let request = requests::produce("readings", 0, batch.unwrap());
    let mut wire = Wire::connect_for(source.broker.address(), TIME_MAX);
    let response = wire.ask(9, &request).expect("a response");
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);

    let registry = source.broker.http_address();
    let setting = format!("streamgauge.schema.registry.url=http://{registry}");
    let local = Local::linked(
        "avro",
        &source.broker.bootstrap(),
        "mirror: ['.*']",
        &[&setting],
    );
    let link = local.await_mirror("readings", "running", 1);
    assert!(
        link["mirrors"][1].is_null(),
        "an internal topic is mirrored: {link}"
    );
    local.run("apply -f -", JOB);
    let decoded = local.run("consume decoded --from-beginning -n 1", "");
    assert_eq!(decoded.trim(), r#"{"meter":"elm","watts":21}"#);
}

/// A registry needs the subject to find a schema outside its default context.
#[test]
fn the_schemas_of_a_mirror_with_a_prefix_are_under_the_name_of_its_source() {
    if only_streamgauge("links") {
        return;
    }
    let schema = r#"{"type":"record","name":"Sale","fields":[{"name":"n","type":"int"}]}"#;
    let registry = WebServer::start(move |request| match request.line.as_str() {
        "GET /schemas/ids/1?subject=sales-value" => {
            response("200 OK", &json!({ "schema": schema }).to_string())
        }
        _ => response("404 Not Found", r#"{"error_code":40403}"#),
    });
    let source = Local::start("subject-source", &[], &[]);
    source.run("topic create sales --partitions 1", "");
    source.run("produce sales", "\0\0\0\0\x01\x02\n");
    let url = format!(
        "streamgauge.schema.registry.url=http://{}",
        registry.address
    );
    let fields = "mirror: [sales], prefix: eu-";
    let local = Local::linked("subject", &source.broker.bootstrap(), fields, &[&url]);
    local.await_mirror("eu-sales", "running", 1);
    let job =
        "topic: decoded\nfrom: { topic: eu-sales, format: avro, start: earliest }\nselect: [n]";
    local.run("apply -f -", job);
    let decoded = local.run("consume decoded --from-beginning -n 1", "");
    assert_eq!(decoded.trim(), r#"{"n":1}"#);
}

fn register_schema(source: &Local) -> u32 {
    let schema = json!({
        "type": "record", "name": "Reading",
        "fields": [{ "name": "meter", "type": "string" }, { "name": "watts", "type": "long" }],
    });
    let body = json!({ "schema": schema.to_string() }).to_string();
    let (address, path) = (
        source.broker.http_address(),
        "/subjects/readings-value/versions",
    );
    let headers = ["Content-Type: application/json"];
    retry(|| {
        let (_, answer) = http::send(address, "POST", path, &headers, body.as_bytes());
        let mut response: Value = serde_json::from_str(&answer.body).expect("JSON");
        serde_json::from_value(response["id"].take()).map_err(|_| answer.body)
    })
}
