//! A real OpenTelemetry Collector with the configuration of `streamgauge init opentelemetry`. Its
//! file exporter is the reference.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpStream;
use std::path::Path;

use serde_json::json;
use streamgauge_tests::broker::{Broker, NO_DISK_ALERT, free_port, only_streamgauge};
use streamgauge_tests::fetch::collector;
use streamgauge_tests::process::{poll, spawn_logged, wait};

use crate::hook::Hook;
use crate::otlp_topics::{rows, spans};
use crate::*;

const JSON: [&str; 1] = ["Content-Type: application/json"];

#[test]
fn over_http() {
    check(
        "otlp_http",
        |broker, _| json!({ "endpoint": format!("http://{}", broker.http_address()) }),
    );
}

#[test]
fn over_grpc() {
    check(
        "otlp_grpc",
        |_, grpc| json!({ "endpoint": grpc, "tls": { "insecure": true } }),
    );
}

#[test]
fn over_kafka() {
    check(
        "kafka",
        |broker, _| json!({ "brokers": [broker.bootstrap()] }),
    );
}

#[test]
fn over_kafka_as_json() {
    let json = json!({ "encoding": "otlp_json" });
    check(
        "kafka/json",
        |broker, _| json!({ "brokers": [broker.bootstrap()], "traces": json, "metrics": json, "logs": json }),
    );
}

