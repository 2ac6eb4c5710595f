//! Tests that limits change when a job works, and never make it lose or repeat an output.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use serde_json::{Value, json};
use streamgauge_protocol::batch::{BatchBuilder, BatchRecords};

use super::times::World;
use super::{BASE_MS, internal_topic, wait_until};
use crate::partitions::log::JobLog;
use crate::status::JobState;
use crate::test_util::memory::MemoryCluster;

fn world(declaration: &str) -> World {
    let world = World::with_lead();
    world.cluster.create("in", 1, None);
    world
        .cluster
        .create("out", 1, Some(&format!("topic: out\n{declaration}")));
    world
}

fn send(cluster: &MemoryCluster, time_ms: i64, values: impl IntoIterator<Item = Value>) {
    let mut batch = BatchBuilder::new();
    for value in values {
        batch.push(
            BASE_MS + time_ms,
            None,
            Some(value.to_string().as_bytes()),
            &[],
        );
    }
    cluster
        .partition("in", 0)
        .append_committed(batch.build().unwrap());
}

/// The column `n` of each record of a topic.
fn numbers(cluster: &MemoryCluster, topic: &str) -> Vec<Value> {
    let records = cluster.partition(topic, 0).records().into_iter();
    let values = records.map(|record| serde_json::from_slice::<Value>(&record.value.unwrap()));
    values.map(|value| value.unwrap()["n"].clone()).collect()
}

async fn settle() {
    tokio::time::sleep(Duration::from_secs(3)).await;
}

#[test]
fn a_batch_that_is_interrupted_at_the_limit_goes_on_when_that_is_raised() {
    let declaration = "from: { topic: in, as: a }\ntime: { idle_timeout: 1h }\njoin:\n\
        - { topic: in, as: b, on: a.k = b.k, within: 1s }\n\
        - { topic: in, as: c, on: a.k = c.other, within: 1s, type: left }\n\
        window: { tumbling: 1s }\naggregate: { n: count(b.s) }\n";
    for is_declared in [false, true] {
        let limits = if is_declared {
            "limits: { state_per_partition: 1MB }"
        } else {
            ""
        };
        let mut world = world(&format!("{declaration}{limits}"));
        world
            .cluster
            .set_state_bytes_max(if is_declared { usize::MAX } else { 1_000_000 });
        // Otherwise the broker's limit moves the state to disk.
        world.cluster.hide_parts(!is_declared);
        send(
            &world.cluster,
            0,
            vec![json!({ "k": 1, "s": "x".repeat(1_000) }); 100],
        );
        send(&world.cluster, 10_000, [json!({ "k": 2 })]);
        for is_last_life in [false, true] {
            world.live(|cluster, statuses| async move {
                let job = || statuses.job("out").unwrap_or_default();
                let is_full = || {
                    job()
                        .reason
                        .is_some_and(|it| it.starts_with("limit reached"))
                };
                wait_until(is_full, &statuses).await;
                settle().await;
                assert!(is_full() && job().merges[&0].state_bytes < 6_000_000);
                if is_last_life {
                    cluster.set_state_bytes_max(usize::MAX);
                    cluster.alter("out", format!("topic: out\n{declaration}"));
                    wait_until(|| !numbers(&cluster, "out").is_empty(), &statuses).await;
                    assert_eq!((job().state, job().restarts), (JobState::Running, 0));
                }
            });
        }
        assert_eq!(numbers(&world.cluster, "out"), [10_000]);
    }
}

#[test]
fn a_replay_rejects_the_same_results_after_the_size_limit_has_changed() {
    let mut world = world(
        "from: { topic: in }\ntime: { idle_timeout: 1h }\ngroup_by: [n]\nwindow: { tumbling: 1s }\n\
         aggregate: { s: max(s) }\ndead_letter: { topic: dead }",
    );
    world.policy.applied_bytes = usize::MAX;
    world.policy.interval_ms = 3_600_000;
    for (round, bytes_max) in [(0, 1_000), (1, 10_000), (2, 1_000)] {
        world.cluster.set_result_bytes_max(bytes_max);
        let large = json!({ "n": 2 * round, "s": "x".repeat(2_000) });
        send(
            &world.cluster,
            round * 10_000,
            [large, json!({ "n": 2 * round + 1 })],
        );
        send(&world.cluster, round * 10_000 + 5_000, [json!({ "n": -1 })]);
        world.live(|_, _| settle());
    }
    assert_eq!(numbers(&world.cluster, "out"), [1, -1, 2, 3, -1, 5]);
    assert_eq!(numbers(&world.cluster, "dead"), [0, 4]);
}

