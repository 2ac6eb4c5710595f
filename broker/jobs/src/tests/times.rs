//! Tests jobs whose windows end without further records: by append times, by the job's clock, and
//! by the watermark of the job that makes their source topic.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use serde_json::Value;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_stream::merge::MergerConfig;
use tokio::sync::watch;

use super::{BASE_MS, wait_until};
use crate::config::{Clock, JobsConfig};
use crate::lifecycle::supervisor::supervise;
use crate::state::checkpoint::CheckpointPolicy;
use crate::status::{JobState, StatusRegistry};
use crate::test_util::Random;
use crate::test_util::memory::MemoryCluster;

fn declaration(topic: &str, source: &str, time: &str, window: &str, aggregate: &str) -> String {
    format!(
        "topic: {topic}\nfrom: {{ topic: {source} }}\ntime: {time}\nwindow: {{ tumbling: {window} }}\n\
         aggregate: {{ n: {aggregate} }}\nlate: {{ topic: {topic}-late }}\n"
    )
}

/// A cluster whose clock can be set.
pub(super) struct World {
    pub(super) cluster: Arc<MemoryCluster>,
    /// How far the clock is from the runtime's, which goes on from [`BASE_MS`].
    ahead_ms: Arc<AtomicI64>,
    /// The time at which the runtime starts.
    pub(super) began_ms: i64,
    pub(super) policy: CheckpointPolicy,
}

impl World {
    pub(super) fn new() -> World {
        World {
            cluster: MemoryCluster::new(),
            ahead_ms: Arc::default(),
            began_ms: BASE_MS,
            policy: CheckpointPolicy {
                applied_bytes: 600,
                state_bytes_max: 0,
                interval_ms: 5_000,
            },
        }
    }

    /// For tests whose event times do not follow the clock.
    pub(super) fn with_lead() -> World {
        World {
            began_ms: BASE_MS + super::LEAD_MS,
            ..World::new()
        }
    }

    /// Runs a broker beside `scenario`, then kills it.
    pub(super) fn live<F: Future<Output = ()>>(
        &mut self,
        scenario: impl FnOnce(Arc<MemoryCluster>, Arc<StatusRegistry>) -> F,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        let elapsed = runtime.block_on(async {
            let began = tokio::time::Instant::now();
            let (began_ms, ahead_ms) = (self.began_ms, Arc::clone(&self.ahead_ms));
            let clock: Clock = Arc::new(move || {
                began_ms + ahead_ms.load(Ordering::SeqCst) + began.elapsed().as_millis() as i64
            });
            self.cluster
                .set_append_clock("events", Some(Arc::clone(&clock)));
            let config = JobsConfig {
                reads: crate::SharedReads::in_small_chunks(),
                uptime: Default::default(),
                broker_id: 1,
                flush_interval_ms: 1_000,
                delegated_records_min: 3,
                checkpoints: self.policy,
                merger: MergerConfig::default(),
                registry: Arc::new(super::schemas::MemoryRegistry::default()),
                clock,
            };
            let statuses = Arc::new(StatusRegistry::default());
            let (stop, stopped) = watch::channel(false);
            let cluster = Arc::clone(&self.cluster);
            let supervisor = supervise(cluster, config, Arc::clone(&statuses), stopped);
            let supervisor = tokio::spawn(supervisor);
            scenario(Arc::clone(&self.cluster), statuses).await;
            supervisor.abort();
            drop(stop);
            began.elapsed()
        });
        self.began_ms += elapsed.as_millis() as i64;
        self.cluster.crash(|| 0);
    }
}

fn produce(cluster: &MemoryCluster, partition: usize) {
    // The record's own time means nothing to these jobs.
    let record = BatchBuilder::new().record(1, None, Some(b"{}"));
    let log = cluster.partition("events", partition);
    log.append_committed(record.build().unwrap());
}

