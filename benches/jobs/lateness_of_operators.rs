//! The cost of revising for late records in operators with state by key, on ordered records: the
//! CPU and the bytes written against `allowed_lateness: 0s`, and the memory at ten times the
//! records.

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

const JOBS: [(&str, &str); 7] = [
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
    (
        "outer join",
        "from: { topic: clicks, as: a }\njoin: [{ topic: clicks, as: b, type: left, \
         on: a.id = b.id and b.step = 1, within: 30s }]\nwhere: a.step = 0\n\
         select: { id: a.id, v: b.v }",
    ),
    (
        "OVER",
        "SELECT id, sum(v) OVER (PARTITION BY visitor ORDER BY ts \
         RANGE INTERVAL '1' MINUTE PRECEDING) AS s FROM clicks",
    ),
    (
        "pattern",
        "from: { topic: clicks }\nselect: { id: a.id, v: b.v }\n\
         pattern: { by: [visitor], sequence: [a: v < 100, b: v >= 900], within: 10s }",
    ),
    (
        "lookup",
        "from: { topic: clicks, as: a }\njoin: [{ table: names, as: n, type: left, \
         on: a.visitor = n.key }]\nselect: { id: a.id, name: n.name }",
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
            let [strict, strict_bytes, _] = run(bench, query, "0s", bench.events).await;
            let [cpu, bytes, mib] = run(bench, query, "auto", bench.events).await;
            let [.., mib_at_a_tenth] = run(bench, query, "auto", bench.events / 10).await;
            bench.add(&format!("{name}, CPU s with 0s"), strict);
            bench.add(&format!("{name}, CPU against 0s"), cpu / strict);
            bench.add(&format!("{name}, bytes against 0s"), bytes / strict_bytes);
            bench.add(&format!("{name}, MiB"), mib);
            bench.add(&format!("{name}, MiB at a tenth"), mib_at_a_tenth);
        }
    }
}

/// Returns the CPU seconds and the written bytes of a job on a new broker, and the broker's memory
/// afterwards.
async fn run(bench: &Bench, query: &str, lateness: &str, events: usize) -> [f64; 3] {
    let server = bench.server();
    let address = server.address();
    create(address, INPUT.topic, 1, &[]).await;
    create(address, "names", 1, &[]).await;
    let span_ms = (INPUT.size.time_ms(events) - START_MS) as usize;
    topics::fill(&[address], &INPUT, span_ms);
    settle();
    let job = topics::declaration((query, topics::BOUND), "out");
    let job = format!("{job}allowed_lateness: {lateness}\n");
    let (cpu, bytes) = (server.cpu_seconds(), written_bytes(server.process_id()));
    topics::declare(address, &job, "out", Some(1)).await;
    merges_at(address, "out", CLOSING_MS - 1_001).await;
    let bytes = written_bytes(server.process_id()) - bytes;
    [server.cpu_seconds() - cpu, bytes, server.anonymous_mib()]
}

fn written_bytes(process_id: u32) -> f64 {
    let counts = std::fs::read_to_string(format!("/proc/{process_id}/io")).expect("its counts");
    let count = counts.lines().find_map(|it| it.strip_prefix("wchar: "));
    count.and_then(|it| it.parse().ok()).expect("a number")
}
