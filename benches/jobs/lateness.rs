//! The cost of `allowed_lateness: auto`: against `0s` on ordered records, and of a late file.

use streamgauge_benches::nexmark::jobs::each;
use streamgauge_benches::server::{Server, settle};

use crate::backlog::merges_at;
use crate::events::{CLOSING_MS, START_MS, mix};
use crate::jobs::{POLL_INTERVAL, create};
use crate::loads::{Input, Size};
use crate::{Bench, topics};

/// Each is a stream, with the number of records in a pane of a minute.
const INPUTS: [(Input, usize); 3] = [
    (input("dense", 1, record::<600>), 100),
    (input("sparse", 60, record::<1_000>), 1),
    (input("wide", 1, record::<1_000_000>), 1),
];

const fn input(topic: &'static str, every_ms: usize, value: fn(usize, i64) -> Vec<u8>) -> Input {
    Input {
        topic,
        columns: "",
        size: Size::Every(every_ms),
        value,
    }
}

fn record<const GROUPS: usize>(number: usize, time_ms: i64) -> Vec<u8> {
    let (host, value) = (number % GROUPS, mix(number) % 1_000);
    format!(r#"{{"host":"host-{host}","v":{value},"ts":{time_ms}}}"#).into_bytes()
}

pub async fn of_auto(bench: &mut Bench) {
    for _ in 0..bench.repeats {
        for (input, records_per_pane) in &INPUTS {
            let (server, name) = (bench.server(), input.topic);
            let address = server.address();
            // A stream has one record in each so many milliseconds.
            let span_ms = (input.size.time_ms(bench.events) - START_MS) as usize;
            create(address, name, 1, &[]).await;
            let before = server.cpu_seconds();
            topics::fill(&[address], input, span_ms);
            let filling = server.cpu_seconds() - before;
            settle();
            let strict = run(&server, name, "0s").await;
            topics::delete(address, "with_0s").await;
            let auto = run(&server, name, "auto").await;
            bench.add(&format!("{name}, CPU s with 0s"), strict);
            bench.add(&format!("{name}, auto against 0s"), auto / strict);
            let merge = &merges_at(address, "with_auto", 0).await["0"];
            assert!(
                merge["progress"]["floor_ms"].is_null(),
                "the floor has risen"
            );
            let panes = (bench.events / records_per_pane) as f64;
            for (place, field) in [("on disk", "disk_bytes"), ("in memory", "memory_bytes")] {
                let bytes = merge["storage"][field].as_f64().expect("state in runs");
                bench.add(&format!("{name}, bytes {place} per pane"), bytes / panes);
            }

            let before = server.cpu_seconds();
            topics::fill(&[address], input, span_ms);
            let end = 2 * (bench.events as u64 + 1);
            loop {
                let merges = merges_at(address, "with_auto", 0).await;
                assert_eq!(each(&merges, "late").flatten().sum::<i64>(), 0);
                if merges["0"]["progress"]["source_position"] == end && merges["0"]["lag"] == 0 {
                    break;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let late = server.cpu_seconds() - before - filling;
            bench.add(
                &format!("{name}, a late file against a timely one"),
                late / auto,
            );
        }
    }
}

/// Returns the CPU seconds until all windows are closed.
async fn run(server: &Server, source: &str, lateness: &str) -> f64 {
    let sql = format!(
        "SELECT host, count(*) AS n, sum(v) AS s, max(v) AS hi FROM `{source}` \
         GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE), host"
    );
    let (topic, before) = (format!("with_{lateness}"), server.cpu_seconds());
    let job = topics::declaration((&sql, topics::BOUND), &topic);
    topics::declare(
        server.address(),
        &format!("{job}allowed_lateness: {lateness}\n"),
        &topic,
        Some(1),
    )
    .await;
    merges_at(server.address(), &topic, CLOSING_MS - 1_001).await;
    server.cpu_seconds() - before
}
