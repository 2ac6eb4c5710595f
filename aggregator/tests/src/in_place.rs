//! Changes in place: TTLs of every operator, and the columns of running totals.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, json};
use streamgauge_catalog::binding::with_retention;
use streamgauge_catalog::check::compile;
use streamgauge_catalog::in_place::{changed_job, effect};
use streamgauge_logical_plan::declaration::{StateFormat, StoredJob};
use streamgauge_protocol::batch::BatchBuilder;

use crate::flows::Rig;

const NOW_MS: i64 = 1_000_000;
const FROM: &str = "from: { topic: s }\ntime: { max_out_of_orderness: 0s }\n";
const TABLE: &str = "CREATE TABLE src (k INT, v INT, ts TIMESTAMP_LTZ(3) METADATA FROM \
                     'timestamp', WATERMARK FOR ts AS ts) WITH ('connector' = 'kafka', \
                     'topic' = 's', 'format' = 'json');";

/// A job and its stored text.
struct Running {
    rig: Rig,
    text: StoredJob,
}

impl Running {
    fn new(fields: &str, is_legacy: bool) -> Running {
        let text = format!("topic: t\n{fields}");
        let text = match is_legacy {
            true => StateFormat::LEGACY.apply_to(text),
            false => with_retention(text.into()),
        };
        let mut rig = Rig::of(compile("t", &text).unwrap());
        rig.now_ms = NOW_MS;
        Running { rig, text }
    }

    fn change(&mut self, fields: &str) {
        let changed = changed_job("t", &self.text, &format!("topic: t\n{fields}"), 1);
        self.text = changed.unwrap_or_else(|| panic!("{:?}\nis refused:\n{fields}", self.text));
        self.rig.change_in_place(compile("t", &self.text).unwrap());
    }

    /// Gives each input a record, whose key is `id`.
    fn send(&mut self, time_ms: i64, id: i64, value: Option<Value>) {
        let (key, value) = (id.to_string(), value.map(|it| it.to_string()));
        for input in 0..self.rig.plan.inputs().len() {
            let value = value.as_deref().map(str::as_bytes);
            let record = BatchBuilder::new().record(time_ms, Some(key.as_bytes()), value);
            self.rig.add(input, record);
        }
        self.rig.flush();
    }

    fn add(&mut self, time_ms: i64, k: i64, v: i64) {
        self.send(time_ms, k, Some(json!({ "k": k, "v": v })));
    }

    /// The rows of a table, or all records, in the order of their texts.
    fn rows(&self) -> Vec<Value> {
        let (mut rows, is_table) = (BTreeMap::new(), self.rig.plan.writes_upserts());
        for (number, result) in self.rig.outputs.results.iter().enumerate() {
            let key = (result.key.clone(), (!is_table).then_some(number));
            match &result.value {
                Some(value) => drop(rows.insert(key, serde_json::from_slice(value).unwrap())),
                None => assert!(rows.remove(&key).is_some(), "{key:?} has no row"),
            }
        }
        sorted(rows.into_values())
    }
}

fn sorted(rows: impl IntoIterator<Item = Value>) -> Vec<Value> {
    let mut rows = Vec::from_iter(rows);
    rows.iter_mut().for_each(Value::sort_all_objects);
    rows.sort_by_key(Value::to_string);
    rows
}

/// Each has its name, its call, and its value.
type Call = (&'static str, &'static str, fn(&[i64]) -> Value);
const CALLS: [Call; 5] = [
    ("n", "COUNT(*)", |all| json!(all.len())),
    ("c", "COUNT(v)", |all| json!(all.len())),
    ("s", "SUM(v)", |all| {
        json!(all.iter().copied().reduce(|sum, v| sum + v))
    }),
    ("hi", "MAX(v)", |all| json!(all.iter().max())),
    ("lo", "MIN(v) + 1", |all| {
        json!(all.iter().min().map(|v| v + 1))
    }),
];

