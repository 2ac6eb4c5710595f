//! Rules and charts on a job that is no aggregation, beside those on an aggregation that wraps it.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use serde_json::{Value as Json, json};
use streamgauge_catalog::binding::rebind;
use streamgauge_catalog::check::{SourceTopic, compile_over, parse, plan_over, series_plan};
use streamgauge_common::timestamp::read_timestamp;
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_physical_plan::alert::{PastResult, backtest};
use streamgauge_physical_plan::plan::{Plan, ResultReader};
use streamgauge_protocol::batch::{BatchBuilder, BatchRecords};

use crate::flows::Rig;
use crate::trees::Sent;

const MINUTE_MS: i64 = 60_000;
const BEGIN_MS: i64 = 29_333_340 * MINUTE_MS;
const MINUTES: i64 = 6;
const END_MS: i64 = BEGIN_MS + 30 * MINUTE_MS;

/// `{sums}` and its kin stand for subqueries. The topic `sums` has the results of the first.
const PARTS: [(&str, &str); 4] = [
    (
        "{sums}",
        "({select} TUMBLE({of}, {minute}) GROUP BY {groups})",
    ),
    (
        "{hops}",
        "({select} HOP({of}, {minute}, INTERVAL '3' MINUTE) GROUP BY {groups})",
    ),
    (
        "{select}",
        "SELECT k, window_start, window_end, window_time, sum(x) AS v FROM",
    ),
    ("{groups}", "k, window_start, window_end, window_time"),
];

/// The key that is to be derived, and the job's fields. Each has the column `v`.
const JOBS: [(&str, &str); 21] = [
    (
        "k",
        "sql: SELECT k, window_end, v + LAG(v, 1, 0) OVER (PARTITION BY k ORDER BY window_time) \
         AS v FROM {sums}",
    ),
    (
        "k",
        "sql: SELECT k, window_end, v + LAG(v, 1, 0) OVER (PARTITION BY k ORDER BY window_time) \
         AS v FROM sums",
    ),
    (
        "k",
        "sql: SELECT k, window_end, sum(v) OVER (ORDER BY window_time RANGE INTERVAL '1' MINUTE \
         PRECEDING) AS v FROM {sums}",
    ),
    (
        "name",
        "sql: SELECT * FROM (SELECT k AS name, window_end, v, count(*) OVER (PARTITION BY k \
         ORDER BY window_time) AS n FROM {sums}) WHERE v % 3 > 0",
    ),
    ("k", "from: { topic: sums }\ntime: record\nwhere: v % 3 > 0"),
    (
        "name",
        "from: { topic: sums }\ntime: record\nwhere: v % 3 > 0\nselect: [name: k, window_end, \
         v: v + 1]",
    ),
    (
        "k",
        "sql: SELECT b.k, a.window_end, a.v + b.v AS v FROM {sums} a JOIN (SELECT * FROM {sums} \
         WHERE v % 3 > 0) b ON a.k = b.k AND {same}",
    ),
    (
        "k,other",
        "sql: SELECT a.k, b.k AS other, a.window_end, a.v - b.v AS v FROM {sums} a JOIN (SELECT \
         * FROM {sums} WHERE v % 3 > 0) b ON {same}",
    ),
    (
        "k",
        "key: [k, window_end]\nsql: SELECT a.k, a.window_end, coalesce(b.v, 7) AS v FROM {sums} \
         a LEFT JOIN (SELECT * FROM {sums} WHERE v % 3 > 0) b ON a.k = b.k AND {same}",
    ),
    (
        "k",
        "sql: SELECT a.k, a.window_end, b.v - a.v AS v FROM {sums} a JOIN {hops} b ON a.k = b.k \
         AND a.window_end = b.window_end WHERE a.v % 3 > 0",
    ),
    (
        "k",
        "sql: SELECT a.k, a.window_end, a.v + b.v AS v FROM {sums} a JOIN {sums} b ON a.k = b.k \
         AND a.window_time = b.window_time + INTERVAL '2' MINUTE WHERE a.v % 3 > 0",
    ),
    (
        "k",
        "sql: SELECT b.k, b.window_end, a.v + b.v AS v FROM sums a JOIN sums b ON a.k = b.k AND \
         b.window_time = a.window_time + INTERVAL '1' MINUTE WHERE a.v % 3 > 0",
    ),
    (
        "k",
        "sql: SELECT a.k, a.window_end, a.v * u.factor AS v FROM {sums} a JOIN factors FOR \
         SYSTEM_TIME AS OF a.window_time AS u ON a.k = u.key WHERE a.v % 3 > 0",
    ),
    (
        "k",
        "sql: SELECT a.k, a.window_end, a.v * u.factor AS v FROM {sums} a ASOF JOIN factors u \
         ON a.k = u.k AND a.window_time >= u._timestamp",
    ),
    (
        "rank",
        "from: { topic: s }\ntime: record\ngroup_by: [k]\nwindow: { tumbling: 1m }\naggregate: \
         { v: sum(x) }\ntop: { n: 2, by: v }",
    ),
    (
        "k",
        "key: [k, window_end]\nsql: SELECT k, window_end, v FROM {sums} QUALIFY ROW_NUMBER() \
         OVER (PARTITION BY window_start, window_end ORDER BY v DESC, k) <= 2",
    ),
    (
        "k",
        "sql: SELECT k, window_end, v FROM {sums} QUALIFY RANK() OVER (PARTITION BY \
         window_start, window_end ORDER BY v DESC) <= 1",
    ),
    (
        "k",
        "sql: SELECT k, window_end, v FROM sums QUALIFY RANK() OVER (PARTITION BY window_end \
         ORDER BY v DESC) <= 1",
    ),
    (
        "k",
        "sql: SELECT k, sum(x) OVER (PARTITION BY k ORDER BY _timestamp ROWS 1 PRECEDING) AS v \
         FROM s",
    ),
    (
        "k",
        "sql: SELECT b.k, a.x + b.x AS v FROM s a JOIN s b ON a.k = b.k AND b._timestamp \
         BETWEEN a._timestamp AND a._timestamp + INTERVAL '30' SECOND",
    ),
    (
        "k",
        "sql: SELECT a.k, a.x * u.factor AS v FROM s a ASOF JOIN factors u ON a.k = u.k AND \
         a._timestamp >= u._timestamp",
    ),
];

