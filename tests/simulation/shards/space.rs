//! Brokers that keep a floor of free space and a reserve.

use std::path::Path;
use std::sync::Arc;

use streamgauge_config::TopicConfig;
use streamgauge_replica::shard::event::Event;
use streamgauge_replica::space::Space;
use streamgauge_storage::disk::sim::Faults;
use tokio::sync::oneshot;

use crate::world::World;

const FLOOR_BYTES: u64 = 12_000;
/// The topics that fill the disks. The first needs all replicas for a write.
const FILLING: [usize; 3] = [0, 1, 3];
const FILLING_ROUNDS: usize = 60;
/// More than the clocks of the nodes differ.
const RETENTION_MS: i64 = 5_000_000;

fn guarded_world(seed: u64, nodes: usize) -> World {
    let mut world = World::new(seed, nodes);
    world.floor_bytes = Some(FLOOR_BYTES);
    world.start().expect("an empty disk takes a broker");
    world
}

/// A random history with all faults, and the checks of all histories.
pub fn run_random(seed: u64) {
    let mut world = guarded_world(seed, 3);
    world.settle();
    for step in 0..900 {
        if step % 150 == 0 {
            let (node, free) = (world.random.below(3), world.random.below(FLOOR_BYTES));
            world.settle();
            world.fill_disk(node as usize, free + FLOOR_BYTES / 4);
        }
        world.step();
    }
    world.settle();
}

/// Producers stop short of a full disk. Even if another program takes the rest, and the brokers
/// restart, disks with expired or deleted records end up freed, and all writes get through.
pub fn run_until_freed(seed: u64) {
    let nodes = if seed.is_multiple_of(3) { 1 } else { 3 };
    // The other nodes have disks without a limit.
    let small = if seed % 3 == 1 { 1 } else { nodes };
    let mut world = guarded_world(seed, nodes);
    for number in FILLING {
        let all = (0..).take(nodes).collect();
        world.topics[number].moves.assign(all);
    }
    world.settle();
    world.unreliable = false;
    for node in 0..small {
        let free = 4 * FLOOR_BYTES + world.random.below(FLOOR_BYTES);
        world.limit_disk(node, free);
    }

    for _ in 0..FILLING_ROUNDS {
        for number in FILLING {
            world.retry(number);
            (0..3).for_each(|_| world.produce(number));
        }
        world.pass_tick();
    }
    assert!((0..small).any(|node| world.is_low(node)), "no disk fills");
    for (node, it) in world.nodes[..small].iter().enumerate() {
        let free = it.disk.free_bytes();
        assert!(free > Some(FLOOR_BYTES / 8), "node {node} has {free:?}");
    }
    if small < nodes {
        let ends = world.high_watermarks(1);
        assert!(ends[0] < ends[1], "one small disk stops all: {ends:?}");
    }

    if !world.random.one_in(4) {
        (0..small).for_each(|node| world.limit_disk(node, 0));
    }
    if world.random.one_in(2) {
        for node in 0..nodes {
            world.stop(node, false);
            world.start_node(node).expect("a start on a full disk");
        }
    }
    (0..40).for_each(|_| world.pass_tick());
    let by_retention = seed.is_multiple_of(2);
    for number in FILLING {
        match by_retention {
            true => world.lower_retention(number),
            false => world.delete_common_records(number),
        }
    }
    world.tick(0, if by_retention { 2 * RETENTION_MS } else { 0 });
    let mut low: Vec<usize> = (0..small).collect();
    for _ in 0..60 {
        world.pass_tick();
        low.retain(|node| world.is_low(*node));
    }
    assert!(low.is_empty(), "the disks of nodes {low:?} stay full");

    if small < nodes {
        // The others hold more than this disk can.
        world.mend(0);
    }
    world.settle();
}

impl World {
    pub fn open_space(&self, node: usize) -> Option<Arc<Space>> {
        const DISK_BYTES: u64 = 1 << 30;
        let disk = self.nodes[node].disk.clone();
        Space::open(
            Arc::new(disk.clone()),
            Path::new("/data"),
            DISK_BYTES,
            Some(self.floor_bytes?),
            Box::new(move || Ok(disk.free_bytes().unwrap_or(DISK_BYTES))),
            |topic| topic == "topic-2",
        )
    }

    /// Unlike [`Self::fill_disk`], this is no fault that [`Self::settle`] ends.
    fn limit_disk(&mut self, node: usize, free_bytes: u64) {
        let disk = &self.nodes[node].disk;
        disk.set_faults(Faults {
            capacity_bytes: Some(disk.used_bytes() + free_bytes),
            ..Faults::default()
        });
    }

    fn is_low(&self, node: usize) -> bool {
        let space = self.nodes[node].space.as_ref();
        space.expect("the node keeps a floor").is_low()
    }

    fn pass_tick(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.tick(node, 100));
        self.work_off();
    }

    fn high_watermarks(&self, number: usize) -> Vec<i64> {
        let replicas = self.topics[number].replicas.iter().flatten();
        replicas.map(|it| it.view.high_watermark()).collect()
    }

    fn lower_retention(&mut self, number: usize) {
        let config = Arc::new(TopicConfig {
            retention_ms: RETENTION_MS,
            ..TopicConfig::clone(&self.topics[number].config)
        });
        self.topics[number].config = Arc::clone(&config);
        for node in 0..self.nodes.len() {
            let partition = self.topics[number].id(node).expect("a replica");
            let config = Arc::clone(&config);
            self.handle(node, Event::Configure { partition, config });
        }
    }

    /// Leaves a record that all replicas have, so that none of them is told to begin anew.
    fn delete_common_records(&mut self, number: usize) {
        let common = self.high_watermarks(number).into_iter().min();
        let before_offset = (common.expect("a replica") - 1).max(0);
        let topic = &mut self.topics[number];
        topic.deleted_before = before_offset;
        let leader = topic.leader().expect("a full disk has leaders");
        let event = Event::DeleteRecords {
            partition: topic.id(leader).expect("a replica"),
            before_offset,
            reply: oneshot::channel().0,
        };
        self.handle(leader, event);
    }
}
