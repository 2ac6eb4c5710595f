//! The topics of OTLP: what the routes store by default, and what jobs read there.

use serde_json::json;
use streamgauge_tests::broker::{Broker, only_streamgauge};
use streamgauge_tests::process::{poll, run_with_input};
use streamgauge_tests::random::Random;

use crate::*;

const JSON: [&str; 1] = ["Content-Type: application/json"];
const NOON_S: i64 = 1_767_268_800;

/// Server spans as an instrumented service sends them, within ten seconds. Every third one is for a
/// route that fails.
pub fn spans(first_s: i64, count: u64) -> Value {
    let text = |key: &str, value: &str| json!({ "key": key, "value": { "stringValue": value } });
    let mut random = Random::new(first_s.cast_unsigned());
    let span = |at: u64| {
        let [high, low, id, jitter] = [(); 4].map(|()| random.below(u64::MAX));
        let start_ns = first_s.cast_unsigned() * 1_000_000_000 + jitter % 9_000_000_000;
        let (method, route, status) = [
            ("POST", "/pay", 503),
            ("GET", "/cart", 200),
            ("GET", "/", 200),
        ][at as usize % 3];
        json!({
            "traceId": format!("{high:016x}{low:016x}"), "spanId": format!("{id:016x}"),
            "name": format!("{method} {route}"), "kind": 2,
            "startTimeUnixNano": start_ns.to_string(),
            "endTimeUnixNano": (start_ns + id % 90_000_000).to_string(),
            "status": { "code": if status == 200 { 0 } else { 2 } },
            "attributes": [
                text("http.request.method", method), text("http.route", route),
                text("url.path", route), text("url.scheme", "http"),
                text("server.address", "checkout.shop.example"),
                text("client.address", &format!("192.0.2.{}", id % 250)),
                text("user_agent.original", "python-requests/2.32.3"),
                { "key": "client.port", "value": { "intValue": 30_000 + low % 30_000 } },
                { "key": "http.response.status_code", "value": { "intValue": status } },
            ],
        })
    };
    let resource = [
        text("service.name", "checkout"),
        text("service.version", "1.4.2"),
        text(
            "service.instance.id",
            "6f1b8c1e-53a4-4c55-9d0e-2b7c0f6a91d3",
        ),
        text("telemetry.sdk.language", "python"),
        text("telemetry.sdk.name", "opentelemetry"),
        text("telemetry.sdk.version", "1.45.0"),
        text("host.name", "web-1"),
    ];
    let scope =
        json!({ "scope": { "name": "flask" }, "spans": Vec::from_iter((0..count).map(span)) });
    json!({ "resourceSpans": [{ "resource": { "attributes": resource }, "scopeSpans": [scope] }] })
}

pub fn rows(bootstrap: &str, query: &str) -> Vec<Value> {
    let mut sql = command(bootstrap, "sql");
    sql.arg(query);
    let output = run(sql, TIME_MAX).expect_success(query);
    output
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

fn start(name: &str, settings: &[&str]) -> Option<Broker> {
    (!only_streamgauge("OTLP"))
        .then(|| Broker::start_with(name, &[settings, &["http.listeners=127.0.0.1:0"]].concat()))
}

fn feed(broker: &Broker, arguments: &str, input: &str) -> String {
    let command = command(&broker.bootstrap(), arguments);
    run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(arguments)
}

#[test]
fn the_routes_have_default_topics_compress_spans_and_store_a_retry_once() {
    let settings = ["num.partitions=3", "streamgauge.ingest.otlp.metrics.topic="];
    let Some(broker) = start("otlp-defaults", &settings) else {
        return;
    };
    let send =
        |route: &str, body: &Value| post(broker.http_address(), route, &JSON, body.to_string()).0;
    let count = |topic: &str| {
        rows(
            &broker.bootstrap(),
            &format!("SELECT count(*) AS n FROM {topic}"),
        )[0]["n"]
            .take()
    };
    let request = spans(NOON_S, 300);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| assert_eq!(send("/v1/traces", &request), 200));
        }
    });
    assert_eq!(count("otlp_spans"), 300);
    let sizes = cli(&broker.bootstrap(), "api /api/topics/otlp_spans");
    let bytes = serde_json::from_str::<Value>(&sizes).unwrap()["bytes"].as_u64();
    assert!(bytes.is_some_and(|it| it <= 200 * 300), "{sizes}");

    let logs =
        |record: Value| json!({ "resourceLogs": [{ "scopeLogs": [{ "logRecords": [record] }] }] });
    let (timed, untimed) = (
        logs(json!({ "timeUnixNano": "1767268800000000000" })),
        logs(json!({})),
    );
    for _ in 0..5 {
        assert_eq!(
            [&timed, &untimed].map(|it| send("/v1/logs", it)),
            [200, 200]
        );
    }
    assert_eq!(count("otlp_logs"), 1 + 5);
    assert_eq!(send("/v1/metrics", &json!({})), 404);
}