fn check(exporter: &str, settings: impl Fn(&Broker, &str) -> Value) {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("ingest/otelcol");
    let Some(program) = collector(&source).filter(|_| !only_streamgauge("OTLP")) else {
        return;
    };
    let (directory, hook) = (tempfile::tempdir().unwrap(), Hook::start());
    let path = |name: &str| directory.path().join(name);
    let mut init = streamgauge();
    init.args(["init", "opentelemetry"]).current_dir(&directory);
    run(init, TIME_MAX).expect_success("init");
    let receivers = path("opentelemetry/settings/receivers.yaml");
    let text = fs::read_to_string(&receivers).unwrap();
    fs::write(
        &receivers,
        text.replace("127.0.0.1:8080", &hook.address.to_string()),
    )
    .unwrap();
    let [grpc, http, input] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let mut broker = Broker::start_with(
        &format!("collector-{}", exporter.replace('/', "-")),
        &[
            &format!("alert.receivers.file={}", receivers.display()),
            &format!("streamgauge.ingest.otlp.grpc.listeners={grpc}"),
            &format!("http.listeners={http}"),
            NO_DISK_ALERT,
        ],
    );
    let bootstrap = broker.bootstrap();
    cli(
        &bootstrap,
        &format!("apply -f {}", path("opentelemetry").display()),
    );

    // This changes only addresses, the interval and the exporters. A file exporter that several
    // pipelines share can panic when the Collector stops.
    let pipeline = |signal: &str| json!({ "exporters": [exporter, format!("file/{signal}")] });
    let file = |signal: &str| json!({ "path": path(signal), "append": true });
    let changes = json!({
        "receivers": {
            "otlp": { "protocols": {
                "http": { "endpoint": input },
                "grpc": { "endpoint": format!("127.0.0.1:{}", free_port()) },
            } },
            "host_metrics": { "collection_interval": "2s" },
        },
        "exporters": {
            exporter: settings(&broker, &grpc),
            "file/traces": file("traces"),
            "file/metrics": file("metrics"),
        },
        "service": {
            "pipelines": {
                "traces": pipeline("traces"),
                "metrics": pipeline("metrics"),
                "logs": { "exporters": [exporter] },
            },
            "telemetry": { "metrics": { "level": "none" } },
        },
    });
    fs::write(path("changes.yaml"), changes.to_string()).unwrap();
    let start = || {
        let mut command = Command::new(&program);
        let configs = [
            "--config=opentelemetry/settings/collector.yaml",
            "--config=changes.yaml",
        ];
        command
            .args(configs)
            .current_dir(&directory)
            .env("OTEL_RESOURCE_ATTRIBUTES", "host.name=web-1");
        let child = spawn_logged(command, &path("collector.log"));
        let is_up = poll(TIME_MAX, || TcpStream::connect(&input).ok()).is_some();
        assert!(
            is_up,
            "{}",
            fs::read_to_string(path("collector.log")).unwrap()
        );
        child
    };
    let stop = |mut child: std::process::Child| {
        terminate(child.id());
        assert!(wait(&mut child, TIME_MAX).is_some_and(|it| it.success()));
    };
    let first_s = jiff::Timestamp::now().as_second() / 60 * 60 - 240;
    let send_round = |round: i64| {
        let time_s = first_s + round * 50;
        let log = |it| json!({ "timeUnixNano": format!("{time_s}00000000{it}"), "severityNumber": 13 + it });
        let logs = json!({ "resourceLogs": [{ "scopeLogs": [{ "logRecords": Vec::from_iter((0..7).map(log)) }] }] });
        for (route, body) in [("traces", spans(time_s, 120)), ("logs", logs)] {
            let (status, _) = post(
                input.parse().unwrap(),
                &format!("/v1/{route}"),
                &JSON,
                body.to_string(),
            );
            assert_eq!(status, 200);
        }
    };
    let await_total = |topic: &str, column: &str, total: i64| {
        let query = format!("SELECT sum({column}) AS n FROM \"{topic}\"");
        let is_reached = || (rows(&bootstrap, &query) == [json!({ "n": total })]).then_some(());
        assert!(
            poll(TIME_MAX, is_reached).is_some(),
            "{query}: {:?}",
            rows(&bootstrap, &query)
        );
    };

    let child = start();
    send_round(0);
    await_total("otel-routes", "requests", 120);
    await_total("otel-logs", "logs", 7);
    broker.kill();
    send_round(1);
    broker.restart();
    await_total("otel-routes", "requests", 240);
    await_total("otel-logs", "logs", 14);
    stop(child);
    let child = start();
    send_round(2);
    await_total("otel-services", "requests", 360);
    await_total("otel-routes", "requests", 360);
    await_total("otel-logs", "errors", 9);
    let query = "SELECT host FROM \"otel-hosts\" WHERE cpu_ratio BETWEEN 0 AND 1 AND memory_ratio BETWEEN 0.001 AND 1";
    let host = poll(2 * TIME_MAX, || rows(&bootstrap, query).pop());
    assert_eq!(host, Some(json!({ "host": "web-1" })));
    stop(child);

    let sent = ["traces", "metrics"].map(|it| fs::read_to_string(path(it)).unwrap());
    let sent = sent.concat();
    let (mut routes, mut memory) = (BTreeMap::<_, [i64; 2]>::new(), BTreeMap::new());
    for request in sent.lines().map(|line| serde_json::from_str(line).unwrap()) {
        for span in below(&request, &["resourceSpans", "scopeSpans", "spans"]) {
            let end_ms = span["endTimeUnixNano"]
                .as_str()
                .unwrap()
                .parse::<i64>()
                .unwrap()
                / 1_000_000;
            let counts = routes
                .entry((end_ms / 60_000, span["name"].to_string()))
                .or_default();
            *counts = [
                counts[0] + 1,
                counts[1] + i64::from(span["status"]["code"] == 2),
            ];
        }
        let metrics = below(&request, &["resourceMetrics", "scopeMetrics", "metrics"]);
        for metric in metrics
            .iter()
            .filter(|it| it["name"] == "system.memory.usage")
        {
            for point in below(&metric["sum"], &["dataPoints"]) {
                let bytes: i64 = point["asInt"].as_str().unwrap().parse().unwrap();
                *memory
                    .entry(point["attributes"][0]["value"]["stringValue"].to_string())
                    .or_default() += bytes;
            }
        }
    }
    let number = |value: &Value| value.as_i64().unwrap();
    let query = "SELECT cast(epoch(window_start) AS bigint) / 60 AS m, route, requests, errors FROM \"otel-routes\"";
    let found = rows(&bootstrap, query).into_iter();
    let found = found.map(|it| {
        (
            (number(&it["m"]), it["route"].to_string()),
            [number(&it["requests"]), number(&it["errors"])],
        )
    });
    assert_eq!(BTreeMap::from_iter(found), routes);
    let query = "SELECT state, sum(bytes) AS bytes FROM (SELECT DISTINCT _key AS series, time, \
        attributes ->> 'state' AS state, value AS bytes FROM otlp_metrics \
        WHERE name = 'system.memory.usage') GROUP BY state";
    let found = rows(&bootstrap, query).into_iter();
    assert_eq!(
        BTreeMap::from_iter(found.map(|it| (it["state"].to_string(), number(&it["bytes"])))),
        memory
    );

    let notified = hook.next();
    let labels = &notified["alerts"][0]["labels"];
    assert_eq!(
        [&labels["alertname"], &labels["route"]],
        ["RouteFails", "POST /pay"]
    );
}

/// The elements of nested lists.
fn below<'v>(value: &'v Value, path: &[&str]) -> Vec<&'v Value> {
    let Some((name, rest)) = path.split_first() else {
        return vec![value];
    };
    let elements = value[name].as_array().into_iter().flatten();
    elements.flat_map(|it| below(it, rest)).collect()
}
