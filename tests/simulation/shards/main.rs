//! The shards of one, three or five brokers on simulated clocks, disks and networks: crashes at any
//! write and sync, messages that are lost, doubled and reordered, links that are cut.
//!
//! Each seed is one run. `SIMULATION_SEEDS=10000` runs more of them, starting at
//! `SIMULATION_FIRST`. `SIMULATION_SEED=17` repeats one run.

mod aimed;
mod effects;
mod model;
mod moves;
mod pairs;
mod returns;
mod space;
mod table;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use world::World;

/// So many seeds have every kind of history.
const SEEDS: u64 = 16;
const STEPS: u64 = 300;

fn number_from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Whether seeds leave out their random history, which takes most of their time.
fn is_aimed_only() -> bool {
    std::env::var_os("SIMULATION_AIMED").is_some()
}

/// Whether all seeds run a history of two replicas with a witness, and no other.
fn is_pairs_only() -> bool {
    std::env::var_os("SIMULATION_PAIRS").is_some()
}

/// Runs `run`, and prints `name` if it fails.
fn named(name: &str, run: impl FnOnce()) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(run)) {
        eprintln!("the simulation failed: {name}");
        std::panic::resume_unwind(panic);
    }
}

/// Runs the seeds in order on several threads, and begins no more once one has failed.
fn on_all_cores(seeds: std::ops::Range<u64>, run: impl Fn(u64) + Sync) {
    let (next, has_failed) = (AtomicU64::new(seeds.start), AtomicBool::new(false));
    let work = || loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= seeds.end || has_failed.load(Ordering::Relaxed) {
            return;
        }
        has_failed.fetch_or(
            catch_unwind(AssertUnwindSafe(|| run(seed))).is_err(),
            Ordering::Relaxed,
        );
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    assert!(!has_failed.into_inner(), "a seed has failed");
}

/// Counts what happened in a run, to show that something did.
#[derive(Debug, Default)]
struct Tally {
    starts: u64,
    acknowledged: u64,
    leader_epochs: i64,
    moves: u64,
    /// Number of hibernating replicas, summed over all ticks.
    hibernated: u64,
    /// Number of segments that compaction has written anew.
    compacted: u64,
}

/// Runs one seed. Every fourth has a single broker.
fn run(seed: u64) -> Tally {
    if is_aimed_only() {
        aimed::run(seed);
        return Tally::default();
    }
    if is_pairs_only() || seed.is_multiple_of(16) {
        pairs::run(seed);
    }
    if is_pairs_only() {
        return Tally::default();
    }
    let nodes = match seed % 8 {
        0 | 4 => 1,
        7 => 5,
        _ => 3,
    };
    let mut world = World::new(seed, nodes);
    world.start().expect("an empty disk takes a broker");
    if nodes > 1 {
        // Each history begins with elected leaders.
        world.settle();
    }
    for _ in 0..if nodes == 1 { STEPS } else { 4 * STEPS } {
        world.step();
    }
    world.settle();
    for node in 0..nodes {
        world.restart(node, true);
    }
    world.settle();
    if seed % 8 == 1 {
        world.compact_while_replicas_are_away();
    }
    aimed::run(seed);
    Tally {
        starts: world.restarts,
        hibernated: world.hibernated,
        compacted: world.compacted,
        moves: world.topics.iter().map(|topic| topic.moves.ended()).sum(),
        acknowledged: world
            .topics
            .iter()
            .map(|topic| topic.acknowledged_count)
            .sum(),
        leader_epochs: world
            .topics
            .iter()
            .map(|topic| i64::from(topic.leader_epoch()) + 1)
            .sum(),
    }
}

/// Every seed is a history of its own. A failure is reported with its seed.
#[test]
fn whatever_fails_promises_are_kept() {
    if let Some(seed) = number_from_environment("SIMULATION_SEED") {
        // Somebody is looking into a single run, so show the brokers' logs.
        tracing_subscriber::fmt().with_ansi(false).init();
        println!("{:?}", run(seed));
        return;
    }
    let range = test_scale::seeds("SIMULATION", 2, 300);
    let seeds = range.end - range.start;
    let sum = Mutex::new(Tally::default());
    on_all_cores(range, |seed| {
        named(&format!("SIMULATION_SEED={seed}"), || {
            let tally = run(seed);
            let mut sum = sum.lock().expect("adding does not fail");
            sum.starts += tally.starts;
            sum.acknowledged += tally.acknowledged;
            sum.leader_epochs += tally.leader_epochs;
            sum.moves += tally.moves;
            sum.hibernated += tally.hibernated;
            sum.compacted += tally.compacted;
        });
    });
    let sum = sum.into_inner().expect("adding does not fail");
    println!("{seeds} seeds: {sum:?}");
    assert!(
        seeds < SEEDS || is_aimed_only() || is_pairs_only() || sum.compacted > seeds,
        "compaction hardly ran"
    );
}

/// These histories have their own seeds, so that the others meet disks that refuse writes.
#[test]
fn full_disks_end_up_freed() {
    on_all_cores(test_scale::seeds("SIMULATION", 1, 8), |seed| {
        named(&format!("SIMULATION_SEED={seed}"), || match seed % 8 {
            7 => space::run_random(seed),
            _ => space::run_until_freed(seed),
        });
    });
}

/// Repeats one short history, and cuts the power at each operation of the disk in turn.
#[test]
fn power_may_fail_at_every_operation_of_the_disk() {
    let history = |world: &mut World| {
        for round in 0..5 {
            for topic in 0..world.topics.len() {
                world.produce(topic);
            }
            world.flush(0);
            for _ in 0..8 {
                world.sync_step(0);
                world.flush(0);
            }
            world.tick(0, if round % 4 == 3 { 1_100 } else { 100 });
            (0..8).for_each(|_| world.compact(0));
        }
    };
    let mut world = World::new(7, 1);
    world.start().expect("an empty disk takes a broker");
    let first = world.nodes[0].disk.operations();
    history(&mut world);
    let operations = world.nodes[0].disk.operations() - first;
    assert!(operations > 50, "a history of {operations} operations");
    for after in test_scale::sample(20, 0..operations) {
        named(&format!("power fails after {after} operations"), || {
            let mut world = World::new(7, 1);
            world.start().expect("an empty disk takes a broker");
            world.stop_power_after(0, after);
            history(&mut world);
            world.settle();
            world.restart(0, true);
            world.settle();
        });
    }
}
