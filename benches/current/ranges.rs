//! Measures a lookup by subnet and by range against one by equality, on the same backlog.

use std::net::Ipv4Addr;

use serde_json::json;
use streamgauge_benches::load::{Connection, produce_request};
use streamgauge_benches::server::{Peer, Server, settle};
use streamgauge_benches::table::{cell, spread};
use streamgauge_benches::variables::number;
use streamgauge_process::clock::now_ms;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_tests::process::poll;
use streamgauge_tests::random::Random;

use super::{TIME_MAX, apply, command};

const CONDITIONS: [(&str, &str); 3] = [
    ("equality", "e.network = r.key"),
    ("subnet", "ip_in_subnet(e.ip, r.key)"),
    ("`BETWEEN`", "e.n BETWEEN r.low AND r.high"),
];
const BATCH_RECORDS: usize = 1_000;

pub fn measure(repeats: usize) {
    let (ranges, events) = (
        number("BENCH_RANGES", 100_000),
        number("BENCH_EVENTS", 1_000_000),
    );
    let mut random = Random::new(number("BENCH_SEED", 1) as u64);
    // Each is a /20 to /30 at the start of its own /19.
    let subnets = Vec::from_iter((0..ranges as u32).map(|at| {
        let bits = 20 + random.below(11) as u32;
        (at << 13, 1_u32 << (32 - bits), bits)
    }));
    let name = |(low, _, bits): (u32, u32, u32)| format!("{}/{bits}", Ipv4Addr::from_bits(low));
    let server = Server::start(Peer::Streamgauge).expect("STREAMGAUGE_BIN names a broker");
    let began_ms = now_ms() - events as i64 - 60_000;
    fill(&server, "ranges", ranges, |at| {
        let (low, size, _) = subnets[at];
        let row = json!({ "low": low, "high": low + size - 1, "owner": at });
        (began_ms, Some(name(subnets[at])), row.to_string())
    });
    fill(&server, "events", events, |at| {
        let subnet = subnets[random.below(ranges as u64) as usize];
        let n = subnet.0 + random.below(subnet.1.into()) as u32;
        let ip = Ipv4Addr::from_bits(n).to_string();
        let event = json!({ "id": at, "network": name(subnet), "ip": ip, "n": n });
        (began_ms + at as i64, None, event.to_string())
    });
    let mut seconds = CONDITIONS.map(|_| Vec::new());
    for _ in 0..repeats {
        for ((_, on), seconds) in CONDITIONS.iter().zip(&mut seconds) {
            seconds.push(run(&server, on, events));
        }
    }
    println!("\n| lookup in {ranges} rows | CPU s | ratio |\n|---|---|---|");
    let median = |figures: &[f64]| spread(figures).map_or(f64::NAN, |it| it.0);
    for ((name, _), own) in CONDITIONS.iter().zip(&seconds) {
        let ratio = median(own) / median(&seconds[0]);
        println!("| {name} | {} | {ratio:.2} |", cell(spread(own)));
    }
}

/// `record` gives the timestamp, the key and the value of each record.
fn fill(
    server: &Server,
    topic: &str,
    count: usize,
    mut record: impl FnMut(usize) -> (i64, Option<String>, String),
) {
    command(server, &["topic", "create", topic, "-p", "1"]);
    let mut connection = Connection::open(server.address());
    for first in (0..count).step_by(BATCH_RECORDS) {
        let mut batch = BatchBuilder::new();
        for (time_ms, key, value) in (first..count.min(first + BATCH_RECORDS)).map(&mut record) {
            let key = key.as_deref().map(str::as_bytes);
            batch.push(time_ms, key, Some(value.as_bytes()), &[]);
        }
        let request = produce_request(topic, 0, &batch.build().expect("a batch"));
        connection.produce(topic, [&request[..]], 1);
    }
}

/// The broker's CPU seconds until each event has its one result.
fn run(server: &Server, on: &str, events: usize) -> f64 {
    settle();
    let before = server.cpu_seconds();
    let job = format!(
        "from: {{ topic: events, as: e }}\njoin: [{{ table: ranges, as: r, on: \"{on}\" }}]\n\
         select: [e.id, r.owner]"
    );
    apply(server, "found", &job);
    let mut connection = Connection::open(server.address());
    let has_all = || {
        connection
            .end_offset("found", 0)
            .filter(|end| *end >= events as i64)
    };
    let end = poll(TIME_MAX, has_all).expect("each event has a result");
    assert_eq!(end, events as i64, "{on}");
    let seconds = server.cpu_seconds() - before;
    command(server, &["job", "delete", "found", "--force"]);
    seconds
}
