//! OTLP over HTTP and gRPC, from OpenTelemetry's own SDKs.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use serde_json::json;
use streamgauge_protocol::compression::{Compression, compress};
use streamgauge_tests::broker::{Broker, free_port, only_streamgauge};
use streamgauge_tests::fetch::{node_packages, python_with};
use streamgauge_tests::process::{poll, run_with_input};

use crate::*;

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/ingest");
const NOON: &str = "2026-01-01T12:00:00.000000000Z";
const COUNTER_JOBS: &str = "
topic: orders
from: { topic: metrics }
time: { field: time, idle_timeout: 500ms }
where: name = 'orders'
group_by: [service]
window: { tumbling: 10ms }
aggregate:
  orders: increase(value, _key, start => start_time)
---
topic: mixed
from: { topic: metrics }
aggregate:
  orders: increase(value, service)
---
topic: keyed
from: { topic: metrics }
aggregate: { orders: increase(value) }
";

fn start(name: &str) -> Option<Broker> {
    start_with(name, &[])
}

fn start_with(name: &str, more: &[&str]) -> Option<Broker> {
    let settings = [
        "streamgauge.ingest.otlp.logs.topic=logs",
        "streamgauge.ingest.otlp.metrics.topic=metrics",
        "streamgauge.ingest.otlp.traces.topic=spans",
        "num.partitions=1",
    ];
    (!only_streamgauge("OTLP")).then(|| Broker::start_with(name, &[&settings, more].concat()))
}

/// An address for gRPC, and its setting.
fn grpc_listener() -> (String, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let setting = format!("streamgauge.ingest.otlp.grpc.listeners={address}");
    (address, setting)
}

fn python(script: &str) -> Option<Command> {
    let requirements = Path::new(HERE).join("requirements.txt");
    let python = python_with("otlp-python", &requirements, "OpenTelemetry's exporters")?;
    let mut python = Command::new(python);
    python.arg(format!("{HERE}/{script}"));
    Some(python)
}

fn export(broker: &Broker, mut client: Command, arguments: &[&str]) {
    client.arg(format!("http://{}", broker.http_address()));
    client.args(arguments);
    run_quietly(client);
}

fn run_quietly(mut client: Command) {
    client.env("no_proxy", "127.0.0.1");
    // gRPC's own log has entries that depend on timing. The exporters still report their failures.
    client.env("GRPC_VERBOSITY", "NONE");
    let exported = run(client, TIME_MAX);
    assert_eq!(exported.stderr, "");
    exported.expect_success("the exporter");
}

fn flat(broker: &Broker, topic: &str, count: usize) -> Vec<Value> {
    let values = values(&broker.bootstrap(), topic, count).into_iter();
    let values = values.map(|value| serde_json::from_str(&value).unwrap());
    values.collect()
}

/// Removes a field whose value differs between runs.
fn take(record: &mut Value, field: &str) -> String {
    let value = record.as_object_mut().unwrap().remove(field);
    value.unwrap().as_str().unwrap().to_owned()
}

