//! `examples/http-services.yaml` has the figures that Prometheus computes from the same histograms.
//!
//! Each instance reports once a minute, as the SDKs do. A range of Prometheus that ends at a report
//! and begins at an earlier one is then not extrapolated, and the figures are equal.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::fetch::debian;
use streamgauge_tests::http::send;
use streamgauge_tests::process::{poll, run, run_with_input};
use streamgauge_tests::random::Random;

use crate::on;
use crate::server::Prometheus;

const TIME_MAX: Duration = Duration::from_secs(120);
const EXAMPLE: &str = include_str!("../../examples/http-services.yaml");
const NAME: &str = "http_server_request_duration_seconds_bucket";
const BOUNDS: [f64; 8] = [0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0];
/// The time of the first reports, in seconds: 2026-01-01T12:00:30Z.
const START: u64 = 1_767_268_830;
const MINUTES: u64 = 14;
/// From this minute on, a fifth of the requests fail.
const OUTAGE: u64 = 8;
/// The services, by how they send the same histograms. `old` has milliseconds.
const SERVICES: [&str; 3] = ["otlp", "old", "scraped"];

/// The counts of the buckets of one series at one time.
struct Report {
    minute: u64,
    instance: u64,
    status: u64,
    start: u64,
    counts: [u64; BOUNDS.len() + 1],
}

/// Instance 1 restarts in minute 5. Its counts are then all lower, or Prometheus would miss it.
fn reports() -> Vec<Report> {
    let (mut random, mut reports) = (Random::new(1), Vec::new());
    for (instance, status) in [(0, 200), (0, 503), (1, 200), (1, 503)] {
        let (mut counts, mut start) = ([50_000; BOUNDS.len() + 1], START - 86_400);
        // The last reports only close the windows before them.
        for minute in 0..MINUTES + 2 {
            if (instance, minute) == (1, 5) {
                (counts, start) = (Default::default(), START + 60 * minute - 40);
            }
            let requests = match status {
                200 => 800 + random.below(400),
                _ if minute >= OUTAGE => 250,
                _ => random.below(3),
            };
            for _ in 0..requests {
                let slowest = if random.one_in(30) {
                    counts.len() as u64
                } else {
                    5
                };
                counts[random.below(slowest) as usize] += 1;
            }
            reports.push(Report {
                minute,
                instance,
                status,
                start,
                counts,
            });
        }
    }
    reports
}

impl Report {
    fn time(&self) -> u64 {
        START + 60 * self.minute
    }

    fn otlp(&self, service: &str) -> Value {
        let (name, unit, status, factor) = match service {
            "old" => ("http.server.duration", "ms", "http.status_code", 1e3),
            _ => (
                "http.server.request.duration",
                "s",
                "http.response.status_code",
                1.0,
            ),
        };
        let point = json!({
            "attributes": [{ "key": status, "value": { "intValue": self.status } }],
            "startTimeUnixNano": format!("{}000000000", self.start),
            "timeUnixNano": format!("{}000000000", self.time()),
            "count": self.counts.iter().sum::<u64>(),
            "explicitBounds": BOUNDS.map(|bound| bound * factor),
            "bucketCounts": self.counts,
        });
        let histogram = json!({ "aggregationTemporality": 2, "dataPoints": [point] });
        let metric = json!({ "name": name, "unit": unit, "histogram": histogram });
        json!({
            "resource": { "attributes": [
                { "key": "service.name", "value": { "stringValue": service } },
                { "key": "service.instance.id", "value": { "intValue": self.instance } },
            ] },
            "scopeMetrics": [{ "metrics": [metric] }],
        })
    }

