//! Measures what it costs a broker that people look at it: 50 derived topics with a chart each, and
//! metrics that are read once a second.
//!
//! See `benches/README.md`. Environment: `BENCH_REPEATS` (3).

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use streamgauge_benches::load::{Connection, batch, produce_request};
use streamgauge_benches::server::{Column, Peer, Server};
use streamgauge_benches::table::Table;
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ClientOptions};
use streamgauge_tests::http;
use streamgauge_tests::process::poll;

const TOPICS: usize = 50;
const SHOPS: usize = 10;
/// A batch of so many records is produced in each interval: 1,000 records a second.
const RECORDS: usize = 100;
const INTERVAL: Duration = Duration::from_millis(100);
/// How long each way of looking is measured.
const PHASE: Duration = Duration::from_secs(20);
const START_TIME_MAX: Duration = Duration::from_secs(60);

/// Who looks at the broker.
struct Onlookers {
    name: &'static str,
    /// Tabs with the charts of all derived topics.
    tabs: usize,
    reads_metrics: bool,
}

const ONLOOKERS: [Onlookers; 4] = [
    Onlookers {
        name: "nobody looks",
        tabs: 0,
        reads_metrics: false,
    },
    Onlookers {
        name: "metrics read each second",
        tabs: 0,
        reads_metrics: true,
    },
    Onlookers {
        name: "a tab with 50 charts",
        tabs: 1,
        reads_metrics: false,
    },
    Onlookers {
        name: "ten such tabs",
        tabs: 10,
        reads_metrics: false,
    },
];

fn main() {
    let repeats = std::env::var("BENCH_REPEATS").ok();
    let repeats: usize = repeats.map_or(3, |text| text.parse().expect("BENCH_REPEATS"));
    let server = Server::start(Peer::Streamgauge).expect("Streamgauge needs nothing else");
    create_topics(&server);
    let mut table = Table::default();
    let ended = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| produce(server.address(), &ended));
        // The charts fill, and the first round warms up.
        for round in 0..=repeats {
            for onlookers in &ONLOOKERS {
                eprintln!("round {round}: {}", onlookers.name);
                let figures = measure(&server, onlookers);
                if round == 0 {
                    continue;
                }
                for (what, figure) in figures {
                    let row = format!("{}: {what}", onlookers.name);
                    table.add(&row, Column::Streamgauge, figure);
                }
            }
        }
        ended.store(true, Ordering::Relaxed);
    });
    println!("{}", table.markdown());
}

fn create_topics(server: &Server) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(async {
        let options = ClientOptions::new(&server.address().to_string());
        let mut client = Client::connect(options).await.expect("a client connects");
        let derived = (0..TOPICS).map(|number| {
            let declaration = format!(
                "topic: by-shop-{number}\nfrom: {{ topic: events, format: json }}\ntime: record\n\
                 group_by: [shop]\nwindow: {{ tumbling: 5s }}\n\
                 aggregate:\n  n: count(*)\n  total: sum(amount)\n"
            );
            let configs = vec![("aggregation".to_owned(), declaration)];
            (format!("by-shop-{number}"), configs)
        });
        for (name, configs) in std::iter::once(("events".to_owned(), Vec::new())).chain(derived) {
            let topic = NewTopic {
                name,
                partitions: Some(1),
                replication_factor: None,
                configs,
            };
            let made = client.create_topic(&topic, false).await;
            made.expect("a topic is made");
        }
    });
}

/// Produces at a steady rate until `ended`.
fn produce(address: SocketAddr, ended: &AtomicBool) {
    let mut connection = Connection::open(address);
    let served = poll(START_TIME_MAX, || {
        connection.serves("events", 0).then_some(())
    });
    served.expect("the topic is served");
    let mut next = Instant::now();
    while !ended.load(Ordering::Relaxed) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now_ms = now.expect("a clock after 1970").as_millis() as i64;
        let bytes = batch(RECORDS, now_ms, |index| {
            format!("{{\"shop\":\"shop-{}\",\"amount\":{index}}}", index % SHOPS).into_bytes()
        });
        let request = produce_request("events", 0, &bytes);
        connection.produce("events", std::iter::once(&request[..]), 1);
        next += INTERVAL;
        thread::sleep(next.saturating_duration_since(Instant::now()));
    }
}

/// The broker's cost while somebody looks.
fn measure(server: &Server, onlookers: &Onlookers) -> [(&'static str, f64); 3] {
    let address = server.http_address();
    let ended = AtomicBool::new(false);
    let received = AtomicU64::new(0);
    let (started, cpu) = (Instant::now(), server.cpu_seconds());
    thread::scope(|scope| {
        for _ in 0..onlookers.tabs {
            scope.spawn(|| watch(address, &ended, &received));
        }
        while started.elapsed() < PHASE {
            if onlookers.reads_metrics {
                let answer = http::get(address, "/metrics", &[]);
                received.fetch_add(answer.body.len() as u64, Ordering::Relaxed);
            }
            thread::sleep(Duration::from_secs(1));
        }
        ended.store(true, Ordering::Relaxed);
    });
    let seconds = started.elapsed().as_secs_f64();
    let cpu = server.cpu_seconds() - cpu;
    [
        ("% of a core", cpu / seconds * 100.0),
        ("resident memory, MiB", server.resident_mib()),
        (
            "KB/s sent",
            received.into_inner() as f64 / seconds / 1_000.0,
        ),
    ]
}

/// Receives what a tab of the page receives that shows the charts of all derived topics.
fn watch(address: SocketAddr, ended: &AtomicBool, received: &AtomicU64) {
    let charts: Vec<String> = (0..TOPICS)
        .map(|number| format!("watch=%2Fapi%2Ftopics%2Fby-shop-{number}%2Fchart"))
        .collect();
    let mut stream = TcpStream::connect(address).expect("the port is open");
    stream
        .set_read_timeout(Some(Duration::from_secs(15)))
        .expect("a time-out can be set");
    let request = format!(
        "GET /api/stream?{} HTTP/1.1\r\nHost: {address}\r\n\r\n",
        charts.join("&")
    );
    stream
        .write_all(request.as_bytes())
        .expect("the request can be sent");
    let mut buffer = vec![0; 64 * 1024];
    while !ended.load(Ordering::Relaxed) {
        let bytes = stream.read(&mut buffer).expect("news in each second");
        assert!(bytes > 0, "the broker has closed the stream");
        received.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}
