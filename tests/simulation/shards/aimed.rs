//! Short histories whose faults are aimed at one moment of a partition's life. Each needs three or
//! four things to happen together, which random faults do once in hundreds of seeds. The details
//! are still random, and the checks are those of all histories.

use crate::world::{COMPACTED, World};

const NODES: usize = 3;
/// Longer than the longest election timeout.
const ELECTION_TICKS: usize = 25;
const TRANSACTIONAL_PRODUCER: usize = 3;
const COMPACTION_STEPS: usize = 60;

/// Runs the history that the seed chooses, in a world of its own.
pub fn run(seed: u64) {
    let history = match seed % 8 {
        2 => World::depose_leaders,
        3 => World::move_compacted_replicas,
        5 => World::outlive_markers,
        6 => World::crash_after_deletions,
        4 => return crate::returns::run(seed),
        _ => return,
    };
    let mut world = World::new(seed, NODES);
    world.start().expect("an empty disk takes a broker");
    world.topics[COMPACTED].moves.assign(vec![0, 1, 2]);
    world.settle();
    history(&mut world);
}

impl World {
    /// A leader that nobody hears writes on, and has to cut these entries off. At that moment its
    /// disk is slow or full or loses power, or a compaction is under way.
    fn depose_leaders(&mut self) {
        for round in 0..4 {
            self.unreliable = false;
            self.write_for(6);
            self.end_open_transaction();
            let Some(leader) = self.topics[COMPACTED].leader() else {
                continue;
            };
            self.cut.extend((0..NODES).map(|other| (leader, other)));
            self.slow = (round == 0).then_some(leader);
            // Entries without records come first, and may end a segment.
            for _ in 0..self.random.below(3) {
                self.delete_records(COMPACTED);
            }
            for _ in 0..=self.random.below(1 + 2 * round) {
                self.produce(COMPACTED);
            }
            self.work_off();
            // The leader notes how far its log is synced.
            self.tick(leader, 1_100);
            let few = self.random.below(8);
            match round {
                0 => {}
                1 => self.fill_disk(leader, few),
                2 => self.stop_power_after(leader, few),
                _ => (0..=few).for_each(|_| self.compact(leader)),
            }
            // A leader whose clock stands still learns of the next term only with its entries.
            let paused = (!self.random.one_in(4)).then_some(leader);
            for _ in 0..ELECTION_TICKS {
                (0..NODES)
                    .filter(|node| Some(*node) != paused)
                    .for_each(|node| self.tick(node, 100));
                self.work_off();
            }
            self.slow = None;
            self.work_off();
            self.tick(leader, 1_100);
            (0..COMPACTION_STEPS).for_each(|_| self.compact(leader));
            if self.random.one_in(2) {
                let power_failure = self.random.one_in(4);
                self.restart(leader, power_failure);
            }
            self.settle();
        }
    }

    /// New replicas learn of earlier moves from logs that have been compacted since.
    fn move_compacted_replicas(&mut self) {
        for _ in 0..4 {
            self.reassign(COMPACTED);
            self.settle();
            self.unreliable = false;
            self.write_for(8);
            self.end_open_transaction();
            self.compact_all();
        }
        self.settle();
    }

    /// Committed records stay the newest of their keys for longer than their markers are kept,
    /// because only one producer writes, and slowly.
    fn outlive_markers(&mut self) {
        self.unreliable = false;
        for _ in 0..12 {
            self.retry(COMPACTED);
            self.produce_as(COMPACTED, TRANSACTIONAL_PRODUCER);
            self.wait(1);
            self.end_open_transaction();
            self.compact_all();
            self.wait(7);
        }
        self.settle();
    }

    /// Brokers die when a log's start has moved and they have not saved the commit index yet. They
    /// die again before they hear from each other.
    fn crash_after_deletions(&mut self) {
        for _ in 0..3 {
            self.unreliable = false;
            for _ in 0..6 {
                self.retry(COMPACTED);
                self.produce(COMPACTED);
                self.work_off();
            }
            self.delete_records(COMPACTED);
            self.work_off();
            for _ in 0..2 {
                (0..NODES).for_each(|node| self.restart(node, false));
                self.wait(6);
            }
            self.settle();
        }
    }

    fn write_for(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.retry(COMPACTED);
            self.produce(COMPACTED);
            self.wait(1);
        }
    }

    /// Lets the last stable offset reach the high watermark.
    fn end_open_transaction(&mut self) {
        let producer = &self.topics[COMPACTED].producers[TRANSACTIONAL_PRODUCER];
        if producer.outstanding.is_empty() && producer.transaction.is_some_and(|it| it.is_open) {
            self.end_transaction(COMPACTED, TRANSACTIONAL_PRODUCER);
            self.wait(1);
        }
    }

    fn compact_all(&mut self) {
        for node in 0..NODES {
            (0..COMPACTION_STEPS).for_each(|_| self.compact(node));
        }
    }

    fn wait(&mut self, ticks: usize) {
        for _ in 0..ticks {
            (0..NODES).for_each(|node| self.tick(node, 100));
            self.work_off();
        }
    }
}
