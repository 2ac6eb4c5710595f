//! Lookups and windows, whose results become final, give the same results in any number of
//! partitions: over change events whose primary keys change, and over views with substitute times.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use streamgauge_common::timestamp::timestamp_text;

use super::Case;
use super::random::{self, Random};
use super::sharded::{Report, plan, seeds_of_forms};
use super::sharded_changelogs::{START_MS, sent, stages_of};
use crate::trees::Sent;

/// Queries, each after its stages with a parallelism of 3 and two derived partitions.
const OVER_CHANGES: &str = "
3 3 3 2: SELECT a.id, d.body FROM a LEFT JOIN db FOR SYSTEM_TIME AS OF a.t AS d ON a.x = d.id
3 3 3 2: SELECT a.id, d.id AS r, d.body FROM a JOIN db FOR SYSTEM_TIME AS OF a.t AS d ON a.x = d.x
3 3 3 2: SELECT a.id, d.body FROM a JOIN db FOR SYSTEM_TIME AS OF PROCTIME() AS d ON a.x = d.id
3 3 3 2: SELECT a.id, d.id AS r FROM a JOIN db FOR SYSTEM_TIME AS OF a.t AS d ON a.k = d.body
1 3 3 2: SELECT body, COUNT(*) AS n, SUM(id) AS s FROM db GROUP BY body, TUMBLE(t, INTERVAL '3' SECOND)
1 3 1: SELECT COUNT(body) AS n, MAX(body) AS m FROM db GROUP BY HOP(t, INTERVAL '2' SECOND, INTERVAL '4' SECOND)
";

const TABLE: &str = "CREATE TABLE db (id INT PRIMARY KEY NOT ENFORCED, x INT, body STRING, \
                     t TIMESTAMP_LTZ(3), WATERMARK FOR t AS t - INTERVAL '2' SECOND) \
                     WITH ('format' = 'debezium-json');";

/// The same for the views of `r`, which each lookup calls `d`.
const OVER_VIEWS: &str = "
3 3 2: SELECT k, MAX(v) AS v FROM r GROUP BY k ~ a.x = d.k
3 3 2: SELECT k, COUNT(*) AS v FROM r GROUP BY k HAVING COUNT(*) <> 2 ~ a.x = d.k
3 3 2: SELECT k, v FROM r QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) = 1 ~ a.x = d.k
3 3 2: SELECT k, v FROM r QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY mixed DESC) = 1 ~ a.x = d.k
3 3 2: SELECT k, v FROM r QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) = 1 ~ a.x = d.v
3 3 2: SELECT k, 8 / v AS v FROM r QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY t DESC) = 1 ~ a.x = d.v
3 3 2: SELECT k, v FROM (SELECT k + 1 AS k, v, t FROM r) QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY t DESC) = 1 ~ a.x = d.k + d.v
3 3 2: SELECT k, MAX(v) AS v FROM r GROUP BY k ~ a.x = d.v
3 3 3 2: SELECT v AS k, COUNT(*) AS v FROM (SELECT k, MAX(v) AS v FROM r GROUP BY k) GROUP BY v ~ a.x = d.k
3 3 3 2: SELECT k, v FROM (SELECT k, COUNT(*) AS v, window_time AS t FROM TABLE(TUMBLE(TABLE r, DESCRIPTOR(t), INTERVAL '3' SECOND)) GROUP BY window_start, window_end, window_time, k) QUALIFY ROW_NUMBER() OVER (PARTITION BY v ORDER BY t DESC) = 1 ~ a.x = d.k
";

const KEYS: i64 = 8;

#[test]
fn final_results_over_changing_primary_keys_agree_in_any_number_of_partitions() {
    let query = |form: &str| format!("{TABLE}{form}");
    check(OVER_CHANGES, query, changes);
}

#[test]
fn lookups_in_views_agree_in_any_number_of_partitions() {
    let query = |form: &str| {
        let (view, on) = form.split_once(" ~ ").unwrap();
        format!(
            "WITH d AS ({view}) SELECT a.id, d.k, d.v FROM a \
             LEFT JOIN d FOR SYSTEM_TIME AS OF a.t ON {on}"
        )
    };
    check(OVER_VIEWS, query, rows_of_view);
}

