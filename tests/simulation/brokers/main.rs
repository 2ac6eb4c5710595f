//! Whole brokers on simulated time, networks and disks: shards, Raft and logs, with the controller,
//! the coordinators and the aggregations on top. Only sockets and threads are missing.
//!
//! Each seed is one run. `SIMULATION_SEEDS=1000` runs more of them, starting at `SIMULATION_FIRST`.
//! `SIMULATION_SEED=17` repeats one run.

// `host` replaces functions of Linux's C library.
#![cfg(target_os = "linux")]

mod aimed;
mod bursts;
mod changes;
mod client;
mod flows;
mod groups;
mod host;
mod links;
mod network;
mod node;
mod rollup;
mod tally;
mod topics;
mod transfers;
mod windows;
mod world;

use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use tally::{Ended, Tally};
use world::{World, watch_panics};

/// `tests/long.sh --all` runs the seeds that follow these.
const SEEDS: u64 = 8;

/// How long faults happen in a run, in simulated milliseconds.
const TROUBLE_MS: u64 = 40_000;

fn number_from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Runs one seed in this process. Every fourth has a single broker.
fn run_here(seed: u64, trouble_ms: u64) -> Ended {
    watch_panics();
    let nodes = match seed % 8 {
        0 | 4 => 1,
        7 => 5,
        _ => 3,
    };
    // A thread keeps the random keys that it has once drawn for its hash maps, so every run needs a
    // new thread.
    let thread = std::thread::Builder::new().name(format!("seed {seed}"));
    let running = thread.spawn(move || {
        host::begin(seed);
        let mut world = World::new(seed, nodes);
        world.begin();
        if aimed::is_aimed(seed) {
            world.aim();
        }
        world.trouble(trouble_ms);
        world.settle();
        Ended {
            tally: world.finish(),
            digest: world.digest(),
        }
    });
    match running.expect("a thread").join() {
        Ok(ended) => ended,
        Err(panic) => {
            eprintln!("the simulation failed: SIMULATION_SEED={seed}");
            std::panic::resume_unwind(panic);
        }
    }
}

/// Runs one seed in a process of its own, so that it is the same run as when somebody looks into it
/// alone. Things that exist once in a process would make it another run: values that are made at
/// first use, and counters (from such a number tokio draws the order in which the watchers of a
/// channel wake).
fn run(seed: u64, trouble_ms: u64, log: &str) -> Ended {
    let itself = std::env::current_exe().expect("this test has a path");
    let process = Command::new(itself)
        .args(["--exact", "whatever_fails_promises_are_kept", "--nocapture"])
        .env("SIMULATION_SEED", seed.to_string())
        .env("SIMULATION_TROUBLE_MS", trouble_ms.to_string())
        .env("RUST_LOG", log)
        .output()
        .expect("a process");
    let printed = String::from_utf8_lossy(&process.stdout);
    let ended = printed.parse().ok().filter(|_| process.status.success());
    ended.unwrap_or_else(|| {
        eprint!("{}", String::from_utf8_lossy(&process.stderr));
        panic!("SIMULATION_SEED={seed}: {}\n{printed}", process.status);
    })
}

/// Every seed is a history of its own. A failure is reported with its seed.
#[test]
fn whatever_fails_promises_are_kept() {
    if let Some(seed) = number_from_environment("SIMULATION_SEED") {
        // Somebody is looking into a single run, so show the brokers' logs.
        tracing_subscriber::fmt()
            .with_ansi(false)
            .with_env_filter(
                tracing_subscriber::EnvFilter::builder()
                    .with_default_directive(tracing_subscriber::filter::LevelFilter::INFO.into())
                    .from_env_lossy(),
            )
            .init();
        let trouble_ms = number_from_environment("SIMULATION_TROUBLE_MS").unwrap_or(TROUBLE_MS);
        let ended = run_here(seed, trouble_ms);
        println!("{:?}\n{}", ended.tally, ended.line());
        return;
    }
    let first = number_from_environment("SIMULATION_FIRST").unwrap_or(0);
    let seeds = number_from_environment("SIMULATION_SEEDS").unwrap_or(SEEDS);
    let next = AtomicU64::new(first);
    let sum = Mutex::new(Tally::default());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + seeds {
                        return;
                    }
                    let ended = run(seed, TROUBLE_MS, "off");
                    sum.lock().expect("no run has failed").add(&ended.tally);
                }
            });
        }
    });
    let sum = sum.into_inner().expect("no run has failed");
    println!("{seeds} seeds: {sum:?}");
    assert!(
        seeds < SEEDS || sum.compactions > seeds,
        "compaction hardly ran"
    );
    assert!(
        seeds < SEEDS || sum.mirrored > 0 && sum.mirrors_stopped > 0,
        "no mirror was filled, or none stopped"
    );
}

/// Otherwise a seed that fails could not be looked into.
#[test]
fn a_seed_is_one_run() {
    for seed in [3, 4] {
        let once = run(seed, 8_000, "off");
        let again = run(seed, 8_000, "info");
        assert_eq!(once, again, "seed {seed}");
        assert_ne!(
            once.digest,
            run(seed + 8, 8_000, "off").digest,
            "another seed is another run"
        );
    }
}
