//! A history in which replicas leave a broker and come back to it. Among all other faults, that
//! happens too seldom to meet a broker that hears of it late, or one that crashes just then.

use crate::moves::{Moves, some_nodes};
use crate::world::World;

const NODES: usize = 3;
const ROUNDS: usize = 2;
/// Long enough for an election and for all steps of a move.
const MOVE_TICKS: usize = 40;

/// Runs the history that the seed chooses.
pub fn run(seed: u64) {
    let mut world = World::new(seed, NODES);
    let returning = world.random.below(NODES as u64) as usize;
    for number in 0..world.topics.len() {
        // A replica that comes back finds itself among the initial voters, perhaps as the only one.
        world.topics[number].moves = Moves::new(world.nodes_with(returning), None, NODES);
    }
    world.start().expect("an empty disk takes a broker");
    world.settle();
    for _ in 0..ROUNDS {
        world.leave_and_return(returning);
        world.settle();
    }
}

impl World {
    fn leave_and_return(&mut self, returning: usize) {
        self.unreliable = false;
        self.move_and_write(10, None);
        for number in 0..self.topics.len() {
            let mut others = self.nodes_with(returning);
            others.retain(|broker| *broker != returning as i32);
            if others.is_empty() {
                others.push(((returning + 1) % NODES) as i32);
            }
            self.topics[number].moves.assign(others);
        }
        // The broker knows that it is to leave, so it hands over what it leads.
        self.spread_moves(true);
        let deaf = self.random.one_in(2).then_some(returning);
        self.move_and_write(MOVE_TICKS, deaf);
        for number in 0..self.topics.len() {
            let again = self.nodes_with(returning);
            self.topics[number].moves.assign(again);
        }
        if deaf.is_some() {
            self.move_and_write(MOVE_TICKS, deaf);
        }
        self.spread_moves(true);
        match self.random.below(3) {
            0 => self.crash_while_catching_up(returning),
            1 => {
                let others = (0..NODES).filter(|other| *other != returning);
                let links = others.flat_map(|other| [(returning, other), (other, returning)]);
                self.cut.extend(links);
                self.move_and_write(MOVE_TICKS, None);
            }
            _ => {}
        }
    }

    /// The new replicas acknowledge entries, and no tick makes them save their states.
    fn crash_while_catching_up(&mut self, returning: usize) {
        (0..NODES).for_each(|node| self.tick(node, 100));
        for _ in 0..3 {
            for _ in 0..self.random.below(12) {
                for node in 0..NODES {
                    self.flush(node);
                    self.sync_step(node);
                }
                self.deliver(100);
            }
            let power_failure = self.random.one_in(2);
            self.restart(returning, power_failure);
        }
    }

    /// Moves go on, but the deaf node hears of no assignments.
    fn move_and_write(&mut self, ticks: usize, deaf: Option<usize>) {
        for tick in 0..ticks {
            self.spread_moves_but_to(deaf);
            for number in 0..self.topics.len() {
                if tick % 5 == 0 {
                    self.retry(number);
                }
                self.produce(number);
            }
            (0..NODES).for_each(|node| self.tick(node, 100));
            self.work_off();
        }
    }

    fn nodes_with(&mut self, node: usize) -> Vec<i32> {
        let mut nodes = some_nodes(&mut self.random, NODES);
        if !nodes.contains(&(node as i32)) {
            nodes[0] = node as i32;
        }
        nodes
    }
}