#[test]
fn a_job_that_emits_more_often_than_each_second_sends_batches_of_one_mebibyte() {
    let [often, usual] = ["999ms", "1s"].map(|interval| {
        let mut world = world(&format!(
            "from: {{ topic: in }}\ngroup_by: [n]\naggregate: {{ s: max(s) }}\n\
             having: n = 299\nemit: {{ every: {interval} }}"
        ));
        world.policy.applied_bytes = usize::MAX;
        world.policy.interval_ms = 3_600_000;
        let rows = (0..300).map(|n| json!({ "n": n, "s": "x".repeat(10_000) }));
        send(&world.cluster, 0, rows);
        world.live(|cluster, statuses| async move {
            wait_until(|| !numbers(&cluster, "out").is_empty(), &statuses).await;
        });
        let log = world.cluster.partition(&internal_topic("out"), 0);
        let chunk = log.read(0, usize::MAX).now_or_never().unwrap().unwrap();
        let sizes = chunk.slices.iter().map(|batch| {
            let records = BatchRecords::open(batch, usize::MAX).unwrap();
            let values = records.iter().filter_map(|it| it.unwrap().value);
            values.map(<[u8]>::len).sum::<usize>()
        });
        sizes.max().unwrap()
    });
    assert!((400_000..(1 << 20) + 20_000).contains(&often), "{often}");
    assert!(usual > 3 << 19, "{usual}");
}

/// Runs a job until it waits for the broker's memory, and then without a budget. Returns the size
/// of its state while it waited.
fn state_bytes_at_budget(world: &mut World, budget_bytes: usize) -> usize {
    let waited_at = Arc::new(AtomicUsize::new(0));
    let state_bytes = Arc::clone(&waited_at);
    world.cluster.set_memory_bytes_max(budget_bytes);
    world.live(|cluster, statuses| async move {
        let job = || statuses.job("out").unwrap_or_default();
        let has_results = || !numbers(&cluster, "out").is_empty();
        let waits = || {
            job()
                .reason
                .is_some_and(|it| it.contains("memory.max.bytes"))
        };
        wait_until(|| waits() || has_results(), &statuses).await;
        settle().await;
        assert!(waits() && !has_results(), "{:?}", job());
        state_bytes.store(job().merges[&0].state_bytes, Ordering::SeqCst);
        cluster.set_memory_bytes_max(usize::MAX);
        wait_until(has_results, &statuses).await;
        settle().await;
    });
    waited_at.load(Ordering::SeqCst)
}

#[test]
fn a_window_that_is_about_to_close_does_not_lift_the_memory_budget() {
    let mut world = world(
        "from: { topic: in }\ntime: { idle_timeout: 1h }\ngroup_by: [s]\nwindow: { tumbling: 1m }\n\
         aggregate: { n: count(*) }",
    );
    for at in 0..80 {
        let text = format!("{at}{}", "x".repeat(500_000));
        send(&world.cluster, at, [json!({ "s": text })]);
    }
    send(&world.cluster, 120_000, [json!({})]);
    let state_bytes = state_bytes_at_budget(&mut world, 8 << 20);
    assert!(state_bytes < 16 << 20, "{state_bytes}");
    assert_eq!(numbers(&world.cluster, "out"), [1; 80]);
}

#[test]
fn the_budget_leaves_room_for_the_checkpoint_of_a_large_group() {
    let mut world = world(
        "from: { topic: in }\ntime: { idle_timeout: 1h }\nwindow: { tumbling: 1m }\n\
         aggregate: { n: count(distinct s) }",
    );
    for at in 0..80 {
        let text = format!("{at}{}", "x".repeat(500_000));
        send(&world.cluster, at, [json!({ "s": text })]);
    }
    send(&world.cluster, 120_000, [json!({})]);
    let state_bytes = state_bytes_at_budget(&mut world, 48 << 20);
    assert!(state_bytes < 34 << 20, "{state_bytes}");
    assert_eq!(numbers(&world.cluster, "out"), [80]);
}