/// The results in a topic: the end of the window and the count.
fn results(cluster: &MemoryCluster, topic: &str) -> Vec<(i64, i64)> {
    let logs = cluster.partitions(topic);
    let records = logs.iter().flat_map(|log| log.records());
    let mut results: Vec<_> = records
        .map(|record| {
            let value: Value = serde_json::from_slice(&record.value.unwrap()).unwrap();
            assert_eq!(value["revision"], Value::Null, "{value}");
            (record.timestamp + 1, value["n"].as_i64().unwrap())
        })
        .collect();
    results.sort_unstable();
    results
}

fn has_late(cluster: &MemoryCluster, topic: &str) -> bool {
    let logs = cluster.partitions(&format!("{topic}-late"));
    logs.iter().any(|log| !log.records().is_empty())
}

pub(super) async fn wait_until_running(statuses: &StatusRegistry, topics: &[&str]) {
    let runs = |topic: &&str| {
        let job = statuses.job(topic);
        job.is_some_and(|job| job.state == JobState::Running && !job.sources.is_empty())
    };
    wait_until(|| topics.iter().all(runs), statuses).await;
}

#[test]
fn a_window_of_the_clock_is_reported_when_it_ends_without_a_next_record() {
    for time in ["append", "processing"] {
        let mut world = World::new();
        // So only combine writes to the internal topic.
        world.policy.applied_bytes = usize::MAX;
        world.policy.interval_ms = 3_600_000;
        world.cluster.create("events", 3, None);
        let text = declaration("counts", "events", time, "1m", "count(*)");
        world.cluster.create("counts", 1, Some(&text));
        world.live(|cluster, statuses| async move {
            wait_until_running(&statuses, &["counts"]).await;
            produce(&cluster, 1);
            let has_result = || !results(&cluster, "counts").is_empty();
            let began = tokio::time::Instant::now();
            wait_until(has_result, &statuses).await;
            let end_ms = (BASE_MS / 60_000 + 1) * 60_000;
            assert_eq!(results(&cluster, "counts"), [(end_ms, 1)], "{time}");
            let waited = began.elapsed();
            let left = Duration::from_millis((end_ms - BASE_MS) as u64);
            assert!(
                waited < left + Duration::from_millis(50),
                "{time}: {waited:?}"
            );
            // Nothing more happens: no traffic without records.
            let internal = cluster.partition("__aggregation-counts", 0);
            tokio::time::sleep(Duration::from_secs(2)).await;
            let end = internal.records().len();
            tokio::time::sleep(Duration::from_secs(50)).await;
            assert_eq!(internal.records().len(), end, "{time}");
        });
    }
}

#[test]
fn no_record_is_late_through_crashes_and_clocks_that_are_set_back() {
    for (seed, time) in super::brokers::seeds_with_quick(2)
        .flat_map(|seed| [(seed, "append"), (seed, "processing")])
    {
        let mut random = Random(seed);
        let mut world = World::new();
        let partitions = 1 + random.below(3) as usize;
        world.cluster.create("events", partitions, None);
        let text = declaration("counts", "events", time, "1s", "count(*)");
        world.cluster.create("counts", 2, Some(&text));
        let mut produced = 0;
        for _ in 0..6 {
            let mut steps = Vec::new();
            for _ in 0..random.below(30) {
                steps.push((random.below(partitions as u64) as usize, random.below(400)));
            }
            produced += steps.len() as i64;
            world.live(|cluster, _| async move {
                for (partition, wait_ms) in steps {
                    produce(&cluster, partition);
                    tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                }
            });
            let step_ms = random.below(6_000) as i64 - 3_000;
            world.ahead_ms.fetch_add(step_ms, Ordering::SeqCst);
        }
        world.live(|cluster, statuses| async move {
            let count = || -> i64 {
                let results = results(&cluster, "counts");
                results.iter().map(|(_, count)| count).sum()
            };
            wait_until(|| count() == produced, &statuses).await;
            assert!(!has_late(&cluster, "counts"), "seed {seed}, {time}");
            if time == "append" {
                let mut expected = std::collections::BTreeMap::new();
                for log in cluster.partitions("events") {
                    for record in log.records() {
                        let end_ms = (record.timestamp / 1_000 + 1) * 1_000;
                        *expected.entry(end_ms).or_insert(0) += 1;
                    }
                }
                let expected: Vec<_> = expected.into_iter().collect();
                assert_eq!(results(&cluster, "counts"), expected, "seed {seed}");
            }
        });
    }
}

