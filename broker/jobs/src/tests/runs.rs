//! Tests state on disk: through kills, rival brokers, damage and full disks, and at its limits.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use streamgauge_config::AGGREGATION_DISK_BYTES_MAX;
use streamgauge_protocol::batch::BatchBuilder;

use super::brokers::{Lives, runtime, seeds_with_quick};
use super::memory_brokers::MemoryBrokers;
use super::{BASE_MS, World, internal_topic, wait_until};
use crate::partitions::log::JobLog;
use crate::status::limits::usages;
use crate::status::{JobState, JobStatus, StatusRegistry};
use crate::test_util::memory::{MemoryCluster, MemoryLog};

pub(super) const FIRSTS: &str = "distinct: { by: [k] }\nselect: [k, v]";
pub(super) const TOTALS: &str = "group_by: [k]\naggregate: { n: count(*), v: sum(v) }";

/// A world whose jobs are these, by their topics, with all state in memory so far.
pub(super) fn world(seed: u64, partitions: usize, jobs: &[(&str, &str)]) -> World {
    let mut world = World::new(seed, 1, 1);
    world.cluster = MemoryCluster::new();
    world.cluster.create("events", 1, None);
    for (topic, query) in jobs {
        let time = "time: { max_out_of_orderness: 0s, idle_timeout: 1h }";
        let text = format!("topic: {topic}\nfrom: {{ topic: events }}\n{time}\n{query}\n");
        world.cluster.create(topic, partitions, Some(&text));
    }
    world
}

/// Sends a record for each key, which is padded to `width`. The value is the record's offset.
pub(super) fn send(
    cluster: &MemoryCluster,
    time_ms: i64,
    width: usize,
    keys: impl IntoIterator<Item = u64>,
) {
    let (log, mut batch) = (cluster.partition("events", 0), BatchBuilder::new());
    for (v, k) in (log.stable_offset()..).zip(keys) {
        let value = json!({ "k": format!("{k:_<width$}"), "v": v }).to_string();
        batch.push(BASE_MS + time_ms, None, Some(value.as_bytes()), &[]);
    }
    log.append_committed(batch.build().unwrap());
}

