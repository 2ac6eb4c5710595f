//! Tests the runtime over a cluster in memory, with a clock that the tests move. Through crashes at
//! any point, every record is in one result, late once or a dead letter once.

mod accounts;
mod alerts;
mod backlogs;
mod blind_groups;
mod brokers;
mod changelogs;
mod cleaning;
mod convergence;
mod convergence_of_operators;
mod flows;
mod group_time;
mod history;
mod in_place;
mod limits;
mod lookups;
mod loss_sizes;
mod lost_batches;
mod memory_brokers;
mod runs;
mod schemas;
mod stages;
mod state;
mod status;
mod store;
mod times;
mod trees;
mod versions;
mod wake_ups;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;
use streamgauge_catalog::parallelism::layout_of;
use streamgauge_protocol::batch::{BatchBuilder, RecordView};
use streamgauge_protocol::compression::Compression;
use streamgauge_stream::merge::MergerConfig;
use tokio::sync::watch;

use super::status::{JobState, JobStatus, StatusRegistry};
use crate::config::JobsConfig;
use crate::lifecycle::supervisor::supervise;
use crate::partitions::cluster::JobCluster;
use crate::partitions::log::JobLog;
use crate::state::checkpoint::CheckpointPolicy;
use crate::test_util::Random;
use crate::test_util::memory::MemoryCluster;

pub(super) const BASE_MS: i64 = 1_760_000_000_000;
/// Most tests advance event time faster than the clock, which no watermark passes.
pub(super) const LEAD_MS: i64 = 86_400_000;
const WINDOW_MS: i64 = 1000;

pub(super) const DECLARATION: &str = "\
topic: sums
from: { topic: events }
time: { field: t, unit: ms, max_out_of_orderness: 300ms, idle_timeout: 400ms }
where: k <> 'skip'
group_by: [k]
window: { tumbling: 1s }
aggregate: { n: count(*), s: sum(v) }
late: { topic: sums-late }
dead_letter: { topic: sums-dead }
";

fn internal_topic(derived_topic: &str) -> String {
    streamgauge_replica::topics::aggregation_topic(derived_topic, 1)
}

/// A cluster with source topics and a derived topic, and the generator of its records.
pub(super) struct World {
    pub(super) cluster: Arc<MemoryCluster>,
    pub(super) random: Random,
    pub(super) time_ms: i64,
    /// How far the brokers' clock begins ahead of that time.
    pub(super) lead_ms: i64,
    pub(super) policy: CheckpointPolicy,
    flush_interval_ms: i64,
    /// True if a second broker runs the job as well.
    has_rival: bool,
    /// The statuses of the last such broker.
    rival: Mutex<Arc<StatusRegistry>>,
    registry: Arc<schemas::MemoryRegistry>,
}

impl World {
    pub(super) fn new(seed: u64, sources: usize, derived: usize) -> World {
        let cluster = MemoryCluster::new();
        cluster.create("events", sources, None);
        // In some histories, late records refine results.
        let declaration = match seed % 4 {
            3 => format!("{DECLARATION}allowed_lateness: 1s\n"),
            _ => DECLARATION.to_owned(),
        };
        cluster.create("sums", derived, Some(&declaration));
        cluster.limit_caches([0, 2_000].get(seed as usize % 5).copied());
        World {
            cluster,
            random: Random(seed),
            time_ms: BASE_MS,
            lead_ms: LEAD_MS,
            policy: CheckpointPolicy {
                applied_bytes: 600,
                state_bytes_max: 0,
                interval_ms: 5000,
            },
            flush_interval_ms: 20,
            has_rival: false,
            rival: Mutex::default(),
            registry: Arc::default(),
        }
    }

    /// Appends a batch to a source. Some records are out of order, late, unreadable or filtered
    /// out.
    pub(super) fn produce(&mut self) {
        let logs = self.cluster.partitions("events");
        let mut builder = BatchBuilder::new();
        for _ in 0..1 + self.random.below(8) {
            self.time_ms += self.random.below(60) as i64;
            let back = match self.random.below(12) {
                0 => self.random.below(4000),
                _ => self.random.below(250),
            };
            let key = ["a", "b", "c", "d", "skip"][self.random.below(5) as usize];
            let text = match self.random.below(25) {
                0 => "{".to_owned(),
                _ => format!(
                    "{{\"t\":{},\"k\":\"{key}\",\"v\":{}}}",
                    self.time_ms - back as i64,
                    self.random.below(100)
                ),
            };
            builder.push(self.time_ms, None, Some(text.as_bytes()), &[]);
        }
        let at = self.random.below(logs.len() as u64) as usize;
        logs[at].append_committed(builder.build().unwrap());
    }

