//! A new job's results are those of its query over all records, in whatever order they came.

use std::collections::BTreeMap;

use serde_json::json;
use streamgauge_batch::adhoc::{AdHoc, Settings};
use streamgauge_catalog::binding::{check_lateness, with_defaults};
use streamgauge_catalog::catalogue;
use streamgauge_catalog::check::{SourceTopic, compile};
use streamgauge_physical_plan::plan::Plan;

use super::random::{self, Random};
use super::runs::{self, Arrival, Checks, NOW_MS, Outcome};
use super::{Case, seeds};
use crate::trees::Sent;

/// Each makes the columns `id, k, v, t` of those of `«»`, so that any other can follow it.
const INNER: &str = "\
SELECT id, k, SUM(v) OVER (PARTITION BY k ORDER BY t) AS v, t FROM «»
SELECT id, k, SUM(v) OVER (PARTITION BY k ORDER BY t ROWS 2 PRECEDING) AS v, t FROM «»
SELECT id, k, COUNT(*) OVER (PARTITION BY k ORDER BY t RANGE INTERVAL '3' SECOND PRECEDING) AS v, t FROM «»
SELECT id, k, LAG(v, 2, 0) OVER (PARTITION BY k ORDER BY t) AS v, t FROM «»
SELECT * FROM (SELECT id, k, v, t FROM «» QUALIFY ROW_NUMBER() OVER (PARTITION BY k, MOD(v, 7) ORDER BY t) = 1) WHERE id >= 0
SELECT id, k, v, t FROM «» MATCH_RECOGNIZE (PARTITION BY k ORDER BY t MEASURES x.id AS id, y.v AS v, MATCH_ROWTIME() AS t AFTER MATCH SKIP PAST LAST ROW PATTERN (x y) WITHIN INTERVAL '6' SECOND DEFINE y AS y.v >= x.v)
SELECT id, k, v, t FROM «» MATCH_RECOGNIZE (PARTITION BY k ORDER BY t MEASURES x.id AS id, COUNT(y.v) AS v, MATCH_ROWTIME() AS t AFTER MATCH SKIP PAST LAST ROW PATTERN (x y+) WITHIN INTERVAL '4' SECOND DEFINE y AS y.v > 2)
SELECT l.id, l.k, l.v, l.t FROM «» l LEFT JOIN b ON l.k = b.k AND b.t BETWEEN l.t AND l.t + INTERVAL '2' SECOND WHERE b.id IS NULL
SELECT l.id, l.k, l.v + COALESCE(r.v, 50) AS v, l.t FROM «» l LEFT JOIN r FOR SYSTEM_TIME AS OF l.t ON l.k = r.key
SELECT l.id, l.k, r.v, l.t FROM «» l JOIN r FOR SYSTEM_TIME AS OF l.t ON l.k = r.key AND r.v > 2
SELECT MIN(id) AS id, k, SUM(v) AS v, window_time AS t FROM TUMBLE(TABLE «», DESCRIPTOR(t), INTERVAL '2' SECOND) GROUP BY k, window_start, window_end, window_time
SELECT MAX(id) AS id, k, COUNT(*) AS v, window_time AS t FROM SESSION(TABLE «» PARTITION BY k, DESCRIPTOR(t), INTERVAL '1' SECOND) GROUP BY k, window_start, window_end, window_time";

