//! Every route takes its largest requests, several at once, on a broker with 500 MiB of memory.
//! `FIRST_ROUTE=/subjects` skips the cases before that route.

mod cases;
mod table;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use streamgauge_process::clock::now_ms;
use streamgauge_protocol::memory::SETTING;
use streamgauge_tests::broker::{Broker, free_port};
use streamgauge_tests::http::{get_json, send};
use streamgauge_tests::process::{poll, run_with_input};

use crate::memory::{assert_all_memory_is_freed, at_once, start};
use crate::{TIME_MAX, on};
use cases::{Body, CASES};

const GROUPS: usize = 30_000;
const AT_ONCE: usize = 6;
const HOUR_MS: i64 = 3_600_000;
const RULES: &str = "topic: alerts\nfrom: { topic: wide }\nrules: [{ alert: Any, expr: c0 < 10000, no_data: keep }]\n";

#[test]
fn every_route_has_a_case() {
    let mut routes = table::routes();
    routes.retain(|route| !CASES.iter().any(|case| table::is_of(case.0, route)));
    assert_eq!(routes, [""; 0], "add their largest requests to cases.rs");
}

struct Capped {
    broker: Broker,
    grpc_port: u16,
    /// The start of the window that has results.
    first_ms: i64,
}

impl Capped {
    fn start(name: &str) -> Capped {
        let grpc_port = free_port();
        let grpc = format!("streamgauge.ingest.otlp.grpc.listeners=127.0.0.1:{grpc_port}");
        let topics = ["otlp.logs", "otlp.traces", "otlp.metrics", "prometheus"];
        let topics = topics.map(|it| format!("streamgauge.ingest.{it}.topic=large"));
        let broker = start(
            name,
            &Vec::from_iter(topics.iter().chain([&grpc]).map(String::as_str)),
        );
        on(
            &broker.bootstrap(),
            &["topic", "create", "large", "-c", "compression.type=zstd"],
            "",
        );
        let first_ms = (now_ms() / HOUR_MS - 3) * HOUR_MS;
        Capped {
            broker,
            grpc_port,
            first_ms,
        }
    }

    /// One window with 30,000 groups and 20 columns, and alerts for a third of them.
    fn compute_results(&self) {
        let (bootstrap, time) = (self.broker.bootstrap(), self.first_ms);
        let lines = (0..GROUPS).map(|g| format!("{{\"g\":{g},\"ns\":{},\"at\":{time}}}\n", g % 10));
        let last = format!("{{\"g\":0,\"ns\":0,\"at\":{}}}\n", now_ms());
        on(
            &bootstrap,
            &["produce", "t"],
            &String::from_iter(lines.chain([last])),
        );
        let columns = String::from_iter((0..20).map(|c| format!("  c{c}: max(g) + {c}\n")));
        let job = "topic: wide\nfrom: { topic: t }\ntime: { field: at }\nwindow: { tumbling: 1h }\ngroup_by: [g, ns]";
        on(
            &bootstrap,
            &["apply", "-f", "-"],
            &format!("{job}\naggregate:\n{columns}---\n{RULES}"),
        );
        on(
            &bootstrap,
            &[
                "consume",
                "wide",
                "--from-beginning",
                "-n",
                &GROUPS.to_string(),
            ],
            "",
        );
        let firing = || {
            send(
                self.broker.http_address(),
                "GET",
                "/api/alerts?limit=0",
                &[],
                b"",
            )
            .1
            .body
        };
        assert!(
            poll(TIME_MAX, || firing()
                .contains("\"firing\":1000")
                .then_some(()))
            .is_some(),
            "{}",
            firing()
        );
    }

    fn with_times(&self, target: &str) -> String {
        let (first, end) = (self.first_ms, (self.first_ms + HOUR_MS) / 1_000);
        let steps = format!("time={end}&start={end}&end={}&step=1", end + 660);
        let target = target
            .replace("RANGE", "from=FIRST&to=0")
            .replace("STEPS", &steps);
        target.replace("FIRST", &first.to_string())
    }

