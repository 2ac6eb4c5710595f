//! Nexmark's queries in the broker and in Apache Flink, on the same topics. The results must agree.
//! `README.md` says how it measures.

mod flink;

use streamgauge_benches::flink::{Flink, MEASURABLE_SECONDS_MIN};
use streamgauge_benches::nexmark::{events, jobs, rows};
use streamgauge_benches::server::{Peer, Server};

const QUERIES: &str =
    "q1,q2,q3-bounded,q5-chained,q7-chained,q8,q11,q17-bounded,q20-bounded,rising";
const EVENTS: usize = 1_000_000;
const PER_SECOND: usize = 10_000;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let queries = std::env::var("BENCH_PART").unwrap_or(QUERIES.to_owned());
    let count = std::env::var("BENCH_EVENTS").map_or(EVENTS, |text| {
        text.parse().expect("BENCH_EVENTS is a number")
    });
    let settings = ["log.retention.ms=-1".to_owned()];
    let server = Server::start_with(Peer::Streamgauge, &settings).expect("a broker");
    let wants_flink = std::env::var("BENCH_ONLY").as_deref() != Ok("streamgauge");
    let mut flink = wants_flink.then(Flink::start).flatten();
    events::write(&server, events::generate(PER_SECOND).take(count)).await;
    let millions = count as f64 / 1e6;
    let span_ms = (count * 1000 / PER_SECOND) as i64;

    println!("CPU seconds for a million events, measured with {count}\n");
    println!("| query | results | Streamgauge | Apache Flink | ratio |\n|---|---|---|---|---|");
    for query in queries.split(',') {
        assert_ne!(query, "q12", "q12 waits for the clock, and is not measured");
        let before = server.cpu_seconds();
        jobs::start(&server, query);
        let written = jobs::finish(&server, query).await;
        let ours = (server.cpu_seconds() - before) / millions;
        let found = rows::read(&server, query, written).await;
        jobs::delete(&server, query).await;
        let found = rows::of_events(query, &found);
        let results = found.len();
        let Some((flink, select)) = flink.as_mut().zip(flink::select(query)) else {
            println!("| {query} | {results} | {ours:.2} | - | - |");
            continue;
        };
        let mut run = async |name: &str, until_ms| {
            let topic = format!("{}_{name}", query.replace('-', "_"));
            events::create_topic(&server, &topic).await;
            flink::declare_tables(flink, &server, until_ms);
            flink.run(&server, &select, &topic)
        };
        run("warm_up", events::START_MS + span_ms / 4).await;
        let whole = run("flink", events::END_MS).await;
        let start = run("start", events::START_MS + 1).await;
        let theirs = (whole - start) / millions;
        let wanted = rows::read(&server, &format!("{}_flink", query.replace('-', "_")), 0).await;
        if let Err(difference) = rows::compare(found.into_iter(), wanted.iter().map(rows::value)) {
            panic!("{query} differs from Flink: {difference}");
        }
        if whole - start < MEASURABLE_SECONDS_MIN {
            println!("| {query} | {results} | {ours:.2} | too little to measure | - |");
            continue;
        }
        println!(
            "| {query} | {results} | {ours:.2} | {theirs:.2} | {:.2} |",
            ours / theirs
        );
    }
}
