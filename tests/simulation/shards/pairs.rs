//! Partitions with two replicas and a witness, in worlds of their own. All checks of the model
//! hold for them. In addition, a partition whose leader names both replicas as in sync must take
//! writes after any one broker has failed.

use streamgauge_replica::shard::event::Event;
use streamgauge_replica::shard::view::PartitionView;

use crate::world::{Trouble, World};

const NODES: usize = 3;
const RANDOM_STEPS: usize = 1_200;
const FAILURES: usize = 4;
/// An outage may last for two elections and the wait for a replica that has stalled.
const OUTAGE_TICKS_MAX: usize = 120;
/// Long enough for an election, and for groups to come to rest.
const WHILE_TICKS: usize = 40;
/// This topic has `min.insync.replicas` above 1, and takes no writes with one replica.
const STRICT: usize = 0;

/// Runs the history that the seed chooses.
pub fn run(seed: u64) {
    let is_random = seed.is_multiple_of(3);
    let nodes = NODES + usize::from(seed.is_multiple_of(9));
    let mut world = World::of_pairs(seed, nodes);
    world.start().expect("an empty disk takes a broker");
    world.settle();
    match is_random {
        true => world.move_through_random_faults(),
        false => world.fail_brokers_in_turn(),
    }
    world.settle();
}

impl World {
    fn move_through_random_faults(&mut self) {
        for step in 0..RANDOM_STEPS {
            if step % 80 == 0 {
                let number = self.any(self.topics.len());
                self.reassign(number);
            }
            self.step();
        }
    }

    /// Each failure comes at the very moment at which one topic has got over the last one.
    fn fail_brokers_in_turn(&mut self) {
        for _ in 0..self.any(3) {
            let number = 1 + self.any(self.topics.len() - 1);
            let first = self.any(NODES) as i32;
            let [one, other, third] = [0, 1, 2].map(|step| (first + step) % NODES as i32);
            self.topics[number]
                .moves
                .assign_with(vec![one, other], Some(third));
        }
        self.settle();
        self.unreliable = false;
        for _ in 0..FAILURES {
            let watched = 1 + self.any(self.topics.len() - 1);
            self.write_until("a replica's return", |world| world.is_healthy(watched));
            let leader = self.topics[watched].leader().expect("it is healthy");
            match self.any(6) {
                0 => self.idle(),
                1 | 2 => self.outrun_follower(watched, leader),
                4 => {
                    // The disk of a witness hangs from the moment at which it is needed.
                    let witness = (leader + 1 + self.any(2)) % NODES;
                    self.stop(leader, true);
                    let broker = leader as i32;
                    self.handle(witness, Event::Disconnected { broker });
                    self.write_with_slow_disk(witness, WHILE_TICKS);
                    self.return_outdated(leader, witness);
                    continue;
                }
                3 => {
                    self.part_from_neighbour(leader);
                    continue;
                }
                _ => {}
            }
            let victim = [leader, self.any(NODES)][self.any(2)];
            self.survive_failure_of(victim);
        }
    }

    fn survive_failure_of(&mut self, victim: usize) {
        let mut healthy: Vec<usize> = (0..self.topics.len()).collect();
        healthy.retain(|number| *number != STRICT && self.is_healthy(*number));
        let others = [1, 2].map(|step| (victim + step) % NODES);
        match self.any(6) {
            0 => {
                self.cut.extend(others.map(|other| (other, victim)));
                for broker in others.map(|other| other as i32) {
                    self.handle(victim, Event::Disconnected { broker });
                }
            }
            1 => self.cut.extend(others.map(|other| (victim, other))),
            2 => self.fill_disk(victim, 0),
            _ => self.stop(victim, true),
        }
        self.expect_writes("the failure of one broker", &healthy);
        let second = self.any(2);
        match self.any(3) {
            0 if !self.is_up(victim) => {
                // The witness must not know more than the last replica has on disk.
                self.write_with_slow_disk(others[second], 3);
                self.restart(others[second], true);
                self.expect_writes("a restart beside a dead broker", &healthy);
            }
            1 if !self.is_up(victim) => self.return_outdated(victim, others[second]),
            _ => {}
        }
        self.cut.clear();
        for node in 0..NODES {
            if !self.is_up(node) {
                self.restart(node, false);
            } else if self.nodes[node].trouble == Trouble::Writes {
                self.mend(node);
            }
        }
    }