#[test]
fn one_job_reads_requests_and_flat_records_and_counts_the_first_report_of_a_counter() {
    let Some(mut broker) = start("otlp-format", &["num.partitions=1"]) else {
        return;
    };
    let point = |name: &str, start_s: i64, time_s: i64, value: i64| {
        let nanos = |s: i64| format!("{}000000000", NOON_S + s);
        let point = json!({ "startTimeUnixNano": nanos(start_s), "timeUnixNano": nanos(time_s), "asInt": value });
        let metric =
            json!({ "name": name, "sum": { "aggregationTemporality": 2, "dataPoints": [point] } });
        json!({ "resourceMetrics": [{ "scopeMetrics": [{ "metrics": [metric] }] }] }).to_string()
    };
    let job = "topic: declined\nfrom: { topic: otlp_metrics, format: otlp }\n\
        time: { field: time, idle_timeout: 500ms }\nwhere: name like 'declined%'\ngroup_by: [name]\n\
        window: { tumbling: 1m }\ndead_letter: { topic: damaged }\n\
        aggregate:\n  n: increase(value, _key, start => start_time)\n";
    let lines = [
        point("other", 0, 10, 1),
        point("declined.old", -3_600, 20, 900),
        "{\"resourceMetrics\":[".to_owned(),
    ];
    feed(&broker, "produce otlp_metrics --lines", &lines.join("\n"));
    feed(&broker, "apply -f -", job);
    assert_eq!(
        values(&broker.bootstrap(), "damaged", 1),
        [lines[2].as_str()]
    );
    assert_eq!(values(&broker.bootstrap(), "declined", 1).len(), 1);
    broker.stop();
    broker.restart();
    // The route and the exporter give a series the same key.
    feed(
        &broker,
        "produce otlp_metrics",
        &point("declined", 100, 3_600, 40),
    );
    let (status, _) = post(
        broker.http_address(),
        "/v1/metrics",
        &JSON,
        point("declined", 100, 3_660, 45),
    );
    assert_eq!(status, 200);
    let expected = [json!({ "n": null }), json!({ "n": 40 }), json!({ "n": 5 })];
    let results = || {
        rows(
            &broker.bootstrap(),
            "SELECT n FROM declined ORDER BY window_end",
        )
    };
    assert!(
        poll(TIME_MAX, || (results() == expected).then_some(())).is_some(),
        "{:?}",
        results()
    );
    let query = "SELECT increase(value, _key, start => start_time) AS n FROM otlp_metrics \
        WHERE name like 'declined%' GROUP BY name, TUMBLE(time, INTERVAL '1' MINUTE) ORDER BY window_end";
    let found = rows(&broker.bootstrap(), query).into_iter();
    assert_eq!(
        Vec::from_iter(found.map(|it| json!({ "n": it["n"] }))),
        expected
    );
    let fields = cli(&broker.bootstrap(), "topic fields otlp_metrics");
    assert!(fields.contains("start_time"), "{fields}");
}
