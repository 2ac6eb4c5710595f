//! Batches and queries within the limits do not end a broker that has 500 MiB of memory.

use std::thread;

use bytes::Bytes;
use serde_json::{Value, json};
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_protocol::compression::Compression;
use streamgauge_protocol::error::ErrorCode;
use streamgauge_protocol::frame::encode_request;
use streamgauge_protocol::memory::SETTING;
use streamgauge_tests::broker::{Broker, empty_directory};
use streamgauge_tests::capped::{self, FIRST_MS, large_batch, produce};
use streamgauge_tests::http::{get, send};
use streamgauge_tests::process::poll;
use streamgauge_tests::requests;
use streamgauge_tests::wire::Wire;

use crate::{TIME_MAX, on};

pub fn start(name: &str, settings: &[&str]) -> Broker {
    let settings = [&["streamgauge.query.time.max.ms=600000"], settings].concat();
    let broker = capped::start(empty_directory("e2e", name), &settings);
    on(
        &broker.bootstrap(),
        &["topic", "create", "t", "-p", "1"],
        "",
    );
    broker
}

pub fn at_once<T: Send>(count: usize, work: impl Fn() -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let threads = Vec::from_iter((0..count).map(|_| scope.spawn(&work)));
        threads.into_iter().map(|it| it.join().unwrap()).collect()
    })
}

/// Retries what the broker asks to be retried.
fn request(broker: &Broker, method: &str, path: &str, body: &str) -> (u16, Value) {
    let answered = poll(TIME_MAX, || {
        let (status, answer) = send(broker.http_address(), method, path, &[], body.as_bytes());
        let is_busy = status == 429 || status == 503 && answer.body.contains("retry later");
        (!is_busy).then(|| (status, answer.body.parse().expect("JSON")))
    });
    answered.expect("the broker has memory again")
}

fn ok(broker: &Broker, path: &str) -> Value {
    let (status, answer) = request(broker, "GET", path, "");
    assert_eq!(status, 200, "{path}: {answer}");
    answer
}

fn query(broker: &Broker, sql: &str) -> Value {
    let (status, answer) = request(
        broker,
        "POST",
        "/api/queries",
        &json!({ "sql": sql }).to_string(),
    );
    assert_eq!(status, 200, "{sql}: {answer}");
    answer
}

fn store(broker: &Broker, batch: &Bytes) {
    let answered = poll(TIME_MAX, || {
        Some(produce(broker, "t", batch))
            .filter(|it| it.error_code != ErrorCode::RequestTimedOut.code())
    });
    assert_eq!(
        answered.as_ref().map(|it| it.error_code),
        Some(0),
        "{answered:?}"
    );
}

pub fn assert_all_memory_is_freed(broker: &mut Broker) {
    broker.assert_alive();
    let metrics = || get(broker.http_address(), "/metrics", &[]).body;
    let is_free = || metrics().contains("\nstreamgauge_working_memory_bytes 0\n");
    assert!(poll(TIME_MAX, || is_free().then_some(())).is_some());
}

/// Eight producers at once, and then four of each reader, from the last batch on.
fn produce_and_read(name: &str, records: i64, pad_bytes: usize) {
    let mut broker = start(name, &[]);
    let (batch, bootstrap) = (
        large_batch(Compression::Zstd, records, pad_bytes),
        broker.bootstrap(),
    );
    at_once(8, || store(&broker, &batch));
    let topic = ["topic", "create", "one", "-p", "1"];
    on(&bootstrap, &topic, "");
    assert_eq!(produce(&broker, "one", &batch).error_code, 0);

    let count = "SELECT count(*) AS n FROM one";
    for answer in at_once(4, || query(&broker, count)) {
        assert_eq!(answer["rows"], json!([[records]]), "{}", answer["summary"]);
    }
    for fields in at_once(4, || ok(&broker, "/api/topics/one/fields")) {
        let seen = fields["records"].as_i64().unwrap() + fields["unreadable"].as_i64().unwrap();
        assert!(seen > 0, "{fields}");
    }
    let last = records - 1;
    for start in [
        format!("offset={last}"),
        format!("time={}", FIRST_MS + last),
    ] {
        let shown = ok(&broker, &format!("/api/topics/one/records?{start}"));
        assert_eq!(shown["records"][0]["offset"], last, "{start}");
    }
    assert_eq!(
        on(&bootstrap, &["sql", count], ""),
        format!("{{\"n\":{records}}}\n")
    );
    assert_all_memory_is_freed(&mut broker);
}

