//! Whole brokers on simulated time, networks and disks: shards, Raft and logs, with the controller,
//! the coordinators and the aggregations on top. Only sockets and threads are missing.
//!
//! Each seed is one run. `SIMULATION_SEEDS=1000` runs more of them, starting at `SIMULATION_FIRST`.
//! `SIMULATION_SEED=17` repeats one run, and `ALERTS_SEED=17` one of the scenario of alerts.
//! `ROUTING_SEED=17` does so for the scenario of routes, `TIERS_SEED=17` for tiered storage,
//! `SHARES_SEED=17` for share groups, and `SHOPS_SEED=17` for pages through faults of the cluster.

// `host` replaces functions of Linux's C library.
#![cfg(target_os = "linux")]

mod aimed;
mod alerts;
mod bursts;
mod changes;
mod client;
mod flows;
mod groups;
mod host;
mod links;
mod network;
mod node;
mod restored;
mod rollup;
mod shares;
mod shops;
mod tally;
mod tiers;
mod topics;
mod transfers;
mod windows;
mod world;

use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use streamgauge_replica::replication::membership::Membership;
use tally::{Ended, Tally};
use world::{World, watch_panics};

/// How long faults happen in a run, in simulated milliseconds.
const TROUBLE_MS: u64 = 40_000;

fn number_from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// A test that has a run for each seed.
#[derive(Clone, Copy)]
struct Scenario {
    test: &'static str,
    /// The variable that names a single seed.
    variable: &'static str,
    /// So many seeds meet every situation that the test requires.
    seeds: u64,
    full_seeds: u64,
}

const PROMISES: Scenario = Scenario {
    test: "whatever_fails_promises_are_kept",
    variable: "SIMULATION_SEED",
    seeds: 8,
    full_seeds: 60,
};

const ALERTS: Scenario = Scenario {
    test: "receivers_hear_of_alerts_or_of_blindness",
    variable: "ALERTS_SEED",
    seeds: alerts::SEEDS,
    full_seeds: 28,
};

const ROUTING: Scenario = Scenario {
    test: "alerts_follow_their_routes",
    variable: "ROUTING_SEED",
    seeds: alerts::routing::SEEDS,
    full_seeds: 28,
};

const SHOPS: Scenario = Scenario {
    test: "counts_and_pages_stay_right",
    variable: "SHOPS_SEED",
    seeds: shops::SEEDS,
    full_seeds: 6 * shops::SEEDS,
};

const LOST_DISKS: Scenario = Scenario {
    test: "a_lost_disk_breaks_no_promise",
    variable: "DISKS_SEED",
    seeds: 1,
    full_seeds: 16,
};

const TIERS: Scenario = Scenario {
    test: "tiered_records_stay_readable",
    variable: "TIERS_SEED",
    seeds: tiers::SEEDS,
    full_seeds: 30,
};

const RESTORES: Scenario = Scenario {
    test: "restored_jobs_equal_a_recomputation",
    variable: "RESTORES_SEED",
    seeds: 1,
    full_seeds: 8,
};

const SHARES: Scenario = Scenario {
    test: "shared_records_are_finished_once",
    variable: "SHARES_SEED",
    seeds: shares::SEEDS,
    full_seeds: 30,
};

/// One broker loses its disk twice, the second time while it may still be copying its replicas.
fn lose_disks(seed: u64) -> Ended {
    let mut world = World::new(seed, if seed % 4 == 3 { 5 } else { 3 });
    world.begin();
    for trouble_ms in [6_000, 300 + seed % 7 * 1_500] {
        world.trouble(trouble_ms);
        world.lose_disk(10_000);
    }
    world.trouble(10_000);
    world.settle();
    Ended {
        tally: world.finish(),
        digest: world.digest(),
    }
}

