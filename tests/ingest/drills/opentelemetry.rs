//! A Collector on each of three hosts, and three services. The references are the hosts' files and
//! the clients' counts.

use std::path::Path;

use serde_json::json;
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::fetch::collector;

use super::host::Host;
use super::services::{NAMES, Service, commands};
use super::*;

#[test]
fn figures_are_right_and_sick_hosts_and_services_page() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("ingest/otelcol");
    let (Some(program), Some(commands), false) =
        (collector(&source), commands(), only_streamgauge("OTLP"))
    else {
        return;
    };
    let mut drill = Drill::start("opentelemetry");
    let hosts = [("well", 10), ("sick", 98)].map(|it| Host::start(&drill, it.0, it.1));
    let start = |drill: &Drill, host: &Host, address: SocketAddr| {
        let utilization = format!("utilization: {{ enabled: {} }}", host.name != "plain");
        let changes = [
            ("utilization: { enabled: true }", &*utilization),
            ("collection_interval: 15s", "collection_interval: 5s"),
            ("localhost:4317", &free_address().to_string()),
            ("localhost:4318", &address.to_string()),
            ("localhost:9644", &drill.broker.http_address().to_string()),
            (
                "service:\n",
                "service:\n  telemetry: { metrics: { level: none } }\n",
            ),
        ];
        let config = drill.path(&format!("{}.yaml", host.name));
        fs::write(&config, drill.settings("collector.yaml", &changes)).unwrap();
        let mut command = host.command(&program);
        command
            .arg("--config")
            .arg(config)
            .env("HOST_PROC", &host.proc);
        drill.serve(host.name, command, address)
    };
    let input = free_address();
    let well = start(&drill, &hosts[0], input);
    let sick = start(&drill, &hosts[1], free_address());
    // This one has the Collector's default metrics.
    let plain = Host::start(&drill, "plain", 10);
    let _plain = start(&drill, &plain, free_address());
    let services = NAMES.into_iter().zip(commands).map(|(name, mut command)| {
        command.envs([
            ("OTEL_EXPORTER_OTLP_ENDPOINT", &*format!("http://{input}")),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
            ("OTEL_METRIC_EXPORT_INTERVAL", "30000"),
        ]);
        Service::start(&drill, name, command)
    });
    let services = Vec::from_iter(services);

    drill.broker.kill();
    services.iter().for_each(|it| it.request("/ok", 20, 200));
    drill.broker.restart();
    let query = "SELECT count(DISTINCT span_id) AS n FROM otlp_spans";
    drill.expect_rows(query, &json!([{ "n": 60 }]));
    well.stop();
    let _well = start(&drill, &hosts[0], input);
    services.iter().for_each(|it| it.request("/fail", 40, 500));
    services.iter().for_each(|it| it.request("/slow", 40, 200));
    (0..60).for_each(|it| services[2].request(&format!("/scan-{it}"), 1, 404));
    let (status, _) = post(
        input,
        "/v1/traces",
        &["Content-Type: application/json"],
        steady_spans(),
    );
    assert_eq!(status, 200);

    let total = |service, n, errors| json!({ "service": service, "n": n, "errors": errors });
    let totals = |topic: &str| {
        format!(
            "SELECT service, sum(requests) AS n, sum(errors) AS errors FROM \"{topic}\" \
             WHERE service <> 'steady' GROUP BY service ORDER BY service"
        )
    };
    let mut expected = NAMES.map(|it| total(it, 100, 40));
    drill.expect_rows(&totals("otel-routes"), &json!(expected));
    expected[2] = total("python", 160, 40);
    drill.expect_rows(&totals("otel-services"), &json!(expected));
    let topics = [
        "otel-hosts",
        "otel-filesystems",
        "otel-disks",
        "otel-network",
    ];
    for host in &hosts {
        host.expect_figures(&drill, host.name, topics);
    }
    drop(sick);

    let of_host = [
        "HostCpuBusy",
        "HostMemoryLow",
        "DiskAlmostFull",
        "NetworkErrors",
        "HostSilent",
    ];
    let mut alerts = Vec::from(of_host.map(|it| format!("{it} sick")));
    alerts.extend(NAMES.map(|it| format!("RouteFails {it}")));
    alerts.extend(NAMES.map(|it| format!("RouteSlow {it}")));
    alerts.extend(
        [
            "ManyErrorLogs java",
            "ServiceSilent steady",
            "HostMemoryUnknown plain",
        ]
        .map(String::from),
    );
    drill.expect_alerts(&alerts);
    // Python has sent system metrics of its own.
    drill.expect_rows(
        "SELECT DISTINCT host FROM \"otel-hosts\" ORDER BY host",
        &json!([{ "host": "plain" }, { "host": "sick" }, { "host": "well" }]),
    );
}

fn steady_spans() -> String {
    let spans = steady_times().map(|it| {
        let (id, time) = (it.as_second(), it.as_nanosecond().to_string());
        json!({
            "traceId": format!("{id:032}"), "spanId": format!("{id:016}"), "name": "GET /", "kind": 2,
            "startTimeUnixNano": time, "endTimeUnixNano": time,
        })
    });
    let name = json!({ "key": "service.name", "value": { "stringValue": "steady" } });
    let scopes = json!([{ "spans": Vec::from_iter(spans) }]);
    json!({ "resourceSpans": [{ "resource": { "attributes": [name] }, "scopeSpans": scopes }] })
        .to_string()
}
