//! The starter's `hosts.yaml` beside a Prometheus with the same samples, and over a node exporter.

mod samples;

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command};
use std::time::Duration;

use serde_json::Value;
use streamgauge_tests::broker::{Broker, free_port, only_streamgauge, streamgauge};
use streamgauge_tests::fetch::debian;
use streamgauge_tests::http::{get, get_json, send};
use streamgauge_tests::process::{poll, run, run_with_input, spawn_logged};

use crate::server::Prometheus;
use samples::{DEAD, FILLING, Host, MINUTE_MS, Sample, open_metrics, write};

const EXAMPLE: &str = include_str!("../../../examples/starters/prometheus/hosts.yaml");
const TIME_MAX: Duration = Duration::from_secs(180);
const MINUTES: i64 = 50;

const HOSTS: [Host; 3] = [
    Host {
        name: "fast",
        interval_ms: 15_000,
        has_incidents: true,
    },
    Host {
        name: "slow",
        interval_ms: 60_000,
        has_incidents: true,
    },
    Host {
        name: "well",
        interval_ms: 60_000,
        has_incidents: false,
    },
];

/// A topic, a column, and the same in PromQL. A window's counters include the step into it, so
/// `[R]` is a range that is one scrape longer than the window.
const FIGURES: [(&str, &str, &str); 13] = [
    (
        "host-usage",
        "cpu_ratio",
        "1 - sum by (instance) (rate(node_cpu_seconds_total{mode='idle'}[R])) \
         / sum by (instance) (rate(node_cpu_seconds_total[R]))",
    ),
    (
        "host-usage",
        "memory_ratio",
        "1 - node_memory_MemAvailable_bytes / node_memory_MemTotal_bytes",
    ),
    (
        "host-filesystems",
        "used_ratio",
        "1 - node_filesystem_avail_bytes / node_filesystem_size_bytes",
    ),
    (
        "host-filesystems",
        "free_bytes",
        "node_filesystem_avail_bytes",
    ),
    (
        "host-filesystems",
        "inodes_ratio",
        "1 - node_filesystem_files_free / node_filesystem_files",
    ),
    (
        "host-forecast",
        "free_in_4h_bytes",
        "predict_linear(node_filesystem_avail_bytes[1h], 14400)",
    ),
    (
        "host-forecast",
        "bytes_per_second",
        "deriv(node_filesystem_avail_bytes[1h])",
    ),
    (
        "host-disks",
        "read_bytes_per_second",
        "rate(node_disk_read_bytes_total[R])",
    ),
    (
        "host-disks",
        "written_bytes_per_second",
        "rate(node_disk_written_bytes_total[R])",
    ),
    (
        "host-disks",
        "busy_ratio",
        "rate(node_disk_io_time_seconds_total[R])",
    ),
    (
        "host-network",
        "received_bytes_per_second",
        "rate(node_network_receive_bytes_total[R])",
    ),
    (
        "host-network",
        "sent_bytes_per_second",
        "rate(node_network_transmit_bytes_total[R])",
    ),
    (
        "host-network",
        "error_ratio",
        "rate(node_network_receive_errs_total[R]) / rate(node_network_receive_packets_total[R])",
    ),
];

/// Without `is_clocked`, windows close by the samples alone, however long the topic is idle.
fn start(name: &str, is_clocked: bool) -> Broker {
    let example = match is_clocked {
        true => EXAMPLE.to_owned(),
        false => EXAMPLE.replace("field: time,", "field: time, idle_timeout: 1h,"),
    };
    let topic = "streamgauge.ingest.prometheus.topic=samples";
    let broker = Broker::start_with(name, &[topic, "num.partitions=1"]);
    // Without their topic, the rules would go blind on a slow machine.
    write(
        &broker,
        &[Sample::new(
            "other",
            "none",
            this_minute_ms() - 3 * MINUTES * MINUTE_MS,
            0.0,
        )],
    );
    let mut apply = streamgauge();
    apply.args(["apply", "-f", "-", "-b", &broker.bootstrap()]);
    run_with_input(apply, example.as_bytes(), TIME_MAX).expect_success("apply");
    broker
}

fn this_minute_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond() / MINUTE_MS * MINUTE_MS
}

fn millis(text: &Value) -> i64 {
    let time: jiff::Timestamp = text.as_str().unwrap().parse().unwrap();
    time.as_millisecond()
}

/// Waits for the window that ends at `to_ms`, and returns the results up to it.
fn results(broker: &Broker, topic: &str, to_ms: i64) -> Vec<Value> {
    let list = |more: &str| {
        let path = format!("/api/topics/{topic}/results?{more}");
        let (_, answer) = send(broker.http_address(), "GET", &path, &[], b"");
        let answer: Value = serde_json::from_str(&answer.body).ok()?;
        answer["results"].as_array().cloned()
    };
    let later = poll(TIME_MAX, || list(&format!("from={to_ms}&limit=1"))?.pop());
    assert!(later.is_some(), "{topic} has no result after {to_ms}");
    list(&format!("to={to_ms}&limit=10000")).unwrap()
}