/// These can only come last.
const OUTER: &str = "\
SELECT id, LEAD(v, 2) OVER (PARTITION BY k ORDER BY t) AS v FROM «»
SELECT id, RANK() OVER (ORDER BY t) AS place, MAX(v) OVER (ORDER BY t) AS v FROM «»
SELECT * FROM «» MATCH_RECOGNIZE (PARTITION BY k ORDER BY t MEASURES x.id AS one, y.id AS other AFTER MATCH SKIP TO NEXT ROW PATTERN (x z*? y) WITHIN INTERVAL '9' SECOND DEFINE x AS x.v < 5, y AS y.v >= 5)
SELECT l.id, b.id AS other FROM «» l JOIN b ON l.k = b.k AND b.t BETWEEN l.t - INTERVAL '1' SECOND AND l.t + INTERVAL '2' SECOND
SELECT l.id, b.id AS other FROM «» l RIGHT JOIN b ON l.k = b.k AND b.t BETWEEN l.t - INTERVAL '1' SECOND AND l.t + INTERVAL '2' SECOND
SELECT l.id, b.id AS other FROM «» l FULL JOIN b ON l.k = b.k AND b.t BETWEEN l.t AND l.t + INTERVAL '1' SECOND
SELECT l.id, r.key AS other FROM «» l LEFT JOIN r FOR SYSTEM_TIME AS OF l.t ON MOD(l.v, 10) = r.v
SELECT l.id, n.id AS other FROM «» l LEFT JOIN (SELECT * FROM b QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY t DESC) = 1) FOR SYSTEM_TIME AS OF l.t AS n ON l.k = n.k
SELECT k, window_time AS t, COUNT(*) AS n, MAX(v) AS v FROM HOP(TABLE «», DESCRIPTOR(t), INTERVAL '2' SECOND, INTERVAL '6' SECOND) GROUP BY k, window_start, window_end, window_time
SELECT k, window_time AS t, increase(v) AS v FROM SESSION(TABLE «» PARTITION BY k, DESCRIPTOR(t), INTERVAL '2' SECOND) GROUP BY k, window_start, window_end, window_time";

fn query(seed: u64, random: &mut Random) -> String {
    let inner = Vec::from_iter(INNER.lines());
    let all = Vec::from_iter(INNER.lines().chain(OUTER.lines()));
    let (mut input, mut views) = ("a".to_owned(), Vec::new());
    // The first seeds have each operator alone.
    for depth in 0..(seed as usize / all.len()).min(1 + random.below(2) as usize) {
        let layer = inner[random.below(inner.len() as i64) as usize];
        views.push(format!("s{depth} AS ({})", layer.replace("«»", &input)));
        input = format!("s{depth}");
    }
    let last = all[seed as usize % all.len()].replace("«»", &input);
    match views.is_empty() {
        true => last,
        false => format!("WITH {} {last}", views.join(", ")),
    }
}

/// In the order of their arrival. A sender may be punctual, lag, upload a backlog, send in any
/// order, or have a clock that is ahead of the broker's.
fn records(random: &mut Random, is_in_order: bool) -> Vec<Sent> {
    let mut records = Vec::new();
    for sender in 0..6 {
        let (kind, mut at_ms) = (random.below(6), 0);
        let (topic, own_key) = (["a", "a", "a", "a", "b", "r"][sender], random.below(2) == 0);
        for _ in 0..14 {
            // Versions of a table with one time would go by their arrival.
            at_ms += 100 * (random.below(25) + i64::from(topic == "r"));
            let delay_ms = match kind {
                0 => 7_000,
                1 => 30_000 - at_ms,
                2 => random.below(30_000),
                3 if random.below(6) == 0 => random.below(20_000),
                _ => 0,
            };
            let ahead_ms = if kind == 4 && at_ms > 9_000 {
                3_000_000
            } else {
                0
            };
            let t = NOW_MS - 60_000 + at_ms + ahead_ms;
            let k = if own_key {
                sender as i64 % 3
            } else {
                random.below(3)
            };
            let value =
                json!({ "id": records.len(), "k": k.to_string(), "v": random.below(10), "t": t });
            let sent = Sent {
                topic: topic.to_owned(),
                time_ms: t,
                key: Some(k.to_string().into_bytes()),
                value: Some(value.to_string().into_bytes()),
            };
            records.push((if is_in_order { t } else { at_ms + delay_ms }, sent));
        }
    }
    records.sort_by_key(|(arrival_ms, sent)| (*arrival_ms, sent.topic != "r"));
    records.into_iter().map(|(_, sent)| sent).collect()
}

