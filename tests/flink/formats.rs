//! Exports of jobs over CSV, Avro and Protobuf. Flink and the broker must read the same values.

use std::fs;

use serde_json::{Value, json};
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Producer, ProducerOptions, ProducerRecord};
use streamgauge_tests::broker::Broker;
use streamgauge_tests::http;

use crate::flink::Flink;
use crate::results::{first_records, same_values};

const TIME_MS: i64 = 1_700_000_000_123;

const AVRO: &str = r#"{"type":"record","name":"Order","namespace":"shop","fields":[
    {"name":"unused","type":"string"},
    {"name":"at","type":{"type":"long","logicalType":"timestamp-micros"}},
    {"name":"day","type":{"type":"int","logicalType":"date"}},
    {"name":"state","type":{"type":"enum","name":"State","symbols":["OPEN","PAID"]}},
    {"name":"before","type":["null",{"type":"record","name":"Before","fields":[
        {"name":"state","type":"State"},{"name":"count","type":"int"}]}]},
    {"name":"price","type":{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}},
    {"name":"counts","type":{"type":"array","items":"long"}}]}"#;

/// The fields of a message whose class comes with Flink's Protobuf library, so that the test needs
/// no protoc.
const PROTOBUF: &str = "syntax = 'proto3';
    option java_package = 'com.google.protobuf';
    option java_multiple_files = true;
    message Other { string text = 1; }
    message Type {
        string name = 1; repeated string oneofs = 3; Place source_context = 5; Syntax syntax = 6;
    }
    message Place { string file_name = 1; }
    enum Syntax { SYNTAX_PROTO2 = 0; SYNTAX_PROTO3 = 1; }";

struct Case {
    topic: &'static str,
    format: &'static str,
    fields: &'static str,
    /// The last one only advances the watermark.
    values: Vec<Vec<u8>>,
    results: usize,
}

/// Prints the differences, and returns whether there are none.
pub async fn compare(broker: &Broker, flink: &mut Flink) -> bool {
    let bootstrap = &broker.bootstrap();
    let cases = [
        csv(),
        avro(register(broker, "avro", "AVRO", AVRO)),
        protobuf(register(broker, "protobuf", "PROTOBUF", PROTOBUF)),
    ];
    let path = |topic: &str| broker.scratch_dir().join(topic).display().to_string();
    let arguments = [
        format!("--schema=avro={}", path("avro")),
        format!("--schema=protobuf={}#Type", path("protobuf")),
        format!("--schema-registry-url=http://{}", broker.http_address()),
    ];
    let (mut statements, mut declarations) = (Vec::new(), Vec::new());
    for case in &cases {
        case.write(bootstrap).await;
        statements.extend(crate::export(
            &case.declaration("flink"),
            &arguments,
            bootstrap,
        ));
        declarations.push(case.declaration("ours"));
    }
    flink.start_job(&statements);
    crate::apply(&declarations, bootstrap);
    flink.wait();
    let mut are_equal = true;
    for Case { topic, results, .. } in cases {
        let ours = first_records(&format!("ours_{topic}"), results, bootstrap).await;
        let theirs = first_records(&format!("flink_{topic}"), results, bootstrap).await;
        if !same_values(&json!(ours), &json!(theirs)) {
            println!("{topic}\nours:  {}\nFlink: {}", json!(ours), json!(theirs));
            are_equal = false;
        }
    }
    are_equal
}

fn csv() -> Case {
    let lines = [
        "at;site.name;kwh;ok",
        "2023-11-14T22:13:20.123Z; north ;1.5;yes",
        "2023-11-14T22:13:21.000Z;\"a;\"\"b\"; 2e2 ;F",
        "2023-11-14T22:13:22.000Z;;;",
        "2023-11-15T22:13:22.000Z;;;",
    ];
    Case {
        topic: "csv",
        format: "{ csv: [at, site.name, kwh: number, ok: boolean], delimiter: ';' }",
        fields: "time: { field: at }\nselect: [at, site: site.name, twice: kwh * 2, ok]",
        values: lines.map(Vec::from).to_vec(),
        results: 3,
    }
}

fn avro(header: Vec<u8>) -> Case {
    let record = |time_ms: i64, before: &[i64]| {
        let numbers = [&[0, time_ms * 1_000, 19_675, 1], before, &[1]].concat();
        let mut value = header.clone();
        value.extend(numbers.into_iter().flat_map(zigzag));
        // The price -1.25, and the counts 7 and 8.
        value.extend([0x83, 4, 14, 16, 0]);
        value
    };
    Case {
        topic: "avro",
        format: "avro",
        fields: "time: { field: at }\nselect: [at, date: '\"day\"', state, old: before.state, \
                 big: before.count * 3, price, counts: \"array_join(counts, '+')\"]",
        values: vec![
            record(TIME_MS, &[1, 0, i32::MAX.into()]),
            record(TIME_MS + 1, &[0]),
            record(TIME_MS + 86_400_000, &[0]),
        ],
        results: 2,
    }
}

fn protobuf(header: Vec<u8>) -> Case {
    let record = |message: &[u8]| [&header, &[2, 2][..], message].concat();
    Case {
        topic: "protobuf",
        format: "protobuf",
        fields: "time: record\nselect: [name, file: source_context.file_name, syntax, \
                 size: cardinality(oneofs)]",
        values: vec![
            record(b"\x0a\x02ab\x1a\x01x\x1a\x01y\x2a\x03\x0a\x01f\x30\x01"),
            b"unreadable".to_vec(),
            record(b"\x1a\x01x"),
            record(b""),
        ],
        results: 2,
    }
}

/// Registers a schema and writes it to a file. Returns the beginning of a record with this schema.
fn register(broker: &Broker, topic: &str, schema_type: &str, schema: &str) -> Vec<u8> {
    fs::write(broker.scratch_dir().join(topic), schema).expect("a file can be written");
    let (status, answer) = http::send(
        broker.http_address(),
        "POST",
        &format!("/subjects/{topic}-value/versions"),
        &["Content-Type: application/json"],
        json!({ "schemaType": schema_type, "schema": schema })
            .to_string()
            .as_bytes(),
    );
    assert_eq!(status, 200, "{}", answer.body);
    let answer: Value = serde_json::from_str(&answer.body).expect("JSON");
    let id = answer["id"].as_u64().expect("an id") as u32;
    [&[0][..], &id.to_be_bytes()].concat()
}

fn zigzag(number: i64) -> Vec<u8> {
    let (mut rest, mut bytes) = (((number << 1) ^ (number >> 63)) as u64, Vec::new());
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
    bytes
}

impl Case {
    fn declaration(&self, system: &str) -> String {
        let (topic, format, fields) = (self.topic, self.format, self.fields);
        format!("topic: {system}_{topic}\nfrom:\n  topic: {topic}\n  format: {format}\n{fields}\n")
    }

    async fn write(&self, bootstrap: &str) {
        let mut client = crate::connect(bootstrap).await;
        for name in [self.topic.to_owned(), format!("flink_{}", self.topic)] {
            let topic = NewTopic {
                name,
                partitions: Some(1),
                ..NewTopic::default()
            };
            client.create_topic(&topic, false).await.expect("a topic");
        }
        let mut producer = Producer::new(client, ProducerOptions::default());
        for (value, timestamp) in self.values.iter().zip(TIME_MS..) {
            let record = ProducerRecord {
                topic: self.topic,
                timestamp,
                value: Some(value),
                ..ProducerRecord::default()
            };
            producer.send(&record).await.expect("a record is taken");
        }
        producer.flush().await.expect("all records are written");
    }
}
