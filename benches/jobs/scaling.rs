//! How joins and patterns scale: over three brokers, and with their state.

use streamgauge_benches::cluster::Cluster;
use streamgauge_benches::nexmark::jobs::each;
use streamgauge_benches::server::{Column, Peer, settle};

use crate::backlog::{leaders_of, merges_at};
use crate::engines::{check, in_engine, write_file};
use crate::events::CLOSING_MS;
use crate::jobs::create;
use crate::loads::{Input, Load, Size, named};
use crate::{Bench, topics};

const PARTITIONS: i32 = 3;

/// Each broker leads one partition of each source, and has a replica of the others.
pub async fn three_brokers(bench: &mut Bench, load: &Load) {
    let server = bench.server();
    let cluster = Cluster::start(Peer::Streamgauge).expect("three brokers");
    for input in load.inputs {
        cluster.create(input.topic, PARTITIONS, 3, Column::Streamgauge);
        topics::fill(&leaders_of(&cluster, input.topic), input, bench.events);
        write_file(&server, input, bench.events);
    }
    let (_, wanted) = in_engine(&server, load, "DuckDB");
    let count = wanted.lines().count() as i64;
    settle();
    for round in 0..bench.repeats {
        let (topic, before) = (
            format!("{}_{round}", load.name),
            cluster.cpu_seconds_of_each(),
        );
        topics::run(cluster.address(1), load.query, &topic, count).await;
        // Over several partitions, a deduplication by time also writes rows that it then replaces.
        if load.name == "deduplication" {
            merges_at(cluster.address(1), &topic, CLOSING_MS - 1_001).await;
        }
        let after = cluster.cpu_seconds_of_each().into_iter();
        let mut costs = Vec::from_iter(after.zip(before).map(|(after, before)| after - before));
        if round == 0 {
            check(cluster.address(1), load, &topic, "DuckDB", &wanted).await;
        }
        topics::delete(cluster.address(1), &topic).await;
        costs.sort_by(|left, right| right.total_cmp(left));
        for (rank, cost) in ["busiest", "second", "third"].iter().zip(&costs) {
            bench.add(&format!("the {rank} of three, CPU s"), *cost);
        }
        bench.add("share of the busiest", costs[0] / costs.iter().sum::<f64>());
    }
}

/// Keeps a thirtieth and a third of the events, as rows of a table and as records of a join.
pub async fn state(bench: &mut Bench) {
    let (lookup, interval) = (named("lookup"), named("interval"));
    let waiting = interval.query.replace("'30' SECOND", "'30' DAY");
    for (what, load, sql) in [
        ("row", lookup, lookup.query),
        ("record", interval, &*waiting),
    ] {
        for _ in 0..bench.repeats {
            let mut sizes = Vec::new();
            for count in [bench.events / 30, bench.events / 3] {
                let [seconds, counted, grown] = keep(bench, load, sql, count).await;
                sizes.push((seconds, counted, grown, count as f64));
            }
            let [few, many] = [sizes[0], sizes[1]];
            bench.add(&format!("bytes of state per {what}"), many.1 / many.3);
            bench.add(
                &format!("growth of the process, bytes per {what}"),
                many.2 / many.3,
            );
            bench.add(&format!("ten times the {what}s, CPU"), many.0 / few.0);
            bench.add(&format!("ten times the {what}s, state"), many.1 / few.1);
            bench.add(&format!("ten times the {what}s, growth"), many.2 / few.2);
        }
    }
}

/// The CPU seconds, the size of the state and the growth of the process, when `count` rows or
/// records of the load's larger stream are kept, and the other input has next to none.
async fn keep(bench: &Bench, load: &Load, sql: &str, count: usize) -> [f64; 3] {
    let server = bench.server();
    let has_table = load
        .inputs
        .iter()
        .any(|it| matches!(it.size, Size::Table(_)));
    for input in load.inputs {
        let (size, events) = match input.size {
            Size::Table(_) => (Size::Table(count), 0),
            Size::Every(1) if !has_table => (input.size, count),
            size => (size, 0),
        };
        create(server.address(), input.topic, 1, &[]).await;
        topics::fill(&[server.address()], &Input { size, ..*input }, events);
    }
    settle();
    let (seconds, mib) = (server.cpu_seconds(), server.anonymous_mib());
    topics::start(server.address(), (sql, topics::BOUND), load.name, 1).await;
    let merges = merges_at(server.address(), load.name, CLOSING_MS - 1_001).await;
    [
        server.cpu_seconds() - seconds,
        each(&merges, "state_bytes").flatten().sum::<i64>() as f64,
        (server.anonymous_mib() - mib) * f64::from(1 << 20),
    ]
}