/// A total with these calls and this TTL, in one of four forms.
fn total(form: usize, calls: &[usize], ttl_s: Option<i64>) -> String {
    let list = |each: fn(&Call) -> String| {
        Vec::from_iter(calls.iter().map(|at| each(&CALLS[*at]))).join(", ")
    };
    let fields = list(|(name, call, _)| format!("{name}: {call}"));
    let columns = list(|(name, call, _)| format!("{call} AS {name}"));
    let ttl = ttl_s.map_or(String::new(), |s| format!("forget_after: {s}s"));
    let set = ttl_s.map_or(String::new(), |s| {
        format!("SET 'table.exec.state.ttl' = '{s}s';")
    });
    let sink = "CREATE TABLE t (k INT, PRIMARY KEY (k) NOT ENFORCED) \
                WITH ('connector' = 'upsert-kafka')";
    let sink = sink.replace(
        "k INT,",
        &format!("k INT, {},", list(|it| format!("{} BIGINT", it.0))),
    );
    let select = format!("SELECT k, {columns} FROM src WHERE v > 0 GROUP BY k");
    match form {
        0 => format!("{FROM}where: v > 0\ngroup_by: [k]\naggregate: {{ {fields} }}\n{ttl}"),
        1 => format!("sql: SELECT k, {columns} FROM s WHERE v > 0 GROUP BY k\n{ttl}"),
        2 => format!("sql: {}", json!(format!("{TABLE} {set} {select}"))),
        _ => {
            let script = format!("{TABLE} {sink}; {set} INSERT INTO t {select}");
            format!("sql: {}", json!(script))
        }
    }
}

fn calls() -> impl Strategy<Value = Vec<usize>> {
    proptest::sample::subsequence(Vec::from_iter(0..CALLS.len()), 1..4).prop_shuffle()
}

/// Queries with the state of each operator. `TTL` stands for a duration, and its line may go.
const QUERIES: [&str; 8] = [
    "select: [k, v]\ndistinct:\n  by: [k]\n  within: TTL",
    "group_by: [v]\naggregate: { n: count(*) }\ndistinct: { by: [k] }\nforget_after: TTL",
    "select: [k, v]\ntop: { n: 1, by: v, per: [k] }\nforget_after: TTL",
    "select: [k, v]\ntop: { n: 2, by: v, per: [k] }\nforget_after: TTL",
    "group_by: [k]\naggregate: { n: sum(v) }\ntop: { n: 2, by: n }\nforget_after: TTL",
    "join: [{ topic: o, on: s.k = o.v, within: unbounded, type: left }]\n\
     select: [a: s.v, b: o.k]\nforget_after: TTL",
    "sql: SELECT k, SUM(v) OVER (PARTITION BY k ORDER BY _timestamp) AS n FROM s\n\
     forget_after: TTL",
    "sql: SELECT n, COUNT(*) AS c FROM (SELECT k, COUNT(*) AS n FROM s GROUP BY k) GROUP BY n\n\
     forget_after: TTL",
];

fn with_ttl(query: &str, ttl_s: Option<i64>) -> String {
    let from = if query.starts_with("sql") { "" } else { FROM };
    let lines = query.lines().filter_map(|line| match line.contains("TTL") {
        true => Some(line.replace("TTL", &format!("{}s", ttl_s?))),
        false => Some(line.to_owned()),
    });
    format!("{from}{}", Vec::from_iter(lines).join("\n"))
}