fn check_sdk(name: &str, mut client: Command, protocol: &str) {
    let (grpc, setting) = grpc_listener();
    let Some(broker) = start_with(&format!("{name}-{protocol}"), &[&setting]) else {
        return;
    };
    let address = match protocol {
        "grpc" => grpc,
        _ => broker.http_address().to_string(),
    };
    client.args([&format!("http://{address}"), protocol]);
    run_quietly(client);
    let of_cart = |mut record: Value| {
        record["service"] = json!("cart");
        record["scope"] = json!("shop");
        record["resource"] = json!({ "service.name": "cart" });
        record
    };

    let [mut query, mut request] = flat(&broker, "spans", 2).try_into().unwrap();
    let [trace, span] = ["trace_id", "span_id"].map(|id| take(&mut request, id));
    assert_eq!((trace.len(), span.len()), (32, 16));
    let expected = json!({
        "time": "2026-01-01T12:00:00.012500000Z", "start_time": NOON, "duration_ms": 12.5,
        "name": "GET /cart", "kind": "server", "status": "error", "status_message": "no stock",
        "attributes": { "http.route": "/cart", "tries": [1, 2], "cached": false },
    });
    assert_eq!(request, of_cart(expected));
    assert_eq!(take(&mut query, "parent_span_id"), span);
    let time = "2026-01-01T12:00:00.002000000Z";
    let events = json!([{ "time": time, "name": "retry", "attributes": { "after": 0.5 } }]);
    assert_eq!(query["events"], events);
    let stored = records(&broker.bootstrap(), "spans", 1).remove(0);
    let stored = json!([stored["key"], stored["timestamp"]]);
    assert_eq!(stored, json!([trace, 1_767_268_800_003_i64]));

    let expected = json!({
        "time": NOON, "severity": "WARN", "severity_number": 13, "trace_id": trace, "span_id": span,
        "body": { "text": "Köln \"1\"\n" }, "attributes": { "order": -7 },
    });
    assert_eq!(flat(&broker, "logs", 1), [of_cart(expected)]);

    let [mut orders, mut latency] = flat(&broker, "metrics", 2).try_into().unwrap();
    for point in [&mut orders, &mut latency] {
        assert!(take(point, "start_time").as_str() > NOON && take(point, "time").as_str() > NOON);
    }
    // Node's counters are doubles.
    orders["value"] = json!(orders["value"].as_f64());
    let expected = json!({
        "name": "orders", "type": "sum", "value": 3.0, "temporality": "cumulative",
        "monotonic": true, "attributes": { "shop": "amber" },
    });
    assert_eq!(orders, of_cart(expected));
    let expected = json!({
        "name": "latency", "type": "histogram", "unit": "ms", "temporality": "cumulative",
        "count": 2, "sum": 22.5, "min": 2.5, "max": 20.0, "bounds": [10.0], "bucket_counts": [1, 1],
        "attributes": {},
    });
    assert_eq!(latency, of_cart(expected));
}

#[test]
fn pythons_sdk_exports_all_signals() {
    for protocol in ["http", "grpc"] {
        if let Some(python) = python("sdk.py") {
            check_sdk("otlp-python", python, protocol);
        }
    }
}

#[test]
fn grpc_calls_end_with_the_status_codes_of_the_specification() {
    let Some(mut python) = python("calls.py").filter(|_| !only_streamgauge("OTLP")) else {
        return;
    };
    let (grpc, setting) = grpc_listener();
    let settings = [
        &setting,
        "streamgauge.ingest.otlp.logs.topic=logs",
        "streamgauge.ingest.otlp.metrics.topic=metrics",
        "streamgauge.ingest.otlp.traces.topic=",
        "streamgauge.ingest.body.max.bytes=2000000",
        "streamgauge.ingest.decompressed.max.bytes=4000000",
        "auto.create.topics.enable=false",
    ];
    let broker = Broker::start_with("otlp-calls", &settings);
    cli(&broker.bootstrap(), "topic create logs --partitions 1");
    python.args([&grpc, &broker.http_address().to_string()]);
    run_quietly(python);
    let stored = flat(&broker, "logs", 42).into_iter();
    let sizes = Vec::from_iter(stored.map(|log| log["body"].as_str().unwrap().len()));
    assert_eq!(sizes, [&[1; 2][..], &[300_000; 40]].concat());
    let metrics = send(broker.http_address(), "GET", "/metrics", &[], b"")
        .1
        .body;
    for (status, count) in [(200, 22), (413, 2)] {
        let line = format!("{{api=\"otlp_logs_grpc\",status=\"{status}\"}} {count}\n");
        assert!(metrics.contains(&line), "{line}{metrics}");
    }

    let (status, answer) = post(grpc.parse().unwrap(), "/v1/logs", &[], "{}");
    assert_eq!(status, 400);
    assert!(answer.to_string().contains("PROTOCOL=grpc"), "{answer}");
}

