//! Measures how long a dashboard of 20 charts takes to open, over 30 days of results per minute
//! for 100 groups, and the broker's memory.
//!
//! See `benches/README.md`. Environment: `BENCH_REPEATS` (3), `BENCH_DAYS` (30), `BENCH_GROUPS`
//! (100), `BENCH_TOPICS` (2), `BENCH_DATA`.

mod orders;
mod page;

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::json;
use streamgauge_benches::load::Connection;
use streamgauge_benches::server::{Column, cpu_seconds_of, memory_mib, settle};
use streamgauge_benches::table::Table;
use streamgauge_tests::broker::{Broker, Peer, empty_directory, free_port, streamgauge};
use streamgauge_tests::http;
use streamgauge_tests::process::poll;

use orders::{DAY_MS, MINUTE_MS, Orders};

const TIME_MAX: Duration = Duration::from_secs(900);
/// Older data would leave too much of the time range empty.
const DATA_AGE_MS_MAX: i64 = DAY_MS / 4;
/// The broker is idle once it has used less than this share of a core for so many samples.
const IDLE_SHARE: f64 = 0.1;
const IDLE_SAMPLES: usize = 8;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// The charts use the topics in turn.
const CHARTS: [&str; 20] = [
    "type: figure, column: revenue, compare: 1w",
    "type: figure, column: orders, compare: 1w",
    "type: figure, column: items",
    "type: figure, column: largest",
    "column: revenue, by: [], compare: 1w",
    "column: orders, by: [country]",
    "column: largest",
    "column: revenue, by: [shop]",
    "columns: [orders, items], by: []",
    "column: mean",
    "column: orders",
    "column: revenue, compare: 1w",
    "column: largest, by: [country]",
    "columns: [orders, items]",
    "type: table",
    "type: table, by: [shop], compare: 1w",
    "type: table, columns: [orders, revenue], by: [country]",
    "type: bars, column: revenue, by: [shop], compare: 1w",
    "type: bars, columns: [orders, items], by: [country]",
    "type: bars, column: largest",
];

fn main() {
    let repeats = variable("BENCH_REPEATS", 3);
    let (days, groups) = (variable("BENCH_DAYS", 30), variable("BENCH_GROUPS", 100));
    let topics = (0..variable("BENCH_TOPICS", 2)).map(|number| format!("sales-{number}"));
    let topics = Vec::from_iter(topics);
    let (mut broker, orders) = prepare(days, groups, &topics);
    let open = |broker: &Broker, shop: Option<&str>| {
        let started = Instant::now();
        let answers = page::open(broker.http_address(), days * DAY_MS, shop);
        let elapsed = started.elapsed();
        page::check(&answers, &orders, days * DAY_MS, shop);
        elapsed.as_secs_f64()
    };

    let mut table = Table::default();
    let mut add = |row: &str, figure: f64| table.add(row, Column::Streamgauge, figure);
    for round in 0..repeats {
        eprintln!("round {round}");
        let started = restart(&mut broker);
        let waited = started.elapsed().as_secs_f64() + open(&broker, None);
        add("from a start until a waiting viewer has it, s", waited);

        let started = restart(&mut broker);
        let loaded = wait_until_idle(&broker).duration_since(started);
        add(
            "from a start until it is preloaded, s",
            loaded.as_secs_f64(),
        );
        let first = open(&broker, None);
        add("first opening, ms", first * 1e3);
        add("repeated opening, ms", open(&broker, None) * 1e3);
        add("with a variable, ms", open(&broker, Some("shop-1")) * 1e3);
        for (row, field) in [
            ("resident memory, MiB", "VmRSS:"),
            ("of that not mapped files, MiB", "RssAnon:"),
            ("peak resident memory, MiB", "VmHWM:"),
        ] {
            add(row, memory_mib(broker.pid(), field));
        }
        let fetched = fetch_all(&broker, &topics).as_secs_f64();
        add("fetching the topics without parsing, ms", fetched * 1e3);
        add("first opening / fetching", first / fetched);
    }
    broker.stop();
    let (count, results) = (topics.len(), orders.results());
    println!(
        "{count} topics of {results} results each\n\n{}",
        table.markdown()
    );
}

