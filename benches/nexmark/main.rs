//! Nexmark's queries in the broker and in Apache Flink, on the same topics. The results must agree.
//! `README.md` says how it measures.

mod flink;

use streamgauge_benches::flink::{Flink, MEASURABLE_SECONDS_MIN};
use streamgauge_benches::nexmark::{events, jobs, rows};
use streamgauge_benches::server::{Column, Peer, Server};
use streamgauge_benches::table::Table;
use streamgauge_benches::variables::number;

const QUERIES: &str =
    "q1,q2,q3-bounded,q5-chained,q7-chained,q8,q11,q17-bounded,q20-bounded,rising";
const EVENTS: usize = 1_000_000;
const PER_SECOND: usize = 10_000;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let queries = std::env::var("BENCH_PART").unwrap_or(QUERIES.to_owned());
    let count = number("BENCH_EVENTS", EVENTS);
    let settings = ["log.retention.ms=-1".to_owned()];
    let server = Server::start_with(Peer::Streamgauge, &settings).expect("a broker");
    let wants_flink = std::env::var("BENCH_ONLY").as_deref() != Ok("streamgauge");
    let mut flink = wants_flink.then(Flink::start).flatten();
    events::write(&server, events::generate(PER_SECOND).take(count)).await;
    let millions = count as f64 / 1e6;

    let mut table = Table::default();
    for query in queries.split(',') {
        assert_ne!(query, "q12", "q12 waits for the clock, and is not measured");
        let mut peer = flink.as_mut().zip(flink::select(query));
        let topic = |name: &str| format!("{}_{name}", query.replace('-', "_"));
        let mut in_flink = async |name: &str, until_ms| {
            let (flink, select) = peer.as_mut()?;
            events::create_topic(&server, &topic(name)).await;
            flink::declare_tables(flink, &server, until_ms);
            Some(flink.run(&server, select, &topic(name)))
        };
        let has_peer = in_flink("warm_up", events::END_MS).await.is_some();
        for round in 0..number("BENCH_REPEATS", 3) {
            eprintln!("round {round}: {query}");
            let before = server.cpu_seconds();
            jobs::start(&server, query);
            let written = jobs::finish(&server, query).await;
            let seconds = server.cpu_seconds() - before;
            table.add(query, Column::Streamgauge, seconds / millions);
            if round == 0 && has_peer {
                check(&server, query, written, &topic("warm_up")).await;
            }
            jobs::delete(&server, query).await;
            let whole = in_flink(&format!("whole_{round}"), events::END_MS).await;
            let start = in_flink(&format!("start_{round}"), events::START_MS + 1).await;
            if let Some((whole, start)) = whole.zip(start) {
                if whole - start < MEASURABLE_SECONDS_MIN {
                    eprintln!("Flink's figure for {query} is imprecise; take more events");
                }
                table.add(query, Column::Kafka, (whole - start).max(0.0) / millions);
            }
        }
    }
    table.record_beside("Flink");
    println!("CPU seconds for a million events, measured with {count}\n");
    print!("{}", table.markdown_beside("Apache Flink"));
}

async fn check(server: &Server, query: &str, written: i64, flink_topic: &str) {
    let found = rows::of_events(query, &rows::read(server, query, written).await);
    let wanted = rows::read(server, flink_topic, 0).await;
    if let Err(difference) = rows::compare(found.into_iter(), wanted.iter().map(rows::value)) {
        panic!("{query} differs from Flink: {difference}");
    }
}