/// Python's gRPC has no zstd, so this writes the frames of HTTP/2 itself.
#[test]
fn a_grpc_message_may_be_compressed_with_zstd() {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const END_STREAM: u8 = 1;
    const END_HEADERS: u8 = 4;
    let (grpc, setting) = grpc_listener();
    let Some(broker) = start_with("otlp-zstd", &[&setting]) else {
        return;
    };
    // The log's body lies in a resource, a scope, a record and a value.
    let field = |content: Vec<u8>, number: u8| {
        [vec![number << 3 | 2, content.len() as u8], content].concat()
    };
    let logs = [1, 5, 2, 2, 1].into_iter().fold(b"packed".to_vec(), field);
    let packed = compress(Compression::Zstd, &logs).unwrap();
    let message = [&[1][..], &(packed.len() as u32).to_be_bytes(), &packed].concat();
    let headers = [
        (":method", "POST"),
        (":scheme", "http"),
        (":authority", &grpc),
        (
            ":path",
            "/opentelemetry.proto.collector.logs.v1.LogsService/Export",
        ),
        ("content-type", "application/grpc"),
        ("grpc-encoding", "zstd"),
    ];
    let text = |text: &str| [&[text.len() as u8][..], text.as_bytes()].concat();
    let headers = headers.map(|(name, value)| [vec![0], text(name), text(value)].concat());
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        let head = [0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream];
        [&head[..], payload].concat()
    };
    let call = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(SETTINGS, 0, 0, &[]),
        frame(HEADERS, END_HEADERS, 1, &headers.concat()),
        frame(DATA, END_STREAM, 1, &message),
    ];
    // The broker logs this address once all its listeners are open.
    broker.http_address();
    let mut connection = TcpStream::connect(&grpc).unwrap();
    connection.set_read_timeout(Some(TIME_MAX)).unwrap();
    connection.write_all(&call.concat()).unwrap();
    let response = loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).unwrap();
        let mut payload = vec![0; u16::from_be_bytes([head[1], head[2]]).into()];
        connection.read_exact(&mut payload).unwrap();
        match head[3] {
            DATA => break payload,
            HEADERS => assert_eq!(head[4] & END_STREAM, 0, "the call has failed"),
            _ => {}
        }
    };
    assert_eq!(response, [0; 5]);
    assert_eq!(flat(&broker, "logs", 1)[0]["body"], "packed");
}

/// Each process of the sender starts its counters at zero, and reports after each amount.
#[test]
fn cumulative_counters_add_up_through_restarts_of_the_sender_and_the_broker() {
    let Some(mut broker) = python("counters.py").and_then(|_| start("otlp-counters")) else {
        return;
    };
    let bootstrap = broker.bootstrap();
    cli(&bootstrap, "topic create metrics");
    let apply = command(&bootstrap, "apply -f -");
    run_with_input(apply, COUNTER_JOBS.as_bytes(), TIME_MAX).expect_success("apply");
    let send = |broker: &Broker, amounts: &[&str]| {
        export(broker, python("counters.py").unwrap(), amounts);
    };
    let total = |topic: &str, expected: i64| {
        let mut found = 0;
        let has_all = poll(TIME_MAX, || {
            let options = "--from-beginning --format json --timeout 1s";
            let read = run(
                command(&bootstrap, &format!("consume {topic} {options}")),
                TIME_MAX,
            );
            let records = read.stdout.lines().map(|line| {
                let record: Value = serde_json::from_str(line).unwrap();
                let result: Value =
                    serde_json::from_str(record["value"].as_str().unwrap()).unwrap();
                (record["key"].to_string(), result["orders"].as_i64())
            });
            found = BTreeMap::from_iter(records).into_values().flatten().sum();
            (found == expected).then_some(())
        });
        assert!(has_all.is_some(), "{topic}: {found}, not {expected}");
    };
    // Each amount counts three times. The first report of all has no predecessor.
    send(&broker, &["50", "120", "7"]);
    total("orders", 3 * 127);
    broker.kill_and_restart();
    // The first report is above the last one of the old process, and then below it.
    send(&broker, &["500", "0", "30"]);
    send(&broker, &["4", "9"]);
    total("orders", 3 * (127 + 530 + 13));
    // Each process has its own key. Without `start`, the first report of a series does not count.
    total("keyed", 3 * (127 + 30 + 9));

    let warning = poll(TIME_MAX, || {
        let described = cli(&bootstrap, "job describe mixed");
        described.contains("name the series").then_some(())
    });
    assert!(
        warning.is_some(),
        "{}",
        cli(&bootstrap, "job describe mixed")
    );
    assert!(!cli(&bootstrap, "job describe orders").contains("name the series"));
}