fn check(forms: &str, query: impl Fn(&str) -> String, records: fn(&mut Random) -> Vec<Sent>) {
    let (mut report, forms) = (Report::of_many(), Vec::from_iter(forms.trim().lines()));
    let mut wrong_stages = Vec::new();
    for seed in seeds_of_forms(forms.len()) {
        let (stages, form) = forms[seed as usize % forms.len()].split_once(": ").unwrap();
        let case = Case {
            records: records(&mut Random(seed)),
            ..random::case_of(&query(form), "", seed)
        };
        let found = plan(&case).map(|plan| stages_of(&plan));
        if found.as_deref() != Ok(stages) {
            wrong_stages.push(format!("{found:?}: {form}"));
        }
        if let Ok(plan) = plan(&case) {
            report.check_plan(plan, &case, seed);
        }
    }
    assert!(wrong_stages.is_empty(), "{wrong_stages:#?}");
    report.conclude(100);
}

/// A record of the stream `a`, about as late as the table's records around it.
fn left_row(random: &mut Random, id: i64, now_ms: i64) -> Sent {
    let t = timestamp_text(now_ms - random.below(1_500));
    let (k, x) = (format!("b{}", random.below(KEYS)), random.below(KEYS));
    let row = json!({ "id": id, "k": k, "x": x, "t": t });
    sent("a", now_ms, None, Some(row))
}

/// Each key is first written at another time, so that only one task knows the earliest of them.
fn rows_of_view(random: &mut Random) -> Vec<Sent> {
    let records = (0..50).map(|id| {
        let now_ms = START_MS + 300 * id;
        if id < 3 || random.below(3) > 0 {
            return left_row(random, id, now_ms);
        }
        let (k, v, t) = (
            random.below(KEYS),
            random.below(KEYS),
            timestamp_text(now_ms),
        );
        let mixed = [json!(t), json!(v), Value::Null];
        let row = json!({ "k": k, "v": v, "t": t, "mixed": mixed[random.below(3) as usize] });
        sent("r", now_ms, Some(k), Some(row))
    });
    records.collect()
}

/// The change events of a database, between the records of the stream.
#[derive(Default)]
struct Database {
    /// The primary keys.
    rows: BTreeSet<i64>,
    records: Vec<Sent>,
}

/// Inserts, deletes, truncations, and updates that leave out `body`. Many of these change the
/// primary key, also in chains and swaps. A few rows are late.
fn changes(random: &mut Random) -> Vec<Sent> {
    let mut db = Database::default();
    while db.records.len() < 70 {
        let (id, other) = (random.below(KEYS), random.below(KEYS));
        match (db.rows.contains(&id), random.below(32)) {
            (_, 0) => {
                db.rows.clear();
                db.send(id, json!({ "op": "t" }));
            }
            (_, 1..10) => {
                let row = left_row(random, db.records.len() as i64, db.now_ms());
                db.records.push(row);
            }
            (false, _) => {
                let after = db.row(id, &format!("b{other}"), random);
                db.send(id, json!({ "op": "c", "after": after }));
            }
            (true, 10..13) => {
                db.rows.remove(&id);
                db.send(id, json!({ "op": "d", "before": { "id": id } }));
            }
            (true, 13..17) => db.update(id, id, random),
            (true, _) if id == other || !db.rows.contains(&other) => db.update(id, other, random),
            (true, _) => {
                for (from, to) in [(id, KEYS), (other, id), (KEYS, other)] {
                    db.update(from, to, random);
                }
            }
        }
    }
    db.records
}

impl Database {
    fn now_ms(&self) -> i64 {
        START_MS + 300 * self.records.len() as i64
    }

    fn row(&mut self, id: i64, body: &str, random: &mut Random) -> Value {
        let (x, behind_ms) = (random.below(KEYS), 9_000 * i64::from(random.below(12) == 0));
        self.rows.insert(id);
        json!({ "id": id, "x": x, "body": body, "t": timestamp_text(self.now_ms() - behind_ms) })
    }

    fn update(&mut self, from: i64, to: i64, random: &mut Random) {
        self.rows.remove(&from);
        let after = self.row(to, "__debezium_unavailable_value", random);
        self.send(
            from,
            json!({ "op": "u", "before": { "id": from }, "after": after }),
        );
    }

    /// The key chooses the partition, so a backlog is read in another order than it was written.
    fn send(&mut self, key: i64, mut event: Value) {
        event["source"] = json!({ "table": "t", "ts_ms": 1, "lsn": self.records.len() + 1 });
        let record = sent("db", self.now_ms(), Some(key), Some(event));
        self.records.push(record);
    }
}
