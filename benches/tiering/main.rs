//! Measures what tiered storage costs, with MinIO on the loopback interface. Each figure is a ratio
//! of two loads that take turns.

mod cold_reads;
mod growth;
mod save_points;
mod uploads;

use std::path::PathBuf;
use std::time::Duration;

use streamgauge_benches::load::Connection;
use streamgauge_benches::server::{Peer, Server};
use streamgauge_benches::table::{cell, spread};
use streamgauge_tests::broker::{empty_directory, streamgauge};
use streamgauge_tests::minio::Minio;
use streamgauge_tests::process::{poll, run};

const TIME_MAX: Duration = Duration::from_secs(300);
const RECORDS_PER_BATCH: usize = 64;
const RECORD_BYTES: usize = 1_024;
/// The records have the timestamp 0, so each leaves the disk once it is in the store.
const ARCHIVED: &str = "-c remote.storage.enable=true -c retention.ms=-1 -c local.retention.ms=1";
/// Timestamps of ListOffsets.
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

/// A figure of each round, under the load that is measured and under its baseline.
struct Row {
    name: String,
    aim: &'static str,
    measured: Vec<f64>,
    baseline: Vec<f64>,
}

#[derive(Default)]
struct Rows(Vec<Row>);

impl Rows {
    fn add(&mut self, name: &str, aim: &'static str, [measured, baseline]: [f64; 2]) {
        match self.0.iter_mut().find(|row| row.name == name) {
            Some(row) => {
                row.measured.push(measured);
                row.baseline.push(baseline);
            }
            None => self.0.push(Row {
                name: name.to_owned(),
                aim,
                measured: vec![measured],
                baseline: vec![baseline],
            }),
        }
    }

    fn print(&self, measured: &str, baseline: &str) {
        println!("\n| | {measured} | {baseline} | ratio | aim |\n|---|---|---|---|---|");
        for row in &self.0 {
            let both = [spread(&row.measured), spread(&row.baseline)];
            let [over, under] = both.map(|it| it.map_or(f64::NAN, |(median, ..)| median));
            let cells = both.map(cell).join(" | ");
            println!(
                "| {} | {cells} | {:.2} | {} |",
                row.name,
                over / under,
                row.aim
            );
        }
    }
}

fn main() {
    let directory = match std::env::var_os("BENCH_STORE") {
        Some(parent) => PathBuf::from(parent).join(format!("minio-{}", std::process::id())),
        None => empty_directory("benches", "minio"),
    };
    let Some(minio) = Minio::start(directory) else {
        return;
    };
    let repeats = number("BENCH_REPEATS", 3);
    let parts =
        std::env::var("BENCH_PART").unwrap_or_else(|_| "uploads,reads,growth,points".to_owned());
    for part in parts.split(',') {
        match part {
            "uploads" => uploads::measure(&minio, repeats).print("tiered", "not tiered"),
            "reads" => cold_reads::measure(&minio, repeats).print("through Fetch", "with curl"),
            "growth" => growth::measure(&minio, repeats).print("ten times the data", "once"),
            "points" => {
                save_points::measure(&minio, repeats).print("jobs saved", "only their source")
            }
            other => {
                panic!("BENCH_PART has {other}; the parts are uploads, reads, growth and points")
            }
        }
    }
}

fn number(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

/// A broker whose store is a prefix of the bucket, and which looks for uploads at this interval.
fn start(minio: &Minio, prefix: &str, interval_ms: u32) -> Server {
    start_with(minio.settings(prefix), interval_ms)
}

fn start_with(mut settings: Vec<String>, interval_ms: u32) -> Server {
    settings.extend([
        "remote.log.storage.system.enable=true".to_owned(),
        format!("remote.log.manager.task.interval.ms={interval_ms}"),
        "log.retention.check.interval.ms=1000".to_owned(),
        "log.segment.delete.delay.ms=0".to_owned(),
        "http.listeners=127.0.0.1:0".to_owned(),
    ]);
    Server::start_with(Peer::Streamgauge, &settings).expect("Streamgauge needs no runtime")
}

fn command(server: &Server, line: &str) {
    let mut command = streamgauge();
    command.args(line.split(' '));
    command.args(["-b", &server.address().to_string()]);
    run(command, TIME_MAX).expect_success(line);
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let held = poll(TIME_MAX, || holds().then_some(()));
    assert!(held.is_some(), "not in time: {what}");
}

/// A connection, once the broker serves these partitions. Nothing is fetched, so the cache of
/// remote records stays empty.
fn connect(server: &Server, topic: &str, partitions: i32) -> Connection {
    let mut connection = Connection::open(server.address());
    until("the topic is served", || {
        (0..partitions).all(|index| connection.end_offset(topic, index).is_some())
    });
    connection
}