#[test]
fn nodes_sdk_exports_all_signals_in_all_protocols() {
    let Some(modules) = node_packages("otlp-node", "ingest/node/package.json") else {
        return;
    };
    for protocol in ["http", "proto", "grpc"] {
        let mut node = Command::new("node");
        node.env("NODE_PATH", &modules);
        node.arg(format!("{HERE}/node/sdk.js"));
        check_sdk("otlp-node", node, protocol);
    }
}

#[test]
fn rare_points_are_the_same_in_both_encodings() {
    let (Some(python), Some(broker)) = (python("points.py"), start("otlp-points")) else {
        return;
    };
    export(&broker, python, &[]);
    let expected = [
        json!({ "name": "a", "type": "gauge", "value": null, "attributes": {} }),
        json!({
            "name": "b", "type": "sum", "value": i64::MIN, "temporality": "delta",
            "monotonic": false, "attributes": {},
        }),
        json!({
            "name": "c", "type": "exponential_histogram", "temporality": "cumulative", "count": 6,
            "sum": -1.5, "min": -4.0, "max": 2.0, "scale": -2, "zero_count": 1,
            "zero_threshold": 0.25, "positive": { "offset": -1, "bucket_counts": [300, 2] },
            "negative": { "offset": 0, "bucket_counts": [1] },
            "attributes": { "raw": "//4=", "none": null },
        }),
        json!({
            "name": "d", "type": "summary", "count": 2, "sum": 3.0,
            "quantiles": [{ "quantile": 0.5, "value": 1.5 }], "attributes": {},
        }),
        json!({ "name": "e", "type": "histogram", "temporality": "unspecified", "attributes": {} }),
    ];
    let expected = expected.map(|mut point| {
        (point["time"], point["resource"]) = (json!(NOON), json!({}));
        point
    });
    let expected = [expected.clone(), expected].concat();
    assert_eq!(flat(&broker, "metrics", 10), expected);

    let protobuf = ["Content-Type: application/x-protobuf"];
    let (status, answer) = post(broker.http_address(), "/v1/logs", &protobuf, "{}");
    assert_eq!(status, 400);
    assert!(answer.as_str().unwrap().starts_with("\x12"), "{answer}");
}

#[test]
fn the_good_items_of_a_request_are_stored_and_the_others_are_reported() {
    let (Some(python), Some(broker)) = (python("partial.py"), start("otlp-partial")) else {
        return;
    };
    export(&broker, python, &[]);
    for (topic, count) in [("logs", 399 + 24), ("spans", 24), ("metrics", 20)] {
        let stored = flat(&broker, topic, count).into_iter();
        let numbers = Vec::from_iter(stored.map(|item| item["attributes"]["n"].clone()));
        assert_eq!(numbers, Vec::from_iter(0..count), "{topic}");
    }
    let log = fs::read_to_string(broker.scratch_dir().join("broker.log")).unwrap();
    let lines = Vec::from_iter(log.lines().filter(|line| line.contains("were rejected")));
    assert!((3..35).contains(&lines.len()), "not one per request: {log}");
    for part in ["WARN", "topic=logs", "items=1", "max.message.bytes"] {
        assert!(lines[0].contains(part), "{log}");
    }
}