fn new_job(sql: &str, fields: &str) -> Plan {
    let text = format!("topic: t\n{fields}\nsql: |\n  {sql}\n");
    let stored = with_defaults(text.as_str().into(), &|_| SourceTopic::Plain);
    compile("t", stored).unwrap_or_else(|error| panic!("{text}: {error}"))
}

/// A job adds the bounds of its windows to the selected columns.
fn lines(outcome: &Outcome) -> Vec<String> {
    let rows = outcome.rows.iter().map(|row| {
        let cells = row.cells.iter().filter(|it| !it.0.starts_with("window_"));
        format!("{:?}", BTreeMap::from_iter(cells.cloned()))
    });
    let mut rows = Vec::from_iter(rows);
    rows.sort();
    rows
}

#[test]
fn each_nesting_of_operators_equals_its_query_whatever_the_senders_do() {
    let mut rows = 0;
    for seed in seeds(12, 660) {
        let mut random = Random(seed);
        let sql = query(seed, &mut random);
        println!("SPELLINGS_SEED={seed}: {sql}");
        let case = Case {
            records: records(&mut random, false),
            partitions: 1 + random.below(2) as i32,
            ..random::case(0)
        };
        let query = AdHoc::parse(&sql).unwrap();
        let declared = query.declaration(&Settings::default());
        let of_query = Plan::compile(&declared.unwrap_or_else(|it| panic!("{sql}: {it:?}")));
        let expected = runs::ad_hoc(&query, of_query.unwrap(), &case).unwrap();
        let bound = [
            "",
            "time: { max_out_of_orderness: 0s }",
            "late: { topic: l }",
        ];
        let mut plan = new_job(&sql, bound[random.below(3) as usize]);
        // With a layout, the tasks are killed. Without one, a twin has its state on disk.
        if let Some(layout) = plan
            .layout_for(3, false, 2)
            .filter(|_| random.below(2) == 0)
        {
            plan = plan.with_layout(&layout).unwrap();
        }
        let arrival = [Arrival::Live, Arrival::Bursts][random.below(2) as usize];
        let found = runs::as_job(&plan, &case, arrival, Checks::State(seed));
        assert_eq!(found.rejected, [""; 0], "seed {seed}: {sql}");
        let [found, expected] = [&found, &expected].map(lines);
        let only = |one: &[String], other: &[String]| {
            Vec::from_iter(one.iter().filter(|it| !other.contains(it)).cloned())
        };
        let (extra, missing) = (only(&found, &expected), only(&expected, &found));
        assert!(
            found == expected,
            "seed {seed}: {sql}\nextra {extra:?}\nmissing {missing:?}"
        );
        rows += found.len();
    }
    assert!(rows > 0);
}

#[test]
fn input_in_order_is_never_revised() {
    for seed in seeds(4, 220) {
        let mut random = Random(seed);
        // Without a floor, sessions that touch are joined only if the watermark comes later.
        let sql = query(seed * 5, &mut random).replace("' SECOND) GROUP", ".05' SECOND) GROUP");
        let sql = sql.replace("'6.05'", "'6'");
        // A match that a later event closes has the time of its last one, so it revises what
        // follows.
        let sql = sql.replace(
            "(x y+)",
            if sql.starts_with("WITH") {
                "(x y)"
            } else {
                "(x y+)"
            },
        );
        let case = Case {
            records: records(&mut random, true),
            partitions: 1,
            ..random::case(0)
        };
        let [revising, plain] = ["", "allowed_lateness: 0s"].map(|lateness| {
            runs::as_job(&new_job(&sql, lateness), &case, Arrival::Live, Checks::None)
        });
        assert_eq!(lines(&revising), lines(&plain), "seed {seed}: {sql}");
        assert_eq!(revising.writes, plain.writes, "seed {seed}: {sql}");
    }
}