    /// The labels and the value of each `le` series.
    fn buckets(&self) -> impl Iterator<Item = ([(&'static str, String); 4], u64)> {
        (0..self.counts.len()).map(|at| {
            let le = BOUNDS.get(at).map_or("+Inf".to_owned(), f64::to_string);
            let labels = [
                ("http_response_status_code", self.status.to_string()),
                ("instance", self.instance.to_string()),
                ("job", "scraped".to_owned()),
                ("le", le),
            ];
            (labels, self.counts[..=at].iter().sum())
        })
    }

    /// The series of a request of remote write 1.0.
    fn remote_write(&self) -> Vec<u8> {
        let series = self.buckets().flat_map(|(labels, value)| {
            let labels = [("__name__", NAME.to_owned())].into_iter().chain(labels);
            let labels = labels.flat_map(|(name, value)| {
                field(
                    1,
                    &[field(1, name.as_bytes()), field(2, value.as_bytes())].concat(),
                )
            });
            let (value, time) = ((value as f64).to_le_bytes(), varint(self.time() * 1_000));
            let sample = field(2, &[&[0x09], &value[..], &[0x10], &time].concat());
            field(1, &Vec::from_iter(labels.chain(sample)))
        });
        series.collect()
    }
}

fn varint(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2], &varint(bytes.len() as u64)[..], bytes].concat()
}

/// A Snappy block of one literal.
fn snappy(message: &[u8]) -> Vec<u8> {
    let last = (message.len() as u32 - 1).to_le_bytes();
    [
        &varint(message.len() as u64)[..],
        &[63 << 2],
        &last,
        message,
    ]
    .concat()
}

fn open_metrics(reports: &[Report]) -> String {
    let mut lines = BTreeMap::new();
    for report in reports {
        for (labels, value) in report.buckets() {
            let labels = labels.map(|(name, value)| format!("{name}=\"{value}\""));
            lines.insert((labels.join(","), report.time()), value);
        }
    }
    let lines = lines.iter();
    let lines = lines.map(|((labels, time), value)| format!("{NAME}{{{labels}}} {value} {time}\n"));
    String::from_iter(lines) + "# EOF\n"
}

fn send_minute(broker: &Broker, reports: &[Report], minute: u64) {
    let reports = reports.iter().filter(|it| it.minute == minute);
    let resources = (reports.clone()).flat_map(|it| [it.otlp("otlp"), it.otlp("old")]);
    let otlp = json!({ "resourceMetrics": Vec::from_iter(resources) }).to_string();
    let samples = snappy(&Vec::from_iter(reports.flat_map(Report::remote_write)));
    for (path, of_type, body) in [
        ("/v1/metrics", "json", otlp.as_bytes()),
        ("/api/v1/write", "x-protobuf", &samples),
    ] {
        let header = format!("Content-Type: application/{of_type}");
        // The partitions may still lack a leader. A repeated report counts once.
        let written = poll(TIME_MAX, || {
            let (status, answer) = send(broker.http_address(), "POST", path, &[&header], body);
            assert!(
                matches!(status, 200 | 204 | 503),
                "{status} {}",
                answer.body
            );
            (status != 503).then_some(())
        });
        assert!(written.is_some(), "{path}\n{}", broker.log_tail());
    }
}

/// Waits until a topic has a record for each service that passes the test, and returns all records.
fn records_with(broker: &Broker, topic: &str, test: impl Fn(&Value) -> bool) -> Vec<Value> {
    let found = poll(TIME_MAX, || {
        let mut consume = streamgauge();
        consume.args(["consume", topic, "--from-beginning", "--timeout", "500ms"]);
        consume.args(["-b", &broker.bootstrap()]);
        let lines = run(consume, TIME_MAX).stdout;
        let records = lines
            .lines()
            .map(|it| serde_json::from_str(it).expect("JSON"));
        let records: Vec<Value> = records.collect();
        (records.iter().filter(|it| test(it)).count() >= SERVICES.len()).then_some(records)
    });
    found.unwrap_or_else(|| panic!("{topic}\n{}", broker.log_tail()))
}

/// The end of the window that has the reports of a minute.
fn window_end(minute: u64) -> String {
    format!("2026-01-01T12:{:02}:00.000Z", minute + 1)
}

