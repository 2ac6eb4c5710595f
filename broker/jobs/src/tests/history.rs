//! Tests that a job without a bound on disorder counts all records that were stored when it began.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use streamgauge_catalog::version::{Begin, Position};

use super::brokers::{Lives, runtime, seeds};
use super::memory_brokers::{BROKERS, MemoryBrokers};
use super::{BASE_MS, DECLARATION, World, has_read_everything, wait_until};
use crate::status::{JobState, JobStatus};

/// A record has one of so many seconds before [`BASE_MS`], which are the job's windows.
const SECONDS: i64 = 120;

/// Too little for all windows at once.
const SMALL: &str = "limits: { state_per_partition: 1KB }\n";

fn declaration(more: &str) -> String {
    DECLARATION.replace(" max_out_of_orderness: 300ms,", "") + more
}

/// Two times in each second, in one of five orders.
fn times(world: &mut World, order: u64) -> Vec<i64> {
    let mut times = Vec::from_iter((-SECONDS * 1_000..0).step_by(500));
    match order % 5 {
        0 => {}
        1 => times.reverse(),
        2 => times.sort_by_key(|time| time % 1_000 == 0),
        3 => times[SECONDS as usize..].rotate_right(1),
        _ => times.sort_by_cached_key(|_| world.random.below(1_000)),
    }
    times
}

/// A job whose sources have these times. It reads four records for each flush.
fn world(seed: u64, sources: usize, derived: usize, order: u64, more: &str) -> World {
    let mut world = World::new(seed, sources, derived);
    world.cluster.alter("sums", declaration(more));
    for (at, times) in times(&mut world, order).chunks(4).enumerate() {
        world.send(at % sources, times.iter().copied());
    }
    let logs = world.cluster.partitions("events");
    logs.iter().for_each(|log| log.slow_down());
    world
}

/// True once merge has the watermark of the latest stored record.
fn is_through(world: &World, job: &JobStatus) -> bool {
    let mut merges = job.merges.values();
    has_read_everything(&world.cluster, job)
        && job.merges.len() == world.cluster.partitions("sums").len()
        && merges.all(|merge| merge.watermark_ms == BASE_MS - 501 && merge.lag == 0)
}

fn finish(world: &World) {
    world.cluster.crash.arm_failure(0);
    world.live(|statuses, _, _| async move {
        let is_done = || {
            statuses
                .job("sums")
                .is_some_and(|it| is_through(world, &it))
        };
        wait_until(is_done, &statuses).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
    });
    assert_eq!(world.places("sums-late"), BTreeSet::new());
    world.check();
}

/// The sum of the column `n` over the last result of each key.
fn total(world: &World, topic: &str) -> i64 {
    let records = world.cluster.partition(topic, 0).records().into_iter();
    let last = BTreeMap::from_iter(records.map(|it| (it.key, it.value)));
    let rows = last.into_values().flatten();
    rows.map(|row| {
        serde_json::from_slice::<Value>(&row).unwrap()["n"]
            .as_i64()
            .unwrap()
    })
    .sum()
}

#[test]
fn history_counts_in_any_order_through_crashes() {
    for seed in seeds() {
        // The limit is out of reach, but near enough for a time scan.
        let limits = ["", "limits: { state_per_partition: 100KB }\n"][seed as usize % 2];
        let (sources, derived) = (1 + seed as usize % 3, 1 + seed as usize / 3 % 3);
        let mut world = world(seed, sources, derived, seed, limits);
        for _ in 0..4 {
            world.cluster.crash.arm(1 + world.random.below(30) as i64);
            let time = Duration::from_millis(world.random.below(3_000));
            (world.cluster.crash).arm_failure(world.random.below(60) as i64);
            world.live(|_, _, _| async {
                tokio::select! {
                    () = world.cluster.crash.reached.notified() => {}
                    () = tokio::time::sleep(time) => {}
                }
            });
            let random = &mut world.random;
            world.cluster.crash(|| random.below(4) as usize);
        }
        finish(&world);
    }
}