fn variable(name: &str, default: i64) -> i64 {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

/// Starts a broker that has the results and the dashboard, from an earlier run if possible.
fn prepare(days: i64, groups: i64, topics: &[String]) -> (Broker, Orders) {
    let directory = empty_directory("benches", "dashboard");
    let kept = std::env::var_os("BENCH_DATA").map(PathBuf::from);
    let folder = kept.unwrap_or_else(|| directory.clone());
    let folder = folder.join(format!("dashboard-{days}-{groups}-{}", topics.len()));
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now_ms = now.expect("a clock after 1970").as_millis() as i64;
    let filled = folder.join("filled-until");
    let filled_ms = fs::read_to_string(&filled).ok();
    let filled_ms = filled_ms.and_then(|text| text.parse::<i64>().ok());
    let filled_ms = filled_ms.filter(|ms| now_ms - ms < DATA_AGE_MS_MAX);
    if filled_ms.is_none() {
        let _ = fs::remove_dir_all(&folder);
    }
    let broker = start(directory, &folder.join("data"));
    let until_ms = filled_ms.unwrap_or(now_ms / MINUTE_MS * MINUTE_MS);
    // A week to compare with, and a day for the first step.
    let orders = Orders::new(until_ms - (days + 8) * DAY_MS, until_ms, groups);
    if filled_ms.is_none() {
        let started = Instant::now();
        fill(&broker, &orders, topics);
        fs::write(filled, until_ms.to_string()).expect("the folder can be written");
        eprintln!("filled in {:.0?}", started.elapsed());
    }
    let charts = CHARTS.iter().zip(topics.iter().cycle());
    let charts = charts.map(|(chart, topic)| format!("  - {{ topic: {topic}, {chart} }}\n"));
    let charts = String::from_iter(charts);
    let dashboard = format!("dashboard: sales\nvariables: [shop, country]\ncharts:\n{charts}");
    declare(&broker, "/api/dashboards", &dashboard);
    settle();
    (broker, orders)
}

/// The broker's directory is removed with the broker, so it has only a link to the data.
fn start(directory: PathBuf, data: &Path) -> Broker {
    fs::create_dir_all(data).expect("the folder can be made");
    let data = data.canonicalize().expect("the folder is there");
    std::os::unix::fs::symlink(data, directory.join("data")).expect("a link can be made");
    let settings = vec![
        format!("http.listeners=127.0.0.1:{}", free_port()),
        "log.retention.ms=-1".to_owned(),
    ];
    Broker::start_in(
        directory,
        Peer::Streamgauge,
        Box::new(streamgauge),
        settings,
    )
}

/// Lets a job for each topic aggregate the orders.
fn fill(broker: &Broker, orders: &Orders, topics: &[String]) {
    orders.produce(broker.address());
    for topic in topics {
        let job = format!(
            "topic: {topic}\nfrom: {{ topic: orders, format: json }}\ntime: record\n\
             group_by: [shop, country]\nwindow: {{ tumbling: 1m }}\npartitions: 1\n\
             aggregate:\n  orders: count(*)\n  items: sum(quantity)\n  revenue: sum(amount)\n  \
             largest: max(amount)\n  mean: avg(amount)\n"
        );
        declare(broker, "/api/jobs", &job);
    }
    for topic in topics {
        let from = orders.until_ms - MINUTE_MS;
        let path = format!("/api/topics/{topic}/results?from={from}&limit=1");
        let has_last_window = || {
            thread::sleep(SAMPLE_INTERVAL);
            let (_, answer) = http::send(broker.http_address(), "GET", &path, &[], b"");
            answer.body.contains("window_end").then_some(())
        };
        poll(TIME_MAX, has_last_window).expect("the job closes its last window");
    }
    // A chart shows its threshold.
    let rules = "topic: alerts\nfrom: { topic: sales-0, start: latest }\n\
                 rules: [{ alert: LargeOrder, expr: largest > 500 }]\n";
    declare(broker, "/api/jobs", rules);
    wait_until_idle(broker);
}

fn declare(broker: &Broker, path: &str, declaration: &str) {
    let body = json!({ "declaration": declaration }).to_string();
    let headers = ["Content-Type: application/json"];
    let address = broker.http_address();
    let (status, answer) = http::send(address, "POST", path, &headers, body.as_bytes());
    assert_eq!(status, 200, "{}", answer.body);
}

/// Returns when the new process was started.
fn restart(broker: &mut Broker) -> Instant {
    broker.stop();
    let started = Instant::now();
    broker.restart();
    broker.http_address();
    started
}

/// Sends no request. Returns when the broker was last busy.
fn wait_until_idle(broker: &Broker) -> Instant {
    let started = Instant::now();
    let (mut busy_at, mut idle_samples) = (started, 0);
    while idle_samples < IDLE_SAMPLES {
        assert!(started.elapsed() < TIME_MAX, "the broker stays busy");
        let before = cpu_seconds_of(broker.pid());
        thread::sleep(SAMPLE_INTERVAL);
        idle_samples += 1;
        if cpu_seconds_of(broker.pid()) - before > IDLE_SHARE * SAMPLE_INTERVAL.as_secs_f64() {
            (busy_at, idle_samples) = (Instant::now(), 0);
        }
    }
    busy_at
}

fn fetch_all(broker: &Broker, topics: &[String]) -> Duration {
    let mut connection = Connection::open(broker.address());
    let started = Instant::now();
    for topic in topics {
        let end = connection.end_offset(topic, 0);
        connection.fetch(topic, 0, 0, end.expect("the topic is served"));
    }
    started.elapsed()
}
