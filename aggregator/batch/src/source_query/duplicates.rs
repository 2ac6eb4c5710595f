//! Removes duplicates from a listing by the rule of `distinct`: in arrival order, a record is kept
//! unless a record with the same key and an event time less than `within` away was kept before.
//!
//! SQL cannot express that rule, and with a key that keeps recurring it depends on records of any
//! age. So a listing takes several passes. The first finds the keys of the window. Each later pass
//! reads further around the window, until each of these keys has a gap of `within` on both sides. A
//! job without a floor keeps only the last time of a key, so it also drops a record that is far
//! earlier than a kept one. For such a job, the passes read to the end of the topic.
//!
//! Partitions have no common order, so the job may have counted another partition's copy of a key.
//! The listing warns if that could change the count.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::ops::Range;

use foldhash::quality::RandomState;
use foldhash::{HashMap, HashSet};

use crate::adhoc::Row;

/// The columns that follow `PLACE_COLUMNS` in a listing: the key as text, and whether the record is
/// in the window and the group. A record whose key is NULL is never a duplicate.
pub(super) const COLUMNS: [&str; 2] = ["_its_distinct_key", "_is_selected"];
/// The most records and recurring keys that a pass holds in memory. Each takes about 50 bytes.
const REMEMBERED_MAX: usize = 1 << 20;

/// Deduplication state across a listing's passes. The default is for a job without `distinct`.
#[derive(Debug, Default)]
pub struct Duplicates {
    within_ms: Option<i64>,
    rule: Rule,
    hasher: RandomState,
    /// The hashes of the window's keys.
    keys: HashSet<u64>,
    /// The records kept by deduplication, by key hash and event time.
    passed: BTreeMap<(u64, i64), Origin>,
    /// A summary of the records dropped as duplicates, by key hash.
    dropped: HashMap<u64, Dropped>,
    /// The event times for which this pass reads every record that could be a duplicate.
    covered: Range<i64>,
    /// The number of passes that have begun.
    passes: usize,
    /// True once an unselected record has been skipped because its key was not in `keys`.
    has_skipped: bool,
    needs_next_pass: bool,
}

/// Which kept records of the same key make a record a duplicate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Rule {
    /// Records that arrived earlier, with an event time less than `within` away.
    #[default]
    Near,
    /// Records that arrived earlier, with an event time less than `within` away or any later one.
    NearOrLater,
    /// Like `Near`, but in event-time order instead of arrival order. The listing is sorted that
    /// way.
    Sorted,
}

#[derive(Clone, Copy, Debug)]
struct Origin {
    partition: i32,
    is_selected: bool,
}

#[derive(Debug)]
struct Dropped {
    first_ms: i64,
    last_ms: i64,
    are_selected: bool,
    /// True if one of these records was dropped only because of records in other partitions.
    depends_on_order: bool,
}

impl Duplicates {
    pub(super) fn within(within_ms: i64, rule: Rule) -> Duplicates {
        Duplicates {
            within_ms: Some(within_ms),
            rule,
            ..Duplicates::default()
        }
    }

    /// The event times that each pass reads.
    pub(super) fn passes(&self, window: &Range<i64>) -> Vec<Range<i64>> {
        let mut passes = vec![window.clone()];
        if let Some(within_ms) = self.within_ms {
            let margins = [5, 20].map(|quarters| within_ms.checked_mul(quarters));
            let margins = margins.into_iter().flatten().map(|it| it / 4);
            let end = |margin_ms| match self.rule {
                Rule::NearOrLater => i64::MAX,
                Rule::Near | Rule::Sorted => window.end.saturating_add(margin_ms),
            };
            passes.extend(margins.map(|it| window.start.saturating_sub(it)..end(it)));
            passes.push(i64::MIN..i64::MAX);
        }
        passes
    }