fn expanded(text: &str) -> String {
    let mut text = text.to_owned();
    let more = [
        ("{of}", "TABLE s, DESCRIPTOR(_timestamp)"),
        ("{minute}", "INTERVAL '1' MINUTE"),
        (
            "{same}",
            "a.window_start = b.window_start AND a.window_end = b.window_end",
        ),
    ];
    for (name, part) in PARTS.into_iter().chain(more) {
        text = text.replace(name, part);
    }
    text
}

/// The declarations of some jobs, as a broker would store them.
#[derive(Default)]
struct Jobs(BTreeMap<String, StoredJob>);

impl Jobs {
    fn with(mut self, topic: &str, fields: &str) -> Jobs {
        let text = format!("topic: {topic}\n{}\n", expanded(fields));
        let bound = rebind(&text.as_str().into(), &|name| self.find(name));
        self.0.insert(topic.to_owned(), bound.expect(&text));
        self
    }

    fn over_sums(fields: &str) -> Jobs {
        let sums = "from: { topic: s }\ntime: record\nallowed_lateness: 10m\ngroup_by: [k]\n\
                    window: { tumbling: 1m }\naggregate: { v: sum(x) }";
        let waits = fields.contains("{sums}") || fields.contains("window:");
        let lateness = if waits { "\nallowed_lateness: 10m" } else { "" };
        (Jobs::default().with("sums", sums)).with("t", &format!("{fields}{lateness}"))
    }

    fn find(&self, topic: &str) -> SourceTopic {
        SourceTopic::of(self.0.get(topic))
    }

    fn plan(&self, topic: &str) -> Plan {
        plan_over(&parse(&self.0[topic]).unwrap(), |name| self.find(name)).unwrap()
    }

    fn series(&self, topic: &str) -> Result<Plan, String> {
        series_plan(&parse(&self.0[topic]).unwrap(), &|name| self.find(name))
    }

    fn rules(&self, topic: &str, rules: &str) -> Result<Plan, String> {
        let text = format!("topic: alerts\nfrom: {{ topic: {topic} }}\nrules: [{rules}]");
        compile_over("alerts", &text, |name| self.find(name)).map_err(|it| it.to_string())
    }
}

