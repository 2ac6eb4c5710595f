//! Rollups, and jobs over change events, give the same results in any number of partitions.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use streamgauge_batch::explain::explain;
use streamgauge_catalog::check::{compile, parse};
use streamgauge_common::timestamp::timestamp_text;
use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::upserts::{UpsertKey, Upserts};

use super::random::{self, Random};
use super::runs::{self, Arrival, Checks};
use super::sharded::{Report, plan, seeds_of_forms};
use super::{Case, seeds};
use crate::trees::Sent;

pub(super) const START_MS: i64 = 1_767_268_800_000;

/// The fields of rollups, each after its stages with a parallelism of 3 and two derived partitions.
const ROLLUPS: &str = "
3 3 2: group_by: [g]; window: { tumbling: 10s }
3 3 2: group_by: [g, odd: x % 2]; window: { hopping: 15s, every: 5s }; having: n <> 2
3 3 2: group_by: [large: x > 4]; window: { cumulative: 20s, every: 5s }; emit: on_change
3 3 2: group_by: [g]; window: { tumbling: 10s }; key: group; where: x <> 3
3 3 2: group_by: [g]; window: { tumbling: 5s }; allowed_lateness: 4s
3 1: window: { tumbling: 10s }; where: x > 1
3 2: group_by: [g]; window: { session: 3s }
3 2: group_by: [large: x > 4]; window: { session: 2s }; having: n <> 2; emit: on_change
3 2: group_by: [odd: x % 2]; window: { session: 2s, max: 8s }; allowed_lateness: 2s
3 2: group_by: [g]; window: { session: 4s }; key: group; where: x <> 3
3 2: group_by: [g]; window: { session: 3s }; from: { topic: m, unnest: items }
1: window: { session: 1s }
";

/// The same for queries over the change events in `db`, and the stream `a`.
const QUERIES: &str = "
3: SELECT * FROM db
3: SELECT id, body FROM db WHERE x > 2
3 3: SELECT body, COUNT(*) AS n, SUM(x) AS s FROM db GROUP BY body
3 1: SELECT COUNT(body) AS n, MAX(x) AS m FROM db
3 3 2: SELECT d.id, d.body, a.id AS r FROM db d LEFT JOIN a ON d.x = a.x
3 3 3 2: SELECT a.id, d.body FROM a LEFT JOIN db FOR SYSTEM_TIME AS OF a.t AS d ON a.x = d.id
3 3 3 2: SELECT a.id, d.id AS r, d.body FROM a JOIN db FOR SYSTEM_TIME AS OF PROCTIME() AS d ON a.x = d.x
";

const TABLE: &str = "CREATE TABLE db (id INT PRIMARY KEY NOT ENFORCED, x INT, body STRING) \
                     WITH ('format' = 'debezium-json');";

#[test]
fn rollups_agree_in_any_number_of_partitions() {
    let (mut report, forms) = (Report::of_many(), Vec::from_iter(ROLLUPS.trim().lines()));
    let keys = [
        UpsertKey::KeyAndTimestamp,
        UpsertKey::Key,
        UpsertKey::Session,
    ];
    for seed in seeds(3, (keys.len() * forms.len()) as u64) {
        let (stages, fields) = forms[seed as usize % forms.len()].split_once(": ").unwrap();
        let mut case = random::case(seed);
        let from = match fields.contains("from:") {
            true => "",
            false => "from: { topic: m }\n",
        };
        case.declaration = format!(
            "topic: t\n{from}time: {{ max_out_of_orderness: 6s }}\n{}\n\
             aggregate: {{ n: count(*), s: sum(x), m: max(x), l: last_value(x), r: increase(x) }}\n",
            fields.replace("; ", "\n")
        );
        case.records = revisions(&mut Random(seed));
        let upserts = Upserts {
            key: keys[seed as usize / forms.len() % keys.len()],
            lag_ms: None,
        };
        let plan = plan(&case).unwrap().with_upserts(Some(upserts));
        assert_eq!(stages_of(&plan), stages, "{fields}");
        report.check_plan(plan, &case, seed);
    }
    report.conclude(80);
}

#[test]
fn a_rollup_has_the_same_results_whether_it_packs_those_of_its_source_or_not() {
    let forms = Vec::from_iter(ROLLUPS.trim().lines().filter(|it| {
        !["session", "key: group", "lateness"]
            .iter()
            .any(|word| it.contains(word))
    }));
    let upserts = Upserts {
        key: UpsertKey::KeyAndTimestamp,
        lag_ms: Some(0),
    };
    for seed in seeds(4, 200) {
        let fields = forms[seed as usize % forms.len()]
            .split_once(": ")
            .unwrap()
            .1;
        let text = format!(
            "topic: t\nfrom: {{ topic: m }}\ntime: record\nallowed_lateness: auto\n{}\n\
             aggregate: {{ n: count(*), m: max(x), l: last_value(x), d: count(distinct x) }}\n",
            fields.replace("; ", "\n")
        );
        let case = Case {
            records: revisions(&mut Random(seed)),
            ..random::case(seed)
        };
        let [packed, plain] = [true, false].map(|packs_results| {
            let mut stored = StoredJob::from(text.as_str());
            stored.bindings.packs_results = packs_results;
            let mut plan = compile("t", stored).unwrap().with_upserts(Some(upserts));
            assert_eq!(plan.packs_upserts(), packs_results);
            if let Some(layout) = plan.layout_for(3, false, 2).filter(|_| seed / 4 % 2 == 1) {
                plan = plan.with_layout(&layout).unwrap();
            }
            let rows = runs::as_job(&plan, &case, Arrival::Live, Checks::State(seed)).rows;
            BTreeMap::from_iter(rows.into_iter().map(|row| (row.key, row.cells)))
        });
        assert!(!plain.is_empty());
        assert_eq!(packed, plain, "seed {seed}: {text}");
    }
}

