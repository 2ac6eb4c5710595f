//! Rules, charts and PromQL on jobs that end with OVER or a join, through a restart.

use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_tests::broker::only_streamgauge;
use streamgauge_tests::http::send;
use streamgauge_tests::process::poll;

use crate::table_readers::Store;

const TIME_MAX: Duration = Duration::from_secs(120);
const MINUTE_MS: i64 = 60_000;

/// The long `idle_timeout` lets only records close the windows.
const JOBS: &str = "\
topic: minutes
from: { topic: moves }
time: { field: t, max_out_of_orderness: 0s, idle_timeout: 1h }
group_by: [item]
window: { tumbling: 1m }
aggregate: { n: sum(n) }
---
topic: recent
partitions: 2
sql: |
  SELECT item, n, SUM(n) OVER (PARTITION BY item ORDER BY window_time
                               RANGE INTERVAL '2' MINUTE PRECEDING) AS last_3m
  FROM minutes
---
topic: versus
partitions: 3
time: { field: t, max_out_of_orderness: 0s, idle_timeout: 1h }
sql: |
  WITH m AS (SELECT item, window_time, SUM(n) AS n
             FROM TUMBLE(TABLE moves, DESCRIPTOR(t), INTERVAL '1' MINUTE)
             GROUP BY item, window_start, window_end, window_time)
  SELECT a.item, a.n, b.n AS before
  FROM m a JOIN m b ON a.item = b.item AND a.window_time = b.window_time + INTERVAL '3' MINUTE
---
topic: steps
time: { field: t, max_out_of_orderness: 0s, idle_timeout: 1h }
sql: SELECT item, t, n - LAG(n) OVER (PARTITION BY item ORDER BY t) AS step FROM moves
---
topic: plain
from: { topic: moves }
select: [item, n]
---
dashboard: series
charts: [{ topic: recent }, { topic: versus }, { topic: steps }]
---
";
const RULES: [&str; 3] = [
    "topic: recent-alerts\nfrom: { topic: recent }\nrules:\n\
     - { alert: Busy, expr: last_3m > 25, for: 2m }\n- { alert: Gone, expr: n = 0 }\n",
    "topic: versus-alerts\nfrom: { topic: versus }\nrules: [{ alert: Half, expr: n < before / 2 }]\n",
    "topic: steps-alerts\nfrom: { topic: steps }\nrules: [{ alert: Jump, expr: step > 10 }]\n",
];

/// Each minute has two records of an item at one time. `nut` has 40 in the minutes 4 and 5, and
/// otherwise 2. `bolt` has none in minute 7.
fn record(store: &Store, begin_ms: i64, minutes: std::ops::Range<i64>) {
    let mut lines = String::new();
    for minute in minutes {
        let nut = if (4..6).contains(&minute) { 20 } else { 1 };
        let items = [("nut", nut), ("nut", nut), ("bolt", 1), ("bolt", 1)];
        for (item, n) in items.into_iter().filter(|it| (it.0, minute) != ("bolt", 7)) {
            let t = begin_ms + minute * MINUTE_MS;
            lines += &format!("{}\n", json!({ "item": item, "n": n, "t": t }));
        }
    }
    store.succeed("produce moves", &lines);
}

/// Waits until an alert topic has these changes. Each has the minute in which its window ends.
fn expect_changes(store: &Store, topic: &str, begin_ms: i64, expected: &[&str]) {
    let mut found = Vec::new();
    poll(TIME_MAX, || {
        let output = store.run(
            &format!("consume {topic} --from-beginning --timeout 500ms"),
            "",
        );
        found = Vec::from_iter(output.stdout.lines().map(|line| {
            let change: Value = serde_json::from_str(line).unwrap();
            let texts = [
                &change["alert"],
                &change["labels"]["item"],
                &change["state"],
            ];
            let end: jiff::Timestamp = change["window_end"].as_str().unwrap().parse().unwrap();
            let minute = (end.as_millisecond() - 1 - begin_ms) / MINUTE_MS;
            format!(
                "{} {minute}",
                texts.map(|it| it.as_str().unwrap()).join(" ")
            )
        }));
        (found.len() >= expected.len()).then_some(())
    });
    found.sort();
    assert_eq!(found, expected, "{topic}");
}

fn ask(store: &Store, path: &str) -> (u16, Value) {
    let (status, answer) = send(store.0.http_address(), "GET", path, &[], b"");
    (
        status,
        serde_json::from_str(&answer.body).unwrap_or_default(),
    )
}