#[test]
fn records_count_after_a_clock_was_far_ahead() {
    for time in ["append", "processing"] {
        let mut world = World::new();
        world.cluster.create("events", 1, None);
        let text = declaration("counts", "events", time, "1s", "count(*)");
        world.cluster.create("counts", 1, Some(&text));
        let count = |cluster: &MemoryCluster| -> i64 {
            let results = results(cluster, "counts");
            results.iter().map(|(_, count)| count).sum()
        };
        let lead_ms = test_scale::count(5, 180) as i64 * 60_000;
        world.ahead_ms.store(lead_ms, Ordering::SeqCst);
        world.live(|cluster, statuses| async move {
            produce(&cluster, 0);
            wait_until(|| count(&cluster) == 1, &statuses).await;
        });
        world.ahead_ms.store(0, Ordering::SeqCst);
        world.live(|cluster, statuses| async move {
            produce(&cluster, 0);
            tokio::time::sleep(Duration::from_millis(lead_ms as u64)).await;
            wait_until(|| count(&cluster) == 2, &statuses).await;
        });
    }
}

#[test]
fn a_window_ends_soon_after_a_leaders_slow_clock_was_corrected() {
    let mut world = World::new();
    world.cluster.create("events", 1, None);
    let text = declaration("counts", "events", "append", "1h", "count(*)");
    world.cluster.create("counts", 1, Some(&text));
    world.live(|cluster, statuses| async move {
        wait_until_running(&statuses, &["counts"]).await;
        let began = tokio::time::Instant::now();
        let clock_behind = |behind_ms: i64| -> Clock {
            Arc::new(move || BASE_MS - behind_ms + began.elapsed().as_millis() as i64)
        };
        cluster.set_append_clock("events", Some(clock_behind(5 * 3_600_000)));
        produce(&cluster, 0);
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(results(&cluster, "counts"), []);
        cluster.set_append_clock("events", Some(clock_behind(0)));
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(results(&cluster, "counts").len(), 1);
    });
}

