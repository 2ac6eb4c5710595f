//! A consumer reads a partition that is only in the store, and curl downloads its objects.

use std::time::Instant;

use streamgauge_benches::load::{batch, produce_request};
use streamgauge_benches::server::settle;
use streamgauge_tests::minio::Minio;

use super::{
    ARCHIVED, EARLIEST_LOCAL, RECORD_BYTES, RECORDS_PER_BATCH, Rows, command, connect, number,
    start, until,
};

const TOPIC: &str = "cold";

pub fn measure(minio: &Minio, repeats: usize) -> Rows {
    let batches = (number("BENCH_MIB", 512) << 20) / (RECORDS_PER_BATCH * RECORD_BYTES);
    let end = (batches * RECORDS_PER_BATCH) as i64;
    let mut server = start(minio, TOPIC, 1_000);
    command(
        &server,
        &format!("topic create {TOPIC} --partitions 1 -c retention.ms=-1"),
    );
    let mut connection = connect(&server, TOPIC, 1);
    let batch = batch(RECORDS_PER_BATCH, 0, |_| vec![7; RECORD_BYTES]);
    let request = produce_request(TOPIC, 0, &batch);
    connection.produce(TOPIC, (0..batches).map(|_| &request[..]), 5);
    // The objects of a backlog have their full size.
    command(&server, &format!("topic alter {TOPIC} {ARCHIVED}"));
    until("all records are remote", || {
        connection.offset_at(TOPIC, 0, EARLIEST_LOCAL) == Some(end)
    });
    let (objects, mut rows) = (minio.objects(TOPIC), Rows::default());
    for round in 0..=repeats {
        server.kill();
        server.start_again();
        let mut connection = connect(&server, TOPIC, 1);
        let fetched = mb_per_second(|| connection.fetch(TOPIC, 0, 0, end));
        let [one, three] =
            [1, 3].map(|at_once| mb_per_second(|| minio.download(&objects, at_once)));
        // The first round warms up.
        if round > 0 {
            rows.add(
                "MB/s, beside one download at a time",
                "at least 0.7",
                [fetched, one],
            );
            rows.add("MB/s, beside three at a time", "", [fetched, three]);
        }
    }
    rows
}

/// `read` returns its bytes.
fn mb_per_second(read: impl FnOnce() -> u64) -> f64 {
    settle();
    let began = Instant::now();
    let bytes = read();
    bytes as f64 / 1e6 / began.elapsed().as_secs_f64()
}