#[test]
fn unknown_names_are_ignored_but_a_malformed_request_stores_nothing() {
    let Some(broker) = start("otlp-malformed") else {
        return;
    };
    let json = ["Content-Type: application/json"];
    let post = |body: &str| post(broker.http_address(), "/v1/logs", &json, body);
    assert_eq!(post(r#"{"later":1,"resourceLogs":[]}"#), (200, json!({})));
    let message = "the body has no resourceLogs, and is ignored; send OTLP's JSON";
    let warning = json!({ "rejectedLogRecords": "0", "errorMessage": message });
    let answer = (200, json!({ "partialSuccess": warning }));
    assert_eq!(post(r#"{"later":1}"#), answer);
    let logs = |records: &str| {
        format!(r#"{{"resourceLogs":[{{"scopeLogs":[{{"logRecords":[{records}]}}]}}]}}"#)
    };
    for body in [&logs("{},{"), &logs("{},1"), r#"{"resourceSpans":[]}"#] {
        assert_eq!(post(body).0, 400, "{body}");
    }
    let later = logs(r#"{"later":[{}],"body":{"later":1,"intValue":7}}"#);
    assert_eq!(post(&later), (200, json!({})));
    assert_eq!(flat(&broker, "logs", 1)[0]["body"], 7);
}

#[test]
fn the_starter_turns_spans_into_rates() {
    let Some(broker) = start_with(
        "otlp-example",
        &["streamgauge.ingest.otlp.traces.topic=otlp_spans"],
    ) else {
        return;
    };
    let (bootstrap, examples) = (broker.bootstrap(), Path::new(HERE).join("../../examples"));
    let mut apply = command(&bootstrap, "apply -f starters/opentelemetry");
    apply.current_dir(&examples);
    run(apply, TIME_MAX).expect_success("apply");
    let spans = fs::read(examples.join("data/otlp-spans.jsonl")).unwrap();
    let json = ["Content-Type: application/json"];
    let answer = post(broker.http_address(), "/v1/traces", &json, spans);
    assert_eq!(answer, (200, json!({})));

    let columns = ["service", "requests", "per_second", "error_rate"];
    let mut results = flat(&broker, "otel-services", 2);
    results.sort_by_key(|result| result["service"].to_string());
    let rows = results.iter().map(|row| columns.map(|name| &row[name]));
    let expected = json!([["checkout", 6, 0.1, 0.5], ["search", 3, 0.05, 0]]);
    assert_eq!(json!(rows.collect::<Vec<_>>()), expected);
    let p99_ms = results[0]["p99_ms"].as_f64().unwrap();
    assert!((p99_ms / 2400.0 - 1.0).abs() < 0.02, "{p99_ms}");
    let dashboard = || {
        send(
            broker.http_address(),
            "GET",
            "/api/dashboards/opentelemetry",
            &[],
            b"",
        )
    };
    assert!(poll(TIME_MAX, || (dashboard().0 == 200).then_some(())).is_some());
}

/// The instrumentation has the old convention unless it is told otherwise.
#[test]
fn the_example_for_services_reads_what_an_instrumentation_sends() {
    let Some(broker) = python("served.py").and_then(|_| start("otlp-services")) else {
        return;
    };
    let (bootstrap, examples) = (broker.bootstrap(), Path::new(HERE).join("../../examples"));
    cli(&bootstrap, "topic create metrics");
    for (service, opt_in) in [("old", ""), ("stable", "http")] {
        let mut python = python("served.py").unwrap();
        python.env("OTEL_SERVICE_NAME", service);
        python.env("OTEL_SEMCONV_STABILITY_OPT_IN", opt_in);
        export(&broker, python, &[]);
    }
    let mut apply = command(&bootstrap, "apply -f http-services.yaml");
    apply.current_dir(&examples);
    run(apply, TIME_MAX).expect_success("apply");
    let results = flat(&broker, "http-services", 6);
    for service in ["old", "stable"] {
        let own = Vec::from_iter(results.iter().filter(|it| it["service"] == service));
        let row = ["convention", "requests", "errors", "error_rate"].map(|name| &own[1][name]);
        assert_eq!(json!(row), json!([service, 30, 3, 0.1]));
        assert!(own[1]["p99_ms"].is_number(), "{}", own[1]);
    }
    let described = cli(&bootstrap, "job describe http-services");
    assert!(!described.contains("no record has"), "{described}");
}