#[test]
fn batches_that_decompress_to_100_mb_are_stored_and_read() {
    produce_and_read("memory-batches", 1_000, 100_000);
}

#[test]
fn records_of_100_mb_are_stored_and_read() {
    produce_and_read("memory-records", 1, 100_000_000);
}

#[test]
fn four_queries_of_each_kind_run_at_once() {
    let mut broker = start("memory-queries", &[]);
    let pad = "x".repeat(7_000);
    let lines = (0..10_000).map(|id| format!("{{\"id\":{id},\"pad\":\"{id}{pad}\"}}\n"));
    on(
        &broker.bootstrap(),
        &["produce", "t"],
        &String::from_iter(lines),
    );
    for sql in [
        "SELECT * FROM t",
        "SELECT * FROM t ORDER BY pad DESC",
        "SELECT pad, count(*) FROM t GROUP BY pad",
        "SELECT a.pad, b.pad AS other FROM t a JOIN t b ON a.id = b.id",
        "SELECT repeat(pad, 140) FROM t",
    ] {
        for summary in at_once(4, || query(&broker, sql)["summary"].take()) {
            assert_eq!(summary["limit"], "memory", "{sql}: {summary}");
        }
    }
    assert_all_memory_is_freed(&mut broker);
}

#[test]
fn a_large_batch_keeps_its_place_even_if_its_producer_leaves() {
    let broker = start("memory-order", &[]);
    let small = BatchBuilder::new()
        .record(FIRST_MS, None, Some(b"{}"))
        .build()
        .unwrap();
    let mut wire = Wire::connect(broker.address());
    for batch in [large_batch(Compression::Lz4, 20, 1 << 20), small] {
        let request = requests::produce("t", 0, batch).with_acks(0);
        wire.send(&encode_request(1, "wire", 9, &request).unwrap());
    }
    drop(wire);
    let last = || request(&broker, "GET", "/api/topics/t/records?offset=20", "").1;
    let is_last = || last()["records"][0]["value"] == "{}";
    assert!(
        poll(TIME_MAX, || is_last().then_some(())).is_some(),
        "{}",
        last()
    );
}

#[test]
fn a_record_that_the_budget_cannot_hold_is_refused_with_its_name() {
    let broker = start("memory-refused", &[&format!("{SETTING}=67108864")]);
    let refused = produce(&broker, "t", &large_batch(Compression::Zstd, 1, 40 << 20));
    assert_eq!(refused.error_code, ErrorCode::MessageTooLarge.code());
    assert!(refused.error_message.unwrap().contains(SETTING));
}

