//! Tests the size of the internal log through kills, and the limit on it.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_config::AGGREGATION_DISK_BYTES_MAX;
use streamgauge_stream::state::sst::{RunChunk, RunId};
use tokio::time::{sleep, timeout};

use super::brokers::{runtime, seeds_with_quick};
use super::runs::{
    FIRSTS, Seed, TOTALS, check, finish, job, log_bytes, send, trickle, wait_for_reason,
    wait_until_read, world,
};
use super::{World, internal_topic, wait_until};
use crate::partitions::log::JobLog;
use crate::state::internal::{Head, RunPlace, read_head, run_chunk_batch};
use crate::state::scan::scan;
use crate::status::JobState;
use crate::test_util::memory::MemoryLog;

const CHECKPOINT_BYTES: usize = 10_000;
/// The constant part of the bound: twice the slack, a step of cleaning, and a few flushes.
const CONSTANT_BYTES: usize = 16 * CHECKPOINT_BYTES;

/// A job whose chunks have the size of [`CHECKPOINT_BYTES`], and whose cache is twice that.
fn world_of(seed: u64, topic: &str, query: &str) -> World {
    let mut world = world(seed, 1, &[(topic, query)]);
    world.policy.applied_bytes = CHECKPOINT_BYTES;
    world.policy.interval_ms = 60_000;
    world.cluster.limit_caches(Some(2 * CHECKPOINT_BYTES));
    world
}

/// The sizes of batches in an internal log.
#[derive(Debug, Default)]
struct Sizes {
    /// The chunks that the last checkpoint lists.
    runs: usize,
    checkpoints: usize,
    /// All other batches, without those that wait for merge.
    rest: usize,
    waiting: usize,
    /// The offset of combine's last batch that has many rows.
    last_batch: Option<i64>,
}

fn sizes(log: &MemoryLog) -> Sizes {
    let shared: Arc<dyn JobLog> = Arc::new(log.clone());
    let chain = runtime().block_on(scan(&shared)).unwrap().chain.unwrap();
    let (meta, parts) = (&chain.latest().meta, log.parts().unwrap());
    let head = |offset| read_head(&parts.head(offset).unwrap()).unwrap();
    let chunks = meta.runs.iter().flatten().flat_map(RunPlace::offsets);
    let mut sizes = Sizes {
        runs: chunks.map(|offset| head(offset).0.size_in_bytes()).sum(),
        ..Sizes::default()
    };
    let mut offset = log.start_offset();
    while offset < log.stable_offset() {
        let (header, kind) = head(offset);
        match kind {
            Head::Partials if offset >= meta.state_offset => {
                sizes.waiting += header.size_in_bytes()
            }
            Head::Other => sizes.checkpoints += header.size_in_bytes(),
            _ => sizes.rest += header.size_in_bytes(),
        }
        if kind == Head::Partials && header.size_in_bytes() > 5_000 {
            sizes.last_batch = Some(offset);
        }
        offset = header.next_offset();
    }
    sizes
}

/// Runs the broker until it has appended so many batches, or has nothing left to do.
fn kill_after(world: &mut World, appends: u64) {
    let cluster = Arc::clone(&world.cluster);
    let crash = &cluster.crash;
    crash.arm(appends as i64);
    world.live(|_, _, _| async {
        drop(timeout(Duration::from_secs(1), crash.reached.notified()).await);
    });
    cluster.crash(|| world.random.below(9) as usize);
}

#[test]
fn the_log_stays_within_its_bound_although_no_task_lives_through_a_compaction_of_all_runs() {
    const KEYS: u64 = 3_000;
    for seed in seeds_with_quick(1) {
        let _seed = Seed(seed);
        let (topic, query) = [("firsts", FIRSTS), ("totals", TOTALS)][seed as usize % 2];
        let mut world = world_of(seed, topic, query);
        let cluster = Arc::clone(&world.cluster);
        world.live(|_, _, _| trickle(&cluster, 0, 0..KEYS));
        cluster.crash(|| 0);
        let (log, mut runs_max) = (cluster.partition(&internal_topic(topic), 0), 0);
        let (mut last_batch, mut has_read) = (sizes(&log).last_batch, true);
        for life in 0..120 {
            // A backlog would become one batch, which no task here lives long enough to flush.
            if has_read {
                let keys = Vec::from_iter((0..100).map(|_| world.random.below(KEYS)));
                send(&cluster, 0, 100, keys);
            }
            // All runs have some forty chunks.
            let appends = 1 + world.random.below([35, 20][seed as usize / 2 % 2]);
            kill_after(&mut world, appends);
            let now = sizes(&log);
            runs_max = runs_max.max(now.runs);
            has_read = std::mem::replace(&mut last_batch, now.last_batch) != now.last_batch;
            println!("life {life}: {now:?}");
            // Several tasks in a row may be killed between their first flush and its checkpoint.
            let constant = 2 * CONSTANT_BYTES;
            // Unlike real ones, these checkpoints are not small beside a step of cleaning.
            assert!(
                now.rest <= 4 * runs_max + constant
                    && now.rest + now.checkpoints <= 5 * runs_max + constant,
                "life {life}: {now:?}, {runs_max}"
            );
        }
        let sent = cluster.partition("events", 0).high_watermark();
        assert!(sent > KEYS as i64 + 3_000, "the job has stood still");
        finish(&world, &[topic]);
        let end = sizes(&log);
        let bytes_max = 3 * end.runs + CONSTANT_BYTES;
        assert!(end.rest + end.checkpoints <= bytes_max, "{end:?}");
    }
}

