//! A view that ranks or joins the rows of another key, and is looked up, gives the same results in
//! any number of partitions.

use std::collections::BTreeSet;
use std::ops::Range;

use serde_json::json;
use streamgauge_common::timestamp::timestamp_text;

use super::random::{self, Random};
use super::runs::{self, Arrival, Checks};
use super::sharded::{Report, plan};
use super::sharded_changelogs::{START_MS, sent};
use super::{Case, seeds};
use crate::trees::Sent;

/// Relations with the columns `k` and `v`, whose operators have the key `k`.
const INPUTS: [&str; 7] = [
    "(SELECT k, MAX(v) AS v FROM r GROUP BY k)",
    "upserts",
    "(SELECT k, COUNT(*) AS v FROM r GROUP BY k)",
    "(SELECT k, v FROM r QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY PROCTIME() DESC) = 1)",
    "(SELECT r.k, s.v FROM r JOIN r s ON r.k = s.k)",
    "(SELECT k, v FROM upserts QUALIFY ROW_NUMBER() OVER (PARTITION BY MOD(k, 3) ORDER BY v) <= 2)",
    "changes",
];

/// Views over such relations, `L` and `M`, with another key.
const VIEWS: [&str; 8] = [
    "SELECT v AS k, k AS v FROM L QUALIFY ROW_NUMBER() OVER (PARTITION BY v ORDER BY k DESC) = 1",
    "SELECT l.k, m.k AS v FROM L l JOIN M m ON l.v = m.v",
    "SELECT k, v FROM L QUALIFY RANK() OVER (PARTITION BY MOD(v, 2) ORDER BY v) <= 2",
    "SELECT l.k, m.k AS v FROM L l LEFT JOIN M m ON l.v = m.v AND l.k < m.k",
    "SELECT k, v FROM L QUALIFY ROW_NUMBER() OVER (ORDER BY v, k) <= 3",
    "SELECT k, SUM(k) OVER (PARTITION BY v ORDER BY k) AS v FROM L",
    "SELECT l.k, m.v FROM L l JOIN M m ON l.v = m.k \
     QUALIFY ROW_NUMBER() OVER (PARTITION BY m.v ORDER BY l.k, m.k) = 1",
    "SELECT l.k, m.v FROM L l FULL JOIN M m ON l.v = m.k",
];

const TABLES: &str = "CREATE TABLE upserts (k INT PRIMARY KEY NOT ENFORCED, v INT) \
                      WITH ('connector' = 'upsert-kafka', 'topic' = 'c'); \
                      CREATE TABLE changes (k INT PRIMARY KEY NOT ENFORCED, v INT) \
                      WITH ('format' = 'debezium-json', 'topic' = 'db');";

const KEYS: i64 = 5;

/// The number of seeds that have each view over each first input.
pub(super) const SHAPES: u64 = (INPUTS.len() * VIEWS.len()) as u64;

#[test]
fn ranks_and_joins_in_views_agree_in_any_number_of_partitions() {
    let mut report = Report::of_many();
    for seed in shapes() {
        let case = case(seed);
        report.check_plan(plan(&case).unwrap(), &case, seed);
    }
    report.conclude(100);
}

/// A job without a layout has no queues in front of its operators. So this checks the order that
/// the queues choose, which the test above has on both sides.
#[test]
fn the_queues_in_a_view_leave_its_current_rows_as_they_are() {
    for seed in shapes() {
        let mut case = case(seed);
        case.declaration = case.declaration.replace("AS OF a.t", "AS OF PROCTIME()");
        let plan = plan(&case).unwrap();
        let staged = plan.with_layout(&plan.layout_for(1, false, 2).unwrap());
        let [expected, found] = [&plan, &staged.unwrap()].map(|plan| {
            let rows = runs::as_job(plan, &case, Arrival::Live, Checks::None)
                .rows
                .into_iter();
            let mut rows = Vec::from_iter(rows.map(|row| row.cells));
            rows.sort();
            rows
        });
        assert_eq!(expected, found, "{}\n{}", case.name, case.declaration);
    }
}

fn shapes() -> Range<u64> {
    seeds(1, SHAPES)
}

pub(super) fn case(seed: u64) -> Case {
    let (mut random, number) = (Random(seed), seed as usize);
    let mut pick = |among: &[&'static str]| among[random.below(among.len() as i64) as usize];
    let view = VIEWS[number % VIEWS.len()]
        .replace("FROM L", &format!("FROM {}", INPUTS[number % INPUTS.len()]))
        .replace("JOIN M", &format!("JOIN {}", pick(&INPUTS)));
    let time = pick(&["a.t", "a.t", "PROCTIME()"]);
    let on = pick(&["= d.k", "= d.k", "= d.v", "= d.v", "< d.v"]);
    let query = format!(
        "{TABLES} WITH d AS ({view}) SELECT a.id, d.k, d.v FROM a \
         LEFT JOIN d FOR SYSTEM_TIME AS OF {time} ON a.x {on}"
    );
    Case {
        records: records(&mut random),
        ..random::case_of(&query, "", seed)
    }
}

/// Each change goes to the topics of all inputs. Some have the time of the one before them, and
/// some an earlier time.
fn records(random: &mut Random) -> Vec<Sent> {
    let (mut records, mut keys) = (Vec::new(), BTreeSet::new());
    for id in 0..32 {
        let (k, v) = (random.below(KEYS), random.below(KEYS));
        let now_ms = START_MS + 900 * (id / 3);
        let time_ms = now_ms - 2_000 * i64::from(random.below(8) == 0);
        let row = json!({ "id": id, "k": k, "v": v, "x": k, "t": timestamp_text(time_ms) });
        if id > 4 && random.below(2) == 0 {
            records.push(sent("a", now_ms, None, Some(row)));
            continue;
        }
        let is_deleted = random.below(5) == 0 && keys.remove(&k);
        let mut event = match is_deleted {
            true => json!({ "op": "d", "before": { "k": k } }),
            false => json!({ "op": if keys.insert(k) { "c" } else { "u" }, "after": row }),
        };
        event["source"] = json!({ "table": "t", "ts_ms": time_ms, "lsn": id + 1 });
        records.extend([
            sent("r", time_ms, Some(k), Some(row.clone())),
            sent("c", time_ms, Some(k), (!is_deleted).then_some(row)),
            sent("db", time_ms, Some(k), Some(event)),
        ]);
    }
    records
}
