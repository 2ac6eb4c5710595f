//! Measures the broker's CPU time for reading one row of a table by its key.

use std::time::Duration;

use serde_json::json;
use streamgauge_benches::load::{Connection, batch, produce_request};
use streamgauge_benches::server::{Peer, Server, files_below, settle};
use streamgauge_benches::table::{cell, spread};
use streamgauge_benches::variables::number;
use streamgauge_process::clock::now_ms;
use streamgauge_tests::http::send;
use streamgauge_tests::process::poll;
use streamgauge_tests::random::Random;

use super::{TIME_MAX, command};

const SQL: &str = "SELECT card, sum(amount) AS total FROM payments GROUP BY card";
const BATCH_RECORDS: usize = 5_000;
/// The broker is taken for idle once it uses at most a tick of CPU time in so long.
const IDLE_TIME: Duration = Duration::from_secs(1);

pub fn measure(repeats: usize) {
    let sizes = std::env::var("BENCH_KEYS").unwrap_or_else(|_| "50000,5000000".to_owned());
    println!(
        "\n| keys | HTTP, CPU ms | `sql`, CPU ms | first read, CPU s | after a restart, CPU s \
         | index, MiB |\n|---|---|---|---|---|---|"
    );
    for keys in sizes.split(',') {
        measure_table(keys.parse().expect("BENCH_KEYS"), repeats);
    }
}

fn measure_table(keys: usize, repeats: usize) {
    let mut server = Server::start(Peer::Streamgauge).expect("STREAMGAUGE_BIN names a broker");
    fill(&server, keys);
    let first = seconds(&server, || read_over_http(&server, keys - 1));
    let (reads, mut random) = (number("BENCH_READS", 500), Random::new(1));
    let (mut http, mut sql) = (Vec::new(), Vec::new());
    for _ in 0..repeats {
        let mut per_read_ms = |read: fn(&Server, usize)| {
            let cards = (0..reads).map(|_| random.below(keys as u64) as usize);
            1e3 * seconds(&server, || cards.for_each(|it| read(&server, it))) / reads as f64
        };
        http.push(per_read_ms(read_over_http));
        sql.push(per_read_ms(read_in_sql));
    }
    let files = files_below(&server.data_dir().join("results.cache"));
    let bytes: u64 = files
        .iter()
        .flat_map(|it| it.metadata())
        .map(|it| it.len())
        .sum();
    server.kill();
    server.start_again();
    wait_for_job(&server, keys);
    let restarted = seconds(&server, || read_over_http(&server, 0));
    println!(
        "| {keys} | {} | {} | {first:.2} | {restarted:.2} | {:.1} |",
        cell(spread(&http)),
        cell(spread(&sql)),
        bytes as f64 / f64::from(1 << 20)
    );
}

/// The job reads a backlog, so its batches of results are as large as they get.
fn fill(server: &Server, keys: usize) {
    command(server, &["topic", "create", "payments", "-p", "1"]);
    let mut connection = Connection::open(server.address());
    for first in (0..keys).step_by(BATCH_RECORDS) {
        let payment = |at| json!({ "card": card(first + at), "amount": first + at });
        let count = BATCH_RECORDS.min(keys - first);
        let records = batch(count, now_ms(), |at| payment(at).to_string().into_bytes());
        let request = produce_request("payments", 0, &records);
        connection.produce("payments", [&request[..]], 1);
    }
    command(server, &["apply", "--topic", "totals", "-e", SQL]);
    wait_for_job(server, keys);
}

/// Waits for all rows, and then for the work that follows them. Reads no key.
fn wait_for_job(server: &Server, keys: usize) {
    let has_rows =
        || Connection::open(server.address()).end_offset("totals", 0) >= Some(keys as i64);
    let is_idle = || seconds(server, || std::thread::sleep(IDLE_TIME)) < 0.015;
    poll(TIME_MAX, || (is_idle() && has_rows()).then_some(())).expect("the job writes its rows");
    settle();
}

fn card(number: usize) -> String {
    format!("card-{number:012}")
}

fn row(number: usize) -> String {
    json!({ "card": card(number), "total": number }).to_string()
}

fn read_over_http(server: &Server, number: usize) {
    let target = format!("/api/topics/totals/results?card={}", card(number));
    let address = server.http_address();
    // The status is 503 while the index is being built.
    let ask = || Some(send(address, "GET", &target, &[], b"")).filter(|it| it.0 != 503);
    let (_, answer) = poll(TIME_MAX, ask).expect("the index is built");
    assert!(answer.body.contains(&row(number)), "{}", answer.body);
}

fn read_in_sql(server: &Server, number: usize) {
    let sql = format!("SELECT * FROM totals WHERE card = '{}'", card(number));
    assert_eq!(command(server, &["sql", &sql]).trim(), row(number));
}

fn seconds(server: &Server, work: impl FnOnce()) -> f64 {
    let before = server.cpu_seconds();
    work();
    server.cpu_seconds() - before
}