/// Some records, and the watermark after them.
type Step = (Vec<Sent>, i64);

/// Adds the results of each step to its records. The job is restored before each batch.
fn run(plan: &Plan, steps: &mut [Step]) {
    let mut rig = Rig::of(plan.clone());
    rig.now_ms = 2_000_000_000_000;
    for (records, watermark) in steps {
        for record in records.iter() {
            if plan.source_topics().contains(&record.topic.as_str()) {
                record.add_to(&mut rig, 0);
            }
        }
        rig.move_watermarks(*watermark);
        rig.flush();
        assert_eq!(rig.outputs.dead_letters, []);
        records.extend(rig.outputs.results.drain(..).map(|result| Sent {
            topic: plan.topic.clone(),
            time_ms: result.timestamp,
            key: result.key.as_ref().map(Bytes::as_ref).map(Vec::from),
            value: result.value.as_ref().map(Bytes::as_ref).map(Vec::from),
        }));
    }
}

fn records_of<'s>(topic: &str, steps: &'s [Step]) -> Vec<&'s Sent> {
    let all = steps.iter().flat_map(|(records, _)| records);
    all.filter(|record| record.topic == topic).collect()
}

fn sent(topic: &str, time_ms: i64, key: Option<&str>, value: &Json) -> Sent {
    Sent {
        topic: topic.to_owned(),
        time_ms,
        key: key.map(Vec::from),
        value: Some(value.to_string().into_bytes()),
    }
}

/// For each minute: the key, the value, the time within the minute, and how late a record is.
type Minutes = Vec<Vec<(usize, i64, i64, i64)>>;

fn steps_of(minutes: &Minutes, has_late_records: bool) -> Vec<Step> {
    const KEYS: [&str; 3] = ["a", "b", "c"];
    let factors = KEYS.map(|k| sent("factors", 0, Some(k), &json!({ "k": k, "factor": 2 })));
    let mut steps = vec![(factors.to_vec(), BEGIN_MS - 1)];
    for (minute, records) in (0..).zip(minutes) {
        let mut records = Vec::from_iter(records.iter().map(|(k, x, third, late)| {
            let minute = (minute - late * i64::from(has_late_records)).max(0);
            let time_ms = BEGIN_MS + minute * MINUTE_MS + third * 20_000;
            sent("s", time_ms, None, &json!({ "k": KEYS[*k], "x": x }))
        }));
        records.sort_by_key(|record| record.time_ms);
        steps.push((records, BEGIN_MS + (minute + 1) * MINUTE_MS - 1));
    }
    steps.push((Vec::new(), END_MS - 1));
    steps
}

/// The rows that a consumer of the topic `t` is left with, as the input of the wrapper.
fn final_rows(steps: &[Step], is_upsert: bool) -> Vec<Sent> {
    let mut rows = BTreeMap::new();
    for (at, record) in records_of("t", steps).into_iter().enumerate() {
        let key = record.key.clone().filter(|_| is_upsert).ok_or(at);
        rows.insert(key, record);
    }
    let mut rows = Vec::from_iter(rows.into_values().filter_map(|record| {
        let row: Json = serde_json::from_slice(record.value.as_ref()?).unwrap();
        let end_ms = row["window_end"].as_str().and_then(read_timestamp);
        let time_ms = end_ms.map_or(record.time_ms, |end_ms| end_ms - 1);
        Some(sent("rows", time_ms, None, &row))
    }));
    rows.sort_by_key(|row| row.time_ms);
    rows
}

/// The changes of each alert, by its key.
type Alerts = BTreeMap<Vec<u8>, Vec<(String, String)>>;

fn alerts(records: impl Iterator<Item = (Vec<u8>, Vec<u8>)>) -> Alerts {
    let mut alerts = Alerts::new();
    for (key, value) in records {
        let change: Json = serde_json::from_slice(&value).unwrap();
        let [state, end] = ["state", "window_end"].map(|it| change[it].as_str().unwrap().into());
        alerts.entry(key).or_default().push((state, end));
    }
    alerts
}

fn backtested(rules: &Plan, steps: &[Step]) -> Alerts {
    let results = records_of(&rules.source.topic, steps).into_iter();
    let results = results.map(|record| PastResult {
        timestamp: record.time_ms,
        key: record.key.as_deref(),
        value: record.value.as_deref(),
    });
    let said = backtest(rules, results, END_MS).into_iter();
    alerts(said.map(|it| (it.key, it.value)))
}