/// The alert, the host, the state and the minute after `begin_ms` of each firing and resolution.
type Change = (String, String, String, i64);

/// Waits until an alert topic has so many changes.
fn changes(broker: &Broker, topic: &str, begin_ms: i64, count: usize) -> Vec<Change> {
    let mut found = Vec::new();
    poll(TIME_MAX, || {
        let mut consume = streamgauge();
        consume.args([
            "consume",
            topic,
            "--from-beginning",
            "--timeout",
            "500ms",
            "-b",
        ]);
        consume.arg(broker.bootstrap());
        let output = run(consume, TIME_MAX).stdout;
        let records = output
            .lines()
            .map(|line| serde_json::from_str(line).unwrap());
        found = Vec::from_iter(records.filter_map(|change: Value| {
            let text = |value: &Value| value.as_str().unwrap().to_owned();
            let (state, minute) = (
                text(&change["state"]),
                millis(&change["window_end"]) - begin_ms,
            );
            let is_news = state != change["before"] && ["firing", "resolved"].contains(&&*state);
            let (alert, host) = (text(&change["alert"]), text(&change["labels"]["host"]));
            is_news.then_some((alert, host, state, minute / MINUTE_MS))
        }));
        (found.len() >= count).then_some(())
    });
    found.sort();
    found
}

fn samples_of(begin_ms: i64, minutes: std::ops::Range<i64>) -> Vec<Sample> {
    Vec::from_iter((HOSTS.iter()).flat_map(|host| host.samples(begin_ms, minutes.clone())))
}

#[test]
fn the_example_for_hosts_has_the_figures_of_prometheus_and_alerts() {
    let Some(package) = debian("prometheus").filter(|_| !only_streamgauge("remote write")) else {
        return;
    };
    let (mut broker, begin_ms) = (
        start("hosts", false),
        this_minute_ms() - 2 * MINUTES * MINUTE_MS,
    );
    for minute in 0..MINUTES {
        let samples = samples_of(begin_ms, minute..minute + 1);
        write(&broker, &samples);
        if minute == 20 {
            results(&broker, "host-usage", begin_ms + 15 * MINUTE_MS);
            broker.kill_and_restart();
        }
        if minute % 3 == 2 {
            write(&broker, &samples);
        }
    }

    let text = open_metrics(&samples_of(begin_ms, 0..MINUTES));
    let flag = "--query.lookback-delta=5m";
    let prometheus = Prometheus::with_samples(&package, broker.scratch_dir(), &text, flag);
    let (first_ms, last_ms) = (begin_ms + 6 * MINUTE_MS, begin_ms + DEAD.start * MINUTE_MS);
    for (topic, column, query) in FIGURES {
        let results = results(&broker, topic, last_ms);
        for host in HOSTS.iter().filter(|host| host.has_incidents) {
            let range = format!("[{}ms]", 5 * MINUTE_MS + host.interval_ms);
            let query = query.replace("[R]", &range);
            let query = String::from_iter(query.bytes().map(|byte| format!("%{byte:02X}")));
            let (start, end) = (first_ms / 1_000, last_ms / 1_000);
            let path = format!("/api/v1/query_range?start={start}&end={end}&step=60&query={query}");
            let answer = prometheus.get(&path);
            let mut series = answer["data"]["result"].as_array().unwrap().iter();
            let series = series.find(|it| it["metric"]["instance"] == host.name);
            let points = series.expect(column)["values"].as_array().unwrap();
            assert_eq!(points.len() as i64, (end - start) / 60 + 1);
            for point in points {
                let end_ms = point[0].as_i64().unwrap() * 1_000;
                let is_it =
                    |it: &&Value| it["host"] == host.name && millis(&it["window_end"]) == end_ms;
                let result = results.iter().find(is_it).expect(column);
                let theirs: f64 = point[1].as_str().unwrap().parse().unwrap();
                let is_near = |ours: f64| (ours - theirs).abs() <= 1e-6 * theirs.abs();
                assert!(
                    result[column].as_f64().is_some_and(is_near),
                    "{column}: {theirs} {result}"
                );
            }
        }
    }

    let episodes = |alert: &str, fired: i64, resolved: i64| {
        let states = [("firing", fired), ("resolved", resolved)];
        let of = |host: &str| states.map(|it| (alert.into(), host.into(), it.0.into(), it.1));
        [of("fast"), of("slow")].concat()
    };
    // A window of two minutes must be empty twice.
    let silent = episodes("HostSilent", DEAD.start + 3, DEAD.end + 1);
    assert_eq!(changes(&broker, "hosts-alerts", begin_ms, 4), silent);
    // The fifth window with 15 minutes of samples; the first one after the cleanup.
    let full = episodes("DiskFullInFourHours", 20, FILLING.end + 1);
    let found = changes(&broker, "host-forecast-alerts", begin_ms, 4);
    assert_eq!(found, full);
}

