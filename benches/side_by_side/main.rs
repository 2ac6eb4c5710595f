//! Runs Streamgauge and Apache Kafka in turn under the same load, and measures what a record, a
//! gigabyte and a wait cost on each.
//!
//! See `benches/README.md`.

mod bare;

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use streamgauge_benches::load::{Connection, batch, latencies, produce_request};
use streamgauge_benches::server::{Column, Peer, Server, settle};
use streamgauge_benches::table::{Table, cell, record, spread};
use streamgauge_benches::variables::{number, selects};
use streamgauge_client::admin::NewTopic;
use streamgauge_client::{Client, ClientOptions, Consumer, ConsumerOptions, StartOffset};
use streamgauge_tests::process::poll;

const IN_FLIGHT: usize = 5;
const BATCH_BYTES: usize = 64 * 1024;
const PAYLOAD_BYTES: usize = 256 << 20;
const FETCH_PASSES: usize = 3;
const LATENCY_COUNT: usize = 5_000;
/// Java's compilers need so many requests before they rest.
const LATENCY_WARM_UP: usize = 30_000;
const EVENTS: usize = 1_000_000;
const EVENTS_PER_BATCH: usize = 300;
const RESULTS_TIME_MAX: Duration = Duration::from_secs(60);
/// 2026-01-01T00:00:00Z.
const TIME_ZERO_MS: i64 = 1_767_225_600_000;

/// A job and its stream, to measure the cost of its windows.
struct WindowLoad {
    name: &'static str,
    window: &'static str,
    /// How much event time the events cover.
    span_ms: i64,
    /// How much the results count, given the number of events.
    counted: fn(u64) -> u64,
    /// True if a last event closes all windows. Without it, a window of a minute that comes every
    /// second has one result a second, as in a stream that goes on.
    is_closed: bool,
}

const WINDOW_LOADS: [WindowLoad; 4] = [
    WindowLoad {
        name: "tumbling 1 min, 5 aggregates",
        window: "{ tumbling: 1m }",
        span_ms: 3_600_000,
        counted: |events| events,
        is_closed: true,
    },
    WindowLoad {
        name: "the same at 100,000 events a second of event time",
        window: "{ tumbling: 1m }",
        span_ms: 10_000,
        counted: |events| events,
        is_closed: true,
    },
    WindowLoad {
        name: "the same, hopping 1 min every 1 s",
        window: "{ hopping: 1m, every: 1s }",
        span_ms: 10_000,
        // The windows that end after 1 to 8 seconds; the bound on disorder is another one.
        counted: |events| (1..=8).map(|seconds| events * seconds / 10).sum(),
        is_closed: false,
    },
    WindowLoad {
        name: "the same, sessions with a pause of 1 s",
        window: "{ session: 1s }",
        span_ms: 10_000,
        counted: |events| events,
        is_closed: true,
    },
];

fn declaration(window: &str) -> String {
    format!(
        "topic: by-shop\npartitions: 1\n\
         from: {{ topic: events, format: json, start: earliest }}\n\
         time: {{ field: ts, unit: ms, max_out_of_orderness: 1s }}\n\
         group_by: [shop]\nwindow: {window}\n\
         aggregate:\n  n: count(*)\n  total: sum(amount)\n  least: min(amount)\n  \
         most: max(amount)\n  mean: avg(amount)\n"
    )
}

fn main() {
    let (warm_ups, repeats) = (number("BENCH_WARM_UPS", 2), number("BENCH_REPEATS", 3));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let servers: Vec<Server> = [Peer::Streamgauge, Peer::Kafka]
        .into_iter()
        .filter(|peer| selects("BENCH_ONLY", peer.name()))
        .filter_map(Server::start)
        .collect();
    let wanted = |name: &str| selects("BENCH_PART", name);
    let mut table = Table::default();
    let (mut bare_costs, mut bare_records) = (Vec::new(), Vec::new());
    // The first rounds warm up the JVM and the page cache, and their figures are dropped.
    for round in 0..warm_ups + repeats {
        let mut warm_up = Table::default();
        let into = if round < warm_ups {
            &mut warm_up
        } else {
            &mut table
        };
        let columns = servers.iter().flat_map(|server| {
            let columns = server.peer.columns().iter();
            columns.map(move |column| (server, *column))
        });
        for (server, column) in columns {
            eprintln!(
                "round {round}: {} (pid {})",
                column.name(),
                server.process_id()
            );
            let measure = Measure {
                server,
                column,
                runtime: &runtime,
            };
            if wanted("log") {
                for (size, name, partitions) in [(1024, "1 KiB", 1), (100, "100 B", 4)] {
                    measure.produce_and_fetch(round, size, name, partitions, into);
                }
            }
            if wanted("latency") {
                measure.latency(round, "one 100 B record in flight", Vec::new(), into);
            }
            if wanted("unsynced") && column != Column::KafkaSynced {
                let unsynced = vec![("flush.ms".to_owned(), "60000".to_owned())];
                measure.latency(round, "the same, answered before a sync", unsynced, into);
            }
            if column != Column::KafkaSynced {
                into.add(
                    "memory without mapped files, MiB",
                    column,
                    server.anonymous_mib(),
                );
            }
            if wanted("aggregation") && server.peer == Peer::Streamgauge {
                for load in &WINDOW_LOADS {
                    measure.aggregation(load, into);
                }
            }
        }
        if round >= warm_ups && wanted("log") {
            bare_costs.push(bare::costs());
        }
        if round >= warm_ups && wanted("latency") {
            bare_records.push(bare::record_cost());
        }
    }
    for server in &servers {
        table.add(
            "peak resident memory, MiB",
            server.peer.column(),
            server.resident_mib_max(),
        );
    }
    println!("{}", table.markdown());
    for (at, load) in ["produce", "fetch"].into_iter().enumerate() {
        let costs: Vec<f64> = bare_costs.iter().map(|costs| costs[at]).collect();
        let costs = cell(spread(&costs));
        println!("bare system calls, {load}: CPU s/GB {costs}");
    }
    let costs = cell(spread(&bare_records));
    println!("a bare server with two threads, one synced record: CPU us {costs}");
    for cost in bare_records {
        record("one 100 B record in flight: broker CPU us", "bare", cost);
    }
    table.record();
}

