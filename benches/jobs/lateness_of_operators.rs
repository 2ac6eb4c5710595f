//! The cost of `allowed_lateness: auto` for operators with state by key, on ordered records: the CPU
//! against `0s`, and the memory at ten times the records.

use streamgauge_benches::server::settle;

use crate::backlog::merges_at;
use crate::events::{CLOSING_MS, START_MS, mix};
use crate::jobs::create;
use crate::loads::{Input, Size};
use crate::{Bench, topics};

const INPUT: Input = Input {
    topic: "clicks",
    columns: "",
    size: Size::Every(1),
    value: click,
};

const JOBS: [(&str, &str); 3] = [
    (
        "sessions",
        "from: { topic: clicks }\ngroup_by: [visitor]\nwindow: { session: 10s }\n\
         aggregate: { n: count(*), s: sum(v) }",
    ),
    (
        "deduplication",
        "from: { topic: clicks }\ndistinct: { by: [id], within: 1m }\nselect: { id: id, v: v }",
    ),
    (
        "interval join",
        "from: { topic: clicks, as: a }\njoin: [{ topic: clicks, as: b, on: a.id = b.id, within: 30s }]\n\
         where: a.step = 0 and b.step = 1\nselect: { id: a.id, v: b.v }",
    ),
];

/// Each id has two records, and each visitor ten within ten seconds.
fn click(number: usize, time_ms: i64) -> Vec<u8> {
    let (id, step, value) = (number / 2, number % 2, mix(number) % 1_000);
    let visitor = number / 10_000 * 1_000 + number % 1_000;
    format!(r#"{{"id":{id},"step":{step},"visitor":{visitor},"v":{value},"ts":{time_ms}}}"#)
        .into_bytes()
}

pub async fn of_auto(bench: &mut Bench) {
    for _ in 0..bench.repeats {
        for (name, query) in JOBS {
            let (strict, _) = run(bench, query, "0s", bench.events).await;
            let (auto, mib) = run(bench, query, "auto", bench.events).await;
            let (_, mib_at_a_tenth) = run(bench, query, "auto", bench.events / 10).await;
            bench.add(&format!("{name}, CPU s with 0s"), strict);
            bench.add(&format!("{name}, auto against 0s"), auto / strict);
            bench.add(&format!("{name}, MiB with auto"), mib);
            bench.add(&format!("{name}, the same at a tenth"), mib_at_a_tenth);
        }
    }
}

/// Returns the CPU seconds of a job on a new broker, and the broker's memory afterwards.
async fn run(bench: &Bench, query: &str, lateness: &str, events: usize) -> (f64, f64) {
    let server = bench.server();
    let address = server.address();
    create(address, INPUT.topic, 1, &[]).await;
    let span_ms = (INPUT.size.time_ms(events) - START_MS) as usize;
    topics::fill(&[address], &INPUT, span_ms);
    settle();
    let job = topics::declaration((query, topics::BOUND), "out");
    let (job, before) = (
        format!("{job}allowed_lateness: {lateness}\n"),
        server.cpu_seconds(),
    );
    topics::declare(address, &job, "out", Some(1)).await;
    merges_at(address, "out", CLOSING_MS - 1_001).await;
    (server.cpu_seconds() - before, server.anonymous_mib())
}