#[test]
fn a_job_over_results_reports_by_the_watermark_of_the_job_that_makes_them() {
    let mut world = World::new();
    world.cluster.create("events", 2, None);
    for (topic, source, time, window, aggregate) in [
        ("a-minutes", "seconds", "record", "1m", "sum(n)"),
        (
            "hours",
            "a-minutes",
            "{ field: window_end }",
            "1h",
            "sum(n)",
        ),
        ("seconds", "events", "append", "1s", "count(*)"),
    ] {
        let text = declaration(topic, source, time, window, aggregate);
        world.cluster.create(topic, 2, Some(&text));
    }
    world.live(|cluster, statuses| async move {
        wait_until_running(&statuses, &["seconds", "a-minutes", "hours"]).await;
        let began = tokio::time::Instant::now();
        for count in 0..30 {
            produce(&cluster, count % 2);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let minute_ms = (BASE_MS / 60_000 + 1) * 60_000;
        wait_until(|| !results(&cluster, "a-minutes").is_empty(), &statuses).await;
        let minute = Duration::from_millis((minute_ms - BASE_MS) as u64);
        let waited = began.elapsed();
        assert!(waited < minute + Duration::from_secs(2), "{waited:?}");
        let hour = Duration::from_millis((3_600_000 - BASE_MS % 3_600_000) as u64);
        tokio::time::sleep(hour.saturating_sub(began.elapsed())).await;
        assert_eq!(results(&cluster, "hours"), []);
        wait_until(|| !results(&cluster, "hours").is_empty(), &statuses).await;
        let waited = began.elapsed();
        assert!(waited < hour + Duration::from_secs(2), "{waited:?}");
        let total = |topic| -> i64 { results(&cluster, topic).iter().map(|(_, n)| n).sum() };
        for topic in ["seconds", "a-minutes", "hours"] {
            assert_eq!(total(topic), 30, "{topic}");
            assert!(!has_late(&cluster, topic), "{topic}");
        }
    });
}

/// A busy broker may let the watermark pass an idle partition, and read new results before it has
/// flushed. Merge then sees that partition as active, with its old watermark.
#[test]
fn a_rollup_reports_all_windows_whenever_its_empty_partition_stops_being_idle() {
    const HOUR_MS: i64 = 3_600_000;
    for seed in super::brokers::seeds() {
        let (mut world, mut random) = (World::new(), Random(seed));
        world.cluster.create("sales", 1, None);
        for (topic, source, window, aggregate) in [
            ("minutes", "sales", "1m", "count(*)"),
            ("hours", "minutes", "1h", "sum(n)"),
        ] {
            let text = declaration(topic, source, "{ idle_timeout: 100ms }", window, aggregate);
            world.cluster.create(topic, 2, Some(&text));
        }
        let ahead_ms = Arc::clone(&world.ahead_ms);
        world.live(|cluster, statuses| async move {
            wait_until_running(&statuses, &["minutes", "hours"]).await;
            for sent in 1..=12 {
                let time_ms = BASE_MS - (100 - 2 * sent) * HOUR_MS;
                let record = BatchBuilder::new().record(time_ms, None, Some(b"{}"));
                let log = cluster.partition("sales", 0);
                log.append_committed(record.build().unwrap());
                tokio::time::sleep(Duration::from_millis(random.below(600))).await;
                // The broker stands still for a moment.
                ahead_ms.fetch_add(random.below(200) as i64, Ordering::SeqCst);
                if sent % 3 == 0 {
                    let total = || results(&cluster, "hours").len() as i64;
                    wait_until(|| total() == sent, &statuses).await;
                }
            }
        });
    }
}

#[test]
fn a_job_waits_while_its_source_has_no_append_times_and_says_how_to_set_them() {
    let mut world = World::new();
    world.cluster.create("events", 1, None);
    let text = declaration("counts", "events", "append", "1s", "count(*)");
    world.cluster.create("counts", 1, Some(&text));
    world.live(|cluster, statuses| async move {
        wait_until_running(&statuses, &["counts"]).await;
        let clock: Clock = Arc::new(|| BASE_MS);
        cluster.set_append_clock("events", None);
        let waits = || {
            statuses
                .job("counts")
                .is_some_and(|job| job.state == JobState::Waiting)
        };
        wait_until(waits, &statuses).await;
        let reason = statuses.job("counts").unwrap().reason.unwrap();
        let command =
            "streamgauge topic alter events --config message.timestamp.type=LogAppendTime";
        assert!(reason.ends_with(command), "{reason}");
        cluster.set_append_clock("events", Some(clock));
        wait_until_running(&statuses, &["counts"]).await;
    });
}

/// A table writes the rows that changed together in the order in which their keys first came.
#[test]
fn no_row_of_a_table_is_late_for_windows_over_its_updates() {
    let mut world = World::new();
    world.cluster.create("sales", 1, None);
    let totals = "topic: totals\nfrom: { topic: sales }\ngroup_by: [k]\naggregate: { n: count(*) }";
    world.cluster.create("totals", 1, Some(totals));
    let source = "totals, changelog: append";
    let text = declaration("updates", source, "record", "1m", "count(*)");
    world.cluster.create("updates", 1, Some(&text));
    world.live(|cluster, statuses| async move {
        wait_until_running(&statuses, &["totals", "updates"]).await;
        let mut batch = BatchBuilder::new();
        for (minutes_ago, k) in [(60, 1), (50, 2), (10, 1)] {
            let value = format!(r#"{{"k":{k}}}"#);
            batch = batch.record(BASE_MS - minutes_ago * 60_000, None, Some(value.as_bytes()));
        }
        let sales = cluster.partition("sales", 0);
        sales.append_committed(batch.build().unwrap());
        let is_done = || results(&cluster, "updates").len() == 2 || has_late(&cluster, "updates");
        wait_until(is_done, &statuses).await;
        assert!(!has_late(&cluster, "updates"));
    });
}
