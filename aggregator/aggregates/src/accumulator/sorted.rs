//! Sorted collections from which values can be removed again, for frames that slide.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use streamgauge_common::value::Value;

use super::note_steps;
use super::sum::Sum;

/// Keys in their order, each with a count.
#[derive(Debug)]
pub struct Multiset<K> {
    counts: BTreeMap<K, u64>,
    total: u64,
}

/// A value that is ordered by [`Value::total_cmp`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sorted(pub Value<'static>);

/// A value that is ordered by [`Value::cmp_in_time_order`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InTimeOrder(pub Value<'static>);

/// A multiset split at a rank: `lower` has the keys up to that rank, and `upper` the rest.
#[derive(Debug)]
pub struct Split<K> {
    lower: Multiset<K>,
    upper: Multiset<K>,
}

/// A sum with a subtotal for each kind of number. A single [`Sum`] would stay a double, or keep its
/// scale, after the number that caused this has been subtracted.
#[derive(Debug, Default)]
pub(super) struct Subtotals(BTreeMap<Kind, (u64, Sum)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Exact { scale: u32 },
    Double,
    NotFinite { bits: u64 },
}

impl<K> Default for Multiset<K> {
    fn default() -> Self {
        Multiset {
            counts: BTreeMap::new(),
            total: 0,
        }
    }
}

impl<K: Ord> Multiset<K> {
    /// Adds `times` copies of a key, and returns its previous count.
    pub fn add(&mut self, key: K, times: u64) -> u64 {
        self.total = self.total.saturating_add(times);
        let count = self.counts.entry(key).or_default();
        std::mem::replace(count, count.saturating_add(times))
    }

    /// Removes up to `times` copies of a key, and returns its previous count.
    pub fn remove(&mut self, key: &K, times: u64) -> u64 {
        let Some(count) = self.counts.get_mut(key) else {
            return 0;
        };
        let before = std::mem::replace(count, count.saturating_sub(times));
        self.total = self.total.saturating_sub(times.min(before));
        if before <= times {
            self.counts.remove(key);
        }
        before
    }

    /// Adds or removes `times` copies of a key, and returns its previous count.
    pub fn change(&mut self, key: K, times: u64, is_removal: bool) -> u64 {
        match is_removal {
            true => self.remove(&key, times),
            false => self.add(key, times),
        }
    }

    pub fn counts(&self) -> &BTreeMap<K, u64> {
        &self.counts
    }

    /// The sum of all counts.
    pub fn total(&self) -> u64 {
        self.total
    }

    pub fn first(&self) -> Option<&K> {
        self.counts.keys().next()
    }

    pub fn last(&self) -> Option<&K> {
        self.counts.keys().next_back()
    }
}

impl<K> Default for Split<K> {
    fn default() -> Self {
        Split {
            lower: Multiset::default(),
            upper: Multiset::default(),
        }
    }
}

impl<K: Ord + Clone> Split<K> {
    /// Adds or removes a key, and rebalances. `rank` maps the key count to the zero-based split
    /// rank.
    pub fn change(&mut self, key: K, times: u64, is_removal: bool, rank: impl Fn(u64) -> u64) {
        match self.lower.last().is_some_and(|last| key <= *last) {
            true => self.lower.change(key, times, is_removal),
            false => self.upper.change(key, times, is_removal),
        };
        let wanted = self.total().min(rank(self.total()).saturating_add(1));
        while self.lower.total > wanted
            && let Some(last) = self.lower.last().cloned()
        {
            let excess = self.lower.total - wanted;
            let moved = self.lower.remove(&last, excess).min(excess);
            self.upper.add(last, moved);
        }
        while self.lower.total < wanted
            && let Some(first) = self.upper.first().cloned()
        {
            let lack = wanted - self.lower.total;
            let moved = self.upper.remove(&first, lack).min(lack);
            self.lower.add(first, moved);
        }
    }

    pub fn total(&self) -> u64 {
        self.lower.total.saturating_add(self.upper.total)
    }

    /// The last key of the lower part, which is at the split rank, and the first key of the upper.
    pub fn around(&self) -> (Option<&K>, Option<&K>) {
        (self.lower.last(), self.upper.first())
    }
}

impl Ord for InTimeOrder {
    fn cmp(&self, other: &InTimeOrder) -> Ordering {
        note_steps(1);
        self.0.cmp_in_time_order(&other.0)
    }
}

impl PartialOrd for InTimeOrder {
    fn partial_cmp(&self, other: &InTimeOrder) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Sorted {
    fn cmp(&self, other: &Sorted) -> Ordering {
        note_steps(1);
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for Sorted {
    fn partial_cmp(&self, other: &Sorted) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Subtotals {
    /// Adds or removes a number. Other values are ignored.
    pub fn change(&mut self, number: &Value<'_>, is_removal: bool) {
        let (kind, negated) = match (number, number.as_decimal()) {
            (_, Some(exact)) => {
                let scale = exact.scale();
                (Kind::Exact { scale }, Value::Decimal(exact.negated()))
            }
            (Value::Double(it), _) if it.is_finite() => (Kind::Double, Value::Double(-it)),
            (Value::Double(it), _) => (Kind::NotFinite { bits: it.to_bits() }, Value::Null),
            _ => return,
        };
        let (count, sum) = self.0.entry(kind).or_default();
        if is_removal {
            *count = count.saturating_sub(1);
            sum.add(&negated);
        } else {
            *count += 1;
            sum.add(number);
        }
        if *count == 0 {
            self.0.remove(&kind);
        }
    }

    pub fn total(&self) -> Sum {
        let mut total = Sum::default();
        self.0.values().for_each(|(_, sum)| total.merge(sum));
        total
    }
}
