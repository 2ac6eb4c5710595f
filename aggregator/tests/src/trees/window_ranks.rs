//! A top-N of windows writes the same numbered results as one that ranks all rows, and ends with
//! the rows of a naive model.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use proptest::sample::select;
use streamgauge_catalog::check::parse;
use streamgauge_logical_plan::declaration::StateFormat;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_physical_plan::tree::Losers;

use super::{END_MS, Sent, table_of, values};
use crate::flows::Rig;

const HOP: &str = "HOP(TABLE a, DESCRIPTOR(`$rowtime`), INTERVAL '1' SECOND, INTERVAL '2' SECOND)";
const WINDOWS: &[&str] = &[
    HOP,
    "TUMBLE(TABLE a, DESCRIPTOR(`$rowtime`), INTERVAL '2' SECOND)",
    "CUMULATE(TABLE a, DESCRIPTOR(`$rowtime`), INTERVAL '1' SECOND, INTERVAL '2' SECOND)",
];
const FUNCTIONS: &[&str] = &["ROW_NUMBER", "RANK", "DENSE_RANK"];
const BY_WINDOW: &str = "PARTITION BY window_start, window_end";
const AUTO: &str = "allowed_lateness: auto";

/// The second of a record, its `k` and its `v`.
type Record = (i64, i64, i64);

fn job(window: &str, [having, filter]: [&str; 2], ranking: &str, limit: usize) -> String {
    format!(
        "sql: |\n  SELECT k, s, place FROM (SELECT *, {ranking} AS place FROM (\
         SELECT window_start, window_end, k, SUM(v) AS s, COUNT(*) AS n FROM TABLE({window}) \
         GROUP BY window_start, window_end, k {having}) {filter}) WHERE place <= {limit}\n"
    )
}

fn plan(job: &str, level: i16) -> Plan {
    let format = if level == 32 {
        StateFormat::LEVEL_32
    } else {
        StateFormat::CURRENT
    };
    let text = format!("topic: t\n{job}\n");
    let job =
        parse(format.apply_to(&text)).unwrap_or_else(|diagnostics| panic!("{text}: {diagnostics}"));
    // `unpruned` changes the tree, so it must not be the catalogue's.
    Plan::compile(&job).unwrap()
}

fn unpruned(mut plan: Plan) -> Plan {
    Arc::get_mut(plan.tree.as_mut().unwrap()).unwrap().losers = Losers::Ranked;
    plan
}

fn run(plan: Plan, batches: &[Vec<Record>]) -> Rig {
    let mut rig = Rig::of(plan);
    rig.now_ms = 2_000_000_000_000;
    for batch in batches {
        for (second, k, v) in batch {
            let record = Sent {
                topic: "a".to_owned(),
                time_ms: 10_000 + second * 1_000,
                key: None,
                value: Some(format!("{{\"k\":{k},\"v\":{v}}}").into_bytes()),
            };
            record.add_to(&mut rig, 0);
        }
        rig.flush();
    }
    rig
}

fn finish(mut rig: Rig) -> Rig {
    rig.move_watermarks(END_MS);
    rig.flush();
    rig
}

/// Many records in order, and then a few batches that revise their windows.
fn batches() -> impl Strategy<Value = Vec<Vec<Record>>> {
    let records = |count| prop::collection::vec((0..3i64, 0..12i64, -3..4i64), count);
    (records(20..40), prop::collection::vec(records(1..5), 2..6)).prop_map(|(mut first, later)| {
        first.sort_unstable();
        [vec![first], later].concat()
    })
}

proptest! {
    #![proptest_config(test_scale::cases(320))]

    #[test]
    fn pruning_changes_no_output(
        (window, function, limit) in (select(WINDOWS), select(FUNCTIONS), 1..4usize),
        partition in select(&["«»", "«»", "«», MOD(k, 2)", "«», n", ""][..]),
        order in select(&["s DESC", "n DESC", "n, k DESC", "s * n, -k", "n / s DESC"][..]),
        conditions in select(&[["", ""], ["HAVING SUM(v) <> 1", ""], ["", "WHERE s + n < 4"]][..]),
        (settings, level) in select(&[
            (AUTO, 33),
            (AUTO, 33),
            ("", 33),
            ("allowed_lateness: 1s", 33),
            ("allowed_lateness: 1s", 32),
        ][..]),
        batches in batches(),
    ) {
        let partition = partition.replace("«»", BY_WINDOW);
        let ranking = format!("{function}() OVER ({partition} ORDER BY {order})");
        let job = job(window, conditions, &ranking, limit) + settings;
        let plans = [plan(&job, level), unpruned(plan(&job, level))];
        let [found, expected] = plans.map(|plan| finish(run(plan, &batches)).outputs);
        prop_assert_eq!(found, expected, "{}", job);
    }

    #[test]
    fn revised_windows_end_with_the_first_rows_of_all_their_records(
        (function, limit) in (select(FUNCTIONS), 1..4usize),
        batches in batches(),
    ) {
        let mut windows = BTreeMap::<i64, BTreeMap<i64, i64>>::new();
        for (second, k, v) in batches.concat() {
            for start in [second - 1, second] {
                *windows.entry(start).or_default().entry(k).or_default() += v;
            }
        }
        let is_numbered = function == "ROW_NUMBER";
        let key = |(k, s): (&i64, &i64)| (-s, is_numbered.then_some(*k));
        let mut expected = Vec::new();
        for sums in windows.values() {
            let mut keys = Vec::from_iter(sums.iter().map(key));
            keys.sort_unstable();
            keys.dedup_by(|one, other| function == "DENSE_RANK" && one == other);
            for (k, s) in sums {
                let place = keys.partition_point(|it| *it < key((k, s))) + 1;
                let row = format!("{{\"k\":{k},\"place\":{place},\"s\":{s}}}");
                expected.extend((place <= limit).then_some(row));
            }
        }
        expected.sort();
        let order = if is_numbered { "s DESC, k" } else { "s DESC" };
        let ranking = format!("{function}() OVER ({BY_WINDOW} ORDER BY {order})");
        let rig = finish(run(plan(&(job(HOP, ["", ""], &ranking, limit) + AUTO), 33), &batches));
        prop_assert_eq!(values(&table_of(&rig.plan, rig.outputs)), expected);
    }
}

#[test]
fn losers_take_little_state_until_a_winner_falls() {
    let ranked = |ranking: &str| job(HOP, ["", ""], &ranking.replace("«»", BY_WINDOW), 2);
    for job in [
        ranked("ROW_NUMBER() OVER («» ORDER BY s DESC)"),
        ranked("RANK() OVER («», MOD(k, 2) ORDER BY -s)"),
        "from: { topic: a }\ntime: record\nwindow: { hopping: 2s, every: 1s }\ngroup_by: [k]\n\
         aggregate: { s: sum(v) }\ntop: { n: 2, by: s }\n"
            .to_owned(),
    ] {
        let job = job + "allowed_lateness: 1h";
        let first = Vec::from_iter((0..60).map(|k| (0, k, k)).chain([(5, 0, 0)]));
        let bytes = |plan, change| {
            let rig = run(plan, &[first.clone(), vec![(0, 59, change)]]);
            rig.merger.operator.size().bytes
        };
        let all = bytes(unpruned(plan(&job, 33)), 1);
        assert!(bytes(plan(&job, 33), 1) < all / 2, "{job}");
        assert_eq!(bytes(plan(&job, 33), -1), all, "{job}");
        // Earlier releases would not look for losers in a checkpoint.
        assert_eq!(bytes(plan(&job, 32), 1), all, "{job}");
    }
}