    /// Appends records to a source, with these times after [`BASE_MS`].
    pub(super) fn send(&self, partition: usize, times_ms: impl IntoIterator<Item = i64>) {
        let mut builder = BatchBuilder::new();
        for time_ms in times_ms {
            let text = format!("{{\"t\":{},\"k\":\"a\",\"v\":1}}", BASE_MS + time_ms);
            builder.push(BASE_MS, None, Some(text.as_bytes()), &[]);
        }
        let log = self.cluster.partition("events", partition);
        log.append_committed(builder.build().unwrap());
    }

    /// Ends every source with a record that closes all windows.
    pub(super) fn close(&mut self) {
        let time_ms = self.time_ms + 100_000;
        for log in self.cluster.partitions("events") {
            let text = format!("{{\"t\":{time_ms},\"k\":\"skip\",\"v\":0}}");
            let record = BatchBuilder::new().record(time_ms, None, Some(text.as_bytes()));
            log.append_committed(record.build().unwrap());
        }
        self.time_ms = time_ms;
    }

    /// Runs the broker once: the runtime runs beside `scenario` and is dropped when that ends.
    fn live<T, F: Future<Output = T>>(
        &self,
        scenario: impl FnOnce(
            Arc<StatusRegistry>,
            Arc<watch::Sender<bool>>,
            tokio::task::JoinHandle<()>,
        ) -> F,
    ) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(async {
            let began = tokio::time::Instant::now();
            let began_ms = self.time_ms + self.lead_ms;
            let config = JobsConfig {
                reads: crate::SharedReads::in_small_chunks(),
                uptime: Default::default(),
                broker_id: 1,
                flush_interval_ms: self.flush_interval_ms,
                delegated_records_min: 3,
                checkpoints: self.policy,
                merger: MergerConfig::default(),
                registry: self.registry.clone(),
                clock: Arc::new(move || began_ms + began.elapsed().as_millis() as i64),
            };
            let statuses = Arc::new(StatusRegistry::default());
            let (stop, stopped) = watch::channel(false);
            let stop = Arc::new(stop);
            let cluster = Arc::clone(&self.cluster);
            if self.has_rival {
                let config = JobsConfig {
                    reads: crate::SharedReads::in_small_chunks(),
                    uptime: Default::default(),
                    broker_id: 2,
                    ..config.clone()
                };
                let statuses = Arc::new(StatusRegistry::default());
                *self.rival.lock().unwrap() = Arc::clone(&statuses);
                let (cluster, stopped) = (Arc::clone(&cluster), stopped.clone());
                tokio::spawn(supervise(cluster, config, statuses, stopped));
            }
            let supervisor =
                tokio::spawn(supervise(cluster, config, Arc::clone(&statuses), stopped));
            scenario(statuses, Arc::clone(&stop), supervisor).await
        })
    }

    /// Lets the runtime process everything, then stops it.
    fn finish(&mut self) {
        self.cluster.crash.arm_failure(0);
        self.close();
        let target = self.time_ms - 300 - 1;
        let derived = self.cluster.derived_topic("sums").unwrap();
        let partitions = layout_of(&derived.declaration).map(|it| it.partitions());
        let partitions = partitions.unwrap_or(derived.partitions) as usize;
        let cluster = Arc::clone(&self.cluster);
        self.live(|statuses, stop, supervisor| async move {
            wait_until(
                || {
                    let Some(job) = statuses.job("sums") else {
                        return false;
                    };
                    has_read_everything(&cluster, &job)
                        && job.merges.len() == partitions
                        && job
                            .merges
                            .values()
                            .all(|merge| merge.watermark_ms == target && merge.lag == 0)
                },
                &statuses,
            )
            .await;
            // What was read last may still be on its way to merge, if its source was idle.
            tokio::time::sleep(Duration::from_secs(1)).await;
            stop.send_replace(true);
            supervisor.await.unwrap();
        });
    }

    /// Compares every result, late record and dead letter with a recomputation from the sources.
    /// Returns how many results were refined ones.
    pub(super) fn check(&self) -> i64 {
        let late = self.places("sums-late");
        let dead = self.places("sums-dead");
        let mut expected: BTreeMap<(i64, String), (i64, i64)> = BTreeMap::new();
        let mut bad = BTreeSet::new();
        for (partition, log) in self.cluster.partitions("events").iter().enumerate() {
            for record in log.records() {
                let place = (partition.to_string(), record.offset.to_string());
                let Ok(value) = serde_json::from_slice::<Value>(&record.value.unwrap()) else {
                    bad.insert(place);
                    continue;
                };
                let key = value["k"].as_str().unwrap().to_owned();
                if key == "skip" || late.contains(&place) {
                    continue;
                }
                let window = value["t"].as_i64().unwrap().div_euclid(WINDOW_MS);
                let sums = expected.entry((window, key)).or_default();
                sums.0 += 1;
                sums.1 += value["v"].as_i64().unwrap();
            }
        }
        assert_eq!(dead, bad, "dead letters");
        // A refined result replaces the one before it.
        let mut found: BTreeMap<_, (i64, i64)> = BTreeMap::new();
        let mut revisions = BTreeMap::new();
        for log in self.cluster.partitions("sums") {
            for record in log.records() {
                let value: Value = serde_json::from_slice(&record.value.unwrap()).unwrap();
                let window = record.timestamp.div_euclid(WINDOW_MS);
                let key = value["k"].as_str().unwrap().to_owned();
                let sums = (value["n"].as_i64().unwrap(), value["s"].as_i64().unwrap());
                let before = found.insert((window, key), sums);
                let revision = revisions.entry(record.key.unwrap()).or_insert(0);
                assert_eq!(
                    value["revision"].as_i64().unwrap_or(0),
                    *revision,
                    "{value}"
                );
                assert!(
                    before.is_none_or(|before| before.0 < sums.0),
                    "{value} after {before:?}"
                );
                *revision += 1;
            }
        }
        assert_eq!(found, expected);
        revisions.into_values().map(|results| results - 1).sum()
    }

    /// The places in the source from which a side topic's records came. No place may be there
    /// twice.
    fn places(&self, topic: &str) -> BTreeSet<(String, String)> {
        let mut places = BTreeSet::new();
        for record in self
            .cluster
            .partitions(topic)
            .iter()
            .flat_map(|log| log.records())
        {
            let place = (
                header(&record, "streamgauge.source.partition"),
                header(&record, "streamgauge.source.offset"),
            );
            assert!(!header(&record, "streamgauge.reason").is_empty());
            assert!(places.insert(place.clone()), "{topic}: {place:?} twice");
        }
        places
    }
}

