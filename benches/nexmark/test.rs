//! All of Nexmark's queries in one broker, against results that `model.rs` computes.

mod model;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use streamgauge_benches::nexmark::{events, jobs, rows};
use streamgauge_benches::server::{Peer, Server};

use model::Model;

const EVENTS: usize = 6_000;
/// The events span 30 seconds, and no two have the same time.
const PER_SECOND: usize = 200;
const OTHERS: [&str; 6] = [
    "q3-bounded",
    "q5-chained",
    "q7-chained",
    "q17-bounded",
    "q20-bounded",
    "rising",
];

#[tokio::test]
async fn every_query_gives_the_results_of_a_plain_computation() {
    let settings = ["log.retention.ms=-1", "num.partitions=2"].map(String::from);
    let server = Server::start_with(Peer::Streamgauge, &settings).expect("a broker");
    let stream = || events::generate(PER_SECOND).take(EVENTS);
    events::write(&server, stream()).await;
    jobs::dry_run_all(&server);
    let numbered = (0..=22).map(|number| format!("q{number}"));
    let queries = test_scale::sample(6, numbered.chain(OTHERS.map(String::from)));
    queries.iter().for_each(|query| jobs::start(&server, query));
    let model = Model::new(stream());
    let mut failures = Vec::new();
    for query in queries {
        let found = match query.as_str() {
            "q12" => bids_by_bidder(&server, model.bids.len()).await,
            _ => results(&server, &query).await,
        };
        if let Err(difference) = rows::compare(found.into_iter(), model.results(&query).into_iter())
        {
            failures.push(format!("{query}: {difference}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

async fn results(server: &Server, query: &str) -> Vec<Value> {
    let count = jobs::finish(server, query).await;
    rows::of_events(query, &rows::read(server, query, count).await)
}

/// The windows of q12 depend on the clock, but their sums do not.
async fn bids_by_bidder(server: &Server, bids: usize) -> Vec<Value> {
    let (mut counts, mut seen) = (BTreeMap::new(), 0);
    while counts.values().sum::<u64>() < bids as u64 {
        let records = rows::read(server, "q12", seen + 1).await;
        seen = records.len() as i64;
        counts.clear();
        for row in records.iter().map(rows::value) {
            // The closing record has no bidder.
            if let Some(bidder) = row["bidder"].as_u64() {
                *counts.entry(bidder).or_default() += row["bid_count"].as_u64().expect("a count");
            }
        }
    }
    counts
        .iter()
        .map(|(bidder, count)| json!({ "bidder": bidder, "bid_count": count }))
        .collect()
}
