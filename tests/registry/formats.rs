//! Jobs that read and write formats beside JSON.

use std::path::Path;
use std::process::Command;

use streamgauge_tests::broker::free_port;
use streamgauge_tests::fetch::python_with;
use streamgauge_tests::process::run_with_input;
use streamgauge_tests::web_server::{WebServer, response};

use crate::*;

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/registry");

/// `formats.py` for the jobs of `broker`, with clients that use the registry of `registry`.
fn script(broker: &Broker, registry: &Broker) -> Option<Command> {
    let requirements = Path::new(HERE).join("requirements.txt");
    let python = python_with("registry-python", &requirements, "Python's serializers")?;
    let mut python = Command::new(python);
    python
        .arg(format!("{HERE}/formats.py"))
        .arg(broker.bootstrap());
    python.args([broker, registry].map(|each| format!("http://{}", each.http_address())));
    python.env("no_proxy", "*");
    Some(python)
}

#[test]
fn jobs_read_and_write_what_pythons_serializers_do() {
    if only_streamgauge("derived topics") {
        return;
    }
    let broker = Broker::start("formats");
    if let Some(script) = script(&broker, &broker) {
        run(script, TIME_MAX).expect_success("formats.py");
    }
}

#[test]
fn jobs_wait_for_an_external_registry_with_tls_and_a_password() {
    if only_streamgauge("derived topics") {
        return;
    }
    let registry = Broker::start("formats-registry");
    let certs = registry.scratch_dir().join("certs");
    let mut issue = streamgauge();
    issue.args(["certs", "--broker", "1", "--dir"]).arg(&certs);
    run(issue, TIME_MAX).expect_success("issuing certificates");
    let port = free_port();
    let settings = [
        // Nothing listens at the first address.
        format!("url=http://127.0.0.1:1,https://127.0.0.1:{port}/registry/"),
        "basic.auth.user.info=jobs:secret".to_owned(),
        format!("ssl.truststore.location={}/ca.pem", certs.display()),
    ];
    let settings = settings.map(|setting| format!("streamgauge.schema.registry.{setting}"));
    let broker = Broker::start_with("formats-external", &settings.each_ref().map(String::as_str));
    if let Some(mut script) = script(&broker, &registry) {
        script.arg(port.to_string()).arg(certs.join("broker-1.pem"));
        run(script, TIME_MAX).expect_success("formats.py");
    }
}

#[test]
fn the_example_turns_csv_into_avro() {
    if only_streamgauge("derived topics") {
        return;
    }
    let broker = Broker::start("formats-example");
    let command = |line: &str, input: &[u8]| {
        let mut command = streamgauge();
        command
            .args(line.split(' '))
            .args(["-b", &broker.bootstrap()]);
        command.current_dir(Path::new(HERE).join("../.."));
        run_with_input(command, input, TIME_MAX).expect_success(line)
    };
    command("topic create readings --partitions 1", b"");
    command("apply -f examples/energy-per-hour.yaml", b"");
    command(
        "produce readings",
        include_bytes!("../../examples/data/readings.csv"),
    );
    let results = command(
        "consume energy-per-hour --from-beginning --decode -n 2",
        b"",
    );
    let results = results
        .lines()
        .map(|line| line.parse::<Value>().expect("JSON"));
    let mut results: Vec<String> = results
        .map(|result| {
            json!(["window_end", "site", "readings", "kwh"].map(|name| &result[name])).to_string()
        })
        .collect();
    results.sort();
    let expected = [
        r#"["2026-01-01T13:00:00.000Z","Mill; east wing",2,7.125]"#,
        r#"["2026-01-01T13:00:00.000Z","Office",2,0.3]"#,
    ];
    assert_eq!(results, expected);
}

#[test]
fn an_external_registry_is_asked_with_the_subject_and_a_token() {
    if only_streamgauge("derived topics") {
        return;
    }
    let schema = r#"{"type":"record","name":"Sale","fields":[{"name":"n","type":"int"}]}"#;
    let registry = WebServer::start(move |request| match request.line.as_str() {
        "GET /schemas/ids/1?subject=sales-value" => {
            response("200 OK", &json!({ "schema": schema }).to_string())
        }
        _ => response("404 Not Found", r#"{"error_code":40403}"#),
    });
    let url = format!(
        "streamgauge.schema.registry.url=http://{}",
        registry.address
    );
    let token = "streamgauge.schema.registry.bearer.auth.token=secret";
    let broker = Broker::start_with("formats-subject", &[&url, token, SETTINGS[0]]);
    let command = |line: &str, input: &[u8]| {
        let mut command = streamgauge();
        command.args(line.split(' '));
        command.args(["-b", &broker.bootstrap()]);
        run_with_input(command, input, TIME_MAX).expect_success(line)
    };
    command("topic create sales --partitions 1", b"");
    command("produce sales", b"\0\0\0\0\x01\x02\n");
    let job = "topic: sums\nfrom: { topic: sales, format: avro }\ntime: record\n\
               window: { tumbling: 1m }\naggregate: { total: sum(n) }\n";
    command("apply -f -", job.as_bytes());
    let request = registry.next();
    assert_eq!(request.line, "GET /schemas/ids/1?subject=sales-value");
    assert_eq!(request.headers["authorization"], "Bearer secret");
    let path = "/api/topics/sales/schema?partition=0&offset=0";
    let shown = http::get(broker.http_address(), path, &[]).body;
    assert!(shown.contains("Sale"), "{shown}");
}
