//! Measures the time from a record to its result on a trickle, and the results that a table of the
//! last seconds writes for each record.

use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::json;
use streamgauge_benches::load::{Connection, batch, produce_request};
use streamgauge_benches::server::{Peer, Server};
use streamgauge_benches::variables::number;
use streamgauge_process::clock::now_ms;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_tests::process::poll;

use super::{TIME_MAX, apply, command};

const PARTITIONS: usize = 3;
const CARDS: usize = 16;
/// Longer than the interval that a busy job leaves between its results.
const PAUSE: Duration = Duration::from_millis(170);

const JOBS: [(&str, &str); 5] = [
    ("a filter", "where: amount > 0"),
    (
        "a lookup",
        "join: [{ table: cards, as: c, on: p.card = c.key }]\nselect: [p.amount, c.high]",
    ),
    (
        "a lookup by range",
        "join: [{ table: cards, as: c, on: p.card BETWEEN c.low AND c.high }]\nselect: [c.key]",
    ),
    ("a total", "group_by: [card]\naggregate: { n: count(*) }"),
    (
        "a count of the last hour",
        "where: t > now() - INTERVAL '1' HOUR\ngroup_by: [card]\naggregate: { n: count(*) }",
    ),
];

pub fn measure() {
    let records = number("BENCH_RECORDS", 60);
    let server = Server::start(Peer::Streamgauge).expect("STREAMGAUGE_BIN names a broker");
    command(&server, &["topic", "create", "cards", "-p", "1"]);
    let cards = (0..CARDS).fold(BatchBuilder::new(), |batch, card| {
        let (key, row) = (
            card.to_string(),
            json!({ "low": card, "high": card }).to_string(),
        );
        batch.record(now_ms(), Some(key.as_bytes()), Some(row.as_bytes()))
    });
    let request = produce_request("cards", 0, &cards.build().expect("a batch"));
    Connection::open(server.address()).produce("cards", [&request[..]], 1);

    println!(
        "\n| from a record to its result | median, ms | slowest, ms | ratio |\n|---|---|---|---|"
    );
    let mut of_filter = None;
    for (name, job) in JOBS {
        let mut times_ms = trickle(&server, job, records);
        times_ms.sort_by(f64::total_cmp);
        let (median, slowest) = (times_ms[records / 2], times_ms[records - 1]);
        let ratio = median / *of_filter.get_or_insert(median);
        println!("| {name} | {median:.1} | {slowest:.1} | {ratio:.2} |");
        delete(&server);
    }

    let job = JOBS[4].1.replace("'1' HOUR", "'2' SECOND");
    trickle(&server, &job, records);
    let is_empty = || {
        command(&server, &["sql", "SELECT * FROM results"])
            .trim()
            .is_empty()
    };
    poll(TIME_MAX, || is_empty().then_some(())).expect("all rows expire");
    let results = Connection::open(server.address()).end_offset("results", 0);
    let each = results.expect("an offset") as f64 / (records + 1) as f64;
    println!("\nA count of the last two seconds writes {each:.2} results for each record.");
}

/// Starts a job, and returns the milliseconds from sending each record to fetching a result.
fn trickle(server: &Server, job: &str, records: usize) -> Vec<f64> {
    command(
        server,
        &["topic", "create", "payments", "-p", &PARTITIONS.to_string()],
    );
    let head = "from: { topic: payments, as: p }\ntime: { field: t }";
    apply(server, "results", &format!("{head}\n{job}"));
    let mut connection = Connection::open(server.address());
    let times_ms = (0..=records).map(|at| {
        sleep(PAUSE);
        let end = poll(TIME_MAX, || connection.end_offset("results", 0)).expect("an offset");
        let payment = json!({ "t": now_ms(), "card": at % CARDS, "amount": 5 });
        let records = batch(1, now_ms(), |_| payment.to_string().into_bytes());
        let request = produce_request("payments", (at % PARTITIONS) as i32, &records);
        let began = Instant::now();
        connection.produce("payments", [&request[..]], 1);
        connection.fetch("results", 0, end, end + 1);
        began.elapsed().as_secs_f64() * 1e3
    });
    // The first record also waits for the job to start.
    times_ms.collect::<Vec<_>>().split_off(1)
}

fn delete(server: &Server) {
    command(server, &["job", "delete", "results", "--force"]);
    command(server, &["topic", "delete", "payments"]);
}
