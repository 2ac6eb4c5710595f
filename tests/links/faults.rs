//! Records go from Kafka through a mirror, a job and a rule on three brokers, and back to Kafka.
//! Meanwhile brokers are killed on both sides, and leaders change.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_tests::cluster::{Cluster, NODES};
use streamgauge_tests::http;

use crate::driver::{Client, event};
use crate::kafka::Kafka;
use crate::local::{ANY_HTTP_PORT, command, links_file, replace_file};
use crate::wait::{TIME_MAX, now_ms, retry, until, until_equal};

const TOPIC: &str = "payments";
const REPLICAS: [&[i32]; 3] = [&[2, 1], &[1, 2], &[2, 1]];
const EXPORTS: [&str; 2] = ["payment-totals", "payment-alerts"];
const TRANSACTION_INTERVAL: Duration = Duration::from_millis(100);

/// Only records close windows. The amounts alternate, so that alerts keep firing and resolving.
const JOBS: &str = "\
topic: payment-totals
partitions: 2
from: { topic: payments, start: earliest }
time: { field: time, idle_timeout: 1h }
window: { tumbling: 1s }
group_by: [shop]
aggregate: { paid: max(time), total: sum(amount) }
---
topic: payment-alerts
partitions: 1
from: { topic: payment-totals }
rules: [{ alert: Large, expr: total > 3 }]
";

pub fn mirrors_and_exports_survive_kills(kafka: &Kafka) {
    let source = &kafka.source;
    source.create_topic(TOPIC, &REPLICAS, json!({}));
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("links.yaml");
    let fields = format!("mirror: ['payment.*'], export: {EXPORTS:?}");
    replace_file(&file, &links_file(&source.bootstrap, &fields));
    let setting = format!("streamgauge.links.file={}", file.display());
    let mut cluster =
        Cluster::start_prepared("links-faults", &[&setting, ANY_HTTP_PORT], |_, _| ());
    cluster.wait_until_in_sync(TOPIC, TIME_MAX);
    command(&cluster.bootstrap(), "apply -f -", JOBS).expect_success("apply");

    thread::scope(|scope| {
        // The load ends when the sender is dropped, which a panic does too.
        let (_running, stop) = channel();
        scope.spawn(move || produce(source, &stop));
        inject_faults(kafka, &mut cluster);
    });

    let here = kafka.driver.client(&cluster.bootstrap());
    until_equal(|| (here.read(TOPIC), source.read(TOPIC)));
    // The job comes before the export, so that a failure tells which of them has lost a result.
    until_equal(|| (totals(&here), expected_totals(source)));
    for topic in EXPORTS {
        until_equal(|| {
            (
                without_offsets(source, topic),
                without_offsets(&here, topic),
            )
        });
    }
    for id in NODES {
        until(
            || http::get_json(cluster.http_address(id), "/api/links/main"),
            |link| link["state"] == "running" && link["lag"] == 0,
        );
    }
}

fn inject_faults(kafka: &Kafka, cluster: &mut Cluster) {
    let source = &kafka.source;
    await_progress(source);
    kafka.restart(&kafka.brokers[1], || ());
    await_leaders(source, [1, 1, 1], || ());
    await_progress(source);
    for id in NODES {
        cluster.kill(id);
        await_progress(source);
        cluster.launch(id);
        cluster.wait_until_whole();
        cluster.wait_until_in_sync(TOPIC, TIME_MAX);
    }
    // This time the old leader stays alive, and answers that it no longer leads.
    await_leaders(source, [2, 1, 2], || {
        drop(source.try_call("elect_leaders", json!({})))
    });
    await_progress(source);
    // Broker 1 has the coordinators that the first kill missed.
    kafka.restart(&kafka.brokers[0], || ());
    await_leaders(source, [2, 2, 2], || ());
    await_progress(source);
}

#[track_caller]
fn await_leaders(source: &Client, expected: [i32; 3], elect: impl Fn()) {
    let leaders = || {
        elect();
        retry(|| source.try_call("leaders", json!({ "topic": TOPIC })))
    };
    until(leaders, |leaders| *leaders == json!(expected));
}

/// Waits until both exports have delivered the outcome of a payment that is not committed yet.
#[track_caller]
fn await_progress(source: &Client) {
    let newest = |topic, pointer| {
        let values = source.read_json(topic);
        let times = values
            .iter()
            .filter_map(|value| value.pointer(pointer)?.as_i64());
        times.max().unwrap_or(0)
    };
    let committed = newest(TOPIC, "/time");
    until(|| newest(EXPORTS[0], "/paid"), |paid| *paid > committed);
    until(
        || newest(EXPORTS[1], "/values/paid"),
        |paid| *paid > committed,
    );
}

/// Each transaction fills one window in all partitions. Every fifth is aborted.
fn produce(source: &Client, stop: &Receiver<()>) {
    let open = || source.producer(json!({ "transactional.id": TOPIC, "compression.type": "lz4" }));
    let mut producer = open();
    let mut time = now_ms() / 1_000 - 36_000;
    while stop.recv_timeout(TRANSACTION_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        time += 1;
        let payment = |shop| json!({ "shop": shop, "amount": 1 + time % 2, "time": time });
        let shops =
            |partition| ["amber", "dune", "elm"].map(|shop| event(partition, payment(shop)));
        let records: Vec<Value> = (0..REPLICAS.len()).flat_map(shops).collect();
        let outcome = producer
            .begin(TOPIC, &records)
            .and_then(|()| match time % 5 {
                0 => producer.abort(),
                _ => producer.commit(),
            });
        // The checks go by the source's log, so the fate of this transaction does not matter.
        if outcome.is_err() {
            producer = open();
        }
    }
}

/// The totals of all windows but the last, which stays open.
fn expected_totals(source: &Client) -> Vec<String> {
    let payments = source.read_json(TOPIC);
    let time = |payment: &Value| payment["time"].as_i64();
    let last = payments.iter().filter_map(time).max();
    let mut totals = BTreeMap::<String, i64>::new();
    for payment in payments.iter().filter(|payment| time(payment) < last) {
        let window = format!("{} {}", payment["time"], payment["shop"]);
        *totals.entry(window).or_default() += payment["amount"].as_i64().unwrap();
    }
    let line = |(window, total)| format!("{window} {total}");
    totals.into_iter().map(line).collect()
}

fn totals(client: &Client) -> Vec<String> {
    let line =
        |result: &Value| format!("{} {} {}", result["paid"], result["shop"], result["total"]);
    let mut totals: Vec<String> = client.read_json(EXPORTS[0]).iter().map(line).collect();
    totals.sort();
    totals
}

/// An export's offsets differ from the local ones, because of its transaction markers.
fn without_offsets(client: &Client, topic: &str) -> Vec<Value> {
    let mut records = client.read(topic);
    for record in &mut records {
        record["offset"].take();
    }
    records
}