#[test]
fn jobs_that_wait_for_memory_do_not_grow_when_they_are_restored() {
    const BUDGET_BYTES: usize = 32 << 20;
    let job = "from: { topic: in }\ntime: { idle_timeout: 1h }\ngroup_by: [s]\n\
               window: { tumbling: 1m }\naggregate: { n: count(*) }";
    let mut world = world(job);
    let names = ["out", "second", "third"];
    for name in &names[1..] {
        let declaration = format!("topic: {name}\n{job}");
        world.cluster.create(name, 1, Some(&declaration));
    }
    world.cluster.set_memory_bytes_max(BUDGET_BYTES);
    for at in 0..80 {
        let text = format!("{at}{}", "x".repeat(500_000));
        send(&world.cluster, at, [json!({ "s": text })]);
    }
    for _ in 0..3 {
        world.live(|_, statuses| async move {
            let jobs = || names.map(|name| statuses.job(name).unwrap_or_default());
            let all_wait = || jobs().iter().all(|job| job.state == JobState::Waiting);
            wait_until(all_wait, &statuses).await;
            settle().await;
            let bytes = jobs().map(|job| job.merges[&0].state_bytes);
            assert!(
                bytes.iter().sum::<usize>() < BUDGET_BYTES * 3 / 2,
                "{bytes:?}"
            );
        });
    }
}

#[test]
fn the_status_shows_a_window_as_reported_only_after_its_last_result() {
    const GROUPS: u64 = 20_000;
    let mut world = world(
        "from: { topic: in }\ntime: { idle_timeout: 1h }\ngroup_by: [k]\nwindow: { tumbling: 1s }\n\
         aggregate: { n: count(*) }",
    );
    send(&world.cluster, 0, (0..GROUPS).map(|k| json!({ "k": k })));
    send(&world.cluster, 5_000, [json!({ "k": 0 })]);
    world.live(|_, statuses| async move {
        for turn in 0.. {
            let mut merges = statuses.job("out").unwrap_or_default().merges.into_values();
            if let Some(merge) = merges.find(|it| it.watermark_ms.max(it.reported_to_ms) > BASE_MS)
            {
                return assert_eq!(merge.results, GROUPS);
            }
            // The merge task yields between portions. Only a sleep moves the test's clock.
            match turn % 1_000 {
                0 => tokio::time::sleep(Duration::from_millis(1)).await,
                _ => tokio::task::yield_now().await,
            }
        }
    });
}

#[test]
fn a_table_that_reaches_a_limit_in_its_backlog_has_written_its_rows() {
    for limit in ["groups_per_partition: 50", "state_per_partition: 5KB"] {
        let mut world = world(&format!(
            "from: {{ topic: in }}\ngroup_by: [k]\naggregate: {{ n: count(*) }}\n\
             limits: {{ {limit} }}"
        ));
        for batch in 0..30 {
            let values = (0..500).map(|at| json!({ "k": batch * 10 + at % 10 }));
            send(&world.cluster, 0, values);
        }
        world.cluster.partition("in", 0).slow_down();
        world.live(|cluster, statuses| async move {
            let job = || statuses.job("out").unwrap_or_default();
            wait_until(|| job().state == JobState::Waiting, &statuses).await;
            settle().await;
            assert!(job().reason.unwrap().starts_with("limit reached"));
            assert_eq!(numbers(&cluster, "out").len(), job().merges[&0].groups);
        });
    }
}

/// Jobs whose state expires after ten seconds. Each writes a record for every new `id`.
const EXPIRING: [&str; 5] = [
    "group_by: [id]\naggregate: { n: count(*) }\nforget_after: 10s",
    "distinct: { by: [id], within: 10s }\nselect: [id, v]",
    "select: [id, v]\ntop: { n: 1, by: v, per: [id] }\nforget_after: 10s",
    "join: [{ topic: in, as: b, on: a.id = b.id, within: unbounded }]\nselect: [a.id]\n\
     forget_after: 10s",
    "sql: SELECT id, COUNT(*) OVER (PARTITION BY id ORDER BY _timestamp) AS n FROM `in`\n\
     forget_after: 10s",
];

fn send_ids(cluster: &MemoryCluster, time_ms: i64, ids: std::ops::Range<i64>) {
    send(cluster, time_ms, ids.map(|id| json!({ "id": id, "v": id })));
}

/// The number of ids that have had a result.
fn ids_written(cluster: &MemoryCluster) -> usize {
    let records = cluster.partition("out", 0).records().into_iter();
    let values = records.filter_map(|it| serde_json::from_slice::<Value>(&it.value?).ok());
    std::collections::BTreeSet::from_iter(values.map(|it| it["id"].as_i64())).len()
}

