//! Late records revise the single rows of OVER, patterns, outer joins and lookups, and all that
//! reads those rows follows.

use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_tests::broker::{Broker, only_streamgauge, streamgauge};
use streamgauge_tests::http::get_json;
use streamgauge_tests::process::{poll, run_with_input};

const TIME_MAX: Duration = Duration::from_secs(60);

const JOBS: &str = "\
topic: sums
partitions: 2
time: { field: t, max_out_of_orderness: 0s, idle_timeout: 100ms }
sql: SELECT k, t, v, sum(v) OVER (PARTITION BY k ORDER BY t) AS s FROM events
---
topic: peaks
from: { topic: sums }
time: { field: t, idle_timeout: 100ms }
window: { tumbling: 1d }
aggregate: { rows: count(*), peak: max(s) }
---
topic: large
from: { topic: sums }
time: record
where: s > 15
select: [k, s]
---
topic: high
from: { topic: sums }
rules: [{ alert: High, expr: s > 100 }]
---
topic: unpaid
from: { topic: events, as: e }
time: { field: t, idle_timeout: 100ms }
join: [{ topic: payments, as: p, on: e.v = p.v, type: left, within: { before: 0s, after: 1m } }]
where: p.v IS NULL
select: { v: e.v }
---
topic: named
from: { topic: events, as: e }
time: { field: t, idle_timeout: 100ms }
join: [{ table: names, as: n, on: e.k = n.k }]
select: { v: e.v, name: n.name }
---
topic: seen
from: { topic: named }
rules: [{ alert: Seen, expr: v > 0 }]
---
topic: rises
from: { topic: events }
time: { field: t, max_out_of_orderness: 0s, idle_timeout: 100ms }
pattern: { by: [k], sequence: [a: v = 1, b: v > 1], within: 1m }
select: { k: k, v: b.v }
---
topic: risen
from: { topic: rises }
rules: [{ alert: Risen, expr: v > 0 }]
";

fn on(broker: &Broker, args: &[&str], input: &str) -> String {
    let mut command = streamgauge();
    command.args(args).args(["-b", &broker.bootstrap()]);
    run_with_input(command, input.as_bytes(), TIME_MAX).expect_success(args[0])
}

fn send(broker: &Broker, topic: &str, records: &[(&str, &str, i64)]) {
    let lines = records.iter().map(|(time, k, v)| {
        let value = json!({ "t": format!("2026-03-02T{time}Z"), "k": k, "v": v, "name": v });
        format!("{k}|{value}\n")
    });
    let args = ["produce", topic, "--key-separator", "|"];
    on(broker, &args, &String::from_iter(lines));
}

/// Waits until the only column of a query has these numbers.
#[track_caller]
fn expect(broker: &Broker, sql: &str, expected: &[i64]) {
    let mut numbers = Vec::new();
    let found = poll(TIME_MAX, || {
        let rows = on(broker, &["sql", &format!("{sql} ORDER BY 1")], "");
        let rows = rows.lines().map(|it| serde_json::from_str(it).unwrap());
        let number = |row: Value| row.as_object()?.values().next()?.as_i64();
        numbers = Vec::from_iter(rows.filter_map(number));
        (numbers == expected).then_some(())
    });
    assert!(found.is_some(), "{sql}: {numbers:?}, not {expected:?}");
}

#[test]
fn queries_charts_rules_and_jobs_follow_revised_rows() {
    if only_streamgauge("derived topics") {
        return;
    }
    let mut broker = Broker::start("late-rows");
    for topic in ["events", "payments", "names"] {
        on(&broker, &["topic", "create", topic], "");
    }
    on(&broker, &["apply", "-f", "-"], JOBS);
    send(&broker, "names", &[("09:00:00", "a", 7)]);
    send(&broker, "payments", &[("12:00:00", "x", 0)]);
    let first = [
        ("10:00:00", "a", 1),
        ("10:00:20", "a", 10),
        ("11:00:00", "a", 20),
    ];
    send(&broker, "events", &first);
    expect(&broker, "SELECT s FROM sums", &[1, 11, 31]);
    expect(&broker, "SELECT v FROM unpaid", &[1, 10, 20]);
    expect(&broker, "SELECT v FROM rises", &[10]);
    expect(&broker, "SELECT count(*) FROM seen", &[3]);
    expect(&broker, "SELECT count(*) FROM risen", &[1]);

    broker.kill();
    broker.restart();
    let late = [
        ("10:00:10", "a", 5),
        ("08:00:00", "b", 1),
        ("08:00:01", "b", 200),
    ];
    send(&broker, "events", &late);
    send(&broker, "payments", &[("10:00:30", "x", 10)]);
    send(
        &broker,
        "names",
        &[("10:30:00", "a", 8), ("07:00:00", "b", 9)],
    );
    expect(&broker, "SELECT s FROM sums", &[1, 1, 6, 16, 36, 201]);
    expect(&broker, "SELECT s FROM large", &[16, 36, 201]);
    expect(&broker, "SELECT rows * 1000 + peak FROM peaks", &[6_201]);
    expect(&broker, "SELECT v FROM unpaid", &[1, 1, 5, 20, 200]);
    expect(&broker, "SELECT name FROM named", &[7, 7, 7, 8, 9, 9]);
    expect(&broker, "SELECT v FROM rises", &[5, 200]);
    // The row that has got another name is no second event. The earlier match is another one.
    expect(&broker, "SELECT count(*) FROM seen", &[6]);
    expect(&broker, "SELECT count(*) FROM risen", &[3]);
    expect(
        &broker,
        "SELECT count(*) FROM high WHERE state = 'firing' AND no_data IS NULL",
        &[1],
    );

    let path = "/api/topics/sums/results?from=2026-03-02T00:00:00Z&to=2026-03-03T00:00:00Z";
    let listed = get_json(broker.http_address(), path);
    let listed = listed["results"].as_array().unwrap().iter();
    let mut sums = Vec::from_iter(listed.map(|it| it["s"].as_i64().unwrap()));
    sums.sort_unstable();
    assert_eq!(sums, [1, 1, 6, 16, 36, 201]);
    for topic in ["sums", "unpaid", "named", "rises", "peaks"] {
        let path = format!("/api/topics/{topic}/incomplete");
        assert_eq!(get_json(broker.http_address(), &path), json!([]), "{topic}");
    }
}
