//! Prometheus' remote write, from real servers that scrape a real node exporter.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Child;

use serde_json::json;
use streamgauge_tests::broker::{Broker, free_port, only_streamgauge};
use streamgauge_tests::fetch::{debian, prometheus_3};
use streamgauge_tests::http::{get, get_json};
use streamgauge_tests::process::{poll, spawn_logged};

use crate::*;

const TOPIC: &str = "streamgauge.ingest.prometheus.topic=samples";
const V1: &str = "Content-Type: application/x-protobuf";
const V2: &str = "Content-Type: application/x-protobuf; proto=io.prometheus.write.v2.Request";
/// What a host's own metrics lack.
const TEXT_FILE: &str = r#"
odd{text="Köln \"1\"\n\\"} -0.1
odd{text="nan"} NaN
odd{text="infinite"} +Inf
# TYPE backup_seconds histogram
backup_seconds_bucket{le="0.5"} 1
backup_seconds_bucket{le="10"} 1
backup_seconds_bucket{le="+Inf"} 3
backup_seconds_sum 99.5
backup_seconds_count 3
"#;

/// Killed when dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The HTTP port stays the same through restarts.
fn start(name: &str, settings: &[&str]) -> Option<Broker> {
    let listener = format!("http.listeners=127.0.0.1:{}", free_port());
    let settings = [&[listener.as_str()], settings].concat();
    (!only_streamgauge("remote write")).then(|| Broker::start_with(name, &settings))
}

fn node_exporter(package: &Path, directory: &Path, port: u16) -> Running {
    fs::write(directory.join("more.prom"), TEXT_FILE).unwrap();
    let mut exporter = Command::new(package.join("usr/bin/prometheus-node-exporter"));
    exporter.arg(format!("--web.listen-address=127.0.0.1:{port}"));
    // Debian's default collectors would call the machine's systemd.
    exporter.arg("--collector.disable-defaults");
    for collector in ["cpu", "diskstats", "loadavg", "meminfo", "stat", "textfile"] {
        exporter.arg(format!("--collector.{collector}"));
    }
    exporter
        .arg("--collector.textfile.directory")
        .arg(directory);
    Running(spawn_logged(exporter, &directory.join("exporter.log")))
}

/// The labels of a series as JSON, and a time in milliseconds.
type SampleId = (String, i64);

fn id(labels: &Value, time_ms: i64) -> SampleId {
    let sorted = BTreeMap::from_iter(labels.as_object().unwrap());
    (json!(sorted).to_string(), time_ms)
}

/// The records of the topic that have arrived so far. Retries may have duplicated some.
fn stored(broker: &Broker) -> BTreeMap<SampleId, Value> {
    let arguments = "consume samples --from-beginning --format json --timeout 1s";
    let read = run(command(&broker.bootstrap(), arguments), TIME_MAX);
    let (mut points, mut keys) = (BTreeMap::new(), BTreeMap::new());
    for line in read.stdout.lines() {
        let record: Value = serde_json::from_str(line).unwrap();
        let point: Value = serde_json::from_str(record["value"].as_str().unwrap()).unwrap();
        let time: jiff::Timestamp = point["time"].as_str().unwrap().parse().unwrap();
        assert_eq!(record["timestamp"], time.as_millisecond());
        assert_eq!(point["service"], point["attributes"]["job"]);
        let mut labels = point["attributes"].clone();
        labels["__name__"] = point["name"].clone();
        let id = id(&labels, time.as_millisecond());
        let place = (id.0.clone(), record["partition"].clone());
        let first = keys.entry(record["key"].to_string());
        assert_eq!(*first.or_insert(place.clone()), place);
        points.insert(id, point);
    }
    let series = BTreeSet::from_iter(points.keys().map(|id| &id.0));
    assert_eq!(keys.len(), series.len());
    points
}