/// The topic and the column of each figure, and its PromQL.
fn figures() -> [(&'static str, &'static str, String); 8] {
    let rate = |labels: &str, range: &str| format!("sum(rate({NAME}{{{labels}}}[{range}]))");
    let all = |range| rate("le='+Inf'", range);
    let errors = |range| rate("le='+Inf',http_response_status_code=~'5..'", range);
    let share = |range| format!("{} / {}", errors(range), all(range));
    let buckets = format!("sum by (le) (rate({NAME}[1m]))");
    let quantile = |p| format!("1000 * histogram_quantile({p}, {buckets})");
    let fast = format!("{} / {}", rate("le='0.25'", "1m"), all("1m"));
    [
        ("http-services", "per_second", all("1m")),
        ("http-services", "errors", format!("60 * {}", errors("1m"))),
        ("http-services", "error_rate", share("1m")),
        ("http-services", "p50_ms", quantile(0.5)),
        ("http-services", "p99_ms", quantile(0.99)),
        ("http-services", "within_250ms", fast),
        ("http-burn", "burn_5m", format!("1000 * {}", share("5m"))),
        ("http-burn", "burn_1h", format!("1000 * {}", share("1h"))),
    ]
}

#[test]
fn the_example_agrees_with_prometheus_through_a_reset_and_a_restart() {
    let Some(package) = debian("prometheus").filter(|_| !only_streamgauge("jobs")) else {
        return;
    };
    let settings = [
        "streamgauge.ingest.otlp.metrics.topic=metrics",
        "streamgauge.ingest.prometheus.topic=metrics",
        "http.listeners=127.0.0.1:0",
        "log.retention.hours=1000000",
    ];
    let mut broker = Broker::start_with("http-services", &settings);
    on(&broker, "topic create metrics --partitions 3", "");
    // However long the restart takes, the clock must not close a window meanwhile.
    let bound = "max_out_of_orderness: 15s";
    assert!(EXAMPLE.contains(bound));
    let example = EXAMPLE.replace(bound, &format!("{bound}, idle_timeout: 1h"));
    // Rules follow the time of the job that they read, and need no such setting.
    let burn = "\ntopic: http-burn\n";
    assert!(example.contains(burn));
    let example = example.replace(burn, &format!("{burn}time: {{ idle_timeout: 1h }}\n"));
    let mut apply = streamgauge();
    apply.args(["apply", "-f", "-", "-b", &broker.bootstrap()]);
    run_with_input(apply, example.as_bytes(), TIME_MAX).expect_success("apply");
    let reports = reports();
    (0..7).for_each(|minute| send_minute(&broker, &reports, minute));
    records_with(&broker, "http-services", |it| {
        it["window_end"] == window_end(5)
    });
    broker.kill_and_restart();
    // The senders repeat their last request.
    (6..MINUTES + 2).for_each(|minute| send_minute(&broker, &reports, minute));

    let (text, flag) = (open_metrics(&reports), "--query.lookback-delta=1m");
    let prometheus = Prometheus::with_samples(&package, broker.scratch_dir(), &text, flag);
    let results = BTreeMap::from(["http-services", "http-burn"].map(|topic| {
        let is_last = |it: &Value| it["window_end"] == window_end(MINUTES - 1);
        (topic, records_with(&broker, topic, is_last))
    }));
    for (topic, column, query) in figures() {
        for minute in 1..MINUTES {
            let time = START + 60 * minute;
            let query = query.replace("])", &format!("] @ {time})"));
            let expected = prometheus.query(&query)[0].1;
            for service in SERVICES {
                let is_it = |it: &&Value| {
                    it["service"] == service && it["window_end"] == window_end(minute)
                };
                let result = results[topic].iter().rfind(is_it).expect("a result");
                let error = result[column].as_f64().expect("a number") - expected;
                assert!(
                    error.abs() <= 1e-6 * expected,
                    "{column}: {expected} for {result}"
                );
            }
        }
    }

    for (topic, alert, minute) in [
        ("http-alerts", "HighErrorRate", OUTAGE + 2),
        ("http-burn-alerts", "ErrorBudgetBurning", OUTAGE),
    ] {
        let fires = |it: &Value| it["alert"] == alert && it["state"] == "firing";
        let records = records_with(&broker, topic, fires);
        for record in records.iter().filter(|it| fires(it)) {
            assert_eq!(record["fired_at"], window_end(minute), "{record}");
        }
    }
    let path = "/api/dashboards/http-services";
    let has_dashboard = || send(broker.http_address(), "GET", path, &[], b"").0 == 200;
    assert!(poll(TIME_MAX, || has_dashboard().then_some(())).is_some());
}
