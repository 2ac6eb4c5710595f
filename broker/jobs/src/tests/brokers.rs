//! Tests the runtime on three brokers in memory. Results are exact whichever brokers lead, believe
//! that they lead, stop or die, and whatever the network loses or delivers late.

use std::sync::Arc;
use std::time::Duration;

use streamgauge_stream::merge::MergerConfig;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::memory_brokers::{BROKERS, MemoryBrokers};
use super::{BASE_MS, DECLARATION, World, has_read_everything, internal_topic};
use crate::config::JobsConfig;
use crate::lifecycle::supervisor::supervise;
use crate::partitions::log::JobLog;
use crate::status::{JobState, JobStatus, StatusRegistry};
use crate::test_util::Random;

/// A broker that runs, or is down.
struct Life {
    statuses: Arc<StatusRegistry>,
    running: Option<(watch::Sender<bool>, JoinHandle<()>)>,
}

pub(super) struct Lives {
    brokers: Arc<MemoryBrokers>,
    config: JobsConfig,
    lives: Vec<Life>,
}

impl Lives {
    /// Starts all brokers. The clock of the jobs begins now.
    pub(super) fn start_all(brokers: &Arc<MemoryBrokers>, world: &World) -> Lives {
        let (began, began_ms) = (tokio::time::Instant::now(), BASE_MS + world.lead_ms);
        let config = JobsConfig {
            reads: crate::SharedReads::in_small_chunks(),
            uptime: Default::default(),
            broker_id: 0,
            flush_interval_ms: 20,
            delegated_records_min: 3,
            checkpoints: world.policy,
            merger: MergerConfig::default(),
            registry: Arc::new(super::schemas::MemoryRegistry::default()),
            clock: Arc::new(move || began_ms + began.elapsed().as_millis() as i64),
        };
        let lives = (0..BROKERS).map(|_| Life {
            statuses: Arc::default(),
            running: None,
        });
        let mut lives = Lives {
            brokers: Arc::clone(brokers),
            config,
            lives: lives.collect(),
        };
        (1..=BROKERS).for_each(|id| lives.start(id));
        lives
    }

