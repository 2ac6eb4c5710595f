//! A queue for the in-memory cells' timers of one kind (deadlines or expiries).

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use streamgauge_common::testing::Knob;

use crate::state::groups::{FETCHED_MAX, GroupId};

/// A timer: its time, its key's serial, and its slot. Timers with the same time are thus ordered by
/// when their keys were inserted. Snapshots preserve that order, but not the slot ids.
pub(super) type Queued = (i64, u64, GroupId);

/// The most timers that are buffered before they are sorted, which bounds the time of one sort.
const UNSORTED_MAX: Knob<usize> = Knob {
    production: 1 << 16,
    test: 5,
};

/// Cancelled timers are purged once they outnumber half of the live ones by more than this.
const CANCELLED_MIN: Knob<usize> = Knob {
    production: 256,
    test: 2,
};

/// A priority queue with at most one timer for each slot. Timers are mostly set in batches and fire
/// long after, so each batch is sorted when one of its timers is first needed, and a heap merges
/// the batches. A cancelled timer stays where it is, and is skipped.
#[derive(Debug, Default)]
pub(super) struct TimerQueue {
    unsorted: Vec<Timer>,
    /// The earliest timer in `unsorted`. It may have been cancelled.
    first_unsorted: Option<Timer>,
    /// The sorted batches, each as its earliest timer and the rest in descending order.
    batches: BinaryHeap<(Reverse<Timer>, Vec<Timer>)>,
    /// The earliest live timer. No cancelled timer precedes it in the queue.
    first: Option<Timer>,
    /// The number of cancelled timers of each slot, by slot id. Older generations are cancelled.
    generations: Vec<u32>,
    live: usize,
    /// The number of stored timers, including cancelled ones.
    held: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Timer {
    time: i64,
    serial: u64,
    id: GroupId,
    generation: u32,
}

impl Timer {
    #[inline]
    fn is_live(&self, generations: &[u32]) -> bool {
        generations[self.id.index()] == self.generation
    }

    #[inline]
    fn queued(&self) -> Queued {
        (self.time, self.serial, self.id)
    }
}

impl TimerQueue {
    #[inline]
    pub fn first(&self) -> Option<Queued> {
        self.first.as_ref().map(Timer::queued)
    }

    /// The timers up to a time, in order.
    pub fn up_to(&self, time: i64) -> Vec<Queued> {
        let is_due = |timer: &&Timer| timer.time <= time;
        let sorted = self
            .batches
            .iter()
            .flat_map(|(first, rest)| rest.iter().chain([&first.0]).rev().take_while(is_due));
        let due = sorted.chain(self.unsorted.iter().filter(is_due));
        let live = due.filter(|it| it.is_live(&self.generations));
        let mut live = Vec::from_iter(live.map(Timer::queued));
        live.sort();
        live
    }

    /// The slots of a few timers, due by `time`, that are likely to fire next. Used for
    /// prefetching.
    pub fn likely_next(&self, time: i64) -> impl Iterator<Item = GroupId> {
        // The heap's array begins with the earliest batch and the two candidates for the second.
        let batches = self.batches.as_slice();
        let last = batches
            .first()
            .and_then(|(_, rest)| rest.iter().nth_back(FETCHED_MAX));
        let time = last.map_or(time, |last| last.time.min(time));
        batches.iter().take(3).flat_map(move |(_, rest)| {
            let due = rest.iter().rev().take_while(move |it| it.time <= time);
            due.take(FETCHED_MAX).map(|it| it.id)
        })
    }

    /// Adds a timer for a slot, which must not have one yet.
    #[inline]
    pub fn insert(&mut self, (time, serial, id): Queued) {
        if id.index() >= self.generations.len() {
            self.generations.resize(id.index() + 1, 0);
        }
        if self.unsorted.len() >= UNSORTED_MAX.get() {
            self.sort();
        }
        let generation = self.generations[id.index()];
        let timer = Timer {
            time,
            serial,
            id,
            generation,
        };
        if self.first_unsorted.is_none_or(|first| timer < first) {
            self.first_unsorted = Some(timer);
            self.first = Some(self.first.map_or(timer, |first| first.min(timer)));
        }
        self.unsorted.push(timer);
        self.live += 1;
        self.held += 1;
    }

    /// Cancels the timer of a slot, which must have one.
    #[inline]
    pub fn remove(&mut self, id: GroupId) {
        let generation = &mut self.generations[id.index()];
        *generation = generation.wrapping_add(1);
        self.live -= 1;
        if self.first.is_some_and(|first| first.id == id) {
            self.find_first();
        }
        if self.held > self.live + self.live / 2 + CANCELLED_MIN.get() {
            self.purge();
        }
    }

    fn find_first(&mut self) {
        while let Some(mut batch) = self.batches.peek_mut()
            && !batch.0.0.is_live(&self.generations)
        {
            self.held -= 1;
            let Some(next) = batch.1.pop() else {
                PeekMut::pop(batch);
                continue;
            };
            batch.0.0 = next;
            if batch.1.len() < batch.1.capacity() / 4 {
                batch.1.shrink_to_fit();
            }
        }
        let sorted = self.batches.peek().map(|(first, _)| first.0);
        self.first = match (sorted, self.first_unsorted) {
            (Some(sorted), Some(unsorted)) => Some(sorted.min(unsorted)),
            (sorted, unsorted) => sorted.or(unsorted),
        };
        if self.first.is_some_and(|it| !it.is_live(&self.generations)) {
            self.sort();
            self.first = self.batches.peek().map(|(first, _)| first.0);
        }
    }

    /// Makes a batch of the unsorted timers.
    fn sort(&mut self) {
        let mut timers = std::mem::take(&mut self.unsorted);
        self.drop_cancelled(&mut timers);
        // Use the stable sort, which detects and merges ranges that are already in order.
        timers.sort_by_key(|it| Reverse((i128::from(it.time) << 64) | i128::from(it.serial)));
        self.first_unsorted = None;
        self.add_batch(timers);
    }

    fn purge(&mut self) {
        for (first, mut timers) in std::mem::take(&mut self.batches) {
            timers.push(first.0);
            self.drop_cancelled(&mut timers);
            self.add_batch(timers);
        }
        self.sort();
    }

    fn drop_cancelled(&mut self, timers: &mut Vec<Timer>) {
        self.held -= timers.len();
        timers.retain(|it| it.is_live(&self.generations));
        self.held += timers.len();
    }

    fn add_batch(&mut self, mut descending: Vec<Timer>) {
        if let Some(first) = descending.pop() {
            descending.shrink_to(2 * descending.len());
            self.batches.push((Reverse(first), descending));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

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
                let timer = step.map(|it| (it / 4, it as u64, GroupId::from_index(it as usize)));
                match timer.or(model.first().copied()) {
                    Some(timer) if model.remove(&timer) => queue.remove(timer.2),
                    Some(timer) => {
                        model.insert(timer);
                        queue.insert(timer);
                    }
                    None => {}
                }
                prop_assert!(queue.held <= model.len() * 3 / 2 + CANCELLED_MIN.get());
                prop_assert_eq!(queue.first(), model.first().copied());
                prop_assert!(queue.up_to(5).iter().eq(model.iter().filter(|it| it.0 <= 5)));
            }
        }
    }
}