/// The samples in Prometheus' own storage, which hides stale markers.
fn scraped(port: u16) -> BTreeMap<SampleId, Value> {
    let path = "/api/v1/query?query=%7Bjob!%3D%22%22%7D%5B1h%5D";
    let answer = get_json(([127, 0, 0, 1], port).into(), path);
    let mut samples = BTreeMap::new();
    for series in answer["data"]["result"].as_array().unwrap() {
        let lists = ["values", "histograms"].map(|kind| series[kind].as_array());
        for sample in lists.into_iter().flatten().flatten() {
            let time_ms = (sample[0].as_f64().unwrap() * 1000.0).round() as i64;
            samples.insert(id(&series["metric"], time_ms), sample[1].clone());
        }
    }
    samples
}

/// The lower bound, the upper bound and the count of each bucket that is not empty.
fn buckets(point: &Value) -> Vec<[f64; 3]> {
    let numbers = |list: &Value| {
        let list = list.as_array().unwrap().iter();
        Vec::from_iter(list.map(|number| number.as_f64().unwrap()))
    };
    let mut all = Vec::new();
    if point["type"] == "histogram" {
        let inner = numbers(&point["bounds"]);
        let bounds = [&[f64::NEG_INFINITY], &inner[..], &[f64::INFINITY]].concat();
        let pairs = bounds.windows(2).zip(numbers(&point["bucket_counts"]));
        all.extend(pairs.map(|(pair, count)| [pair[0], pair[1], count]));
    } else {
        let [scale, zero, count] =
            ["scale", "zero_threshold", "zero_count"].map(|name| point[name].as_f64().unwrap());
        all.push([-zero, zero, count]);
        let bound = |index: i64| (index as f64 / scale.exp2()).exp2();
        let indexes = point["positive"]["offset"].as_i64().unwrap()..;
        let counts = indexes.zip(numbers(&point["positive"]["bucket_counts"]));
        all.extend(counts.map(|(index, count)| [bound(index), bound(index + 1), count]));
    }
    all.retain(|bucket| bucket[2] > 0.0);
    all
}

fn agrees(point: &Value, sample: &Value) -> bool {
    let number = |text: &Value| text.as_str().unwrap().parse::<f64>().unwrap();
    // serde_json may parse a number one unit in the last place off.
    let is_near =
        |ours: f64, text: &Value| ours == number(text) || (ours / number(text) - 1.0).abs() < 1e-14;
    let has = |name: &str, text: &Value| match point.get(name) {
        Some(Value::Null) => !number(text).is_finite(),
        value => value.is_some_and(|it| is_near(it.as_f64().unwrap(), text)),
    };
    if sample.is_string() {
        return has("value", sample);
    }
    let ours = buckets(point);
    let theirs = sample["buckets"].as_array().map_or(&[][..], |it| it);
    let mut pairs = ours.iter().zip(theirs);
    has("count", &sample["count"])
        && has("sum", &sample["sum"])
        && ours.len() == theirs.len()
        && pairs.all(|(ours, theirs)| (0..3).all(|at| is_near(ours[at], &theirs[at + 1])))
}