#[test]
fn an_idle_job_cleans_the_log_that_it_finds_and_then_appends_nothing() {
    let world = world_of(1, "firsts", FIRSTS);
    let cluster = &world.cluster;
    world.live(|statuses, _, _| async move {
        trickle(cluster, 0, 0..1_000).await;
        wait_until_read(cluster, &statuses, &["firsts"]).await;
    });
    cluster.crash(|| 0);
    let log = &cluster.partition(&internal_topic("firsts"), 0);
    let orphan = RunChunk {
        run: RunId(7),
        number: 0,
        is_last: false,
        bytes: vec![0; CHECKPOINT_BYTES].into(),
    };
    let orphan = run_chunk_batch(&orphan, 0).unwrap();
    (0..200).for_each(|_| log.append_committed(orphan.clone()));
    world.live(|_, _, _| async move {
        sleep(Duration::from_secs(2)).await;
        assert!(log_bytes(log) < 500_000, "{}", log_bytes(log));
        sleep(Duration::from_secs(120)).await;
        let end = log.high_watermark();
        sleep(Duration::from_secs(120)).await;
        assert_eq!(log.high_watermark(), end);
    });
    cluster.crash(|| 0);
    send(cluster, 0, 100, 900..1_100);
    finish(&world, &["firsts"]);
}

#[test]
fn a_large_state_uses_a_gap_in_its_stream_to_leave_nothing_to_replay() {
    let mut world = world_of(1, "firsts", FIRSTS);
    world.policy.applied_bytes = 50_000;
    let cluster = &world.cluster;
    world.live(|_, _, _| async move {
        trickle(cluster, 0, 0..3_000).await;
        sleep(Duration::from_secs(1)).await;
        // Less than half of what makes a checkpoint due in a steady stream.
        trickle(cluster, 0, 3_000..3_100).await;
        sleep(Duration::from_millis(500)).await;
    });
    cluster.crash(|| 0);
    let found = sizes(&cluster.partition(&internal_topic("firsts"), 0));
    assert!(found.waiting < 1_000, "{found:?}");
}

#[test]
fn a_job_at_the_limit_on_disk_neither_reads_on_nor_fills_its_log_through_restarts() {
    const LIMIT_BYTES: usize = 600_000;
    let mut world = world_of(1, "firsts", FIRSTS);
    let cluster = Arc::clone(&world.cluster);
    cluster.set_disk(LIMIT_BYTES, usize::MAX);
    let shared = &cluster;
    world.live(|statuses, _, _| async move {
        trickle(shared, 0, 0..8_000).await;
        wait_for_reason(&statuses, AGGREGATION_DISK_BYTES_MAX).await;
    });
    cluster.crash(|| 0);
    let log = cluster.partition(&internal_topic("firsts"), 0);
    for _ in 0..30 {
        // Combine may always be 64 batches ahead.
        let bytes = log_bytes(&log);
        assert!(bytes < LIMIT_BYTES + 64 * 6_500, "{bytes}");
        let appends = 1 + world.random.below(20);
        kill_after(&mut world, appends);
    }
    cluster.set_disk(usize::MAX, usize::MAX);
    finish(&world, &["firsts"]);
}

#[test]
fn the_log_of_a_paused_job_counts_for_the_limit_on_disk() {
    let world = world_of(1, "firsts", FIRSTS);
    let cluster = &world.cluster;
    let few = format!("topic: few\nfrom: {{ topic: events }}\nwhere: v < 500\n{TOTALS}\n");
    cluster.create("few", 1, Some(&few));
    world.live(|statuses, _, _| async move {
        trickle(cluster, 0, 0..2_000).await;
        wait_until_read(cluster, &statuses, &["firsts", "few"]).await;
        cluster.set_paused("few", true);
        let is_paused = || job(&statuses, "few").state == JobState::Paused;
        wait_until(is_paused, &statuses).await;
        sleep(Duration::from_secs(120)).await;
        let paused = log_bytes(&cluster.partition(&internal_topic("few"), 0));
        let own = 4 * job(&statuses, "firsts").merges[&0].disk_bytes();
        cluster.set_disk(own + paused / 2, usize::MAX);
        send(cluster, 0, 100, 2_000..2_010);
        wait_for_reason(&statuses, "also paused ones").await;
        cluster.delete("few");
        wait_until_read(cluster, &statuses, &["firsts"]).await;
    });
    check(cluster);
}