fn header(record: &RecordView, name: &str) -> String {
    let found = record.headers.iter().find(|header| header.key == name);
    let value = found
        .and_then(|header| header.value.clone())
        .unwrap_or_default();
    String::from_utf8(value.to_vec()).unwrap()
}

/// True if all sources have been read to their ends. The watermark alone does not tell, because it
/// does not wait for sources that are idle.
pub(super) fn has_read_everything(cluster: &MemoryCluster, job: &JobStatus) -> bool {
    let ends = cluster.partitions("events");
    let mut ends = (0..).zip(ends.iter().map(JobLog::high_watermark));
    ends.all(|(partition, end)| {
        let source = job.sources.get(&partition);
        source.is_some_and(|source| source.next_offset == end)
    })
}

/// Lets time pass until the condition holds.
pub(super) async fn wait_until(mut so: impl FnMut() -> bool, statuses: &StatusRegistry) {
    for _ in 0..20_000 {
        if so() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("it does not come to that: {:#?}", statuses.all());
}

#[test]
fn results_are_exact_through_crashes_at_any_point() {
    let mut refined = 0;
    for seed in brokers::seeds() {
        let mut world = World::new(seed, 1 + seed as usize % 3, 1 + seed as usize / 3 % 3);
        for _ in 0..12 {
            for _ in 0..world.random.below(6) {
                world.produce();
            }
            let appends = 1 + world.random.below(30) as i64;
            let time = Duration::from_millis(world.random.below(3000));
            world.cluster.crash.arm(appends);
            let refused = world.random.below(40) as i64;
            world.cluster.crash.arm_failure(refused);
            world.live(|_, _, _| async {
                tokio::select! {
                    () = world.cluster.crash.reached.notified() => {}
                    () = tokio::time::sleep(time) => {}
                }
            });
            let cluster = Arc::clone(&world.cluster);
            let random = &mut world.random;
            cluster.crash(|| random.below(4) as usize);
        }
        world.finish();
        refined += world.check();
    }
    assert!(refined > 0, "no quiet stream went on");
}

/// Two brokers run a job if a deposed leader does not know it yet, or takes long to stop.
#[test]
fn results_are_exact_while_two_brokers_run_one_job() {
    for seed in brokers::seeds() {
        let mut world = World::new(seed, 1 + seed as usize % 3, 1 + seed as usize / 3 % 3);
        for _ in 0..8 {
            for _ in 0..world.random.below(6) {
                world.produce();
            }
            world.cluster.crash.arm(1 + world.random.below(60) as i64);
            let refused = world.random.below(80) as i64;
            world.cluster.crash.arm_failure(refused);
            world.has_rival = world.random.below(3) > 0;
            let time = Duration::from_millis(world.random.below(6000));
            world.live(|_, _, _| async {
                tokio::select! {
                    () = world.cluster.crash.reached.notified() => {}
                    () = tokio::time::sleep(time) => {}
                }
            });
            let cluster = Arc::clone(&world.cluster);
            let random = &mut world.random;
            cluster.crash(|| random.below(4) as usize);
        }
        world.has_rival = false;
        world.finish();
        world.check();
    }
}

#[test]
fn a_batch_that_unpacks_to_as_much_as_produce_allows_does_not_stop_a_job() {
    let mut world = World::new(8, 1, 1);
    world.produce();
    let mut text = format!("{{\"t\":{BASE_MS},\"k\":\"a\",\"v\":1}}").into_bytes();
    text.resize(70 << 20, b' ');
    let builder = BatchBuilder::new().compression(Compression::Zstd);
    let batch = builder.record(BASE_MS, None, Some(&text)).build().unwrap();
    world.cluster.partition("events", 0).append_committed(batch);
    world.finish();
    world.check();
}

#[test]
fn an_orderly_stop_leaves_a_checkpoint_that_the_next_start_goes_on_from() {
    let mut world = World::new(7, 2, 2);
    world.policy = CheckpointPolicy::default();
    for _ in 0..3 {
        for _ in 0..20 {
            world.produce();
        }
        world.finish();
        for log in world.cluster.partitions(&internal_topic("sums")) {
            assert!(log.start_offset() > 0);
        }
    }
    world.check();
}

#[test]
fn outputs_are_not_doubled_when_the_partitions_have_forgotten_the_producer() {
    let mut world = World::new(11, 2, 2);
    for _ in 0..5 {
        for _ in 0..10 {
            world.produce();
        }
        world.live(|_, _, _| tokio::time::sleep(Duration::from_millis(900)));
        world.cluster.crash(|| 1);
        for topic in ["sums", "sums-late", "sums-dead"] {
            for log in world.cluster.partitions(topic) {
                log.forget_producers();
            }
        }
    }
    world.finish();
    world.check();
}

#[test]
fn a_source_may_come_late_and_may_grow() {
    let cluster = MemoryCluster::new();
    cluster.create("sums", 2, Some(DECLARATION));
    let mut world = World {
        cluster: Arc::clone(&cluster),
        ..World::new(3, 1, 1)
    };
    world.live(|statuses, _, _| async move {
        wait_until(
            || {
                statuses
                    .job("sums")
                    .is_some_and(|job| job.state == JobState::Waiting)
            },
            &statuses,
        )
        .await;
        let reason = statuses.job("sums").unwrap().reason.unwrap();
        assert!(reason.contains("'events'"), "{reason}");
        cluster.create("events", 1, None);
        wait_until(
            || {
                statuses
                    .job("sums")
                    .is_some_and(|job| job.state == JobState::Running)
            },
            &statuses,
        )
        .await;
        cluster.grow("events", 3);
        wait_until(
            || {
                statuses
                    .job("sums")
                    .is_some_and(|job| job.sources.len() == 3)
            },
            &statuses,
        )
        .await;
    });
    world.cluster.crash(|| 0);
    for _ in 0..20 {
        world.produce();
    }
    world.finish();
    world.check();
}

#[test]
fn neither_the_watermark_nor_the_clock_passes_partitions_that_the_job_does_not_read_yet() {
    let mut world = World::new(1, 2, 1);
    let shared = &world;
    world.live(|statuses, _, _| async move {
        shared.send(0, [100]);
        shared.send(1, [200]);
        let has_row = |job: JobStatus| job.merges.values().any(|merge| merge.groups > 0);
        wait_until(|| statuses.job("sums").is_some_and(has_row), &statuses).await;
        shared.cluster.grow_unnoticed("events", 4);
        shared.send(2, [300]);
        shared.send(3, [400]);
        (0..4).for_each(|partition| shared.send(partition, [5_000]));
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert_eq!(shared.cluster.partition("sums", 0).high_watermark(), 0);
        shared.cluster.grow("events", 4);
        let has_results = || shared.cluster.partition("sums", 0).high_watermark() == 2;
        wait_until(has_results, &statuses).await;
    });
    world.cluster.crash(|| 0);
    world.finish();
    assert_eq!(world.places("sums-late"), BTreeSet::new());
    world.check();
}

#[test]
fn an_idle_partition_without_a_leader_holds_the_watermark_back() {
    let mut world = World::new(1, 2, 1);
    let shared = &world;
    world.live(|_, _, _| async move {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let log = shared.cluster.partition("events", 1);
        log.set_leaderless(true);
        shared.send(0, [100, 5_000]);
        tokio::time::sleep(Duration::from_secs(5)).await;
        log.set_leaderless(false);
        shared.send(1, [200]);
        tokio::time::sleep(Duration::from_secs(1)).await;
    });
    world.cluster.crash(|| 0);
    world.finish();
    assert_eq!(world.places("sums-late"), BTreeSet::new());
    world.check();
}

#[test]
fn a_compatible_change_takes_effect_without_loss() {
    let mut world = World::new(5, 2, 2);
    for round in 0..6 {
        for _ in 0..10 {
            world.produce();
        }
        let cluster = Arc::clone(&world.cluster);
        world.live(|_, _, _| async move {
            tokio::time::sleep(Duration::from_millis(150)).await;
            cluster.alter(
                "sums",
                DECLARATION.replace("300ms", &format!("{}ms", 300 + round)),
            );
            tokio::time::sleep(Duration::from_millis(150)).await;
        });
        world.cluster.crash(|| 1);
    }
    world.cluster.alter("sums", DECLARATION);
    world.finish();
    world.check();
}

#[test]
fn a_deleted_topic_takes_its_internal_topic_along_and_begins_anew_when_created_again() {
    let mut world = World::new(9, 1, 1);
    for _ in 0..10 {
        world.produce();
    }
    world.finish();
    let cluster = Arc::clone(&world.cluster);
    let internal = internal_topic("sums");
    // The broker was down when the topic was deleted and created again.
    cluster.delete("sums");
    cluster.delete("sums-late");
    cluster.delete("sums-dead");
    cluster.create("sums", 1, Some(DECLARATION));
    world.finish();
    world.check();
    world.live(|statuses, _, _| async move {
        wait_until(
            || {
                statuses
                    .job("sums")
                    .is_some_and(|job| job.state == JobState::Running)
            },
            &statuses,
        )
        .await;
        cluster.delete("sums");
        wait_until(|| !cluster.names().contains(&internal), &statuses).await;
        assert_eq!(statuses.all(), []);
    });
}

#[test]
fn a_source_that_was_created_again_stops_the_job_with_a_reason() {
    let mut world = World::new(2, 1, 1);
    world.produce();
    let cluster = Arc::clone(&world.cluster);
    world.live(|statuses, _, _| async move {
        wait_until(
            || {
                statuses
                    .job("sums")
                    .is_some_and(|job| !job.merges.is_empty())
            },
            &statuses,
        )
        .await;
        cluster.delete("events");
        wait_until(
            || {
                statuses
                    .job("sums")
                    .is_some_and(|job| job.state == JobState::Waiting)
            },
            &statuses,
        )
        .await;
        let names_reset = || {
            let reason = statuses.job("sums").and_then(|job| job.reason);
            reason.is_some_and(|it| it.contains("topic create") && it.contains("job reset sums"))
        };
        wait_until(names_reset, &statuses).await;
        cluster.create("events", 1, None);
        wait_until(
            || {
                statuses
                    .job("sums")
                    .is_some_and(|job| job.state == JobState::Failed)
            },
            &statuses,
        )
        .await;
        let reason = statuses.job("sums").unwrap().reason.unwrap();
        assert!(reason.contains("created again"), "{reason}");
    });
}

#[test]
fn a_result_is_there_soon_after_the_record_that_closes_its_window() {
    let mut world = World::new(4, 2, 1);
    for _ in 0..10 {
        world.produce();
    }
    let cluster = Arc::clone(&world.cluster);
    let waited = world.live(|statuses, _, _| async move {
        wait_until(
            || {
                statuses.job("sums").is_some_and(|job| {
                    job.sources.len() == 2 && job.sources.values().all(|source| source.lag == 0)
                })
            },
            &statuses,
        )
        .await;
        let before = cluster.partition("sums", 0).high_watermark();
        let time_ms = BASE_MS + 1_000_000;
        for log in cluster.partitions("events") {
            let text = format!("{{\"t\":{time_ms},\"k\":\"skip\",\"v\":0}}");
            log.append_committed(
                BatchBuilder::new()
                    .record(time_ms, None, Some(text.as_bytes()))
                    .build()
                    .unwrap(),
            );
        }
        let began = tokio::time::Instant::now();
        wait_until(
            || cluster.partition("sums", 0).high_watermark() > before,
            &statuses,
        )
        .await;
        began.elapsed()
    });
    assert!(waited < Duration::from_millis(50), "{waited:?}");
}