    /// Begins the pass that reads these event times.
    pub fn begin(&mut self, times: &Range<i64>) {
        let within_ms = self.within_ms.unwrap_or(0);
        self.covered = match *times == (i64::MIN..i64::MAX) {
            true => times.clone(),
            false if self.rule == Rule::NearOrLater && times.end < i64::MAX => 0..0,
            false => times.start.saturating_add(within_ms)..times.end.saturating_sub(within_ms),
        };
        self.passed.clear();
        self.dropped.clear();
        self.passes += 1;
        self.needs_next_pass = false;
    }

    /// Returns true if the job counted this row in the window. Pass the rows in arrival order.
    pub fn admits(&mut self, row: &Row) -> bool {
        let Some(within_ms) = self.within_ms else {
            return true;
        };
        let cells = Vec::from_iter(row.cells().map(|(_, json)| json));
        let [.., partition, _, _, _, time_ms, key, is_selected] = cells[..] else {
            return false;
        };
        let is_selected = is_selected == "true";
        match (partition.parse(), time_ms.parse()) {
            (Ok(partition), Ok(time_ms)) if key != "null" => {
                let origin = Origin {
                    partition,
                    is_selected,
                };
                self.add(key, time_ms, origin, within_ms) && is_selected
            }
            _ => is_selected,
        }
    }

    /// Applies deduplication to a record. Returns true if the record is kept.
    fn add(&mut self, key: &str, time_ms: i64, origin: Origin, within_ms: i64) -> bool {
        let key = self.hasher.hash_one(key);
        if self.is_full() || !origin.is_selected && !self.keys.contains(&key) {
            self.has_skipped = true;
            return false;
        }
        // A new key needs another pass: the first may have skipped an earlier copy in another
        // group.
        self.needs_next_pass |= self.keys.insert(key) && self.has_skipped && self.passes == 1;
        self.needs_next_pass |= !self.covered.contains(&time_ms);
        let near = |distance_ms| (key, time_ms.saturating_add(distance_ms));
        let reach = match self.rule {
            Rule::NearOrLater => (key, i64::MAX),
            Rule::Near | Rule::Sorted => near(within_ms - 1),
        };
        let precedes_in_any_order = |((_, own_ms), own): (&(u64, i64), &Origin)| {
            own.partition == origin.partition || self.rule == Rule::Sorted && *own_ms < time_ms
        };
        let earlier = self.passed.range(near(1 - within_ms)..=reach);
        let Some(is_always_dropped) = earlier.map(precedes_in_any_order).max() else {
            self.passed.insert((key, time_ms), origin);
            return true;
        };
        let dropped = self.dropped.entry(key).or_insert(Dropped {
            first_ms: time_ms,
            last_ms: time_ms,
            are_selected: true,
            depends_on_order: false,
        });
        dropped.first_ms = dropped.first_ms.min(time_ms);
        dropped.last_ms = dropped.last_ms.max(time_ms);
        dropped.are_selected &= origin.is_selected;
        dropped.depends_on_order |= !is_always_dropped;
        false
    }

    /// True if the pass has reached its memory limit, and so omits further rows.
    pub fn is_full(&self) -> bool {
        self.passed.len() + self.dropped.len() >= REMEMBERED_MAX
    }

    /// True if records that the pass has not read cannot change its result.
    pub fn is_certain(&self) -> bool {
        !self.needs_next_pass
    }