#[test]
fn a_query_reads_small_fields_of_a_huge_record_and_is_refused_the_huge_one() {
    let mut broker = start("memory-fields", &[]);
    let value = format!(r#"{{"id":7,"pad":"\n{}"}}"#, "x".repeat(130_000_000));
    let batch = BatchBuilder::new().compression(Compression::Zstd);
    let batch = batch.record(FIRST_MS, None, Some(value.as_bytes()));
    store(&broker, &batch.build().unwrap());
    assert_eq!(query(&broker, "SELECT id FROM t")["rows"], json!([[7]]));
    let huge = json!({ "sql": "SELECT pad FROM t" }).to_string();
    let (status, refused) = request(&broker, "POST", "/api/queries", &huge);
    assert!(
        status == 503 && refused.to_string().contains(SETTING),
        "{refused}"
    );
    assert_all_memory_is_freed(&mut broker);
}

#[test]
fn a_job_passes_a_record_whose_field_the_budget_cannot_hold() {
    let mut broker = start("memory-oversized", &[&format!("{SETTING}=134217728")]);
    let small = large_batch(Compression::Zstd, 3, 10);
    store(&broker, &small);
    let job = json!({ "sql": "SELECT count(pad) AS n FROM t", "topic": "total" }).to_string();
    let proposal = request(&broker, "POST", "/api/queries/declaration", &job).1;
    let job = json!({ "declaration": proposal["declaration"] }).to_string();
    assert_eq!(request(&broker, "POST", "/api/jobs", &job).0, 200);
    store(&broker, &large_batch(Compression::Zstd, 1, 30 << 20));
    store(&broker, &small);
    let total = || query(&broker, "SELECT n FROM total")["rows"].take();
    assert!(poll(TIME_MAX, || (total() == json!([[6]])).then_some(())).is_some());
    assert_all_memory_is_freed(&mut broker);
}

#[test]
fn large_batches_of_every_codec_are_recompressed_aggregated_and_compacted() {
    let settings = [
        "message.max.bytes=8000000",
        "compression.type=zstd",
        "log.cleanup.policy=compact",
        "log.cleaner.backoff.ms=100",
        "log.cleaner.min.cleanable.ratio=0",
        "log.roll.ms=1",
    ];
    let mut broker = start("memory-codecs", &settings);
    for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4] {
        let batch = large_batch(codec, 400, 100_000);
        at_once(2, || store(&broker, &batch));
    }
    // Compaction leaves the last ten records of the last large batch.
    let compacted = poll(TIME_MAX, || {
        on(
            &broker.bootstrap(),
            &["produce", "t", "--key-separator", ":"],
            "k:{}\n",
        );
        let first = ok(&broker, "/api/topics/t/records?offset=0")["records"][0]["offset"].take();
        (first == 2_390).then_some(())
    });
    assert!(compacted.is_some());

    on(
        &broker.bootstrap(),
        &["topic", "create", "source", "-p", "1"],
        "",
    );
    let batch = large_batch(Compression::Zstd, 400, 100_000);
    assert_eq!(produce(&broker, "source", &batch).error_code, 0);
    let job = json!({ "sql": "SELECT count(*) AS n FROM source", "topic": "total" });
    let proposal = request(
        &broker,
        "POST",
        "/api/queries/declaration",
        &job.to_string(),
    )
    .1;
    let job = json!({ "declaration": proposal["declaration"] }).to_string();
    assert_eq!(request(&broker, "POST", "/api/jobs", &job).0, 200);
    let total = || query(&broker, "SELECT n FROM total")["rows"].take();
    assert!(poll(TIME_MAX, || (total() == json!([[400]])).then_some(())).is_some());
    assert_all_memory_is_freed(&mut broker);
}

#[test]
#[cfg(target_os = "linux")]
fn close_to_the_real_limit_a_query_spills_sooner() {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};
    use streamgauge_tests::process::status_bytes;

    let mut broker = start("memory-headroom", &["streamgauge.query.time.max.ms=60000"]);
    crate::fill(&broker.bootstrap(), "orders", "1", 8_000);
    // The budget stays that of 500 MiB, as if other memory had grown.
    let current = Some(status_bytes(broker.pid(), "VmData:") + (48 << 20));
    let (pid, maximum) = (Pid::from_raw(broker.pid() as i32), current);
    prlimit(pid, Resource::Data, Rlimit { current, maximum }).unwrap();

    let sql = "SELECT count(*) FROM (SELECT DISTINCT concat(repeat(shop, 6000), id) FROM orders)";
    let answer = query(&broker, sql);
    assert_eq!(answer["rows"], json!([[8_000]]), "{answer}");
    assert_all_memory_is_freed(&mut broker);
}
