//! The memory budget that all packed tables share. Any table may use what the others leave free.
//! When they exceed the budget together, the largest tables evict their oldest windows: first
//! tables of past time ranges, then live tables, which follow the ends of their topics.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};

use super::Watched;
use crate::lock;

/// Tables of past ranges may use `1 / PAST_SHARE` of the budget even if live tables must shrink.
const PAST_SHARE: usize = 8;

pub(crate) struct Budget {
    bytes_max: usize,
    tables: Mutex<Vec<Weak<Watched>>>,
}

impl Budget {
    pub fn new(bytes_max: usize) -> Budget {
        Budget {
            bytes_max,
            tables: Mutex::default(),
        }
    }

    /// Counts the table against the budget until it is dropped.
    pub fn add(&self, table: &Arc<Watched>) {
        let mut tables = lock(&self.tables);
        tables.retain(|table| table.strong_count() > 0);
        tables.push(Arc::downgrade(table));
    }

    pub fn used_bytes(&self) -> usize {
        self.sizes().iter().map(|(bytes, _)| bytes).sum()
    }

    pub(super) fn could_hold(&self, bytes: u64) -> bool {
        bytes <= self.bytes_max as u64
    }

    /// True if the free memory can hold the `lost_bytes` that a table has evicted. Half of the
    /// budget always suffices, because `lost_bytes` keeps growing while a table does not fit.
    pub(super) fn has_room_for(&self, lost_bytes: usize) -> bool {
        self.bytes_max.saturating_sub(self.used_bytes()) >= lost_bytes.min(self.bytes_max / 2)
    }

    /// A table's part of the budget, if that is divided in proportion to the tables' sizes.
    pub(super) fn part_for(&self, bytes: usize) -> usize {
        let used = self.used_bytes().max(bytes).max(1);
        (self.bytes_max as u128 * bytes as u128 / used as u128) as usize
    }

    /// The tables that must shrink, each with its size limit.
    pub(super) fn oversized(&self) -> Vec<(Arc<Watched>, usize)> {
        let tables = self.sizes().into_iter();
        let (live, past): (Vec<_>, Vec<_>) = tables.partition(|(_, table)| table.until.is_none());
        limits(live, past, self.bytes_max)
    }

    fn sizes(&self) -> Vec<(usize, Arc<Watched>)> {
        let tables = lock(&self.tables);
        let tables = tables.iter().filter_map(Weak::upgrade);
        Vec::from_iter(tables.map(|table| (table.bytes.load(Ordering::Relaxed), table)))
    }
}

/// Given tables with their sizes, returns those that must shrink, each with its size limit.
fn limits<T>(live: Vec<(usize, T)>, past: Vec<(usize, T)>, bytes_max: usize) -> Vec<(T, usize)> {
    let total = |tables: &[(usize, T)]| tables.iter().map(|(bytes, _)| *bytes).sum::<usize>();
    let left = bytes_max.saturating_sub(total(&live));
    let past_bytes = total(&past).min(left.max(bytes_max / PAST_SHARE));
    let mut oversized = over_equal_share(past, past_bytes);
    oversized.extend(over_equal_share(live, bytes_max - past_bytes));
    oversized
}

fn over_equal_share<T>(mut tables: Vec<(usize, T)>, mut left: usize) -> Vec<(T, usize)> {
    tables.sort_unstable_by_key(|(bytes, _)| *bytes);
    for (at, (bytes, _)) in tables.iter().enumerate() {
        let share = left / (tables.len() - at);
        if *bytes > share {
            return Vec::from_iter(tables.drain(at..).map(|(_, table)| (table, share)));
        }
        left -= bytes;
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_of_past_ranges_shrink_first_down_to_their_share() {
        let of = |live: usize, past: usize| limits(vec![(live, 'l')], vec![(past, 'p')], 800);
        assert!(of(500, 300).is_empty());
        assert_eq!(of(600, 300), [('p', 200)]);
        assert_eq!(of(750, 300), [('p', 100), ('l', 700)]);
        assert_eq!(of(790, 20), [('l', 780)]);
    }
}