#[test]
fn jobs_over_change_events_agree_in_any_number_of_partitions() {
    let (mut report, forms) = (Report::default(), Vec::from_iter(QUERIES.trim().lines()));
    for seed in seeds_of_forms(forms.len()) {
        let (stages, query) = forms[seed as usize % forms.len()].split_once(": ").unwrap();
        let case = with_changes(random::case_of(&format!("{TABLE}{query}"), "", seed), seed);
        let plan = plan(&case).unwrap();
        assert_eq!(stages_of(&plan), stages, "{query}");
        report.check_plan(plan, &case, seed);
    }
    report.conclude(100);
}

#[test]
fn only_debezium_needs_a_sequencer_below_windows() {
    for (changelog, expected) in [("debezium", "1 3 3 2"), ("maxwell", "3 3 2")] {
        let mut case = random::case(0);
        case.declaration = format!(
            "topic: t\nfrom: {{ topic: db, changelog: {changelog} }}\ntime: record\n\
             group_by: [body]\nwindow: {{ tumbling: 1m }}\naggregate: {{ n: count(*) }}\n"
        );
        assert_eq!(stages_of(&plan(&case).unwrap()), expected);
    }
}

#[test]
fn a_rollup_with_sessions_explains_where_its_keys_are() {
    let text = "topic: t\nfrom: { topic: m }\ntime: record\ngroup_by: [g]\n\
                window: { session: 1m }\naggregate: { n: count(*) }\n";
    let (job, upserts) = (
        parse(text).unwrap(),
        Upserts {
            key: UpsertKey::Key,
            lag_ms: None,
        },
    );
    let plan = Plan::compile(&job).unwrap().with_upserts(Some(upserts));
    let explained = explain(&job, &plan);
    for line in [
        "merge, in each partition",
        "changelog by group",
        "aggregate by g",
    ] {
        assert!(explained.contains(line), "{explained}");
    }
}

pub(super) fn stages_of(plan: &Plan) -> String {
    let layout = plan.layout_for(3, false, 2).unwrap();
    Vec::from_iter(layout.stages.iter().map(i32::to_string)).join(" ")
}

pub(super) fn sent(topic: &str, time_ms: i64, key: Option<i64>, value: Option<Value>) -> Sent {
    Sent {
        topic: topic.to_owned(),
        time_ms,
        key: key.map(|key| key.to_string().into()),
        value: value.map(|value| value.to_string().into()),
    }
}

/// Results of six keys, with revisions that change their groups, tombstones, late and unreadable
/// ones, and some without a key. Some are those of a session that has grown.
fn revisions(random: &mut Random) -> Vec<Sent> {
    let records = (0..60).map(|number| {
        let behind = [random.below(3), random.below(12)][usize::from(random.below(8) == 0)];
        let key = random.below(6);
        // No two keys have the same time, since counters would then depend on the partitions.
        let time_ms = START_MS + (number / 3 - behind) * 2_000 + key;
        let group = [json!("p"), json!("q"), json!(7), json!(2.5), Value::Null];
        let mut item = || json!({ "g": group[random.below(5) as usize], "x": random.below(9) });
        let mut row = item();
        row["items"] = json!([item(), item()]);
        row["revision"] = json!(random.below(2));
        row["window_start"] = json!(timestamp_text(time_ms - 2_000 * random.below(4)));
        match random.below(16) {
            0 | 1 => sent("m", time_ms, Some(key), None),
            2 => sent("m", time_ms, Some(key), Some(json!({ "g": "p", "x": [] }))),
            3 => sent("m", time_ms, None, Some(row)),
            _ => sent("m", time_ms, Some(key), Some(row)),
        }
    });
    records.collect()
}

/// Puts change events between the records of a case. Updates leave out `body`, and some change the
/// primary key.
fn with_changes(mut case: Case, seed: u64) -> Case {
    let (mut random, mut rows, mut records) = (Random(seed), BTreeMap::new(), Vec::new());
    let streams = case.records.iter().filter(|record| record.topic == "a");
    for (lsn, record) in (1..).zip(streams.flat_map(|it| [None, None, Some(it)])) {
        if let Some(record) = record {
            records.push(record.clone());
            continue;
        }
        let (id, other, x) = (random.below(8), random.below(8), random.below(9));
        let before = json!({ "id": id });
        let mut event = match (rows.remove(&id), random.below(24)) {
            (_, 0) => {
                rows.clear();
                json!({ "op": "t" })
            }
            (None, _) => {
                rows.insert(id, x);
                json!({ "op": "c", "after": { "id": id, "x": x, "body": format!("b{other}") } })
            }
            (Some(_), 1..4) => json!({ "op": "d", "before": before }),
            (Some(_), kind) => {
                let stays = kind < 10 || rows.contains_key(&other);
                let id = if stays { id } else { other };
                rows.insert(id, x);
                let after = json!({ "id": id, "x": x, "body": "__debezium_unavailable_value" });
                json!({ "op": "u", "before": before, "after": after })
            }
        };
        event["source"] = json!({ "table": "t", "ts_ms": 1, "lsn": lsn });
        // One key keeps all events in one partition, and so in their order.
        records.push(sent("db", START_MS + 300 * lsn, Some(0), Some(event)));
    }
    case.records = records;
    case
}