/// The same in batches of 50 that merge gets one by one.
pub(super) async fn trickle(cluster: &MemoryCluster, time_ms: i64, keys: Range<u64>) {
    for first in keys.clone().step_by(50) {
        send(cluster, time_ms, 100, first..keys.end.min(first + 50));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The key, `v` and `n` of each record that has a value.
fn rows(cluster: &MemoryCluster, topic: &str) -> Vec<(String, i64, i64)> {
    let logs = cluster.partitions(topic);
    let values = logs.iter().flat_map(MemoryLog::records);
    let values = values.filter_map(|record| record.value);
    let row = |bytes: bytes::Bytes| {
        let value: Value = serde_json::from_slice(&bytes).unwrap();
        let [v, n] = ["v", "n"].map(|name| value[name].as_i64().unwrap_or(0));
        (value["k"].as_str().unwrap().to_owned(), v, n)
    };
    values.map(row).collect()
}

fn count(cluster: &MemoryCluster, topic: &str) -> i64 {
    let logs = cluster.partitions(topic);
    logs.iter().map(JobLog::high_watermark).sum()
}

/// Compares the results of those jobs that exist with a recomputation. No result may be there
/// twice, and each total must be that of the first records of its key.
pub(super) fn check(cluster: &MemoryCluster) {
    let mut sums: BTreeMap<String, Vec<i64>> = BTreeMap::new();
    for (key, v, _) in rows(cluster, "events") {
        let sums = sums.entry(key).or_default();
        sums.push(sums.last().unwrap_or(&0) + v);
    }
    let names = cluster.names();
    if names.iter().any(|name| name == "firsts") {
        let mut found = rows(cluster, "firsts");
        found.sort();
        let expected = Vec::from_iter(sums.iter().map(|(key, sums)| (key.clone(), sums[0], 0)));
        assert!(found == expected, "{} of {}", found.len(), expected.len());
    }
    if names.iter().any(|name| name == "totals") {
        let mut counts = BTreeMap::new();
        for (key, v, n) in rows(cluster, "totals") {
            assert_eq!(sums[&key].get(n as usize - 1), Some(&v), "{key:.9}");
            assert!(counts.insert(key, n).is_none_or(|before| before < n));
        }
        let expected = sums.values().map(|sums| sums.len() as i64);
        assert!(counts.into_values().eq(expected), "totals are missing");
    }
}

pub(super) fn job(statuses: &StatusRegistry, topic: &str) -> JobStatus {
    statuses.job(topic).unwrap_or_default()
}

/// Waits until the jobs have applied all records, and written their results.
pub(super) async fn wait_until_read(
    cluster: &MemoryCluster,
    statuses: &StatusRegistry,
    topics: &[&str],
) {
    let has_read = |topic: &&str| {
        let job = job(statuses, topic);
        let read_to = job.sources.get(&0).map(|source| source.next_offset);
        read_to == Some(count(cluster, "events")) && job.summary().lag == 0
    };
    for _ in 0..2 {
        wait_until(|| topics.iter().all(has_read), statuses).await;
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
}

pub(super) fn finish(world: &World, topics: &[&str]) {
    let cluster = &world.cluster;
    world.live(|statuses, _, _| async move { wait_until_read(cluster, &statuses, topics).await });
    check(cluster);
}

/// The offsets of the chunks of runs in a log.
fn run_chunks(log: &MemoryLog) -> Vec<i64> {
    let mut records = log.records();
    records.retain(|record| {
        record
            .key
            .as_ref()
            .is_some_and(|key| key.starts_with(b"run"))
    });
    Vec::from_iter(records.iter().map(|record| record.offset))
}

pub(super) fn log_bytes(log: &MemoryLog) -> usize {
    log.parts().unwrap().bytes_before(i64::MAX) as usize
}

/// Names the seed of a history that fails.
pub(super) struct Seed(pub u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("JOBS_SEED={}", self.0);
        }
    }
}

#[test]
fn results_are_exact_through_kills_rivals_damage_and_full_disks() {
    let topics = ["firsts", "totals"];
    let mut met = BTreeMap::from([("cannot be read", 0), ("full", 0)]);
    for seed in seeds_with_quick(1) {
        let totals = format!(
            "{TOTALS}\n{}",
            ["", "forget_after: 1d"][seed as usize / 4 % 2]
        );
        let jobs = [("firsts", FIRSTS), ("totals", &*totals)];
        let mut world = world(seed, 1 + seed as usize % 2, &jobs);
        let cluster = Arc::clone(&world.cluster);
        let _seed = Seed(seed);
        cluster.hide_parts(true);
        // With a short interval, rivals cut the log without regard for each other.
        world.policy.interval_ms = if seed % 4 < 2 { 1 } else { 5_000 };
        for life in 0..7 {
            let random = &mut world.random;
            let batches = Vec::from_iter((0..6).map(|_| {
                let count = 1 + random.below(12);
                Vec::from_iter((0..count).map(|_| random.below(150)))
            }));
            for log in topics
                .iter()
                .flat_map(|it| cluster.partitions(&internal_topic(it)))
            {
                let chunks = run_chunks(&log).into_iter();
                let damaged = chunks.filter(|_| random.below(12) == 0);
                damaged.for_each(|offset| log.damage(offset));
            }
            cluster.crash.arm(1 + random.below(150) as i64);
            cluster.crash.arm_failure(random.below(200) as i64);
            world.has_rival = random.below(2) == 0;
            let stops = random.below(4) == 0;
            let (cluster, met, rival) = (&cluster, &mut met, &world.rival);
            world.live(|statuses, stop, supervisor| async move {
                let living = async {
                    for (number, keys) in (0..).zip(batches) {
                        // Some histories begin without runs, and get them while the jobs run.
                        if (life, number) == (seed % 3, 2) {
                            cluster.hide_parts(false);
                            cluster.limit_caches(Some([0, 3_000][seed as usize / 2 % 2]));
                        }
                        send(cluster, 0, 60, keys);
                        tokio::time::sleep(Duration::from_millis(400)).await;
                    }
                    if stops {
                        stop.send_replace(true);
                        supervisor.await.unwrap();
                    }
                };
                tokio::select! {
                    biased;
                    () = cluster.crash.reached.notified(), if life > seed % 3 => {}
                    () = living => {}
                }
                let jobs = [statuses.all(), rival.lock().unwrap().all()].concat();
                for failure in jobs.into_iter().flat_map(|job| job.last_failure) {
                    for (cause, count) in met.iter_mut() {
                        *count += usize::from(failure.reason.contains(cause));
                    }
                }
            });
            cluster.crash(|| world.random.below(4) as usize);
        }
        cluster.crash.arm_failure(0);
        world.has_rival = false;
        finish(&world, &topics);
    }
    println!("{met:?}");
    assert!(seeds_with_quick(1).count() < 12 || met.values().all(|count| *count > 0));
}

/// Run ids and hashes are random, so a history meets a rival's cut only by chance.
#[test]
fn a_job_whose_runs_are_cut_off_restores_and_passes_no_key_twice() {
    let world = world(1, 1, &[("firsts", FIRSTS)]);
    let cluster = &world.cluster;
    cluster.limit_caches(Some(0));
    world.live(|statuses, _, _| async move {
        trickle(cluster, 0, 0..100).await;
        wait_until_read(cluster, &statuses, &["firsts"]).await;
        let log = cluster.partition(&internal_topic("firsts"), 0);
        let last = *run_chunks(&log).last().unwrap();
        log.delete_records(last + 1).await.unwrap();
        send(cluster, 0, 100, 0..100);
        // Unlike a rival, the test has left no checkpoint to go on from.
        for part in ["another broker", "records were deleted"] {
            let reason = || job(&statuses, "firsts").reason.unwrap_or_default();
            wait_until(|| reason().contains(part), &statuses).await;
        }
    });
    assert_eq!(count(cluster, "firsts"), 100);
}

#[test]
fn a_job_holds_ten_times_the_memory_for_jobs_and_stops_no_other() {
    const MEMORY_BYTES: usize = 100_000;
    let windows = "window: { tumbling: 1s }\naggregate: { n: count(*) }";
    let totals = format!("{TOTALS}\nforget_after: 1d");
    let jobs = [
        ("firsts", FIRSTS),
        ("totals", &*totals),
        ("windows", windows),
    ];
    let mut world = world(1, 1, &jobs);
    world.policy.applied_bytes = 1 << 20;
    let cluster = &world.cluster;
    cluster.set_memory_bytes_max(MEMORY_BYTES);
    world.live(|statuses, _, _| async move {
        for round in 0..20 {
            let first = round % 16 * 500;
            trickle(cluster, round as i64 * 1_000, first..first + 500).await;
            let all = statuses.all();
            assert!(
                all.iter().all(|job| job.state == JobState::Running),
                "{all:#?}"
            );
            let bytes: usize = all.iter().map(|job| job.merges[&0].memory_bytes()).sum();
            assert!(bytes <= MEMORY_BYTES * 3 / 2, "{bytes}");
        }
        wait_until_read(cluster, &statuses, &["firsts", "totals", "windows"]).await;
        for topic in ["firsts", "totals"] {
            let job = job(&statuses, topic);
            assert!(job.merges[&0].state_bytes > 10 * MEMORY_BYTES, "{job:#?}");
            assert!(job.merges[&0].disk_bytes() > 5 * MEMORY_BYTES, "{job:#?}");
            assert!(usages(&job).all(|usage| usage.share() < 0.8), "{job:#?}");
        }
    });
    assert_eq!(count(cluster, "windows"), 19);
    check(cluster);
}

#[test]
fn an_old_run_does_not_keep_the_log_and_a_restart_reads_only_its_end() {
    let mut world = world(1, 1, &[("firsts", FIRSTS)]);
    world.policy.applied_bytes = 10_000;
    let cluster = &world.cluster;
    cluster.limit_caches(Some(20_000));
    let log = || cluster.partition(&internal_topic("firsts"), 0);
    world.live(|statuses, _, _| async move {
        trickle(cluster, 0, 0..2_000).await;
        // Duplicates change no cell, so nothing but the log's length makes a cut due.
        for _ in 0..8 {
            trickle(cluster, 0, 0..2_000).await;
            let disk_bytes = job(&statuses, "firsts").merges[&0].disk_bytes();
            let bytes = log_bytes(&log());
            assert!(bytes < 4 * disk_bytes + 80_000, "{bytes} for {disk_bytes}");
        }
    });
    cluster.crash(|| 0);
    let (_, read_before) = log().reads();
    send(cluster, 0, 100, 1_990..2_010);
    finish(&world, &["firsts"]);
    let bytes = log().reads().1 - read_before;
    assert!(bytes < 100_000, "{bytes}");
}

pub(super) async fn wait_for_reason(statuses: &StatusRegistry, part: &str) -> JobStatus {
    let reason = || job(statuses, "firsts").reason.unwrap_or_default();
    wait_until(|| reason().contains(part), statuses).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let job = job(statuses, "firsts");
    assert!(reason().contains(part), "{job:#?}");
    assert_eq!((job.state, job.restarts), (JobState::Waiting, 0));
    job
}

#[test]
fn a_job_past_the_limit_on_disk_waits_until_that_is_raised() {
    let world = world(1, 1, &[("firsts", FIRSTS)]);
    let cluster = &world.cluster;
    cluster.limit_caches(Some(5_000));
    cluster.set_disk(400_000, usize::MAX);
    world.live(|statuses, _, _| async move {
        trickle(cluster, 0, 0..2_000).await;
        let reason = format!("{AGGREGATION_DISK_BYTES_MAX} is 400000;");
        let waiting = wait_for_reason(&statuses, &reason).await.summary();
        // The log may take four times the state.
        let usage = waiting.limit_use.unwrap();
        assert_eq!(
            (&*usage.limit, usage.max),
            (AGGREGATION_DISK_BYTES_MAX, 100_000)
        );
        assert!((100_000..130_000).contains(&usage.used), "{usage:?}");
        assert_eq!(waiting.lag, 2_000 - count(cluster, "firsts"));
        cluster.set_disk(4_000_000, usize::MAX);
        wait_until_read(cluster, &statuses, &["firsts"]).await;
        let job = job(&statuses, "firsts");
        assert_eq!((job.state, job.restarts), (JobState::Running, 0));
    });
    check(cluster);
}

#[test]
fn a_job_past_the_limit_on_disk_goes_on_when_its_keys_have_expired() {
    let query = "distinct: { by: [k], within: 1m }\nselect: [k, v]";
    let world = world(1, 1, &[("firsts", query)]);
    let cluster = &world.cluster;
    cluster.limit_caches(Some(5_000));
    cluster.set_disk(400_000, usize::MAX);
    world.live(|statuses, _, _| async move {
        trickle(cluster, 0, 0..2_000).await;
        wait_for_reason(&statuses, AGGREGATION_DISK_BYTES_MAX).await;
        for first in [2_000, 2_100] {
            trickle(cluster, 600_000, first..first + 100).await;
            wait_until_read(cluster, &statuses, &["firsts"]).await;
        }
        let job = job(&statuses, "firsts");
        assert_eq!((job.state, job.restarts), (JobState::Running, 0));
        assert!(job.merges[&0].disk_bytes() < 80_000, "{job:#?}");
    });
    check(cluster);
}

#[test]
fn a_job_waits_for_the_room_that_its_compactions_need() {
    let world = world(1, 1, &[("firsts", FIRSTS)]);
    let cluster = &world.cluster;
    cluster.limit_caches(Some(0));
    cluster.set_disk(usize::MAX, 100);
    world.live(|statuses, _, _| async move {
        trickle(cluster, 0, 0..3_000).await;
        wait_for_reason(&statuses, "bytes of free disk space").await;
        cluster.set_disk(usize::MAX, usize::MAX);
        wait_until_read(cluster, &statuses, &["firsts"]).await;
        assert!(job(&statuses, "firsts").merges[&0].storage.unwrap().runs < 16);
    });
    check(cluster);
}

#[test]
fn state_on_disk_waits_for_a_broker_that_has_its_replica() {
    let world = world(1, 2, &[("totals", TOTALS)]);
    let cluster = &world.cluster;
    cluster.limit_caches(Some(0));
    runtime().block_on(async {
        // Broker 1 is the job leader, and broker 2 has the only replica of the second partition.
        let brokers = MemoryBrokers::new(Arc::clone(cluster), 1, 1);
        brokers.heal();
        let mut lives = Lives::start_all(&brokers, &world);
        trickle(cluster, 0, 0..200).await;
        let has = |n| {
            move |_: &Lives| {
                rows(cluster, "totals")
                    .iter()
                    .filter(|it| it.2 == n)
                    .count()
                    == 200
            }
        };
        lives.wait_until("the first totals", has(1)).await;
        lives.stop(2, true).await;
        let says = |it: String| it.contains("broker 1 has no replica");
        let waits = |lives: &Lives| lives.reason("totals").is_some_and(says);
        lives.wait_until("the job waits", waits).await;
        trickle(cluster, 0, 0..200).await;
        lives.start(2);
        lives.wait_until("the second totals", has(2)).await;
    });
    check(cluster);
}