/// Lets a server scrape while the broker is killed and restarted, and then stops the exporter. The
/// topic must have each of the server's samples. `{prometheus}` in `more` is the server's address.
/// `metric` is one more that it must have scraped.
fn compare(
    name: &str,
    mut prometheus: Command,
    global: &str,
    more: &str,
    metric: &str,
) -> Option<Vec<Value>> {
    let package = debian("prometheus-node-exporter")?;
    let mut broker = start(name, &[TOPIC])?;
    let directory = broker.scratch_dir().to_owned();
    let (port, exporter_port) = (free_port(), free_port());
    let exporter = node_exporter(&package, &directory, exporter_port);
    let config = format!(
        "global: {{ scrape_interval: 1s, {global} }}
scrape_configs:
  - {{ job_name: node, static_configs: [{{ targets: ['127.0.0.1:{exporter_port}'] }}] }}
{more}
    url: http://{}/api/v1/write
",
        broker.http_address()
    );
    let config = config.replace("{prometheus}", &format!("127.0.0.1:{port}"));
    fs::write(directory.join("prometheus.yml"), config).unwrap();
    prometheus.current_dir(&directory);
    prometheus.args(["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"]);
    prometheus.arg(format!("--web.listen-address=127.0.0.1:{port}"));
    let log_file = directory.join("prometheus.log");
    let _prometheus = Running(spawn_logged(prometheus, &log_file));
    let log = || fs::read_to_string(&log_file).unwrap();
    let wait = |what: &str, holds: &mut dyn FnMut() -> bool| {
        let held = poll(TIME_MAX, || holds().then_some(()));
        assert!(held.is_some(), "{what}\n{}", log());
    };
    let written = r#"streamgauge_ingest_requests_total{api="prometheus",status="204"}"#;
    wait("a request is written", &mut || {
        get(broker.http_address(), "/metrics", &[])
            .body
            .contains(written)
    });
    broker.kill();
    wait("a request fails", &mut || log().contains("retrying"));
    broker.restart();
    let is_load = |point: &Value| point["name"] == "node_load1";
    // On a busy machine, many scrapes of a target can time out.
    for metric in ["node_load1", metric] {
        let name = format!("\"__name__\":\"{metric}\"");
        wait(&format!("{metric} is scraped"), &mut || {
            scraped(port).keys().any(|id| id.0.contains(&name))
        });
    }
    drop(exporter);

    let (expected, mut points) = (scraped(port), BTreeMap::new());
    wait("all samples and a stale marker arrive", &mut || {
        points = stored(&broker);
        let is_stale = |point: &Value| is_load(point) && point.get("value").is_none();
        expected.keys().all(|id| points.contains_key(id)) && points.values().any(is_stale)
    });
    assert!(expected.len() > 100, "{expected:?}");
    for (id, sample) in &expected {
        assert!(agrees(&points[id], sample), "{}\n{sample}", points[id]);
    }
    let all = scraped(port);
    for (id, point) in &points {
        let is_stale = point.get("value").or(point.get("count")).is_none();
        assert_eq!(all.contains_key(id), !is_stale, "{point}");
    }
    assert!(!log().contains("non-recoverable"), "{}", log());
    let topic = get_json(broker.http_address(), "/api/topics/samples");
    assert_eq!(topic["retention_ms"], 2 * 24 * 3_600_000);
    Some(points.into_values().collect())
}

#[test]
fn the_topic_has_prometheus_samples_through_a_restart() {
    let Some(package) = debian("prometheus") else {
        return;
    };
    let prometheus = Command::new(package.join("usr/bin/prometheus"));
    let Some(points) = compare(
        "remote-write-1",
        prometheus,
        "",
        "remote_write:\n  -",
        "odd",
    ) else {
        return;
    };
    let find = |name: &str, label: &str, value: &str| {
        let is_it = |it: &&Value| it["name"] == name && it["attributes"][label] == value;
        points.iter().find(is_it).unwrap()["value"].clone()
    };
    assert_eq!(find("odd", "text", "Köln \"1\"\n\\"), -0.1);
    assert_eq!(find("backup_seconds_bucket", "le", "+Inf"), 3.0);
}

#[test]
fn prometheus_3_writes_types_and_native_histograms_in_2_0() {
    let Some(program) = prometheus_3() else {
        return;
    };
    let mut prometheus = Command::new(program);
    prometheus.arg("--enable-feature=metadata-wal-records");
    let global = "scrape_native_histograms: true, convert_classic_histograms_to_nhcb: true";
    let more = "  - job_name: prometheus
    static_configs: [{ targets: ['{prometheus}'] }]
    metric_relabel_configs: [{ source_labels: [__name__], regex: .*_seconds, action: keep }]
remote_write:
  - protobuf_message: io.prometheus.write.v2.Request
    send_native_histograms: true";
    let native = "prometheus_http_request_duration_seconds";
    let Some(points) = compare("remote-write-2", prometheus, global, more, native) else {
        return;
    };
    for (name, of_type) in [
        ("node_load1", "gauge"),
        ("node_cpu_seconds_total", "sum"),
        ("backup_seconds", "histogram"),
        (native, "exponential_histogram"),
    ] {
        let has_it = points
            .iter()
            .any(|it| it["name"] == name && it["type"] == of_type);
        assert!(has_it, "no {name} of type {of_type}");
    }
}