fn live(rules: &Plan, steps: &[Step]) -> Alerts {
    let (mut steps, finality) = (
        steps.to_vec(),
        rules.rules.as_ref().unwrap().source().finality(),
    );
    // The last watermark is that of the rows.
    for (_, watermark) in steps.iter_mut().filter(|it| it.1 < END_MS - 1) {
        *watermark = finality.complete_to(*watermark, *watermark).0;
    }
    run(rules, &mut steps);
    let records = records_of("alerts", &steps).into_iter();
    alerts(records.map(|it| (it.key.clone().unwrap(), it.value.clone().unwrap())))
}

/// The greatest `v` of each group and step, as a chart reads it.
fn charted(plan: &Plan, steps: &[Step], step_ms: i64) -> BTreeMap<(String, i64), f64> {
    let (mut reader, mut points) = (ResultReader::new(plan), BTreeMap::new());
    let column = plan.results.columns.iter().position(|it| it.name == "v");
    for record in records_of(&plan.topic, steps) {
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        let batch = BatchBuilder::new().record(record.time_ms, key, value);
        let batch = BatchRecords::open(&batch.build().unwrap(), 1 << 20).unwrap();
        let read = reader.read(&batch, |result| {
            assert_eq!(result.key, key);
            let place = (result.labels().join(","), result.timestamp() / step_ms);
            let (earlier, v) = (points.remove(&place), result.numbers().nth(column.unwrap()));
            let earlier = earlier.filter(|_| plan.has_simultaneous_rows());
            if result.value.is_some() {
                points.insert(place, v.unwrap().max(earlier.unwrap_or(f64::MIN)));
            }
        });
        read.unwrap();
    }
    points
}

fn check(key: &str, fields: &str, minutes: &Minutes, has_late_records: bool) {
    let jobs = Jobs::over_sums(fields);
    let (plan, series) = (jobs.plan("t"), jobs.series("t").expect(fields));
    let names = Vec::from_iter(series.group_by.iter().map(|it| it.name.as_str()));
    assert_eq!(names.join(","), key, "{fields}");
    let has_windows = !fields.contains("FROM s ") && !fields.ends_with("FROM s");
    assert_eq!(series.has_irregular_rows(), !has_windows, "{fields}");
    assert_eq!(series.has_simultaneous_rows(), !has_windows, "{fields}");

    let mut steps = steps_of(minutes, has_late_records && has_windows);
    run(&jobs.plan("sums"), &mut steps);
    run(&plan, &mut steps);
    let step_ms = if has_windows { MINUTE_MS } else { 1_000 };
    let wrapper = format!(
        "from: {{ topic: rows }}\ntime: record\ngroup_by: [{key}]\n\
         window: {{ tumbling: {step_ms}ms }}\naggregate: {{ v: max(v) }}"
    );
    let jobs = jobs.with("wrapped", &wrapper);
    let is_upsert = plan.writes_upserts() || plan.latest.is_some() || plan.is_stateless();
    let mut wrapped = [(final_rows(&steps, is_upsert), END_MS - 1)];
    run(&jobs.plan("wrapped"), &mut wrapped);
    assert_eq!(
        charted(&series, &steps, step_ms),
        charted(&jobs.plan("wrapped"), &wrapped, step_ms),
        "{fields}"
    );

    let mut rules =
        "{ alert: Keep, expr: v > 5, for: 70s, recover: v < 3, no_data: keep }".to_owned();
    if has_windows {
        rules.push_str(", { alert: Ok, expr: v > 5, keep_firing_for: 2m, no_data: ok }");
    }
    // A group is known from its first row on, even if that is deleted.
    if has_windows && records_of("t", &steps).iter().all(|it| it.value.is_some()) {
        rules.push_str(", { alert: Silent, expr: v > 9, for: 2m, no_data: firing }");
    }
    let own = jobs.rules("t", &rules).expect(fields);
    let expected = backtested(&jobs.rules("wrapped", &rules).unwrap(), &wrapped);
    assert_eq!(backtested(&own, &steps), expected, "{fields}");
    let found = live(&own, &steps);
    if !has_late_records {
        return assert_eq!(found, expected, "{fields}");
    }
    let last_states = |alerts: Alerts| {
        let last = (alerts.into_iter()).filter_map(|(key, mut all)| Some((key, all.pop()?.0)));
        Vec::from_iter(last.filter(|(_, state)| state != "resolved" && state != "inactive"))
    };
    assert_eq!(last_states(found), last_states(expected), "{fields}");
}

