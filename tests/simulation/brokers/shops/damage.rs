//! Flipped bits in all replicas of one broker, and the loss of another broker's disk.
//!
//! The third broker has a sound replica of each partition. So each partition has a leader except
//! during an election, and in the end all replicas are sound.

use std::cell::Cell;

use super::{NODES, Run};
use crate::alerts::note;
use crate::host::world_ms;

/// An election, with a few split votes.
const UNLED_MS_MAX: i64 = 10_000;

/// Nobody knows of the damage until the broker with the empty disk needs those records.
pub(super) fn replace_a_disk_beside_unread_damage(run: &mut Run, node: usize) {
    flip_bits(run, node);
    replace_disk(run, (node + 1) % NODES);
    await_repair(run, node);
}

/// Readers find the damage while the damaged replicas are needed for a majority.
pub(super) fn find_damage_while_a_broker_is_down(run: &mut Run, node: usize) {
    let other = (node + 1) % NODES;
    flip_bits(run, node);
    note(format_args!("node {other} is down"));
    run.world.take_down(other, 60_000);
    run.live(3_000);
    assert!(run.world.finds_damage());
    run.live(15_000);
    replace_disk(run, other);
    await_repair(run, node);
}

fn flip_bits(run: &mut Run, node: usize) {
    note(format_args!("bits flip on node {node}"));
    run.world.distrust(node);
    run.world.flip_bits();
    let explained = ["BrokerDown", "PartitionsUnderReplicated"];
    run.model.lock().explain(&explained);
    let led_ms = Cell::new(world_ms());
    run.world.after_each_step(move |world| {
        let unled_ms = world_ms() - led_ms.get();
        if unled_ms < 100 {
            return;
        }
        match world.unled() {
            None => led_ms.set(world_ms()),
            Some(partition) => assert!(
                unled_ms < UNLED_MS_MAX,
                "{partition} has a sound replica, and no leader"
            ),
        }
    });
}

fn replace_disk(run: &mut Run, node: usize) {
    note(format_args!("node {node} gets an empty disk"));
    run.world.distrust(node);
    run.world.lose_disk(0);
    run.live(20_000);
}

/// Reads the replicas on that node until none is damaged.
fn await_repair(run: &mut Run, node: usize) {
    run.world.distrust(node);
    run.until("all replicas are sound", |world, _| {
        world.damaged().is_none() && !world.finds_damage()
    });
}