    /// The status, and the beginning of the response.
    fn request(&self, request: &str, kind: Body, body: &[u8]) -> (u16, String) {
        let (method, target) = request.split_once(' ').unwrap();
        let (address, target) = (self.broker.http_address(), self.with_times(target));
        if method == "GRPC" {
            return self.call(&target, body);
        }
        if target.contains("/stream") {
            let (mut socket, mut first) = (TcpStream::connect(address).unwrap(), [0; 400]);
            socket.set_read_timeout(Some(TIME_MAX)).unwrap();
            write!(socket, "GET {target} HTTP/1.0\r\nHost: {address}\r\n\r\n").unwrap();
            socket.read_exact(&mut first).unwrap();
            std::io::copy(&mut socket.take(1 << 20), &mut std::io::sink()).unwrap();
            let first = String::from_utf8_lossy(&first).into_owned();
            return (first[9..12].parse().unwrap(), first);
        }
        let header = format!("Content-Type: {}", kind.content_type());
        let (status, answer) = send(address, method, &target, &[&header], body);
        (status, answer.body.chars().take(400).collect())
    }

    fn call(&self, path: &str, message: &[u8]) -> (u16, String) {
        let mut curl = Command::new("curl");
        curl.args([
            "-s",
            "--http2-prior-knowledge",
            "--noproxy",
            "*",
            "-D",
            "-",
            "-o",
            "/dev/null",
        ]);
        curl.args([
            "-H",
            "content-type: application/grpc",
            "--data-binary",
            "@-",
        ]);
        curl.arg(format!("http://127.0.0.1:{}{path}", self.grpc_port));
        let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
        let headers = run_with_input(curl, &frame, TIME_MAX).stdout;
        let codes = [("grpc-status: 0", 200), ("grpc-status: 14", 503)];
        let found = codes.iter().find(|it| headers.contains(it.0));
        (found.map_or(0, |it| it.1), headers)
    }

    /// Each request gets its status or is asked to retry, and a retry ends with that status.
    fn check(
        &self,
        (request, kind, status): (&str, Body, u16),
        count: usize,
    ) -> Result<(), String> {
        let body = kind.bytes();
        let attempt = || self.request(request, kind, &body);
        let is_final = |(found, text): &(u16, String)| match found {
            503 => status == 503 && text.contains(SETTING),
            found => *found != 429,
        };
        let mut answers = at_once(count, attempt);
        answers.retain(is_final);
        if answers.is_empty() {
            answers.push(
                poll(TIME_MAX / 4, || Some(attempt()).filter(is_final)).unwrap_or_else(attempt),
            );
        }
        match answers.iter().find(|it| it.0 != status) {
            Some(answer) => Err(format!("{request} with {kind:?}: {answer:?}")),
            None => Ok(()),
        }
    }
}

#[test]
fn the_largest_requests_of_every_route_are_answered_or_retried() {
    let mut capped = Capped::start("memory-routes");
    capped.compute_results();
    let mut failures = Vec::new();
    let first = std::env::var("FIRST_ROUTE").unwrap_or_default();
    for case in CASES.iter().skip_while(|it| !it.0.contains(&first)) {
        eprintln!("{case:?}");
        failures.extend(
            capped
                .check(*case, AT_ONCE)
                .err()
                .inspect(|it| eprintln!("{it}")),
        );
        capped.broker.assert_alive();
    }
    assert!(failures.is_empty(), "{failures:#?}");
    let values = capped.with_times("/api/v1/label/ns/values?limit=2&STEPS");
    assert_eq!(
        get_json(capped.broker.http_address(), &values)["data"].to_string(),
        r#"["0","1"]"#
    );
    assert_all_memory_is_freed(&mut capped.broker);
}

#[test]
fn hundreds_of_senders_write_at_once() {
    let mut capped = Capped::start("memory-senders");
    let write = ("POST /api/v1/write", Body::Samples(200), 204);
    assert_eq!(capped.check(write, 300), Ok(()));
    assert_all_memory_is_freed(&mut capped.broker);
}
