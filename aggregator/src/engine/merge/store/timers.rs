//! The timers of one kind of the cells in memory.

use std::collections::BTreeSet;

use crate::engine::merge::groups::GroupId;

/// The time, the serial of the key, and its slot. So timers of the same time are in the order in
/// which their keys came. That order is in snapshots, unlike the numbers of the slots.
pub(super) type Queued = (i64, u64, GroupId);

/// This bounds the time for sorting.
const UNSORTED_MAX: usize = if cfg!(test) { 5 } else { 1 << 18 };

/// A priority queue. Many timers that are set together and then fire together are only sorted once,
/// which is much cheaper than a tree. All others end up in the tree.
#[derive(Debug, Default)]
pub(super) struct TimerQueue {
    first: Option<Queued>,
    unsorted: Vec<Queued>,
    /// The first one last.
    sorted: Vec<Queued>,
    tree: BTreeSet<Queued>,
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
        due.extend(self.sorted.iter().rev().take_while(is_due));
        due.extend(self.tree.iter().take_while(is_due));
        due.sort();
        due
    }

    #[inline]
    pub fn insert(&mut self, timer: Queued) {
        self.first = Some(self.first.map_or(timer, |first| first.min(timer)));
        if self.unsorted.len() >= UNSORTED_MAX {
            self.move_unsorted_to_tree();
        }
        self.unsorted.push(timer);
    }

    pub fn remove(&mut self, timer: Queued) {
        let is_first = self.first == Some(timer);
        if is_first && self.sorted.is_empty() {
            self.unsorted.sort_unstable_by(|one, other| other.cmp(one));
            std::mem::swap(&mut self.unsorted, &mut self.sorted);
        } else if !self.unsorted.is_empty() {
            self.move_unsorted_to_tree();
        }
        if self.sorted.pop_if(|last| *last == timer).is_none() && !self.tree.remove(&timer) {
            self.tree.extend(self.sorted.drain(..));
            self.tree.remove(&timer);
        }
        if is_first {
            let firsts = self.sorted.last().into_iter().chain(self.tree.first());
            self.first = firsts.min().copied();
        }
    }

    fn move_unsorted_to_tree(&mut self) {
        self.unsorted.sort_unstable();
        self.tree.extend(self.unsorted.drain(..));
        self.unsorted.shrink_to(1024);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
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