#[test]
fn a_job_recovers_from_a_burst_once_its_keys_have_expired() {
    for (query, limit) in EXPIRING.iter().flat_map(|it| (0..5).map(move |n| (it, n))) {
        let from = match query.starts_with("sql") {
            true => "",
            false => "from: { topic: in, as: a }\n",
        };
        let limits = match limit {
            0 => "limits: { groups_per_partition: 100 }",
            1 => "limits: { state_per_partition: 20KB }",
            _ => "",
        };
        let mut world = world(&format!("{from}{query}\n{limits}"));
        match limit {
            2 => world.cluster.set_state_bytes_max(20_000),
            3 => world.cluster.set_memory_bytes_max(20_000),
            4 => {
                world.cluster.limit_caches(Some(0));
                world.cluster.set_disk(10_000, usize::MAX);
            }
            _ => {}
        }
        world.live(|cluster, _| async move {
            for batch in 0..4 {
                send_ids(&cluster, batch, batch * 400..(batch + 1) * 400);
                settle().await;
            }
        });
        world.live(|cluster, statuses| async move {
            let job = || statuses.job("out").unwrap_or_default();
            settle().await;
            // The broker's limits move state to disk instead.
            let waits = job().state == JobState::Waiting && ids_written(&cluster) < 1_600;
            assert!(waits || limit >= 2, "{query}: {:?}", job());
            // One record follows, and then the stream is quiet.
            send_ids(&cluster, 20_000, 1_600..1_601);
            wait_until(|| ids_written(&cluster) >= 1_600, &statuses).await;
            settle().await;
            assert_eq!(job().state, JobState::Running, "{query}");
            assert!(job().merges[&0].groups <= 2, "{query}: {:?}", job());
        });
    }
}

#[test]
fn a_job_whose_usual_keys_exceed_its_limit_waits_until_they_are_fewer() {
    for query in &EXPIRING[..2] {
        let limits = "limits: { groups_per_partition: 50 }";
        let mut world = world(&format!("from: {{ topic: in }}\n{query}\n{limits}"));
        world.live(|cluster, statuses| async move {
            let job = || statuses.job("out").unwrap_or_default();
            for second in 0..40 {
                send_ids(&cluster, second * 1_000, second * 20..(second + 1) * 20);
                settle().await;
            }
            assert_eq!(job().state, JobState::Waiting, "{query}");
            assert_eq!(job().merges[&0].groups, 60, "{query}");
            // Many rows of few keys are no obstacle.
            for second in 40..55 {
                let rows = (0..200).map(|v| json!({ "id": v % 5, "v": second * 200 + v }));
                send(&cluster, second * 1_000, rows);
                settle().await;
            }
            assert_eq!(job().state, JobState::Running, "{query}");
            assert_eq!(ids_written(&cluster), 800, "{query}");
        });
    }
}

#[test]
fn backpressure_does_not_keep_the_watermark_from_a_job_that_waits_for_it() {
    let limits = "limits: { groups_per_partition: 10 }";
    let query = EXPIRING[1].replace("10s", "10m");
    let mut world = world(&format!("from: {{ topic: in }}\n{query}\n{limits}"));
    world.live(|cluster, statuses| async move {
        send_ids(&cluster, 0, 0..20);
        // Each flush takes two internal offsets.
        for time_ms in 1..5_000 {
            tokio::time::sleep(Duration::from_millis(60)).await;
            send_ids(&cluster, time_ms, 20..21);
        }
        let lag = statuses.job("out").unwrap().merges[&0].lag;
        assert!(lag > 9_000, "{lag}");
        send_ids(&cluster, 1_200_000, 21..22);
        wait_until(|| ids_written(&cluster) == 22, &statuses).await;
    });
}

#[test]
fn the_clock_ends_a_burst_on_a_quiet_stream_if_it_is_the_time_of_the_job() {
    let (query, limits) = (EXPIRING[0], "limits: { groups_per_partition: 100 }");
    let job = format!("from: {{ topic: in }}\ntime: processing\n{query}\n{limits}");
    world(&job).live(|cluster, statuses| async move {
        for batch in 0..3 {
            send_ids(&cluster, 0, batch * 400..(batch + 1) * 400);
            settle().await;
        }
        assert_eq!(statuses.job("out").unwrap().state, JobState::Waiting);
        tokio::time::sleep(Duration::from_secs(15)).await;
        assert_eq!(ids_written(&cluster), 1_200);
    });
}
