//! A history of the compacted topic alone. Among all other faults, too little is committed for
//! deletions to expire while a replica is away, or for leaders to change in the middle of a gap.

use crate::world::{COMPACTED, World};

const ROUNDS: usize = 6;
/// A round is longer than an election and than `delete.retention.ms` together.
const TICKS_A_ROUND: usize = 50;
const COMPACTION_STEPS: usize = 60;

impl World {
    /// In each round one broker is cut off, and one does not compact. The first one comes back
    /// slowly, while leadership moves.
    pub fn compact_while_replicas_are_away(&mut self) {
        let nodes = self.nodes.len();
        for _ in 0..ROUNDS {
            self.unreliable = false;
            let [away, lazy] = [(); 2].map(|()| self.random.below(nodes as u64) as usize);
            self.cut
                .extend((0..nodes).flat_map(|other| [(away, other), (other, away)]));
            // The last records of some keys are written early, and stay the last ones.
            let busy_ticks = self.random.below(TICKS_A_ROUND as u64) as usize;
            for tick in 0..TICKS_A_ROUND {
                if tick % 5 == 0 {
                    self.retry(COMPACTED);
                }
                if tick < busy_ticks || tick % 10 == 0 {
                    self.produce(COMPACTED);
                }
                (0..nodes).for_each(|node| self.tick(node, 100));
                self.work_off();
                for node in (0..nodes).filter(|node| *node != lazy && tick % 4 == 0) {
                    (0..COMPACTION_STEPS).for_each(|_| self.compact(node));
                }
            }
            self.cut.clear();
            let transfer_at = self.random.below(12);
            for step in 0..12 {
                for node in 0..nodes {
                    if step == transfer_at {
                        self.transfer(COMPACTED, node);
                    }
                    self.tick(node, 100);
                    self.flush(node);
                    self.sync_step(node);
                }
                self.deliver(100);
            }
            self.settle();
        }
    }
}