fn minutes() -> impl Strategy<Value = Minutes> {
    let late = prop_oneof![2 => Just(0i64), 1 => 1..3i64];
    let records = prop::collection::vec((0..3usize, 0..7i64, 0..3i64, late), 0..7);
    prop::collection::vec(records, MINUTES as usize)
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 0, ..test_scale::cases(2) })]

    #[test]
    fn rules_and_charts_are_those_of_the_wrapped_job(minutes in minutes(), is_late: bool) {
        for (key, fields) in test_scale::sample(5, JOBS) {
            check(key, fields, &minutes, is_late);
        }
    }
}

#[test]
fn a_job_without_key_or_time_is_told_what_to_add() {
    for (fields, advice) in [
        (
            "from: { topic: s }\nselect: [k, v: x]",
            "add a window function with PARTITION BY",
        ),
        (
            "sql: SELECT k, x AS v FROM s ORDER BY _timestamp",
            "as in key: [host]",
        ),
        (
            "sql: SELECT v - LAG(v) OVER (PARTITION BY k ORDER BY window_time) AS v FROM {sums}",
            "lack their key 'k'; help: select it",
        ),
        (
            "sql: SELECT a.k, b.v FROM {sums} a LEFT JOIN {sums} b ON a.k = b.k AND {same}",
            "as in key: [host, window_end]",
        ),
        (
            "key: [k]\nsql: SELECT a.k, b.v FROM {sums} a JOIN {sums} b ON a.k = b.k AND {same}",
            "select window_end, and add it to key",
        ),
        (
            "sql: SELECT a.k, b.x AS v FROM s a JOIN s b ON a.k = b.k",
            "bound it by an interval",
        ),
        (
            "sql: SELECT k, x AS v FROM s ORDER BY x DESC LIMIT 3",
            "add window_start and window_end",
        ),
        (
            "sql: SELECT k, LAG(v) OVER (PARTITION BY k ORDER BY window_end) AS v FROM sums",
            "order and join by window_time",
        ),
    ] {
        let error = Jobs::over_sums(fields).series("t").map(drop);
        let error = error.expect_err(fields);
        assert!(error.contains(advice), "{fields}: {error}");
    }
}

#[test]
fn rows_at_any_time_have_no_missing_data_and_no_baseline() {
    let jobs = Jobs::over_sums(JOBS[18].1);
    for (rule, reason) in [
        ("expr: v > 1, no_data: firing", "none is ever missing"),
        (
            "anomaly: { of: v, season: 1d }",
            "one result for each key and window",
        ),
    ] {
        let error = jobs.rules("t", &format!("{{ alert: A, {rule} }}"));
        assert!(error.unwrap_err().contains(reason), "{rule}");
    }
}

#[test]
fn a_sum_that_is_passed_on_is_zero_in_an_empty_window() {
    for source in ["{sums}", "sums"] {
        let jobs = Jobs::over_sums(&format!(
            "sql: SELECT k, v, LAG(v) OVER (PARTITION BY k ORDER BY window_time) AS before \
             FROM {source}"
        ));
        let mut steps = steps_of(&vec![vec![(0, 5, 0, 0)]], false);
        run(&jobs.plan("sums"), &mut steps);
        run(&jobs.plan("t"), &mut steps);
        let rules = jobs.rules("t", "{ alert: Gone, expr: v = 0 AND before IS NULL }");
        let changes = live(&rules.unwrap(), &steps).into_values().flatten();
        let changes = changes.map(|(state, end)| (state, read_timestamp(&end).unwrap()));
        let fired = ("firing".to_owned(), BEGIN_MS + 2 * MINUTE_MS);
        assert_eq!(Vec::from_iter(changes), [fired]);
    }
}

