//! Caches columns of a packed table that were combined over groups, window by window.
//!
//! Combining a month of many groups decodes millions of values, and the web UI repeats its requests
//! every second. With the cache, a request combines only the uncached windows, and those from the
//! oldest changed window onwards.

use std::sync::PoisonError;

use super::{Group, Samples, Table};

/// The cache may use `1 / SHARE` of the table's part of the budget, on top of that part.
const SHARE: usize = 8;
const ENTRIES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Combinations {
    /// The cached columns, least recently used first.
    entries: Vec<Entry>,
    /// The oldest window end that has changed since the entries were last used.
    changed_from: Option<i64>,
    /// The table's share of the memory budget for packed tables.
    budget_bytes: usize,
}

#[derive(Debug, PartialEq, Eq)]
struct Key {
    group_ids: Vec<usize>,
    column: usize,
    operation: usize,
}

/// A cached combined column, for the windows that end after `after` and at or before `until`.
#[derive(Debug)]
struct Entry {
    key: Key,
    after: i64,
    until: i64,
    samples: Samples,
}

impl Combinations {
    fn take(&mut self, key: &Key) -> Option<Entry> {
        if let Some(changed_from) = self.changed_from.take() {
            for entry in &mut self.entries {
                entry.until = entry.until.min(changed_from.saturating_sub(1));
            }
        }
        let at = self.entries.iter().position(|entry| entry.key == *key)?;
        Some(self.entries.remove(at))
    }

    fn trim(&mut self, packed_bytes: usize) {
        let bytes_max = self.budget_bytes.max(packed_bytes) / SHARE;
        let mut bytes: usize = self.entries.iter().map(Entry::bytes).sum();
        while bytes > bytes_max || self.entries.len() > ENTRIES_MAX {
            bytes -= self.entries.remove(0).bytes();
        }
    }
}

impl Entry {
    fn bytes(&self) -> usize {
        (self.key.group_ids.len() + 2 * self.samples.ends.len()) * 8
    }

    /// Extends the entry to cover the given range, which must overlap or adjoin its own.
    fn extend(&mut self, after: i64, until: i64, combine: impl Fn(i64, i64) -> Samples) {
        if after < self.after {
            let older = combine(after, self.after);
            self.samples.ends.splice(..0, older.ends);
            self.samples.values.splice(..0, older.values);
            self.after = after;
        }
        if until > self.until {
            let (Samples { ends, values }, newer) = (&mut self.samples, combine(self.until, until));
            let unchanged = ends.partition_point(|end| *end <= self.until);
            ends.splice(unchanged.., newer.ends);
            values.splice(unchanged.., newer.values);
            self.until = until;
        }
        self.samples.ends.shrink_to_fit();
        self.samples.values.shrink_to_fit();
    }
}

impl Table {
    /// Returns `combine(after, until)`, reusing cached windows. Its result must depend only on
    /// `groups` of this table, `column` and `operation`, which form the cache key.
    pub(crate) fn combined(
        &self,
        groups: &[&Group],
        (column, operation): (usize, usize),
        (after, until): (i64, i64),
        combine: impl Fn(i64, i64) -> Samples,
    ) -> Samples {
        let ids = groups.iter().map(|group| Some(group.packed.as_ref()?.id));
        let ids: Option<Vec<usize>> = ids.collect();
        let Some(mut group_ids) = ids.filter(|ids| ids.len() > 1 && after < until) else {
            return combine(after, until);
        };
        group_ids.sort_unstable();
        let key = Key {
            group_ids,
            column,
            operation,
        };
        let mut cache = (self.combinations.lock()).unwrap_or_else(PoisonError::into_inner);
        let known = cache.take(&key);
        let known = known.filter(|it| it.after.max(after) <= it.until.min(until));
        let mut entry = known.unwrap_or(Entry {
            key,
            after,
            until: after,
            samples: Samples::default(),
        });
        entry.extend(after, until, combine);
        let Samples { ends, values } = &entry.samples;
        let [from, to] = [after, until].map(|time| ends.partition_point(|end| *end <= time));
        let samples = Samples {
            ends: ends[from..to].to_vec(),
            values: values[from..to].to_vec(),
        };
        cache.entries.push(entry);
        cache.trim(self.packed_bytes);
        samples
    }

    /// Sizes the cache from the table's part of the budget.
    pub(crate) fn size_cache(&mut self, budget_bytes: usize) {
        let cache = (self.combinations.get_mut()).unwrap_or_else(PoisonError::into_inner);
        cache.budget_bytes = budget_bytes;
        cache.trim(self.packed_bytes);
    }

    pub(super) fn note_change(&mut self, end: i64) {
        let cache = (self.combinations.get_mut()).unwrap_or_else(PoisonError::into_inner);
        cache.changed_from = Some(cache.changed_from.map_or(end, |known| known.min(end)));
    }
}