#[test]
fn the_default_changes_no_value_of_any_job_on_input_in_order() {
    let (of_files, _) = super::queries(6);
    let of_files = of_files.into_iter().map(|it| (it.declaration, it.records));
    let random = seeds(6, 400).map(random::case);
    for (text, mut records) in of_files.chain(random.map(|it| (it.declaration, it.records))) {
        let stored = with_defaults(text.as_str().into(), &|_| SourceTopic::Plain);
        let Some(plan) = catalogue::plan(&stored).filter(|_| stored.bindings.revises_rows) else {
            continue;
        };
        let plain = catalogue::plan(text.as_str()).unwrap();
        records.sort_by_key(|it| it.time_ms);
        let case = Case {
            records,
            partitions: 1,
            ..random::case(0)
        };
        let [found, expected] =
            [plan, plain].map(|it| runs::as_job(&it, &case, Arrival::Live, Checks::None));
        let cells = |outcome: &Outcome| {
            let mut rows = Vec::from_iter(outcome.rows.iter().map(|it| it.cells.clone()));
            rows.sort();
            rows
        };
        if !expected.has_out_of_order_events {
            assert_eq!(cells(&found), cells(&expected), "{text}");
        }
    }
}

/// Jobs that no ad hoc query expresses, since their keys or their fields decide the results.
const DECLARED: [&str; 15] = [
    "SELECT k, id, SUM(v) OVER (PARTITION BY k ORDER BY t) AS v FROM a",
    "SELECT CAST(MOD(id, 4) AS STRING), id, LAG(v) OVER (PARTITION BY k ORDER BY t) FROM a",
    "SELECT a.k, a.id, a.v FROM a LEFT JOIN b ON a.k = b.k \
     AND b.t BETWEEN a.t AND a.t + INTERVAL '1' SECOND WHERE b.id IS NULL",
    "join: [{ table: r, type: left, on: a.k = r.key }]\nselect: { id: a.id, v: r.v }\n\
     key: { odd: r.v % 2, id: id }",
    "join: [{ table: r, on: a.k = r.key }]\nkey: { odd: r.v % 2 }",
    "pattern: { by: [k], sequence: [x: v < 5, y: v >= 5], within: 5s }\nselect: { id: x.id }\n\
     key: { last: y.v }",
    "join: [{ topic: b, type: left, on: a.k = b.k, within: same window }]\n\
     window: { tumbling: 2s }\nselect: { id: a.id, other: b.id, start: window_start }",
    "join: [{ topic: b, type: full, on: a.k = b.k, within: same window }]\n\
     window: { hopping: 2s, every: 1s }\nkey: [window_end]",
    "group_by: [k]\nwindow: { hopping: 1001s, every: 1s }\naggregate: { v: sum(v) }\n\
     having: v % 50 = 0",
    "join: [{ topic: b, on: a.k = b.k, within: same window }]\nwindow: { tumbling: 2s }\n\
     group_by: [a.k]\naggregate: { n: count(*), v: sum(b.v) }",
    "join: [{ topic: b, on: a.k = b.k, within: same window }]\n\
     window: { hopping: 3s, every: 1s }\naggregate: { n: count(*), v: sum(b.v) }",
    "join: [{ topic: b, on: a.k = b.k, within: same window }]\n\
     window: { cumulative: 4s, every: 2s }\naggregate: { n: count(*), v: sum(b.v) }",
    "join: [{ topic: b, type: left, on: a.k = b.k, within: same window }]\n\
     window: { tumbling: 2s }\ngroup_by: [a.k]\naggregate: { n: count(*), v: max(b.v) }",
    "join: [{ topic: b, type: full, on: a.k = b.k, within: same window }]\n\
     window: { hopping: 3s, every: 1s }\naggregate: { n: count(*), v: sum(b.v) }",
    "join: [{ topic: b, type: right, on: a.k = b.k, within: same window }]\n\
     window: { cumulative: 4s, every: 2s }\nwhere: a.id IS NULL\naggregate: { n: count(*) }",
];