proptest! {
    #![proptest_config(test_scale::cases(48))]

    #[test]
    fn each_aggregate_of_a_total_has_the_records_since_it_was_added(
        form in 0..4_usize,
        is_legacy: bool,
        phases in vec((calls(), proptest::option::of(3..9_i64), vec((0..4_i64, 1..9_i64), 1..7)), 2..5),
    ) {
        // By key: the time of its last record, and the values that each call has had.
        let mut groups: BTreeMap<i64, (i64, [Vec<i64>; 5])> = BTreeMap::new();
        let (mut job, mut time_ms) = (None::<Running>, 0);
        for (calls, ttl_s, records) in phases {
            let fields = total(form, &calls, ttl_s);
            job.iter_mut().for_each(|job| job.change(&fields));
            let job = job.get_or_insert_with(|| Running::new(&fields, is_legacy));
            for record in [None].into_iter().chain(records.into_iter().map(Some)) {
                if let Some((k, v)) = record {
                    time_ms += 1_100;
                    job.add(time_ms, k, v);
                    let (latest, values) = groups.entry(k).or_default();
                    *latest = time_ms;
                    values.iter_mut().for_each(|values| values.push(v));
                }
                groups.retain(|_, (latest, _)| ttl_s.is_none_or(|s| *latest + s * 1_000 > time_ms));
                let rows = groups.iter_mut().map(|(k, (_, values))| {
                    let mut row = json!({ "k": k });
                    for (at, ((name, _, value), values)) in CALLS.iter().zip(values).enumerate() {
                        match calls.contains(&at) {
                            true => row[name] = value(values),
                            false => values.clear(),
                        }
                    }
                    row
                });
                prop_assert_eq!(job.rows(), sorted(rows), "{:?}", job.text);
            }
        }
    }

    #[test]
    fn a_ttl_that_changes_before_it_has_mattered_is_as_if_it_had_been_there(
        query in 0..QUERIES.len(),
        is_legacy: bool,
        ttls_s in vec(proptest::option::of(5..12_i64), 3),
        first in vec((0..4_i64, 0..4_i64), 1..6),
        second in vec((0..5_i64, 0..4_i64, 1..4_000_i64), 1..12),
    ) {
        let texts = Vec::from_iter(ttls_s.iter().map(|ttl_s| with_ttl(QUERIES[query], *ttl_s)));
        let mut jobs = [0, 2].map(|at| Running::new(&texts[at], is_legacy));
        // Without a TTL, a deduplication does not store when it has seen a key.
        let step_ms = if query < 2 && ttls_s[..2].contains(&None) { 0 } else { 700 };
        let mut time_ms = 1_000;
        for (k, v) in first {
            time_ms += step_ms;
            jobs.iter_mut().for_each(|job| job.add(time_ms, k, v));
        }
        texts[1..].iter().for_each(|text| jobs[0].change(text));
        for (k, v, step_ms) in second.into_iter().chain([(9, 9, 20_000)]) {
            time_ms += step_ms;
            jobs.iter_mut().for_each(|job| job.add(time_ms, k, v));
            let [changed, other] = jobs.each_ref().map(|it| (it.rows(), it.rig.merger.state_size().groups));
            prop_assert_eq!(changed, other, "{:?}", jobs[0].text);
        }
    }

    #[test]
    fn retention_deletes_no_row_that_is_valid(
        by in proptest::sample::select(vec!["v", "_timestamp"]),
        records in vec((0..2_i64, 1..9_000_i64), 1..30),
    ) {
        let query = format!("select: [k, v]\ntop: {{ n: 1, by: {by}, per: [k] }}\nforget_after: TTL");
        let mut job = Running::new(&with_ttl(&query, Some(10)), false);
        let (mut time_ms, mut written_ms) = (0, [i64::MIN; 2]);
        for (k, step_ms) in records {
            time_ms += step_ms;
            job.add(time_ms, k, 1);
            for result in job.rig.outputs.results.drain(..) {
                written_ms[k as usize] = result.timestamp.min(time_ms);
            }
            prop_assert!(written_ms[k as usize] > time_ms - 10_000);
        }
        prop_assert!(job.rig.plan.result_retention_ms() > Some(20_000));
    }
}

#[test]
fn a_longer_ttl_ignores_the_retractions_of_rows_that_have_expired() {
    let query = "from: { topic: s, changelog: upsert }\ngroup_by: [k]\naggregate: { n: sum(v) }\n";
    for longer in ["forget_after: 1h", ""] {
        let mut job = Running::new(&format!("{query}forget_after: 5s"), false);
        job.send(1_000, 1, Some(json!({ "k": 7, "v": 10 })));
        job.send(20_000, 2, Some(json!({ "k": 8, "v": 1 })));
        job.change(&format!("{query}{longer}"));
        job.send(21_000, 3, Some(json!({ "k": 7, "v": 3 })));
        job.send(22_000, 1, None);
        let expected = [json!({ "k": 7, "n": 3 }), json!({ "k": 8, "n": 1 })];
        assert_eq!(job.rows(), expected, "{longer}");
    }
}

#[test]
fn the_stored_rows_of_a_join_keep_their_fields_and_have_null_in_new_ones() {
    let declared = |aggregates: &str| {
        format!(
            "{FROM}join: [{{ topic: o, on: s.k = o.k, within: unbounded }}]\n\
             group_by: [s.k]\naggregate: {{ {aggregates} }}"
        )
    };
    let mut job = Running::new(&declared("hi: max(s.x), a: sum(s.v), b: sum(o.v)"), false);
    job.send(1_000, 1, Some(json!({ "k": 1, "v": 1, "w": 10, "x": 5 })));
    job.change(&declared(
        "c: sum(o.w), b: sum(o.v), d: count(s.w), a: sum(s.v)",
    ));
    job.send(2_000, 1, Some(json!({ "k": 1, "v": 2, "w": 100, "x": 5 })));
    // Of the four pairs, two have the new record on the left, and two on the right.
    let expected = json!({ "k": 1, "a": 6, "b": 6, "c": 200, "d": 2 });
    assert_eq!(job.rows(), [expected]);
}

#[test]
fn a_record_from_the_future_does_not_expire_a_total_that_gets_a_ttl() {
    let mut job = Running::new(&total(0, &[0], None), false);
    job.add(NOW_MS, 1, 1);
    job.add(1_000 * NOW_MS, 2, 1);
    job.change(&total(0, &[0], Some(60)));
    job.add(NOW_MS + 1, 1, 1);
    assert_eq!(job.rows()[0], json!({ "k": 1, "n": 2 }));
}

