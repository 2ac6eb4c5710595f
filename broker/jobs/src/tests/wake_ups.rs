//! Tests that jobs which sleep between the ends of their windows miss no wake-up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use streamgauge_protocol::batch::BatchBuilder;
use tokio::time::{Instant, sleep};

use super::brokers::seeds_with_quick;
use super::convergence::{current, send};
use super::runs::Seed;
use super::{BASE_MS, MemoryCluster, Random, World};
use crate::partitions::log::JobLog;

const WINDOWS: [&str; 3] = ["tumbling: 5s", "tumbling: 2s", "hopping: 6s, every: 3s"];
const STEP: Duration = Duration::from_millis(10);
/// Two steps of a grace period.
const RESOLUTION: Duration = Duration::from_millis(100);
/// A job that waits for an idle timeout looks at the clock this often.
const TICK: Duration = Duration::from_millis(250);

/// Each job has a twin with a duration of lateness, which reads every record at once.
#[test]
fn a_sleeping_job_has_each_result_as_early_as_one_that_reads_at_once() {
    for seed in seeds_with_quick(4) {
        let _seed = Seed(seed);
        let (mut world, mut random) = (World::new(seed, 1, 1), Random(seed));
        (world.cluster, world.flush_interval_ms) = (MemoryCluster::new(), 1_000);
        let (cluster, has_pauses) = (&world.cluster, seed % 2 == 1);
        cluster.create("events", 1 + random.below(3) as usize, None);
        let (mut topics, bound_ms) = (Vec::new(), 300 * random.below(2));
        for (at, window) in WINDOWS.iter().enumerate() {
            for lateness in ["0s", "1ms"] {
                let topic = format!("sums-{at}-{lateness}");
                let text = format!(
                    "topic: {topic}\nfrom: {{ topic: events }}\nwindow: {{ {window} }}\n\
                     time: {{ field: t, unit: ms, max_out_of_orderness: {bound_ms}ms, \
                     idle_timeout: 3s }}\nallowed_lateness: {lateness}\naggregate: {{ n: count(*) }}"
                );
                cluster.create(&topic, 1, Some(&text));
                topics.push(topic);
            }
        }
        let mut first_at = vec![BTreeMap::new(); topics.len()];
        world.live(|_, _, _| async {
            let (began, mut behind_ms, mut next_step, mut sent) = (Instant::now(), 4_000, 100, 0);
            for step in 0..4_000 {
                if step == next_step && step < 3_000 {
                    // The sender's clock catches up in leaps.
                    behind_ms -= behind_ms.min(2_000) * i64::from(random.below(30) == 0);
                    let time_ms = BASE_MS + began.elapsed().as_millis() as i64 - behind_ms;
                    send(cluster, sent, &[json!({ "t": time_ms })]);
                    let pauses = has_pauses && random.below(25) == 0;
                    next_step += 1 + random.below(if pauses { 800 } else { 30 });
                    sent += 1;
                }
                sleep(STEP).await;
                for (topic, first_at) in topics.iter().zip(&mut first_at).filter(|_| step % 2 == 0)
                {
                    let results = cluster.partition(topic, 0).high_watermark();
                    first_at.entry(results).or_insert(began.elapsed());
                }
            }
        });
        let delays = |at: usize| {
            let results = cluster
                .partition(&topics[at], 0)
                .records()
                .into_iter()
                .zip(1..);
            let seen_at = |count: i64| *first_at[at].range(count..).next().unwrap().1;
            let mut by_window = BTreeMap::new();
            for (result, count) in results {
                by_window.entry(result.timestamp).or_insert(seen_at(count));
            }
            by_window
        };
        for at in (0..topics.len()).step_by(2) {
            assert_eq!(
                current(cluster, &topics[at]),
                current(cluster, &topics[at + 1])
            );
            let (own, twin) = (delays(at), delays(at + 1));
            assert!(!twin.is_empty());
            for (window, of_twin) in twin {
                let is_by_records = !has_pauses && of_twin < 3_000 * STEP;
                let slack = if is_by_records {
                    RESOLUTION
                } else {
                    RESOLUTION + TICK
                };
                assert!(
                    own[&window] <= of_twin + slack,
                    "{}: {:?} after {of_twin:?}",
                    topics[at],
                    own[&window]
                );
            }
        }
    }
}

#[test]
fn by_append_times_the_clock_ends_a_window_whose_only_record_came_during_sleep() {
    let mut world = World::new(0, 1, 1);
    world.lead_ms = 0;
    (world.cluster, world.flush_interval_ms) = (MemoryCluster::new(), 1_000);
    let cluster = &world.cluster;
    cluster.create("events", 1, None);
    for topic in ["a", "b"] {
        let text = format!(
            "topic: {topic}\nfrom: {{ topic: events }}\ntime: append\n\
             window: {{ tumbling: 2500ms }}\naggregate: {{ n: count(*) }}"
        );
        cluster.create(topic, 1, Some(&text));
    }
    world.live(|_, _, _| async {
        let began = Instant::now();
        let now_ms = move || BASE_MS + began.elapsed().as_millis() as i64;
        cluster.set_append_clock("events", Some(Arc::new(now_ms)));
        let until = |time_ms: i64| sleep(Duration::from_millis((time_ms - now_ms()) as u64));
        for count in 1..6 {
            let end_ms = (BASE_MS / 2_500 + 1 + count) * 2_500;
            until(end_ms - 200).await;
            let batch = BatchBuilder::new().record(now_ms(), None, Some(b"{}"));
            cluster
                .partition("events", 0)
                .append_committed(batch.build().unwrap());
            until(end_ms + 20).await;
            assert_eq!(
                ["a", "b"].map(|it| cluster.partition(it, 0).high_watermark()),
                [count; 2]
            );
        }
    });
}
