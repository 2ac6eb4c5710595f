//! The timers of one kind of the cells in memory.

use std::collections::BTreeSet;

use crate::engine::merge::groups::{FETCHED_MAX, GroupId};

/// The time, the serial of the key, and its slot. So timers of the same time are in the order in
/// which their keys came. That order is in snapshots, unlike the numbers of the slots.
pub(super) type Queued = (i64, u64, GroupId);

/// This bounds the time for sorting.
const UNSORTED_MAX: usize = if cfg!(test) { 5 } else { 1 << 18 };

/// New timers are merged into the sorted ones unless those are more than so many times as many.
const MERGE_RATIO_MAX: usize = if cfg!(test) { 2 } else { 16 };

/// A priority queue. Timers are mostly set in batches and fire long after, so each batch is sorted
/// and merged into a list when one of its timers is first needed. That is much cheaper than a tree,
/// which takes only the batches that are too small for a merge.
#[derive(Debug, Default)]
pub(super) struct TimerQueue {
    first: Option<Queued>,
    unsorted: Vec<Queued>,
    first_unsorted: Option<Queued>,
    /// The first one last, which is not [removed].
    sorted: Vec<Queued>,
    tree: BTreeSet<Queued>,
}

/// Stands for the slot of a timer that was removed from the middle of the sorted list.
fn removed() -> GroupId {
    GroupId::from_index(u32::MAX as usize)
}

impl TimerQueue {
    #[inline]
    pub fn first(&self) -> Option<Queued> {
        self.first
    }

    /// The timers up to a time, in order.
    pub fn up_to(&self, time: i64) -> Vec<Queued> {
        let is_due = |timer: &&Queued| timer.0 <= time;
        let mut due = Vec::from_iter(self.unsorted.iter().filter(is_due).copied());
        due.extend(
            self.sorted
                .iter()
                .rev()
                .take_while(is_due)
                .filter(|it| it.2 != removed()),
        );
        due.extend(self.tree.iter().take_while(is_due));
        due.sort();
        due
    }

    /// The slots of the first few sorted timers up to a time. Others may come between them.
    pub fn likely_next(&self, time: i64) -> impl Iterator<Item = GroupId> + Clone {
        let due = self.sorted.iter().rev().take_while(move |it| it.0 <= time);
        due.take(FETCHED_MAX)
            .map(|it| it.2)
            .filter(|id| *id != removed())
    }

    #[inline]
    pub fn insert(&mut self, timer: Queued) {
        self.first = Some(self.first.map_or(timer, |first| first.min(timer)));
        if self.unsorted.len() >= UNSORTED_MAX {
            self.sort();
        }
        self.first_unsorted = Some(self.first_unsorted.map_or(timer, |first| first.min(timer)));
        self.unsorted.push(timer);
    }

    pub fn remove(&mut self, timer: Queued) {
        if !self.remove_sorted(timer) {
            self.sort();
            self.remove_sorted(timer);
        }
        if self.first == Some(timer) {
            let firsts = self.sorted.last().into_iter().chain(self.tree.first());
            self.first = firsts.copied().chain(self.first_unsorted).min();
        }
    }

    /// Returns false unless the list or the tree had the timer.
    #[inline]
    fn remove_sorted(&mut self, timer: Queued) -> bool {
        if self.sorted.pop_if(|last| *last == timer).is_some() {
            while self.sorted.pop_if(|last| last.2 == removed()).is_some() {}
            return true;
        }
        if self.tree.remove(&timer) {
            return true;
        }
        let at = (self.sorted).partition_point(|it| (it.0, it.1) > (timer.0, timer.1));
        let mut alike = (self.sorted[at..].iter_mut()).take_while(|it| it.1 == timer.1);
        let found = alike.find(|it| **it == timer);
        found.map(|it| it.2 = removed()).is_some()
    }

    fn sort(&mut self) {
        self.first_unsorted = None;
        if self.unsorted.len() * MERGE_RATIO_MAX < self.sorted.len() {
            self.unsorted.sort_unstable();
            self.tree.extend(self.unsorted.drain(..));
        } else {
            // The stable sort finds the runs that are in order, and merges them.
            self.unsorted.reverse();
            let mut all = std::mem::take(&mut self.unsorted);
            let kept = std::mem::take(&mut self.sorted).into_iter();
            all.reserve_exact(kept.len());
            all.extend(kept.filter(|it| it.2 != removed()));
            all.sort_by(|one, other| other.cmp(one));
            self.sorted = all;
        }
        self.unsorted.shrink_to(1024);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn the_queue_behaves_like_a_sorted_set(
            steps in prop::collection::vec(prop::option::weighted(0.7, 0..40i64), 0..200),
        ) {
            let (mut queue, mut model) = (TimerQueue::default(), BTreeSet::new());
            for step in steps {
                let timer = step.map(|it| (it / 4, it as u64, GroupId::from_index(0)));
                match timer.or(model.first().copied()) {
                    Some(timer) if model.remove(&timer) => queue.remove(timer),
                    Some(timer) => {
                        model.insert(timer);
                        queue.insert(timer);
                    }
                    None => {}
                }
                prop_assert_eq!(queue.first(), model.first().copied());
                prop_assert!(queue.up_to(5).iter().eq(model.iter().filter(|it| it.0 <= 5)));
            }
        }
    }
}
