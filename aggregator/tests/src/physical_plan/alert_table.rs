//! Tests `alert/table` with whole jobs.

use std::collections::BTreeMap;

use proptest::prelude::*;
use streamgauge_catalog::check::{SourceTopic, compile_over};
use streamgauge_physical_plan::alert::table::TICK_MS;
use streamgauge_physical_plan::alert::{PastResult, backtest};

const TABLE: &str = "topic: totals\nfrom: { topic: moves }\ngroup_by: [item]\n\
                     aggregate: { stock: sum(n) }\n";
const TICKS: i64 = 300;

/// The changes of the alert `stock < 3` that recovers above 4, each with the end of its tick.
/// `rows` are by timestamp; `None` is a deletion.
fn changes(rows: &[(i64, Option<i64>)], wait: i64, keep: i64) -> Vec<(i64, String)> {
    let rules = format!(
        "topic: a\nfrom: {{ topic: totals }}\nrules: [{{ alert: Low, expr: stock < 3, \
         recover: stock > 4, for: {wait}s, keep_firing_for: {keep}s }}]\n"
    );
    let plan = compile_over("a", &rules, |_| SourceTopic::of(Some(TABLE))).unwrap();
    let json = |stock: i64| format!("{{\"item\":\"nut\",\"stock\":{stock}}}");
    let rows = Vec::from_iter(rows.iter().map(|(time, stock)| (*time, stock.map(json))));
    let results = rows.iter().map(|(timestamp, value)| PastResult {
        timestamp: *timestamp,
        key: Some(b"{\"item\":\"nut\"}"),
        value: value.as_deref().map(str::as_bytes),
    });
    let emitted = backtest(&plan, results, TICKS * TICK_MS);
    let states = emitted.iter().map(|emitted| {
        let record: serde_json::Value = serde_json::from_slice(&emitted.value).unwrap();
        let state = record["state"].as_str().unwrap().to_owned();
        (emitted.window.end() / TICK_MS, state)
    });
    states.collect()
}

/// The same, by evaluating the row in every tick.
fn model(rows: &BTreeMap<i64, Option<i64>>, wait: i64, keep: i64) -> Vec<(i64, String)> {
    let (mut changes, mut phase) = (Vec::new(), "inactive");
    let (mut low_since, mut over_since) = (None, None);
    for now in 1..=TICKS {
        let stock = rows.range(..now).next_back().and_then(|(_, stock)| *stock);
        let is_low = stock.is_some_and(|stock| stock < 3);
        let is_over = stock.is_none_or(|stock| stock > 4);
        low_since = is_low.then(|| low_since.unwrap_or(now));
        over_since = is_over.then(|| over_since.unwrap_or(now));
        let is_up = matches!(phase, "firing" | "recovering");
        let next = match (low_since, over_since) {
            (Some(since), _) if is_up || now - since >= wait => "firing",
            (Some(_), _) => "pending",
            (_, Some(since)) if now - since >= keep => "inactive",
            _ if is_up => "recovering",
            _ => "inactive",
        };
        if next != std::mem::replace(&mut phase, next) {
            let is_resolved = is_up && next == "inactive";
            changes.push((now, if is_resolved { "resolved" } else { next }.to_owned()));
        }
    }
    changes
}

proptest! {
    #![proptest_config(test_scale::cases(256))]

    #[test]
    fn timers_give_the_same_changes_as_an_evaluation_in_every_tick(
        rows in prop::collection::btree_map(0..TICKS, prop::option::of(0..8i64), 0..20),
        wait in prop_oneof![Just(0), 1..90i64],
        keep in prop_oneof![Just(0), 1..90i64],
    ) {
        let timed = Vec::from_iter(rows.iter().map(|(tick, stock)| (tick * TICK_MS, *stock)));
        prop_assert_eq!(changes(&timed, wait, keep), model(&rows, wait, keep));
    }
}

#[test]
fn a_row_with_an_older_timestamp_still_replaces_the_one_before_it() {
    let rows = [(9_000, Some(9)), (5_000, Some(1))];
    assert_eq!(changes(&rows, 0, 0), [(10, "firing".to_owned())]);
}