/// The rows of a backlog may come in any order before the job reports their time as complete.
#[test]
fn a_window_whose_row_follows_later_ones_is_not_empty() {
    let jobs = Jobs::over_sums(JOBS[4].1);
    let rules = jobs.rules("t", "{ alert: Silent, expr: v < 0, no_data: firing }");
    let row = |minute: i64| {
        let time_ms = BEGIN_MS + (minute + 1) * MINUTE_MS - 1;
        (
            vec![sent("t", time_ms, None, &json!({ "k": "a", "v": 1 }))],
            0,
        )
    };
    let mut steps = Vec::from_iter([0].into_iter().chain((1..30).rev()).map(row));
    steps.push((Vec::new(), END_MS - 1));
    assert_eq!(live(&rules.unwrap(), &steps), Alerts::new());
}

#[test]
fn a_late_row_does_not_take_back_an_alarming_one_of_its_second() {
    let rules = Jobs::over_sums(JOBS[18].1).rules("t", "{ alert: High, expr: v > 5 }");
    let row = |v: i64| {
        let row = sent("t", BEGIN_MS, None, &json!({ "k": "a", "v": v }));
        (vec![row], BEGIN_MS + 999)
    };
    let changes = live(&rules.unwrap(), &[row(9), row(1)])
        .into_values()
        .flatten();
    assert_eq!(Vec::from_iter(changes.map(|it| it.0)), ["firing"]);
}

#[test]
fn rows_beyond_the_limit_of_one_key_and_time_are_counted() {
    let rules = Jobs::over_sums(JOBS[18].1).rules("t", "{ alert: High, expr: v > 5 }");
    let mut rig = Rig::of(rules.unwrap());
    let row = json!({ "k": "a", "v": 1, "more": "x".repeat(100_000) });
    for rows in [2, 3] {
        let time_ms = BEGIN_MS + rows * 1_000;
        (0..rows).for_each(|_| sent("t", time_ms, None, &row).add_to(&mut rig, 0));
        rig.move_watermarks(time_ms + 999);
        rig.flush();
        assert_eq!(rig.merger.observed().rule_errors, u64::from(rows == 3));
    }
}

#[test]
fn rows_beyond_the_limit_do_not_resolve_an_alert() {
    let rules = Jobs::over_sums(JOBS[18].1).rules("t", "{ alert: High, expr: v > 5 }");
    let (rules, more) = (rules.unwrap(), "x".repeat(100_000));
    let states = |values: &[i64]| {
        let second = |at: i64, values: &[i64]| {
            let row = |v| json!({ "k": "a", "v": v, "more": more });
            let rows = values.iter().map(|v| sent("t", at, None, &row(v)));
            (Vec::from_iter(rows), at + 999)
        };
        let steps = [second(BEGIN_MS, &[9]), second(BEGIN_MS + 1_000, values)];
        let changes = live(&rules, &steps).into_values().flatten();
        Vec::from_iter(changes.map(|it| it.0))
    };
    assert_eq!(states(&[1, 1]), ["firing", "resolved"]);
    assert_eq!(states(&[1, 1, 9]), ["firing"]);
}

#[test]
fn several_rows_in_a_window_cannot_have_a_rule_for_silence() {
    let jobs = Jobs::over_sums(&format!("key: [window_end]\n{}", JOBS[0].1));
    assert!(jobs.series("t").unwrap().has_simultaneous_rows());
    let error = jobs.rules("t", "{ alert: High, expr: v > 5, no_data: firing }");
    assert!(error.unwrap_err().contains("several rows for a key"));
}

#[test]
fn a_row_that_waits_until_its_window_is_final_is_not_missing() {
    let (watermark_ms, lateness_ms) = (BEGIN_MS, 10 * MINUTE_MS);
    let complete_to = |job: usize, quiet_ms: i64| {
        let finality = Jobs::over_sums(JOBS[job].1).series("t").unwrap().finality();
        let (final_ms, reported_ms) = finality.complete_to(watermark_ms, watermark_ms + quiet_ms);
        assert!(finality.needed_ms(final_ms) >= watermark_ms + 2 * MINUTE_MS || job > 0);
        reported_ms - watermark_ms
    };
    assert_eq!(complete_to(0, 0), -lateness_ms);
    assert_eq!(complete_to(0, MINUTE_MS), -lateness_ms);
    assert_eq!(complete_to(0, 2 * MINUTE_MS), 2 * MINUTE_MS - lateness_ms);
    // A join writes its rows by the clock too, and revises them.
    assert_eq!(complete_to(6, MINUTE_MS), MINUTE_MS);
}