#[test]
fn a_redundant_pair_counts_once_while_one_server_dies() {
    let packages = debian("prometheus").zip(debian("prometheus-node-exporter"));
    let Some(((package, exporter), mut broker)) =
        packages.zip(start("remote-write-pair", &[TOPIC]))
    else {
        return;
    };
    let (directory, port) = (broker.scratch_dir().to_owned(), free_port());
    let _exporter = node_exporter(&exporter, &directory, port);
    let [first, _second] = ["a", "b"].map(|replica| {
        let config = format!(
            "global: {{ scrape_interval: 1s, external_labels: {{ replica: {replica} }} }}
scrape_configs: [{{ job_name: node, static_configs: [{{ targets: ['127.0.0.1:{port}'] }}] }}]
remote_write: [{{ url: 'http://{}/api/v1/write' }}]",
            broker.http_address()
        );
        fs::write(directory.join(format!("{replica}.yml")), config).unwrap();
        let mut server = Command::new(package.join("usr/bin/prometheus"));
        server.current_dir(&directory).args([
            format!("--config.file={replica}.yml"),
            format!("--storage.tsdb.path={replica}"),
            format!("--web.listen-address=127.0.0.1:{}", free_port()),
        ]);
        Running(spawn_logged(
            server,
            &directory.join(format!("{replica}.log")),
        ))
    });
    let wait = |broker: &Broker, condition: &str| {
        let mut query = String::from(
            "SELECT sum(n) AS counted, max_by(newest, t) - min_by(oldest, t) AS grown FROM (
               SELECT increase(value, replica => attributes.replica) AS n, max(epoch(time)) AS t,
                 first_value(value) AS oldest, last_value(value) AS newest,
                 count(*) FILTER (WHERE attributes.replica = 'a') AS a,
                 count(*) FILTER (WHERE attributes.replica = 'b') AS b
               FROM samples WHERE name = 'node_context_switches_total' AND value IS NOT NULL
               GROUP BY TUMBLE(time, INTERVAL '3' SECOND)) HAVING ",
        );
        query.push_str(condition);
        let row = poll(TIME_MAX, || {
            let mut sql = command(&broker.bootstrap(), "sql --output json");
            sql.arg(&query);
            serde_json::from_str::<Value>(&run(sql, TIME_MAX).stdout).ok()
        });
        row.expect(condition)
    };
    wait(&broker, "sum(least(a, b)) > 3");
    drop(first);
    broker.kill_and_restart();
    let row = wait(&broker, "max(t) > max(t) FILTER (WHERE a > 0) + 5");
    assert!(row["grown"].as_f64() > Some(0.0), "{row}");
    assert_eq!(row["counted"], row["grown"]);
}

/// A message of up to 60 bytes as a Snappy block.
fn snappy(message: &[u8]) -> Vec<u8> {
    let length = message.len() as u8;
    [&[length, (length - 1) << 2], message].concat()
}

