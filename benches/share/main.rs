//! Measures share groups (KIP-932) in Streamgauge and in Apache Kafka 4.4, on one broker and on
//! three. `Load.java` has the clients. See `benches/README.md` for the parts and the variables.

mod brokers;
mod clients;

use std::env;

use brokers::Brokers;
use clients::Clients;
use streamgauge_benches::server::{Column, Peer};
use streamgauge_benches::table::Table;

const PARTS: [&str; 4] = ["backlog", "latency", "slow", "kill"];
const RECORDS_MAX: usize = 1_000_000;

/// One load of `Load.java`, and the start of the names of its rows.
struct Case {
    title: String,
    load: &'static str,
    arguments: String,
    warm_ups: usize,
}

fn main() {
    let Some(mut clients) = Clients::start() else {
        return;
    };
    let only = env::var("BENCH_ONLY").ok();
    let mut table = Table::default();
    for count in numbers("BENCH_BROKERS", "1,3") {
        let mut systems: Vec<Brokers> = [Peer::Streamgauge, Peer::Kafka]
            .into_iter()
            .filter(|peer| only.as_ref().is_none_or(|only| only == peer.name()))
            .map(|peer| Brokers::start(peer, count))
            .collect();
        let cases = cases(count);
        if cases.iter().any(|case| case.load == "backlog") {
            for brokers in &mut systems {
                clients.run(brokers, &format!("fill {RECORDS_MAX}"));
            }
        }
        for case in &cases {
            for round in 0..case.warm_ups + number("BENCH_REPEATS", 3) {
                let mut warm_up = Table::default();
                let into = match round < case.warm_ups {
                    true => &mut warm_up,
                    false => &mut table,
                };
                for brokers in &mut systems {
                    measure(&mut clients, brokers, case, into);
                }
            }
        }
    }
    println!("{}", table.markdown());
    table.record();
}

/// The selected cases. Kills come last, because a restarted JVM is cold.
fn cases(brokers: usize) -> Vec<Case> {
    let parts = env::var("BENCH_PART").unwrap_or_else(|_| PARTS.join(","));
    let parts = Vec::from_iter(parts.split(','));
    let are_known = parts.iter().all(|part| PARTS.contains(part));
    assert!(are_known, "BENCH_PART takes some of {PARTS:?}");
    let (warm_ups, seconds) = (number("BENCH_WARM_UPS", 2), number("BENCH_SECONDS", 10));
    let size = if brokers == 1 { "broker" } else { "brokers" };
    let mut cases = Vec::new();
    let mut add = |title: &str, load: &'static str, arguments: String, warm_ups: usize| {
        cases.push(Case {
            title: format!("{brokers} {size}, {title}"),
            load,
            arguments,
            warm_ups,
        });
    };
    if parts.contains(&"backlog") {
        let mut polls = numbers("BENCH_POLL", "500,10");
        // Small polls have the most requests, so they warm up the JVM for the others.
        polls.sort_unstable();
        for poll in polls {
            let records = RECORDS_MAX.min(poll * number("BENCH_POLLS", 20_000));
            for members in numbers("BENCH_MEMBERS", "1,8,64") {
                let title = format!("{poll} a poll, group of {members}");
                let arguments = format!("{members} {poll} {records}");
                add(&title, "backlog", arguments, warm_ups);
            }
        }
    }
    if parts.contains(&"latency") {
        let rate = number("BENCH_RATE", 1_000);
        let title = format!("{rate} records/s");
        add(&title, "latency", format!("{rate} {seconds}"), warm_ups);
    }
    if parts.contains(&"slow") {
        add("200 slow members", "slow", seconds.to_string(), 0);
    }
    if parts.contains(&"kill") {
        add("kill -9 of the leader", "kill-leader", String::new(), 0);
        if brokers > 1 {
            let title = "kill -9 of the share coordinator";
            add(title, "kill-coordinator", String::new(), 0);
        }
    }
    cases
}

fn measure(clients: &mut Clients, brokers: &mut Brokers, case: &Case, table: &mut Table) {
    for &column in brokers.peer().columns() {
        let load = match (column, case.load) {
            (Column::KafkaSynced, "latency") => "latency-synced",
            (Column::KafkaSynced, _) => continue,
            (_, load) => load,
        };
        for (name, figure) in clients.run(brokers, &format!("{load} {}", case.arguments)) {
            let row = format!("{}: {name}", case.title);
            eprintln!("{}, {row}: {figure:.2}", column.name());
            if column == Column::Streamgauge && name == "accepted records that came again" {
                assert_eq!(figure, 0.0, "{row}");
            }
            table.add(&row, column, figure);
        }
    }
}

fn number(variable: &str, default: usize) -> usize {
    env::var(variable).map_or(default, |text| text.parse().expect(variable))
}

fn numbers(variable: &str, default: &str) -> Vec<usize> {
    let list = env::var(variable).unwrap_or_else(|_| default.to_owned());
    let numbers = list.split(',').map(|text| text.parse().expect(variable));
    numbers.collect()
}