#[test]
fn all_hosts_are_silent_if_prometheus_stops() {
    if only_streamgauge("remote write") {
        return;
    }
    let (broker, begin_ms) = (
        start("hosts-silent", true),
        this_minute_ms() - 10 * MINUTE_MS,
    );
    let mut samples = samples_of(begin_ms, 0..3);
    samples.push(Sample::new("up", "stillborn", begin_ms, 0.0));
    let mut no_host = Sample::new("up", "api", begin_ms, 1.0);
    no_host.labels.insert("job".into(), "nodejs".into());
    samples.push(no_host);
    write(&broker, &samples);
    let found = changes(&broker, "hosts-alerts", begin_ms, 4);
    let found = Vec::from_iter(found.iter().map(|it| (&*it.1, &*it.2, it.3)));
    let expected = [("fast", 6), ("slow", 6), ("stillborn", 2), ("well", 6)];
    assert_eq!(
        found,
        expected.map(|(host, minute)| (host, "firing", minute))
    );

    let dashboard = get_json(broker.http_address(), "/api/dashboards/hosts");
    for chart in dashboard["charts"].as_array().unwrap() {
        let [topic, column] = ["topic", "column"].map(|it| chart[it].as_str().unwrap());
        let path = format!("/api/topics/{topic}/chart?column={column}&from={begin_ms}");
        let drawn = poll(TIME_MAX, || {
            let chart = get_json(broker.http_address(), &path);
            (chart["groups"][2]["values"].as_array()?.iter()).find_map(Value::as_f64)
        });
        assert!(drawn.is_some(), "{path}");
    }
}

/// Killed when dropped.
struct Exporter(Child);

impl Drop for Exporter {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_example_for_hosts_reads_a_real_node_exporter() {
    let package = debian("prometheus-node-exporter");
    let Some(package) = package.filter(|_| !only_streamgauge("remote write")) else {
        return;
    };
    let broker = start("hosts-exporter", false);
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let mut exporter = Command::new(package.join("usr/bin/prometheus-node-exporter"));
    // Debian's default collectors would call the machine's systemd.
    exporter.args([
        &format!("--web.listen-address={address}"),
        "--collector.disable-defaults",
    ]);
    let collectors = ["cpu", "diskstats", "filesystem", "meminfo", "netdev"];
    exporter.args(collectors.map(|name| format!("--collector.{name}")));
    let _exporter = Exporter(spawn_logged(
        exporter,
        &broker.scratch_dir().join("exporter.log"),
    ));
    poll(TIME_MAX, || TcpStream::connect(address).ok()).expect("the exporter listens");
    let scrape = |time_ms: i64| {
        let text = get(address, "/metrics", &[]).body;
        let lines = text.lines().filter(|line| line.starts_with("node_"));
        Vec::from_iter(lines.filter_map(|line| {
            let (series, value) = line.rsplit_once(' ')?;
            Some(Sample::new(series, "real", time_ms, value.parse().ok()?))
        }))
    };
    let cpu_seconds = |samples: &[Sample]| -> f64 {
        let of_cpu = samples
            .iter()
            .filter(|it| it.labels["__name__"] == "node_cpu_seconds_total");
        of_cpu.map(|sample| sample.value).sum()
    };
    let end_ms = this_minute_ms() - 10 * MINUTE_MS;
    let first = scrape(end_ms - 40_000);
    let has_grown = |later: &Vec<Sample>| cpu_seconds(later) > cpu_seconds(&first);
    let second = poll(TIME_MAX, || Some(scrape(end_ms - 20_000)).filter(has_grown));
    let last = scrape(end_ms + 5 * MINUTE_MS);
    write(&broker, &[&first[..], &second.unwrap(), &last].concat());

    let labels = |name: &str, label: &str| {
        let samples = first.iter().filter(|it| it.labels["__name__"] == name);
        BTreeSet::from_iter(samples.filter_map(|it| it.labels.get(label).map(String::as_str)))
    };
    // A container may have no disk, and no interface but the loopback.
    let has = |name: &str, label: &str, kinds: &[&str]| {
        let mut values = labels(name, label).into_iter();
        values.any(|value| kinds.iter().any(|kind| value.starts_with(kind)))
    };
    let is_expected = |topic: &str| match topic {
        "host-disks" => has("node_disk_read_bytes_total", "device", &[""]),
        "host-network" => has("node_network_receive_bytes_total", "device", &["e"]),
        "host-filesystems" | "host-forecast" => has(
            "node_filesystem_avail_bytes",
            "fstype",
            &["ext", "xfs", "btrfs", "zfs"],
        ),
        _ => true,
    };
    // These are NULL without packets, and on a file system without a number of inodes.
    let figures = FIGURES
        .iter()
        .filter(|it| !["error_ratio", "inodes_ratio"].contains(&it.1));
    for (topic, column, _) in figures.filter(|it| is_expected(it.0)) {
        let results = results(&broker, topic, end_ms);
        let mut values = results.iter().filter_map(|it| it[*column].as_f64());
        let is_share = ["cpu_ratio", "memory_ratio", "used_ratio"].contains(column);
        assert!(
            values.any(|it| !is_share || (0.0..=1.0).contains(&it)),
            "{column}: {results:?}"
        );
    }
    assert_eq!(results(&broker, "hosts", end_ms)[0]["up"], 1);
}