#[test]
fn the_keys_of_a_history_expire_by_its_time_field() {
    let total = "from: { topic: s }\ntime: { field: t, unit: ms, max_out_of_orderness: 0s }\n\
                 group_by: [k]\naggregate: { n: count(*) }\n";
    let mut job = Running::new(total, false);
    let (then_ms, now_ms) = (1_700_000_000_000_i64, 1_710_000_000_000);
    job.rig.now_ms = now_ms;
    job.send(now_ms, 1, Some(json!({ "k": 1, "t": then_ms })));
    job.change(&format!("{total}forget_after: 5s"));
    assert_eq!(job.rows(), [json!({ "k": 1, "n": 1 })]);
    job.send(now_ms, 2, Some(json!({ "k": 2, "t": then_ms + 20_000 })));
    assert_eq!(job.rows(), [json!({ "k": 2, "n": 1 })]);
}

#[test]
fn an_old_row_gets_the_time_of_its_key_when_retention_begins() {
    let mut job = Running::new(&with_ttl(QUERIES[2], None), false);
    job.add(1_000, 1, 9);
    job.add(100_000, 1, 1);
    job.change(&with_ttl(QUERIES[2], Some(10)));
    let last = job.rig.outputs.results.last().unwrap();
    assert_eq!(last.timestamp, 100_000);
    assert_eq!(job.rows(), [json!({ "k": 1, "rank": 1, "v": 9 })]);
}

#[test]
fn only_changes_that_the_state_suffices_for_are_made_in_place() {
    let note = |old: &str, from: &str, to: &str| {
        let [old, new] = [old, &old.replace(from, to)].map(|it| format!("topic: t\n{it}"));
        assert!(old != new && compile("t", &new).is_ok(), "{new}");
        effect("t", &old.as_str().into(), &new, 1).map(|it| it.text)
    };
    let plain = total(0, &[0], None);
    let of_changes = plain.replace("topic: s", "topic: s, changelog: upsert");
    let joined = format!("{FROM}join: [{{ topic: o, on: s.k = o.k, within: unbounded }}]\n");
    let joined = format!("{joined}group_by: [s.k]\naggregate: {{ n: COUNT(*) }}");
    let looked_up = joined.replace("topic: o", "table: o");
    let looked_up = looked_up.replace(", within: unbounded", "");
    let of_offsets = joined.replace("COUNT(*)", "MAX(s._offset)");
    let windowed = format!("{plain}window: {{ tumbling: 1m }}");
    let distinct = with_ttl(QUERIES[1], None);
    for (old, from, to) in [
        (&plain, "(*)", "(*), s: SUM(w)"),
        (&distinct, "(*)", "(*), s: SUM(w)"),
        (&joined, "(*)", "(*), s: SUM(o.v)"),
        (&looked_up, "(*)", "(*), x: SUM(s.v)"),
        (&plain, "[k]", "[k, v]"),
        (&plain, "v > 0", "v > 1"),
        (&plain, "COUNT(*)", "SUM(v)"),
        (&plain, "COUNT(*)", "SUM(v) + 1"),
        (&plain, "topic: s", "topic: o"),
        (&plain, "group_by", "partitions: 2\ngroup_by"),
        (&of_changes, "COUNT(*)", "COUNT(*), c: COUNT(k)"),
        (&looked_up, "COUNT(*)", "COUNT(*), s: SUM(o.v)"),
        (&of_offsets, "n: MAX(s._offset)", "m: MAX(s._partition)"),
        (&windowed, "COUNT(*)", "COUNT(*), s: SUM(v)"),
        (&total(2, &[2], None), "v INT", "v DOUBLE"),
    ] {
        assert_eq!(note(old, from, to), None, "{to}");
    }
    let wider = total(2, &[0], None).replace("(k INT,", "(k INT, w INT,");
    for (old, from, to, words) in [
        (&plain, "n: ", "orders: ", "state; every row is written"),
        (&plain, "group_by", "having: n > 1\ngroup_by", "every row"),
        (&of_changes, "(*)", "(*), m: n * 2", "state; every row"),
        (&joined, "group_by", "forget_after: 1d\ngroup_by", "at once"),
        (&wider, " w INT,", "", "continues with its state"),
    ] {
        let note = note(old, from, to).unwrap_or_default();
        assert!(note.contains(words), "{to}: {note}");
    }
}