/// Every fourth seed has a single broker.
fn keep_promises(seed: u64) -> Ended {
    let nodes = match seed % 8 {
        0 | 4 => 1,
        7 => 5,
        _ => 3,
    };
    let mut world = World::new(seed, nodes);
    world.begin();
    if aimed::is_aimed(seed) {
        world.aim();
    }
    world.trouble(number_from_environment("SIMULATION_TROUBLE_MS").unwrap_or(TROUBLE_MS));
    world.settle();
    Ended {
        tally: world.finish(),
        digest: world.digest(),
    }
}

/// Runs one seed in this process. Somebody may be looking into it, so this shows the brokers' logs.
fn run_here(scenario: Scenario, seed: u64, body: fn(u64) -> Ended) {
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_env_filter(
            tracing_subscriber::EnvFilter::builder()
                .with_default_directive(tracing_subscriber::filter::LevelFilter::INFO.into())
                .from_env_lossy(),
        )
        .init();
    watch_panics();
    // `protobuf` makes hash maps when it first prints a type, as the log does with Raft's members.
    // On the run's thread, that would change the keys of all later maps, but only with the log on.
    drop(format!("{:?}", Membership::default().conf));
    // A thread keeps the random keys that it has once drawn for its hash maps, so every run needs a
    // new thread.
    let thread = std::thread::Builder::new().name(format!("seed {seed}"));
    let running = thread.spawn(move || {
        host::begin(seed);
        body(seed)
    });
    match running.expect("a thread").join() {
        Ok(ended) => println!("{:?}\n{}", ended.tally, ended.line()),
        Err(panic) => {
            eprintln!("the simulation failed: {}={seed}", scenario.variable);
            std::panic::resume_unwind(panic);
        }
    }
}

/// Runs one seed in a process of its own, so that it is the same run as when somebody looks into it
/// alone. Things that exist once in a process would make it another run: values that are made at
/// first use, and counters (from such a number tokio draws the order in which the watchers of a
/// channel wake).
fn run(scenario: Scenario, seed: u64, trouble_ms: u64, log: &str) -> Ended {
    let itself = std::env::current_exe().expect("this test has a path");
    let process = Command::new(itself)
        .args(["--exact", scenario.test, "--nocapture", "--include-ignored"])
        .env(scenario.variable, seed.to_string())
        .env("SIMULATION_TROUBLE_MS", trouble_ms.to_string())
        .env("RUST_LOG", log)
        .output()
        .expect("a process");
    let printed = String::from_utf8_lossy(&process.stdout);
    let ended = printed.parse().ok().filter(|_| process.status.success());
    ended.unwrap_or_else(|| {
        eprint!("{}", String::from_utf8_lossy(&process.stderr));
        panic!(
            "{}={seed}: {}\n{printed}",
            scenario.variable, process.status
        );
    })
}

/// Runs the seeds that the environment asks for. Returns their number and the sum of their tallies,
/// if they are at least [`Scenario::seeds`].
fn run_all(scenario: Scenario, body: fn(u64) -> Ended) -> Option<(u64, Tally)> {
    if let Some(seed) = number_from_environment(scenario.variable) {
        run_here(scenario, seed, body);
        return None;
    }
    let range = test_scale::seeds("SIMULATION", 1, scenario.full_seeds);
    let (next, seeds) = (AtomicU64::new(range.start), range.end - range.start);
    let sum = Mutex::new(Tally::default());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= range.end {
                        return;
                    }
                    let ended = run(scenario, seed, TROUBLE_MS, "off");
                    sum.lock().expect("no run has failed").add(&ended.tally);
                }
            });
        }
    });
    let sum = sum.into_inner().expect("no run has failed");
    println!("{seeds} seeds: {sum:?}");
    (seeds >= scenario.seeds).then_some((seeds, sum))
}

/// Every seed is a history of its own. A failure is reported with its seed.
#[test]
fn whatever_fails_promises_are_kept() {
    let Some((seeds, sum)) = run_all(PROMISES, keep_promises) else {
        return;
    };
    assert!(sum.compactions > seeds, "compaction hardly ran");
    assert!(
        sum.mirrored > 0 && sum.mirrors_stopped > 0,
        "no mirror was filled, or none stopped"
    );
}