    /// Lets time pass until the condition holds. Lost requests can fail any number of starts in a
    /// row, so none is lost in the second half of the wait.
    pub(super) async fn wait_until(&self, what: &str, so: impl Fn(&Lives) -> bool) {
        let mut was_faulty = false;
        for step in 0..12_000 {
            if so(self) {
                if was_faulty {
                    self.brokers.set_faulty(true);
                }
                return;
            }
            if step == 6_000 {
                was_faulty = self.brokers.set_faulty(false);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let lives = self.lives.iter();
        let statuses: Vec<_> = lives.map(|life| life.statuses.all()).collect();
        panic!("{what}: it does not come to that: {statuses:#?}");
    }

    /// Waits until the job has nothing left to do.
    async fn wait_until_through(&self, what: &str, watermark_ms: i64, merges: usize) {
        // The job's watermark may be there before the last sources are read, if these were idle.
        // What was read of them last may then still be on its way to merge.
        for _ in 0..2 {
            self.wait_until(what, |lives| lives.is_through(watermark_ms, merges))
                .await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// The status of the job at its leader, if it runs.
    pub(super) fn running(&self) -> Option<JobStatus> {
        self.running_job("sums")
    }

    pub(super) fn running_job(&self, topic: &str) -> Option<JobStatus> {
        let lives = self.lives.iter().filter(|life| life.running.is_some());
        lives
            .filter_map(|life| life.statuses.job(topic))
            .find(|job| job.state == JobState::Running)
    }

    /// Why a job does not run, by the first broker that knows.
    pub(super) fn reason(&self, topic: &str) -> Option<String> {
        let lives = self.lives.iter().filter(|life| life.running.is_some());
        let mut jobs = lives.filter_map(|life| life.statuses.job(topic));
        jobs.find(|job| job.state == JobState::Waiting)?.reason
    }

    /// How many brokers report this state for the job.
    fn count(&self, state: JobState) -> usize {
        let jobs = self
            .lives
            .iter()
            .filter_map(|life| life.statuses.job("sums"));
        jobs.filter(|job| job.state == state).count()
    }

    /// Causes one fault or starts a broker, and lets a moment pass.
    pub(super) async fn have_trouble(&mut self, random: &mut Random) {
        let id = 1 + random.below(BROKERS as u64) as i32;
        match random.below(10) {
            0 => self.stop(id, false).await,
            1 => self.stop(id, true).await,
            2 => self.brokers.change_controller(),
            3..7 => self.brokers.change_a_leader(),
            _ => self.start(id),
        }
        tokio::time::sleep(Duration::from_millis(random.below(700))).await;
    }

    pub(super) fn start(&mut self, id: i32) {
        let config = JobsConfig {
            reads: crate::SharedReads::in_small_chunks(),
            uptime: Default::default(),
            broker_id: id,
            ..self.config.clone()
        };
        let life = &mut self.lives[id as usize - 1];
        if life.running.is_some() {
            return;
        }
        life.statuses = Arc::default();
        self.brokers.connect(id, &life.statuses);
        let (stop, stopped) = watch::channel(false);
        let cluster = self.brokers.broker(id);
        let statuses = Arc::clone(&life.statuses);
        let supervisor = tokio::spawn(supervise(cluster, config, statuses, stopped));
        life.running = Some((stop, supervisor));
    }

    pub(super) async fn stop(&mut self, id: i32, in_good_order: bool) {
        let Some((stop, supervisor)) = self.lives[id as usize - 1].running.take() else {
            return;
        };
        if in_good_order {
            stop.send_replace(true);
            supervisor.await.unwrap();
        } else {
            supervisor.abort();
        }
    }

    /// True if all windows are closed, all outputs are where they belong, and one broker runs the
    /// job.
    fn is_through(&self, watermark_ms: i64, merges: usize) -> bool {
        let cluster = &self.brokers.cluster;
        let outputs = |topic| -> i64 {
            let logs = cluster.partitions(topic);
            logs.iter().map(JobLog::high_watermark).sum()
        };
        let outputs = ["sums", "sums-late", "sums-dead"].map(outputs);
        let jobs = self
            .lives
            .iter()
            .filter_map(|life| life.statuses.job("sums"));
        let running: Vec<_> = jobs.filter(|job| job.state == JobState::Running).collect();
        let [job] = &running[..] else {
            return false;
        };
        let mut made = [0, 0, 0];
        for merge in job.merges.values() {
            for (made, count) in
                made.iter_mut()
                    .zip([merge.results, merge.late, merge.dead_letters])
            {
                *made += count as i64;
            }
        }
        let mut through = job.merges.values();
        has_read_everything(cluster, job)
            && job.merges.len() == merges
            && made == outputs
            && through.all(|merge| merge.watermark_ms == watermark_ms && merge.lag == 0)
    }
}

pub(super) fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap()
}

fn history(seed: u64) {
    let mut world = World::new(seed, 1 + seed as usize % 3, 1 + seed as usize / 3 % 3);
    let replicas = 1 + (seed / 9 % 3) as i32;
    println!("seed {seed}");
    runtime().block_on(async {
        let brokers = MemoryBrokers::new(Arc::clone(&world.cluster), replicas, seed);
        let mut lives = Lives::start_all(&brokers, &world);
        for _ in 0..30 {
            for _ in 0..world.random.below(4) {
                world.produce();
            }
            lives.have_trouble(&mut world.random).await;
        }
        brokers.heal();
        for id in 1..=BROKERS {
            lives.start(id);
        }
        world.close();
        let watermark_ms = world.time_ms - 300 - 1;
        let merges = world.cluster.partitions("sums").len();
        let what = format!("seed {seed}, watermark {watermark_ms}");
        lives.wait_until_through(&what, watermark_ms, merges).await;
        for id in 1..=BROKERS {
            lives.stop(id, true).await;
        }
    });
    world.check();
}

/// JOBS_SEEDS=5000 runs more histories, and JOBS_SEED=17 a single one.
pub(super) fn seeds() -> std::ops::Range<u64> {
    seeds_with_quick(4)
}

pub(super) fn seeds_with_quick(quick: u64) -> std::ops::Range<u64> {
    test_scale::seeds("JOBS", quick, 60)
}

#[test]
fn results_are_exact_through_changes_of_leaders_and_lost_answers() {
    seeds().for_each(history);
}

/// The batches of a burst arrive within 250 ms, and the grace period is the idle timeout of 400 ms.
#[test]
fn no_record_of_a_burst_after_silence_is_late_whoever_folds_it() {
    let mut delegated = 0;
    for seed in seeds().step_by(4) {
        let mut world = World::new(seed, 6, 1 + seed as usize % 3);
        runtime().block_on(async {
            let replicas = 1 + (seed / 3 % 3) as i32;
            let brokers = MemoryBrokers::new(Arc::clone(&world.cluster), replicas, seed);
            brokers.heal();
            let mut lives = Lives::start_all(&brokers, &world);
            for begin_ms in [0, 10_000, 20_000, 30_000] {
                if world.random.below(3) == 0 {
                    lives.stop(1, false).await;
                    lives.start(1);
                }
                let first = world.random.below(6) as usize;
                let trickles = world.random.below(2) == 0;
                for _ in 0..world.random.below(12) {
                    if trickles {
                        world.send(first, [begin_ms]);
                    }
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
                for partition in (first..first + 6).map(|index| index % 6) {
                    let times_ms = (begin_ms..begin_ms + 9_000).step_by(500);
                    world.send(partition, times_ms.map(|time| time + partition as i64));
                    tokio::time::sleep(Duration::from_millis(world.random.below(50))).await;
                }
            }
            world.close();
            let merges = world.cluster.partitions("sums").len();
            let what = format!("seed {seed}");
            lives
                .wait_until_through(&what, world.time_ms - 300 - 1, merges)
                .await;
            delegated += lives.running().unwrap().combine.delegated.len();
        });
        assert_eq!(world.places("sums-late").len(), 0, "seed {seed}");
        world.check();
    }
    assert!(
        delegated > 0 || seeds().count() == 1,
        "no broker has folded"
    );
}

#[test]
fn a_deleted_topic_takes_its_internal_topic_along_whoever_leads_what() {
    for seed in 0..test_scale::count(3, 20) {
        let mut world = World::new(seed, 2, 2);
        runtime().block_on(async {
            let brokers = MemoryBrokers::new(Arc::clone(&world.cluster), 2, seed);
            let lives = Lives::start_all(&brokers, &world);
            for round in 0..6 {
                world.produce();
                let what = format!("seed {seed}, round {round}");
                lives
                    .wait_until(&what, |lives| {
                        (
                            lives.count(JobState::Running),
                            lives.count(JobState::Elsewhere),
                        ) == (1, 2)
                    })
                    .await;
                for _ in 0..world.random.below(20) {
                    brokers.change_a_leader();
                }
                for topic in ["sums", "sums-late", "sums-dead"] {
                    world.cluster.delete(topic);
                }
                if round % 2 == 0 {
                    let internal = internal_topic("sums");
                    lives
                        .wait_until(&what, |lives| {
                            !lives.brokers.cluster.names().contains(&internal)
                                && lives
                                    .lives
                                    .iter()
                                    .all(|life| life.statuses.all().is_empty())
                        })
                        .await;
                }
                // In the other rounds the old internal topic still exists. The new topic must not
                // use it, and the new internal topic must not be deleted with the old one.
                world.cluster.create("sums", 2, Some(DECLARATION));
            }
            brokers.heal();
            world.close();
            let watermark_ms = world.time_ms - 300 - 1;
            lives.wait_until_through("the end", watermark_ms, 2).await;
        });
        world.check();
    }
}

#[test]
fn a_job_goes_on_after_a_panic_behind_its_logs() {
    let mut world = World::new(1, 3, 1);
    runtime().block_on(async {
        // With one replica each, two of the sources are on other brokers.
        let brokers = MemoryBrokers::new(Arc::clone(&world.cluster), 1, 1);
        brokers.heal();
        let lives = Lives::start_all(&brokers, &world);
        let runs = |lives: &Lives| lives.count(JobState::Running) == 1;
        lives.wait_until("the job runs", runs).await;
        brokers.let_followers_panic(true);
        tokio::time::sleep(Duration::from_secs(3)).await;
        brokers.let_followers_panic(false);
        for _ in 0..20 {
            world.produce();
        }
        world.close();
        let watermark_ms = world.time_ms - 300 - 1;
        lives.wait_until_through("the end", watermark_ms, 1).await;
    });
    world.check();
}

#[test]
fn every_broker_folds_and_merges_the_partitions_that_it_leads() {
    let mut world = World::new(1, 3, 3);
    (0..200).for_each(|_| world.produce());
    world.close();
    runtime().block_on(async {
        let brokers = MemoryBrokers::new(Arc::clone(&world.cluster), 1, 1);
        brokers.heal();
        let mut lives = Lives::start_all(&brokers, &world);
        lives
            .wait_until_through("the end", world.time_ms - 300 - 1, 3)
            .await;
        let delegated = lives.running().unwrap().combine.delegated;
        assert!(delegated[&2] > 100 && delegated[&3] > 100, "{delegated:?}");
        let merge_on = |wanted: [i32; 3]| {
            move |lives: &Lives| {
                lives.running().is_some_and(|job| {
                    job.merges
                        .values()
                        .flat_map(|merge| merge.broker)
                        .eq(wanted)
                })
            }
        };
        assert!(merge_on([1, 2, 3])(&lives));
        lives.stop(3, false).await;
        lives
            .wait_until("the home takes over", merge_on([1, 2, 1]))
            .await;
        lives.start(3);
        lives
            .wait_until("the task moves back", merge_on([1, 2, 3]))
            .await;
    });
    world.check();
}