    /// Outdated replicas are alone with a witness that has just lost power.
    fn return_outdated(&mut self, outdated: usize, witness: usize) {
        let third = NODES - outdated - witness;
        self.stop(third, true);
        self.restart(witness, true);
        self.restart(outdated, false);
        self.idle();
        self.topics.iter_mut().for_each(|topic| topic.check_reads());
        self.restart(third, false);
    }

    /// Checks that the witness has committed nothing in the place of a replica that is in sync.
    fn check_in_sync(&self, number: usize) {
        let Some(led) = self.led(number) else { return };
        for node in led.in_sync().iter() {
            let replica = self.topics[number].replicas[*node as usize].as_ref();
            assert!(
                replica.is_none_or(|it| it.view.reader().log_end_offset() >= led.high_watermark()),
                "topic {number}: node {node} is in sync and lacks committed records"
            );
        }
    }

    /// The leader gets ahead of the other replica, which stays in sync.
    fn outrun_follower(&mut self, number: usize, leader: usize) {
        let holds = |node: &usize| *node != leader && self.topics[number].id(*node).is_some();
        let follower = (0..NODES).find(holds).expect("two replicas");
        self.write_for_ticks(3);
        let was_healthy = self.is_healthy(number);
        self.cut.push((leader, follower));
        self.write_for_ticks(2);
        self.cut.clear();
        assert!(
            !was_healthy || self.is_healthy(number),
            "topic {number}: a short delay has put the replica out of sync"
        );
    }

    /// Two brokers reach only the third.
    fn part_from_neighbour(&mut self, node: usize) {
        let other = (node + 1) % NODES;
        self.cut.extend([(node, other), (other, node)]);
        let lenient: Vec<usize> = (STRICT + 1..self.topics.len()).collect();
        self.expect_writes("a cut link", &lenient);
        self.cut.clear();
    }

    fn is_healthy(&self, number: usize) -> bool {
        self.led(number)
            .is_some_and(|view| view.in_sync().len() == 2)
    }

    /// The leader's view of a topic.
    fn led(&self, number: usize) -> Option<&PartitionView> {
        let topic = &self.topics[number];
        Some(&topic.replicas[topic.leader()?].as_ref()?.view)
    }

    /// Waits until each topic has committed records that were in no log before.
    fn expect_writes(&mut self, after: &str, topics: &[usize]) {
        let end_of = |number: &usize| {
            let replicas = self.topics[*number].replicas.iter().flatten();
            replicas.map(|it| it.view.reader().log_end_offset()).max()
        };
        let ends: Vec<Option<i64>> = topics.iter().map(end_of).collect();
        for (number, end) in topics.iter().zip(ends) {
            let what = format!("writes to topic {number} after {after}");
            self.write_until(&what, |world| {
                world.led(*number).map(PartitionView::high_watermark) > end
            });
        }
    }

    fn write_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..OUTAGE_TICKS_MAX {
            if is_done(self) {
                return;
            }
            self.write_for_ticks(1);
        }
        panic!("waited in vain for {what}");
    }

    fn write_with_slow_disk(&mut self, node: usize, ticks: usize) {
        self.slow = Some(node);
        self.write_for_ticks(ticks);
        self.slow = None;
    }

    /// Each tick finds messages and syncs under way.
    fn write_for_ticks(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.work_off();
            for number in 0..self.topics.len() {
                self.check_in_sync(number);
                let mut producers = self.topics[number].producers.iter();
                if producers.any(|producer| producer.must_retry) {
                    self.retry(number);
                }
                self.produce(number);
            }
            for _ in 0..self.any(24) {
                let node = self.any(NODES);
                self.flush(node);
                self.sync_step(node);
                self.deliver(1);
            }
            // A tick may sync the hard states at once, which a slow disk does not allow.
            let slow = self.slow;
            (0..NODES)
                .filter(|node| Some(*node) != slow)
                .for_each(|node| self.tick(node, 33));
        }
    }

    fn idle(&mut self) {
        for _ in 0..WHILE_TICKS {
            (0..NODES).for_each(|node| self.tick(node, 33));
            self.work_off();
        }
    }

    fn any(&mut self, count: usize) -> usize {
        self.random.below(count as u64) as usize
    }
}