#[test]
fn history_counts_in_any_order_whoever_leads_or_folds_it() {
    let mut delegated = 0;
    for seed in seeds().step_by(2) {
        let mut world = world(seed, 3, 1 + seed as usize % 3, seed, "");
        runtime().block_on(async {
            let replicas = 1 + (seed / 4 % 3) as i32;
            let brokers = MemoryBrokers::new(Arc::clone(&world.cluster), replicas, seed);
            // A job that cannot ask a partition's leader takes the end of the replica that it has.
            brokers.set_faulty(false);
            let mut lives = Lives::start_all(&brokers, &world);
            let has_begun = |lives: &Lives| lives.running().is_some();
            lives.wait_until("the start", has_begun).await;
            brokers.set_faulty(true);
            for _ in 0..seed % 3 * 4 {
                lives.have_trouble(&mut world.random).await;
            }
            brokers.heal();
            (1..=BROKERS).for_each(|id| lives.start(id));
            let is_done = |lives: &Lives| lives.running().is_some_and(|it| is_through(&world, &it));
            lives.wait_until(&format!("seed {seed}"), is_done).await;
            delegated += lives.running().unwrap().combine.delegated.len();
            tokio::time::sleep(Duration::from_secs(30)).await;
        });
        assert_eq!(world.places("sums-late"), BTreeSet::new());
        world.check();
    }
    assert!(delegated > 0, "no other broker has folded any history");
}

#[test]
fn ordered_history_needs_state_for_a_few_windows_only() {
    for sources in [1, 3] {
        finish(&world(0, sources, 1, 0, SMALL));
        let world = world(0, sources, 1, 0, "");
        world.cluster.set_state_bytes_max(1_000);
        finish(&world);
    }
}

#[test]
fn unordered_history_that_does_not_fit_waits_and_names_the_cause() {
    let world = &world(0, 1, 1, 1, SMALL);
    world.live(|statuses, _, _| async move {
        let job = || statuses.job("sums").unwrap_or_default();
        wait_until(|| job().state == JobState::Waiting, &statuses).await;
        tokio::time::sleep(Duration::from_secs(30)).await;
        let reason = job().reason.unwrap();
        for part in ["a higher limit", "up to 2m out of order", "--from earliest"] {
            assert!(reason.contains(part), "{reason}");
        }
    });
    world.cluster.crash(|| 0);
    world.cluster.alter("sums", declaration(""));
    finish(world);
}

#[test]
fn a_later_record_is_late_until_a_reset_and_a_declared_bound_holds_for_history() {
    let world = &world(0, 1, 1, 1, "");
    world.cluster.crash.arm(2);
    world.live(|_, _, _| world.cluster.crash.reached.notified());
    world.cluster.crash(|| 2);
    world.send(0, [-5_000]);
    world.live(|_, _, _| async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(world.places("sums-late").len(), 1);
        assert_eq!(total(world, "sums"), 2 * SECONDS);
        let earliest = Begin::Reset(Position::Earliest);
        assert!((world.cluster).add_version("sums", declaration(""), 0, earliest));
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert_eq!(world.places("sums-late").len(), 1);
        assert_eq!(total(world, "sums"), 2 * SECONDS + 1);

        let bounded = DECLARATION
            .replace("300ms", "0s")
            .replace("sums", "bounded");
        world.cluster.create("bounded", 1, Some(&bounded));
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(total(world, "bounded"), 2);
    });
}

#[test]
fn jobs_downstream_count_all_of_an_unordered_history() {
    let of_events = "from: { topic: events }\ntime: { field: t, idle_timeout: 400ms }\n";
    let windows = "window: { tumbling: 1s }\naggregate: { n: count(*) }\n";
    for (query, counted) in [
        (windows.to_owned(), "sum(n)"),
        (format!("{windows}emit: on_change\n"), "sum(n)"),
        ("where: v = 1\n".to_owned(), "count(*)"),
        (
            "distinct: { by: [t] }\nselect: [t]\n".to_owned(),
            "count(*)",
        ),
    ] {
        let world = &world(0, 2, 1, 4, "");
        let middle = format!("topic: middle\n{of_events}{query}");
        world.cluster.create("middle", 1, Some(&middle));
        let last = format!(
            "topic: last\nfrom: {{ topic: middle }}\ntime: {{ idle_timeout: 400ms }}\n\
             window: {{ tumbling: 2s }}\naggregate: {{ n: {counted} }}\n"
        );
        world.cluster.create("last", 1, Some(&last));
        world.live(|_, _, _| tokio::time::sleep(Duration::from_secs(20)));
        assert_eq!(total(world, "last"), 2 * SECONDS, "{query}");
    }
}