fn declared_job(query: &str, lateness: &str) -> Plan {
    let columns = "(k STRING, id BIGINT, v BIGINT, t TIMESTAMP(3), WATERMARK FOR t AS t)";
    let text = match query.starts_with("SELECT") {
        true => format!(
            "sql: |\n  CREATE TABLE a {columns}; CREATE TABLE b {columns}; CREATE TABLE t (k STRING, \
             id BIGINT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'upsert-kafka'); \
             INSERT INTO t {query}"
        ),
        false => format!("from: {{ topic: a }}\ntime: {{ field: t }}\n{query}"),
    };
    let text = format!("topic: t\n{lateness}\n{text}\n");
    let stored = with_defaults(text.as_str().into(), &|_| SourceTopic::Plain);
    assert_eq!(check_lateness(&stored, &|_| SourceTopic::Plain), Ok(()));
    compile("t", stored).unwrap_or_else(|error| panic!("{text}: {error}"))
}

#[test]
fn a_job_with_fields_or_a_key_has_the_rows_that_it_has_on_input_in_order() {
    for seed in seeds(15, 180) {
        let query = DECLARED[seed as usize % DECLARED.len()];
        let mut records = records(&mut Random(seed), false);
        // Between rows with equal times, a key's latest row would depend on their offsets.
        let mut times = std::collections::BTreeSet::new();
        records.retain(|it| times.insert(it.time_ms) && it.time_ms < NOW_MS);
        let mut case = Case {
            records,
            partitions: 1,
            ..random::case(0)
        };
        let mut plan = declared_job(query, "");
        assert!(plan.has_floor(), "{query}");
        if let Some(layout) = plan.layout_for(3, false, 2).filter(|_| seed % 2 == 0) {
            plan = plan.with_layout(&layout).unwrap();
        }
        let found = runs::as_job(&plan, &case, Arrival::Live, Checks::State(seed));
        case.records.sort_by_key(|it| it.time_ms);
        let plain = declared_job(query, "allowed_lateness: 0s");
        let expected = runs::as_job(&plain, &case, Arrival::Live, Checks::None);
        // The key without the row's id, and the columns. Under a PRIMARY KEY, the latest row.
        let [found, expected] = [found, expected].map(|outcome| {
            let rows = outcome.rows.into_iter().map(|row| {
                let key = row
                    .key
                    .split(",\"row_time")
                    .next()
                    .unwrap()
                    .trim_end_matches('}');
                let has_key = query.contains("key:") || query.starts_with("SELECT");
                (has_key.then(|| key.to_owned()), row.cells)
            });
            let mut rows = Vec::from_iter(rows);
            if query.starts_with("SELECT") {
                rows = Vec::from_iter(BTreeMap::from_iter(rows));
            }
            rows.sort();
            rows
        });
        assert_eq!(found, expected, "seed {seed}: {query}");
    }
}

#[test]
fn a_backlog_in_the_order_of_its_key_revises_nothing() {
    let sent = |k: &str, t: i64| Sent {
        topic: "a".to_owned(),
        time_ms: t,
        key: None,
        value: Some(
            json!({ "id": t, "k": k, "v": t % 7, "t": t })
                .to_string()
                .into_bytes(),
        ),
    };
    let live = (0..30).map(|at| sent("live", NOW_MS - 60_000 + at * 1_001));
    let backlog = (0..30).map(|at| sent("lorry", NOW_MS - 86_400_000 + at * 1_001));
    let case = Case {
        records: live.chain(backlog).collect(),
        partitions: 1,
        ..random::case(0)
    };
    for layer in INNER.lines().take(4).chain(INNER.lines().nth(5)) {
        let plan = new_job(&layer.replace("«»", "a"), "");
        let outcome = runs::as_job(&plan, &case, Arrival::Live, Checks::State(0));
        assert!(
            outcome.rows.iter().any(|it| it.cells[1].1 == "\"lorry\""),
            "{layer}"
        );
        assert_eq!(outcome.writes, outcome.rows.len(), "{layer}");
    }
}