    /// True if a different interleaving of the partitions could change the count. It cannot if all
    /// copies of a key are selected and less than `within` apart, since exactly one is then kept.
    pub fn depends_on_order(&self) -> bool {
        let within_ms = self.within_ms.unwrap_or(0);
        let mut contested = self.dropped.iter().filter(|(_, it)| it.depends_on_order);
        contested.any(|(key, dropped)| {
            let mut passed = self.passed.range((*key, i64::MIN)..=(*key, i64::MAX));
            let (Some(((_, time_ms), only)), None) = (passed.next(), passed.next()) else {
                return true;
            };
            let span_ms =
                (dropped.last_ms.max(*time_ms)).saturating_sub(dropped.first_ms.min(*time_ms));
            !(only.is_selected && dropped.are_selected && span_ms < within_ms)
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A key, an event time, a partition, and whether the record is of the group.
    type Record = (u8, i64, u8, bool);

    /// The positions of the selected records that pass, by the rule over all records.
    fn counted(
        records: &[Record],
        (within_ms, rule): (i64, Rule),
        window: &Range<i64>,
    ) -> Vec<usize> {
        let mut passed = Vec::<usize>::new();
        for (at, (key, time_ms, ..)) in records.iter().enumerate() {
            let mut earlier = passed.iter().map(|it| records[*it]);
            let blocks = |own_ms: i64| {
                (own_ms - time_ms).abs() < within_ms
                    || rule == Rule::NearOrLater && own_ms > *time_ms
            };
            if !earlier.any(|it| it.0 == *key && blocks(it.1)) {
                passed.push(at);
            }
        }
        passed.retain(|at| window.contains(&records[*at].1) && records[*at].3);
        passed
    }

    /// The flag is [`Duplicates::depends_on_order`].
    fn listed(
        records: &[Record],
        (within_ms, rule): (i64, Rule),
        window: &Range<i64>,
    ) -> (Vec<usize>, bool) {
        let mut duplicates = Duplicates::within(within_ms, rule);
        for times in duplicates.passes(window) {
            duplicates.begin(&times);
            let read = (0..records.len()).filter(|at| times.contains(&records[*at].1));
            let listed = Vec::from_iter(read.filter(|at| {
                let (key, time_ms, partition, is_of_group) = records[*at];
                let is_selected = window.contains(&time_ms) && is_of_group;
                let place = format!(r#""p":{partition},"o":0,"r":null,"w":0,"t":{time_ms}"#);
                duplicates.admits(&Row {
                    json: format!(r#"{{{place},"k":"{key}","s":{is_selected}}}"#),
                    window_start_ms: None,
                })
            }));
            if duplicates.is_certain() {
                return (listed, duplicates.depends_on_order());
            }
        }
        panic!("the last pass reads all records");
    }

    #[test]
    fn an_earlier_copy_in_another_group_counts_there() {
        let records = [(1, 50, 0, false), (1, 51, 0, true)];
        assert_eq!(
            listed(&records, (5, Rule::Near), &(0..100)),
            (vec![], false)
        );
    }

    #[test]
    fn copies_in_two_partitions_are_in_doubt_only_across_a_border() {
        let doubt = |time_ms| {
            listed(
                &[(1, 98, 0, true), (1, time_ms, 1, true)],
                (5, Rule::Near),
                &(0..100),
            )
            .1
        };
        assert_eq!([99, 100].map(doubt), [false, true]);
    }

    #[test]
    fn sorted_copies_are_in_doubt_only_at_one_time() {
        let doubt = |time_ms| {
            listed(
                &[(1, 50, 0, true), (1, time_ms, 1, false)],
                (5, Rule::Sorted),
                &(0..100),
            )
            .1
        };
        assert_eq!([50, 51].map(doubt), [true, false]);
    }

    proptest! {
        #![proptest_config(test_scale::cases(2_048))]

        #[test]
        fn a_listing_has_the_records_that_pass_among_all(
            records in prop::collection::vec((0..9_u8, 0..300_i64, 0..2_u8, any::<bool>()), 0..90),
            within_ms in prop_oneof![1..40_i64, Just(i64::MAX)],
            rule in prop_oneof![Just(Rule::Near), Just(Rule::NearOrLater)],
            start in 0..300_i64,
            length in 1..90_i64,
        ) {
            let window = start..start + length;
            let (listed, depends_on_order) = listed(&records, (within_ms, rule), &window);
            prop_assert_eq!(&listed, &counted(&records, (within_ms, rule), &window));
            for first in [0, 1].into_iter().filter(|_| !depends_on_order) {
                let mut reordered = records.clone();
                reordered.sort_by_key(|it| it.2 != first);
                let counted = counted(&reordered, (within_ms, rule), &window);
                prop_assert_eq!(listed.len(), counted.len());
            }
        }
    }
}
