//! Two brokers start in turn. One has ten times as many objects as the other.

use std::thread;
use std::time::{Duration, Instant};

use streamgauge_benches::load::{batch, produce_to_all};
use streamgauge_benches::server::{Server, settle};
use streamgauge_tests::minio::Minio;

use super::{
    ARCHIVED, EARLIEST_LOCAL, LATEST_TIERED, RECORD_BYTES, RECORDS_PER_BATCH, Rows, command,
    connect, number, start, until,
};

const TOPIC: &str = "history";
const PARTITIONS: i32 = 4;
/// A new leader lists its objects and compares them with its pages in this time.
const SWEEP_TIME: Duration = Duration::from_secs(2);

pub fn measure(minio: &Minio, repeats: usize) -> Rows {
    let objects = number("BENCH_OBJECTS", 40);
    let mut servers = [10 * objects, objects].map(|objects| filled(minio, objects));
    let mut rows = Rows::default();
    for _ in 0..repeats {
        let [large, small] = servers.each_mut().map(restart);
        let names = [
            "serving after ms",
            "first remote records after ms",
            "memory, MiB",
        ];
        for (at, name) in names.into_iter().enumerate() {
            rows.add(name, "about 1", [large[at], small[at]]);
        }
    }
    rows
}

/// A stopped broker with so many objects in each partition, and no local records. What a broker
/// knows of the store depends on their number and not on their size, so each has one batch.
fn filled(minio: &Minio, objects: usize) -> Server {
    let mut server = start(minio, &format!("growth-{objects}"), 10);
    command(
        &server,
        &format!("topic create {TOPIC} --partitions {PARTITIONS} {ARCHIVED}"),
    );
    let mut connection = connect(&server, TOPIC, PARTITIONS);
    let batch = batch(RECORDS_PER_BATCH, 0, |_| vec![7; RECORD_BYTES]);
    let (request, mut end) = (produce_to_all(TOPIC, PARTITIONS, &batch), 0);
    for _ in 0..objects {
        connection.produce(TOPIC, [&request[..]], 1);
        end += RECORDS_PER_BATCH as i64;
        until("the upload", || {
            (0..PARTITIONS)
                .all(|it| connection.offset_at(TOPIC, it, LATEST_TIERED) == Some(end - 1))
        });
    }
    until("all records are remote", || {
        (0..PARTITIONS).all(|it| connection.offset_at(TOPIC, it, EARLIEST_LOCAL) == Some(end))
    });
    server.kill();
    server
}

/// The times until the broker serves and until it has sent the oldest records, and its memory.
fn restart(server: &mut Server) -> [f64; 3] {
    settle();
    let began = Instant::now();
    server.start_again();
    let mut connection = connect(server, TOPIC, PARTITIONS);
    let serving_ms = began.elapsed().as_secs_f64() * 1e3;
    for partition in 0..PARTITIONS {
        connection.fetch(TOPIC, partition, 0, 1);
    }
    let reading_ms = began.elapsed().as_secs_f64() * 1e3;
    thread::sleep(SWEEP_TIME);
    let memory_mib = server.anonymous_mib();
    server.kill();
    [serving_ms, reading_ms, memory_mib]
}
