//! A rollup of the windows in `windows.rs`, and its expected results.

use std::collections::BTreeMap;

use crate::changes;
use crate::windows::{self, CLOSING, Sums, Window};

pub const DERIVED: &str = "orders-rolled-up";
/// The windows of [`windows::DERIVED`], reported at each change.
const LIVE: &str = "orders-live";
const SIZE_MS: i64 = 6_000;

/// One seed in four has a rollup.
pub fn has_rollup(seed: u64) -> bool {
    seed % 4 == 2
}

/// The rollup comes before its source. That source revises its results, or is reset.
pub fn declarations(
    kind: windows::Kind,
    changes: Option<changes::Kind>,
) -> Vec<(&'static str, String)> {
    let live = (changes != Some(changes::Kind::Resets)).then(|| {
        (
            LIVE,
            kind.declaration(LIVE, windows::TIME) + "emit: on_change\n",
        )
    });
    let source = live.as_ref().map_or(windows::DERIVED, |(topic, _)| topic);
    let rollup = format!(
        "topic: {DERIVED}\nfrom: {{ topic: {source} }}\ntime: record\nwhere: k <> '{CLOSING}'\n\
         group_by: [k]\nwindow: {{ tumbling: {SIZE_MS}ms }}\n\
         aggregate: {{ n: sum(n), total: sum(total) }}\nlate: {{ topic: orders-late }}\n"
    );
    [(DERIVED, rollup)].into_iter().chain(live).collect()
}

/// The rollup of the source's final results.
pub fn expected(of_source: &BTreeMap<Window, Sums>) -> BTreeMap<Window, Sums> {
    let mut rolled_up: BTreeMap<Window, Sums> = BTreeMap::new();
    for ((end_ms, key), (count, total)) in of_source {
        let end_ms = (end_ms - 1).div_euclid(SIZE_MS) * SIZE_MS + SIZE_MS;
        let sums = rolled_up.entry((end_ms, key.clone())).or_default();
        *sums = (sums.0 + count, sums.1 + total);
    }
    rolled_up
}

/// The last result of each window, given the values and timestamps of the topic's records.
pub fn found(records: Vec<(String, i64)>) -> BTreeMap<Window, Sums> {
    let results = records.into_iter();
    results
        .filter_map(|(json, timestamp_ms)| windows::result(&json, timestamp_ms))
        .collect()
}