fn expect(store: &Store, path: &str, pointer: &str, expected: &Value) {
    let mut found = Value::Null;
    let is_found = poll(TIME_MAX, || {
        found = ask(store, path).1;
        (found.pointer(pointer) == Some(expected)).then_some(())
    });
    assert!(
        is_found.is_some(),
        "{path}{pointer} is not {expected}: {found}"
    );
}

#[test]
fn rules_charts_and_promql_read_the_rows_of_over_and_joins() {
    if only_streamgauge("derived topics") {
        return;
    }
    let mut store = Store::open("series", &(JOBS.to_owned() + &RULES.join("---\n")));
    let begin_ms = (jiff::Timestamp::now().as_millisecond() / MINUTE_MS - 20) * MINUTE_MS;
    record(&store, begin_ms, 0..7);
    let busy = ["Busy nut firing 5", "Busy nut pending 4"];
    expect_changes(&store, "recent-alerts", begin_ms, &busy);

    // The earlier rules are replayed over the jobs that led to their source.
    store.succeed("apply -f -", &RULES[0].replace("> 25", "> 26"));
    store.0.kill_and_restart();
    record(&store, begin_ms, 7..13);
    let later = [
        "Busy nut resolved 8",
        "Gone bolt firing 7",
        "Gone bolt resolved 8",
    ];
    expect_changes(
        &store,
        "recent-alerts",
        begin_ms,
        &[&busy[..], &later].concat(),
    );
    let half = ["Half nut firing 7", "Half nut resolved 9"];
    expect_changes(&store, "versus-alerts", begin_ms, &half);
    let jump = ["Jump nut firing 4", "Jump nut resolved 5"];
    expect_changes(&store, "steps-alerts", begin_ms, &jump);
    for rules in RULES {
        let tested = store.succeed("alert test -f - --last 1h --format json", rules);
        assert!(tested.replace(' ', "").contains("\"fired\":1"), "{tested}");
    }

    let to_ms = begin_ms + 10 * MINUTE_MS;
    let range = format!("from={begin_ms}&to={to_ms}&item=nut");
    let path = format!("/api/topics/recent/chart?column=last_3m&{range}");
    let values = json!([2, 4, 6, 6, 44, 82, 82, 44, 6, 6]);
    expect(&store, &path, "/groups/0/values", &values);
    let path = format!("/api/topics/versus/chart?column=before&{range}");
    let values = json!([null, null, null, 2, 2, 2, 2, 40, 40, 2]);
    expect(&store, &path, "/groups/0/values", &values);
    // Upserts are still listed by their record keys, and rows of one time beside each other.
    expect(
        &store,
        &format!("/api/topics/versus/results?to={to_ms}"),
        "/total",
        &json!(13),
    );
    let steps = ask(&store, &format!("/api/topics/steps/results?{range}")).1;
    assert_eq!(
        steps["results"].as_array().map(Vec::len),
        Some(20),
        "{steps}"
    );
    for (query, value) in [
        ("sum(recent_last_3m)", "10"),
        ("sum(versus_n/versus_before)", "2"),
        ("sum(count_over_time(steps_step%5B1h%5D))", "36"),
    ] {
        let path = format!("/api/v1/query?query={query}&time={}", to_ms / 1_000);
        expect(&store, &path, "/data/result/0/value/1", &json!(value));
    }
    let columns = [["n", "last_3m"], ["n", "before"], ["step", "t"]];
    for (at, columns) in columns.iter().enumerate() {
        let pointer = format!("/charts/{at}/derived/columns");
        expect(&store, "/api/dashboards/series", &pointer, &json!(columns));
    }
    expect(&store, "/api/derived", "/total", &json!(4));

    let (status, refusal) = ask(&store, "/api/topics/plain/chart");
    assert_eq!(status, 404);
    assert!(refusal.to_string().contains("PARTITION BY"), "{refusal}");
    let rules = (RULES[2].replace("steps", "plain")).replace("step > 10", "n > 10, for: 1m");
    let refusal = store.run("apply -f -", &rules);
    assert!(
        refusal.stderr.contains("is an event, which has no state"),
        "{}",
        refusal.stderr
    );

    store.succeed("job pause minutes", "");
    let is_blind = poll(TIME_MAX, || {
        let listed = store.run("alert list", "");
        let mut lines = listed.stdout.lines().chain(listed.stderr.lines());
        lines
            .any(|it| it.contains("Busy") && it.contains("minutes"))
            .then_some(())
    });
    assert!(is_blind.is_some(), "{}", store.run("alert list", "").stdout);
}