#[test]
fn responses_have_the_status_and_the_counts_of_the_specification() {
    // The samples are of 1970, and must not expire.
    let settings = [TOPIC, "log.retention.hours=1000000"];
    let Some(broker) = start("remote-write-status", &settings) else {
        return;
    };
    let write = |headers: &[&str], body: &[u8]| {
        let (status, answer) = send(
            broker.http_address(),
            "POST",
            "/api/v1/write",
            headers,
            body,
        );
        let counts = ["samples", "histograms", "exemplars"].map(|kind| {
            let name = format!("x-prometheus-remote-write-{kind}-written: ");
            let count = answer
                .head
                .lines()
                .find_map(|line| line.strip_prefix(&name));
            count.unwrap().parse::<u32>().unwrap()
        });
        (status, counts, answer.body)
    };
    // The series `up` with two samples, a histogram and three exemplars.
    let good = b"\x22\0\x22\x08__name__\x22\x02up\x2a\x10\x0a\x02\x01\x02\
                 \x12\0\x12\0\x1a\0\x22\0\x22\0\x22\0";
    let unnamed = b"\x2a\x02\x12\0";
    let (good, partial) = (snappy(good), snappy(&[&good[..], unnamed].concat()));
    for (headers, body, status, reason) in [
        (&[V1][..], &good[..], 400, "other version"),
        (&[V2], b"up 1", 400, "snappy"),
        (
            &[V2, "Content-Encoding: zstd"],
            &good,
            415,
            "expected snappy",
        ),
        (&[&V2.replace("v2", "v3")], &good, 415, "v2.Request"),
        (&["Content-Type: text/plain"], &good, 415, "x-protobuf"),
    ] {
        let found = write(headers, body);
        assert_eq!((found.0, found.1), (status, [0; 3]), "{headers:?}");
        assert!(found.2.contains(reason), "{}", found.2);
    }
    assert_eq!(write(&[V2], &good), (204, [2, 1, 3], String::new()));
    let reason = "rejected 1 of 4 samples; for example, series 2 has no label __name__\n";
    assert_eq!(write(&[V2], &partial), (400, [2, 1, 3], reason.to_owned()));
    assert_eq!(records(&broker.bootstrap(), "samples", 6).len(), 6);
    // 1.0 sends metadata in requests of its own.
    assert_eq!(
        write(&[V1], &snappy(b"\x1a\0")),
        (204, [0; 3], String::new())
    );

    // The broker's retention wins over the default for samples.
    let described = cli(&broker.bootstrap(), "topic describe samples");
    assert!(described.contains("zstd"), "{described}");
    assert!(!described.contains("172800000"), "{described}");
}

#[test]
fn without_a_topic_the_route_names_its_setting() {
    let Some(broker) = start(
        "remote-write-off",
        &["streamgauge.ingest.prometheus.topic="],
    ) else {
        return;
    };
    let (status, reason) = post(broker.http_address(), "/api/v1/write", &[V1], [0]);
    assert_eq!(status, 404);
    assert!(reason.to_string().contains("ingest.prometheus.topic"));
}

/// A request of 2.0 with a sample of `up`.
fn up_at(time_ms: u8) -> Vec<u8> {
    let series = b"\x22\0\x22\x08__name__\x22\x02up\x2a\x08\x0a\x02\x01\x02\x12\x02\x10";
    snappy(&[&series[..], &[time_ms]].concat())
}

#[test]
fn a_repeated_request_is_stored_once_in_each_topic() {
    let Some(broker) = start(
        "remote-write-retry",
        &[TOPIC, "log.retention.hours=1000000"],
    ) else {
        return;
    };
    for _ in 0..2 {
        for body in [1, 1, 2].map(up_at) {
            let written = send(broker.http_address(), "POST", "/api/v1/write", &[V2], &body);
            assert_eq!(written.0, 204);
            assert!(written.1.head.contains("samples-written: 1"));
        }
        let stored = records(&broker.bootstrap(), "samples", 2);
        assert_ne!(stored[0]["value"], stored[1]["value"]);
        cli(&broker.bootstrap(), "topic delete samples");
    }
}

#[test]
fn a_sender_may_use_any_host_name_and_a_browser_may_not() {
    let Some(broker) = start("remote-write-host", &[TOPIC]) else {
        return;
    };
    for (method, path, header, status) in [
        ("POST", "/api/v1/write", "A: b", 204),
        ("POST", "/api/v1/write", "Origin: http://gauge.test", 421),
        ("POST", "/api/v1/query", "A: b", 421),
        ("GET", "/api/v1/alerts", "A: b", 421),
    ] {
        let headers = [V2, "Host: gauge.test", header];
        let found = send(broker.http_address(), method, path, &headers, &up_at(1));
        assert_eq!(found.0, status, "{method} {path} {header}");
    }
    for (body, status) in [("[]", 200), ("", 421), ("a=b", 421)] {
        let (address, headers) = (broker.http_address(), ["Host: gauge.test"]);
        let found = send(address, "POST", "/api/v1/alerts", &headers, body.as_bytes());
        assert_eq!(found.0, status, "{body}");
    }
}
