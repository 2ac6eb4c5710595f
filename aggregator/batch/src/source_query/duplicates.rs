//! Leaves the duplicates out of a listing, by the rule of `distinct`: in the order of arrival, a
//! record passes unless one of its key has passed whose event time is less than `within` away.
//!
//! SQL cannot express that rule, and a key that keeps recurring makes it depend on records of any
//! age. So a listing takes several passes. The first finds the keys of the window. Each later one
//! reads further around the window, until each of these keys pauses for `within` on both sides.

use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::ops::Range;

use foldhash::HashSet;
use foldhash::quality::RandomState;

use crate::adhoc::Row;

/// The columns that a listing has after its place: the key as text, and whether the record is in
/// the window and the group. A record whose key is NULL always passes.
pub(super) const COLUMNS: [&str; 2] = ["_its_distinct_key", "_is_selected"];
/// The most records that a pass remembers, which take about 50 bytes each.
const PASSED_MAX: usize = 1 << 20;

/// See the top of this file. The default is that of a job without `distinct`.
#[derive(Debug, Default)]
pub struct Duplicates {
    within_ms: Option<i64>,
    hasher: RandomState,
    /// The hashes of the window's keys.
    keys: HashSet<u64>,
    /// The key and the event time of each record that has passed.
    passed: BTreeSet<(u64, i64)>,
    /// The event times whose records have all their neighbours in this pass.
    covered: Range<i64>,
    has_uncovered: bool,
}

impl Duplicates {
    pub fn within(within_ms: i64) -> Duplicates {
        Duplicates {
            within_ms: Some(within_ms),
            ..Duplicates::default()
        }
    }

    /// The event times that each pass reads.
    pub(super) fn passes(&self, window: &Range<i64>) -> Vec<Range<i64>> {
        let mut passes = vec![window.clone()];
        if let Some(within_ms) = self.within_ms {
            let margins = [5, 20].map(|quarters| within_ms.checked_mul(quarters));
            let margins = margins.into_iter().flatten().map(|it| it / 4);
            passes.extend(
                margins.map(|it| window.start.saturating_sub(it)..window.end.saturating_add(it)),
            );
            passes.push(i64::MIN..i64::MAX);
        }
        passes
    }

    /// Begins the pass that reads these event times.
    pub fn begin(&mut self, times: &Range<i64>) {
        let within_ms = self.within_ms.unwrap_or(0);
        self.covered = match *times == (i64::MIN..i64::MAX) {
            true => times.clone(),
            false => times.start.saturating_add(within_ms)..times.end.saturating_sub(within_ms),
        };
        self.passed.clear();
        self.has_uncovered = false;
    }

    /// Returns true if the job has counted this row in the window. Rows come in order of arrival.
    pub fn admits(&mut self, row: &Row) -> bool {
        let Some(within_ms) = self.within_ms else {
            return true;
        };
        let cells = Vec::from_iter(row.cells().map(|(_, json)| json));
        let [.., time_ms, key, is_selected] = cells[..] else {
            return false;
        };
        let is_selected = is_selected == "true";
        match time_ms.parse() {
            Ok(time_ms) if key != "null" => self.add(key, time_ms, is_selected, within_ms),
            _ => is_selected,
        }
    }

    fn add(&mut self, key: &str, time_ms: i64, is_selected: bool, within_ms: i64) -> bool {
        let key = self.hasher.hash_one(key);
        if self.is_full() || !is_selected && !self.keys.contains(&key) {
            return false;
        }
        self.keys.insert(key);
        self.has_uncovered |= !self.covered.contains(&time_ms);
        let near = |distance_ms| (key, time_ms.saturating_add(distance_ms));
        let mut earlier = self.passed.range(near(1 - within_ms)..=near(within_ms - 1));
        earlier.next().is_none() && self.passed.insert((key, time_ms)) && is_selected
    }

    /// True if the pass has left rows out for lack of memory.
    pub fn is_full(&self) -> bool {
        self.passed.len() >= PASSED_MAX
    }

    /// True if records that the pass has not read cannot change its result.
    pub fn is_certain(&self) -> bool {
        !self.has_uncovered
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The positions of the records of the window that pass, by the rule over all records.
    fn counted(records: &[(u8, i64)], within_ms: i64, window: &Range<i64>) -> Vec<usize> {
        let mut passed = Vec::<usize>::new();
        for (at, (key, time_ms)) in records.iter().enumerate() {
            let mut earlier = passed.iter().map(|it| records[*it]);
            if !earlier.any(|it| it.0 == *key && (it.1 - time_ms).abs() < within_ms) {
                passed.push(at);
            }
        }
        passed.retain(|at| window.contains(&records[*at].1));
        passed
    }

    fn listed(records: &[(u8, i64)], within_ms: i64, window: &Range<i64>) -> Vec<usize> {
        let mut duplicates = Duplicates::within(within_ms);
        for times in duplicates.passes(window) {
            duplicates.begin(&times);
            let read = (0..records.len()).filter(|at| times.contains(&records[*at].1));
            let listed = Vec::from_iter(read.filter(|at| {
                let (key, time_ms) = records[*at];
                let is_selected = window.contains(&time_ms);
                duplicates.admits(&Row {
                    json: format!(r#"{{"t":{time_ms},"k":"{key}","s":{is_selected}}}"#),
                    window_start_ms: None,
                })
            }));
            if duplicates.is_certain() {
                return listed;
            }
        }
        panic!("the last pass reads all records");
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn a_listing_has_the_records_that_pass_among_all(
            records in prop::collection::vec((0..3_u8, 0..300_i64), 0..90),
            within_ms in prop_oneof![1..40_i64, Just(i64::MAX)],
            start in 0..300_i64,
            length in 1..60_i64,
        ) {
            let window = start..start + length;
            prop_assert_eq!(
                listed(&records, within_ms, &window),
                counted(&records, within_ms, &window)
            );
        }
    }
}