struct Measure<'a> {
    server: &'a Server,
    column: Column,
    runtime: &'a tokio::runtime::Runtime,
}

impl Measure<'_> {
    fn client(&self) -> Client {
        let options = ClientOptions::new(&self.server.address().to_string());
        let connecting = Client::connect(options);
        self.runtime
            .block_on(connecting)
            .expect("a client connects")
    }

    fn create(&self, name: &str, partitions: i32, configs: Vec<(String, String)>) {
        let configs = [self.column.topic_configs(), configs].concat();
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(partitions),
            replication_factor: None,
            configs,
        };
        let mut client = self.client();
        let creating = client.create_topic(&topic, false);
        self.runtime.block_on(creating).expect("a topic is made");
        let mut connection = Connection::open(self.server.address());
        for partition in 0..partitions {
            let serves = || connection.serves(name, partition).then_some(());
            assert!(
                poll(RESULTS_TIME_MAX, serves).is_some(),
                "{name} is not served"
            );
        }
    }

    fn delete(&self, name: &str) {
        let mut client = self.client();
        let deleting = client.delete_topic(name);
        self.runtime.block_on(deleting).expect("a topic is deleted");
    }

    /// Runs `load` for all partitions at the same time. Returns the wall time and the broker's CPU
    /// time in seconds.
    fn timed(&self, partitions: i32, load: impl Fn(i32, &mut Connection) + Sync) -> (f64, f64) {
        settle();
        let mut connections: Vec<Connection> = (0..partitions)
            .map(|_| Connection::open(self.server.address()))
            .collect();
        let (start, cpu) = (Instant::now(), self.server.cpu_seconds());
        thread::scope(|scope| {
            for (partition, connection) in (0..).zip(&mut connections) {
                let load = &load;
                scope.spawn(move || load(partition, connection));
            }
        });
        (
            start.elapsed().as_secs_f64(),
            self.server.cpu_seconds() - cpu,
        )
    }

    fn produce_and_fetch(
        &self,
        round: usize,
        size: usize,
        name: &str,
        partitions: i32,
        table: &mut Table,
    ) {
        let column = self.column;
        let topic = &format!("bench-{size}-{partitions}p-{}-{round}", column.name());
        self.create(topic, partitions, Vec::new());
        let per_batch = (BATCH_BYTES / size).max(1);
        let bytes = batch(per_batch, TIME_ZERO_MS, |index| {
            (0..size).map(|at| (at * 31 + index * 7) as u8).collect()
        });
        let requests = PAYLOAD_BYTES / (per_batch * size) / partitions as usize;
        let records = (requests * per_batch) as i64;
        let million = records as f64 * f64::from(partitions) / 1e6;
        let gigabytes = million * size as f64 / 1e3;
        let row = |what: &str, unit: &str| format!("{what} {name}, {partitions} p: {unit}");

        let frames: Vec<Arc<[u8]>> = (0..partitions)
            .map(|partition| produce_request(topic, partition, &bytes).into())
            .collect();
        let (wall, cpu) = self.timed(partitions, |partition, connection| {
            let frame = &frames[partition as usize];
            connection.produce(topic, (0..requests).map(|_| &frame[..]), IN_FLIGHT);
        });
        table.add(&row("produce", "MB/s"), column, gigabytes * 1e3 / wall);
        table.add(&row("produce", "broker CPU s/GB"), column, cpu / gigabytes);
        table.add(
            &row("produce", "broker CPU s/M records"),
            column,
            cpu / million,
        );

        let (wall, cpu) = self.timed(partitions, |partition, connection| {
            for _ in 0..FETCH_PASSES {
                connection.fetch(topic, partition, 0, records);
            }
        });
        let passes = FETCH_PASSES as f64;
        table.add(
            &row("fetch", "MB/s"),
            column,
            passes * gigabytes * 1e3 / wall,
        );
        table.add(
            &row("fetch", "broker CPU s/GB"),
            column,
            cpu / gigabytes / passes,
        );
        table.add(
            &row("fetch", "broker CPU s/M records"),
            column,
            cpu / million / passes,
        );
        self.delete(topic);
    }

    fn latency(&self, round: usize, name: &str, configs: Vec<(String, String)>, table: &mut Table) {
        let column = self.column;
        let topic = &format!("bench-latency-{}-{round}-{}", column.name(), configs.len());
        self.create(topic, 1, configs);
        let bytes = batch(1, TIME_ZERO_MS, |_| vec![7; 100]);
        let request = produce_request(topic, 0, &bytes);
        if round == 0 && column == Column::Kafka {
            latencies(self.server.address(), topic, &request, LATENCY_WARM_UP, 0);
        }
        settle();
        let cpu = self.server.cpu_seconds();
        let times = latencies(self.server.address(), topic, &request, 0, LATENCY_COUNT);
        let cpu = self.server.cpu_seconds() - cpu;
        let at = |share: f64| times[(share * times.len() as f64) as usize].as_secs_f64() * 1e3;
        table.add(&format!("{name}: p50 ms"), column, at(0.5));
        table.add(&format!("{name}: p99 ms"), column, at(0.99));
        let each_us = cpu / LATENCY_COUNT as f64 * 1e6;
        table.add(&format!("{name}: broker CPU us"), column, each_us);
        self.delete(topic);
    }

    /// Produces a million events, then declares the aggregation, and measures the time until its
    /// results count every event.
    fn aggregation(&self, load: &WindowLoad, table: &mut Table) {
        let column = self.column;
        self.create("events", 1, Vec::new());
        let requests = EVENTS.div_ceil(EVENTS_PER_BATCH);
        let events = requests * EVENTS_PER_BATCH;
        let frames: Vec<Vec<u8>> = (0..requests)
            .map(|request| {
                let bytes = batch(EVENTS_PER_BATCH, TIME_ZERO_MS, |index| {
                    let number = request * EVENTS_PER_BATCH + index;
                    event(
                        number,
                        TIME_ZERO_MS + number as i64 * load.span_ms / events as i64,
                    )
                });
                produce_request("events", 0, &bytes)
            })
            .collect();
        // An event that is two hours later closes all windows before it.
        let last = batch(1, TIME_ZERO_MS, |_| event(0, TIME_ZERO_MS + 7_200_000));
        let last = produce_request("events", 0, &last);
        let mut connection = Connection::open(self.server.address());
        let last = load.is_closed.then_some(&last);
        let frames = frames.iter().chain(last).map(|frame| &frame[..]);
        connection.produce("events", frames, IN_FLIGHT);

        let (start, cpu) = (Instant::now(), self.server.cpu_seconds());
        let configs = vec![("aggregation".to_owned(), declaration(load.window))];
        self.create("by-shop", 1, configs);
        let options = ConsumerOptions {
            reset: Some(StartOffset::Earliest),
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(self.client(), options);
        let (mut counted, mut rows) = (0, 0_usize);
        let expected = (load.counted)(events as u64);
        self.runtime.block_on(async {
            let assigned = consumer
                .assign_topic("by-shop", StartOffset::Earliest)
                .await;
            assigned.expect("the result can be read");
            while counted < expected {
                assert!(
                    start.elapsed() < RESULTS_TIME_MAX,
                    "{counted} of {expected} are counted"
                );
                let wait = Duration::from_millis(100);
                for record in consumer.poll(wait).await.expect("results come") {
                    let value = record.value.as_deref().unwrap_or_default();
                    let row: serde_json::Value = serde_json::from_slice(value).expect("JSON");
                    counted += row["n"].as_u64().expect("a count");
                    rows += 1;
                }
            }
        });
        let (wall, cpu) = (
            start.elapsed().as_secs_f64(),
            self.server.cpu_seconds() - cpu,
        );
        assert_eq!(
            counted, expected,
            "each event is counted once in each of its windows, in {rows} rows"
        );
        let million = events as f64 / 1e6;
        table.add(
            &format!("{}: M records/s", load.name),
            column,
            million / wall,
        );
        table.add(
            &format!("{}: M records per broker CPU s", load.name),
            column,
            million / cpu,
        );
        self.delete("by-shop");
        self.delete("events");
    }
}

/// An event of about 200 bytes of JSON, from one of 1,000 shops.
fn event(number: usize, time_ms: i64) -> Vec<u8> {
    // A multiplicative hash: the shops come in random order, but in the same one in every run.
    let hash = (number as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
    format!(
        "{{\"id\":{number},\"shop\":\"u-{}\",\"amount\":{}.{:02},\"currency\":\"EUR\",\"ts\":{time_ms},\
         \"page\":\"/shop/items/{}\",\"agent\":\"Mozilla/5.0 (X11; Linux x86_64)\",\
         \"geo\":{{\"country\":\"NL\",\"city\":\"Utrecht\"}},\"ok\":true}}",
        hash % 1000,
        hash % 500,
        hash % 100,
        hash % 10_000
    )
    .into_bytes()
}