#[test]
fn a_lost_disk_breaks_no_promise() {
    if let Some((_, sum)) = run_all(LOST_DISKS, lose_disks) {
        assert!(sum.orders > 0, "nothing was acknowledged");
    }
}

#[test]
fn receivers_hear_of_alerts_or_of_blindness() {
    if let Some((seeds, sum)) = run_all(ALERTS, alerts::run) {
        assert!(
            sum.alerts > seeds && sum.blind_alerts > 0,
            "little was heard"
        );
    }
}

#[test]
fn counts_and_pages_stay_right() {
    if let Some((seeds, sum)) = run_all(SHOPS, shops::run) {
        assert!(sum.alerts > seeds, "little was heard");
    }
}

#[test]
fn alerts_follow_their_routes() {
    if let Some((seeds, sum)) = run_all(ROUTING, alerts::routing::run) {
        assert!(sum.alerts > seeds, "little was heard");
    }
}

#[test]
fn tiered_records_stay_readable() {
    let Some((_, sum)) = run_all(TIERS, tiers::run) else {
        return;
    };
    for (count, what) in [
        (sum.unanswered_uploads, "upload lost its answer"),
        (sum.late_uploads, "upload arrived late"),
        (sum.objects_deleted, "object was deleted"),
        (sum.remote_reads, "fetch read from the store"),
        (sum.remote_errors, "fetch met a failure of the store"),
        (sum.transactions_committed, "transaction was committed"),
        (sum.split_aborts, "aborted transaction crossed objects"),
        (sum.local_copies, "replica copied only the local part"),
    ] {
        assert!(count > 0, "no {what}");
    }
}

#[test]
#[ignore = "slow: a seed forms three clusters"]
fn restored_jobs_equal_a_recomputation() {
    if let Some((_, sum)) = run_all(RESTORES, restored::run) {
        assert!(
            sum.transactions_committed > 0,
            "no transaction was committed"
        );
    }
}

#[test]
fn shared_records_are_finished_once() {
    let Some((_, sum)) = run_all(SHARES, shares::run) else {
        return;
    };
    for (count, what) in [
        (sum.share_renewed, "lock was renewed"),
        (sum.share_expired, "lock expired"),
        (sum.share_refused, "acknowledgement was refused"),
        (sum.share_lost_answers, "answer was lost"),
        (sum.share_failed_over, "record came again from a new leader"),
        (sum.share_rejected, "rejected record got a dead letter"),
        (sum.share_exhausted, "record reached the delivery limit"),
        (sum.share_aborted, "record was aborted"),
        (sum.share_overtaken, "deletion overtook a group"),
    ] {
        assert!(count > 0, "no {what}");
    }
}

/// Otherwise a seed that fails could not be looked into.
#[test]
fn a_seed_is_one_run() {
    for seed in test_scale::sample(1, [4, 3]) {
        let once = run(PROMISES, seed, 8_000, "off");
        let again = run(PROMISES, seed, 8_000, "info");
        assert_eq!(once, again, "seed {seed}");
        assert_ne!(
            once.digest,
            run(PROMISES, seed + 8, 8_000, "off").digest,
            "another seed is another run"
        );
    }
}

#[test]
fn a_seed_of_alerts_is_one_run() {
    assert_eq!(run(ALERTS, 4, 0, "off"), run(ALERTS, 4, 0, "info"));
}

#[test]
fn a_seed_of_tiers_is_one_run() {
    assert_eq!(run(TIERS, 1, 0, "off"), run(TIERS, 1, 0, "info"));
}

#[test]
fn a_seed_of_shares_is_one_run() {
    assert_eq!(run(SHARES, 1, 0, "off"), run(SHARES, 1, 0, "info"));
}
