//! Tests that every source offset is accounted for exactly once, and that missed input is reported.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use streamgauge_catalog::version::{Begin, Position};
use streamgauge_cluster::controller::job_gaps::JobGapChange;
use streamgauge_diagnostics::WarningKind;
use streamgauge_protocol::batch::{BatchBuilder, TransactionMarker, TransactionResult};

use super::brokers::{Lives, runtime, seeds};
use super::memory_brokers::{BROKERS, MemoryBrokers};
use super::{BASE_MS, World, header, times, wait_until};
use crate::partitions::cluster::JobCluster;
use crate::partitions::log::JobLog;
use crate::status::{Account, JobStatus};
use crate::test_util::Random;
use crate::test_util::memory::{MemoryCluster, MemoryLog};

const DAY_MS: i64 = 86_400_000;
const COMMON: &str = "topic: sums\n\
    time: { field: t, unit: ms, max_out_of_orderness: 300ms, idle_timeout: 400ms }\n";

const JOBS: [&str; 9] = [
    "from: { topic: events }\nwhere: k <> 'skip'\ngroup_by: [k]\nwindow: { tumbling: 1s }\n\
     aggregate: { n: count(*) }",
    "from: { topic: events, unnest: l }\nwhere: k <> 'skip'\ngroup_by: [k]\n\
     window: { tumbling: 1s }\naggregate: { n: count(*) }",
    "from: { topic: events }\nwhere: k <> 'skip'\ngroup_by: [k]\nwindow: { session: 200ms }\n\
     aggregate: { n: count(*) }",
    "from: { topic: events }\nwhere: k <> 'skip'\nselect: [k]",
    "from: { topic: events }\nwhere: k <> 'skip'\ngroup_by: [k]\naggregate: { n: count(*) }",
    "from: { topic: [events, other] }\nwhere: k <> 'skip'\ndistinct: { by: [t] }",
    "from: { topic: events, as: a }\njoin: [{ topic: other, as: b, on: a.k = b.k, within: 1s }]\n\
     select: [a.k]",
    "from: { topic: events }\npattern: { by: [k], within: 1s, sequence: [a: t > 0, b: t > 0] }",
    "from: { topic: events, changelog: upsert }\ngroup_by: [k]\naggregate: { n: count(*) }",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// Processed or late.
    Sent,
    Filtered,
    Unreadable,
    Missed,
    NoRecord,
}

struct History {
    cluster: Arc<MemoryCluster>,
    random: Random,
    job: &'static str,
    time_ms: i64,
    /// By topic, partition and offset.
    fates: BTreeMap<(&'static str, i32), Vec<Fate>>,
    /// The missed records that nobody has accepted.
    open: u64,
    /// True while the job has one version, which has begun.
    is_steady: bool,
    has_changed: bool,
}

impl History {
    fn declaration(&self) -> String {
        // Only a job that goes by event time has late records.
        let has_late = ["window", "join", "pattern"]
            .iter()
            .any(|it| self.job.contains(it));
        let late = if has_late {
            "late: { topic: sums-late }\n"
        } else {
            ""
        };
        format!("{COMMON}{late}{}\n", self.job)
    }

    fn any_source(&mut self) -> (&'static str, i32) {
        let at = self.random.below(self.fates.len() as u64) as usize;
        *self.fates.keys().nth(at).unwrap()
    }

    fn log(&self, (topic, partition): (&str, i32)) -> MemoryLog {
        self.cluster.partition(topic, partition as usize)
    }

    fn row(&mut self) -> (serde_json::Value, Fate) {
        self.time_ms += self.random.below(60) as i64;
        let back_ms = [4_000, 250, 250, 250][self.random.below(4) as usize];
        let time_ms = self.time_ms - self.random.below(back_ms) as i64;
        let key = ["a", "b", "c", "d", "skip"][self.random.below(5) as usize];
        let fate = match key == "skip" && self.job.contains("skip") {
            true => Fate::Filtered,
            false => Fate::Sent,
        };
        (json!({ "t": time_ms, "k": key }), fate)
    }

    fn record(&mut self) -> (String, Fate) {
        let is_bad = self.random.below(12) == 0;
        if !self.job.contains("unnest") {
            let (row, fate) = self.row();
            return match is_bad {
                true => ("{".to_owned(), Fate::Unreadable),
                false => (row.to_string(), fate),
            };
        }
        let mut rows = Vec::from_iter(is_bad.then(|| (json!({ "k": "a" }), Fate::Unreadable)));
        rows.extend((0..self.random.below(4)).map(|_| self.row()));
        let mut fates = rows.iter().map(|(_, fate)| *fate);
        let fate = fates.find(|fate| *fate != Fate::Filtered);
        let rows = Vec::from_iter(rows.into_iter().map(|(row, _)| row));
        (
            json!({ "l": rows }).to_string(),
            fate.unwrap_or(Fate::Filtered),
        )
    }

    /// Appends a batch, and returns the fates of its records.
    fn produce(&mut self, source: (&'static str, i32)) -> &mut [Fate] {
        let (mut batch, mut fates) = (BatchBuilder::new(), Vec::new());
        for _ in 0..1 + self.random.below(8) {
            let (value, fate) = self.record();
            let key = self.random.below(9).to_string();
            batch.push(
                self.time_ms,
                Some(key.as_bytes()),
                Some(value.as_bytes()),
                &[],
            );
            fates.push(fate);
        }
        self.log(source).append_committed(batch.build().unwrap());
        let all = self.fates.get_mut(&source).unwrap();
        let before = all.len();
        all.extend(fates);
        &mut all[before..]
    }

    fn send_marker(&mut self, source: (&'static str, i32)) {
        let marker = TransactionMarker {
            result: TransactionResult::Commit,
            coordinator_epoch: 0,
        };
        let marker = marker.to_batch(1, 0, self.time_ms).unwrap();
        self.log(source).append_committed(marker);
        self.fates.get_mut(&source).unwrap().push(Fate::NoRecord);
    }

    /// Appends a batch that is gone before anybody can read it.
    fn lose(&mut self, source: (&'static str, i32), is_deleted: bool) {
        let is_needed = is_deleted || !self.job.contains("changelog");
        let fates = self.produce(source);
        fates.fill(if is_needed {
            Fate::Missed
        } else {
            Fate::NoRecord
        });
        let count = fates.len() as u64;
        self.open += if is_needed { count } else { 0 };
        let log = self.log(source);
        match is_deleted {
            true => drop(log.delete_records(log.high_watermark())),
            false => log.compact_last_batch(),
        }
    }

    fn accounts(&self, job: &JobStatus) -> Vec<(Account, &[Fate])> {
        let accounts = job.accounts.iter().map(|(source, account)| {
            let mut fates = self.fates.iter();
            let (_, fates) = fates.find(|(it, _)| **it == job.source(*source)).unwrap();
            (*account, &fates[..])
        });
        accounts.collect()
    }

    /// Waits until one version runs, and every internal partition has covered all offsets.
    async fn settle(&mut self, lives: &mut Lives) -> JobStatus {
        self.cluster.set_paused("sums", false);
        (1..=BROKERS).for_each(|id| lives.start(id));
        let is_settled = |job: &JobStatus| {
            let versions = self.cluster.derived_topic("sums").unwrap().versions;
            let accounts = self.accounts(job);
            let is_through = |(account, fates): &(Account, &[Fate])| {
                (account.waiting, account.end_offset) == (0, fates.len() as u64)
            };
            // An account does not wait for a partition that has no rows. If that lacks its offset
            // range when the source is deleted, a restart reports those offsets as missed.
            let positions = job.merges.values().map(|it| it.progress.source_position);
            matches!(versions.all(), [only] if only.number == job.version)
                && accounts.len() == self.fates.len()
                && accounts.iter().all(is_through)
                && BTreeSet::from_iter(positions).len() == 1
        };
        let so = |lives: &Lives| lives.running().is_some_and(|job| is_settled(&job));
        lives.wait_until("the job settles", so).await;
        // Offset ranges without rows are sent later.
        tokio::time::sleep(Duration::from_secs(5)).await;
        lives.wait_until("the job stays settled", so).await;
        self.is_steady = true;
        let job = lives.running().unwrap();
        self.check_reasons(&job);
        job
    }

    /// At any time, the offsets that are not waiting have the fates of their records.
    fn check(&self, job: &JobStatus) {
        for (account, fates) in self.accounts(job) {
            let sum: u64 = account.lines().iter().map(|(_, count)| count).sum();
            assert_eq!(sum, account.end_offset, "{account:?}");
            let applied = account.before_start..account.end_offset - account.waiting;
            let fates = &fates[applied.start as usize..applied.end as usize];
            let count = |fate| fates.iter().filter(|it| **it == fate).count() as u64;
            // A version leaves out the records of another one's windows.
            let of_others = match self.has_changed {
                true => account.filtered.saturating_sub(count(Fate::Filtered)),
                false => 0,
            };
            let found = [
                account.processed + account.late + of_others,
                account.filtered - of_others,
                account.unreadable,
                account.missed,
                account.no_record,
            ];
            let all = [
                Fate::Sent,
                Fate::Filtered,
                Fate::Unreadable,
                Fate::Missed,
                Fate::NoRecord,
            ];
            assert_eq!(found, all.map(count), "{account:?} of {}", self.job);
        }
    }

    /// The counts by reason cover the period of the account, and each has an example.
    fn check_reasons(&self, job: &JobStatus) {
        let by_reason: u64 = job.unreadable.values().map(|it| it.count).sum();
        assert_eq!(by_reason, job.account.unwrap().unreadable, "{}", self.job);
        assert!(job.unreadable.values().all(|it| it.latest.value.is_some()));
    }

    /// Compares the late records with the topic that keeps them.
    fn check_late(&self, job: &JobStatus) {
        let logs = self.cluster.partitions("sums-late");
        let places = logs.iter().flat_map(MemoryLog::records).map(|record| {
            let part = |name| header(&record, &format!("streamgauge.source.{name}"));
            (part("topic"), part("partition"), part("offset"))
        });
        let mut places = BTreeSet::from_iter(places);
        places.retain(|(topic, partition, offset)| {
            let mut fates = self.fates.iter();
            let source = (&**topic, partition.parse().unwrap());
            let (_, fates) = fates.find(|(it, _)| **it == source).unwrap();
            fates[offset.parse::<usize>().unwrap()] == Fate::Sent
        });
        assert_eq!(
            job.account.unwrap().late,
            places.len() as u64,
            "{}",
            self.job
        );
    }

    async fn run(&mut self, lives: &mut Lives, has_versions: bool) {
        for _ in 0..30 {
            for _ in 0..self.random.below(4) {
                let source = self.any_source();
                self.produce(source);
            }
            let source = self.any_source();
            match self.random.below(16) {
                0 | 1 => self.send_marker(source),
                2 | 3 if self.is_steady => self.lose(source, false),
                4 => self.cluster.set_paused("sums", self.random.below(2) == 0),
                5..=8 => self.operate(lives, source, has_versions).await,
                _ => {}
            }
            lives.have_trouble(&mut self.random).await;
            let job = lives.running().filter(|_| self.is_steady);
            let version = self
                .cluster
                .derived_topic("sums")
                .unwrap()
                .versions
                .front()
                .number;
            job.iter()
                .filter(|job| job.version == version)
                .for_each(|job| self.check(job));
        }
    }

    /// Does one of the things whose outcome depends on how far the job has read.
    async fn operate(
        &mut self,
        lives: &mut Lives,
        source: (&'static str, i32),
        has_versions: bool,
    ) {
        let job = self.settle(lives).await;
        assert_eq!(job.missed_records, self.open, "{:?}", job.warnings);
        match self.random.below(if has_versions { 5 } else { 3 }) {
            0 | 1 => self.lose(source, true),
            2 => {
                let topic_id = self.cluster.topic("sums").unwrap().topic_id;
                // Only stored gaps can be accepted, and the job's report may be lost and retried.
                let is_stored = |_: &Lives| self.cluster.job_gaps(topic_id).records() == self.open;
                lives.wait_until("the gaps are stored", is_stored).await;
                drop(self.cluster.change_gaps(topic_id, JobGapChange::Accept));
                self.open = 0;
                let has_ended = |it: &Lives| it.running().is_some_and(|it| it.missed_records == 0);
                lives.wait_until("the warning ends", has_ended).await;
            }
            3 if self.job.contains("select: [k]") => {
                (self.is_steady, self.has_changed) = (false, true);
                assert!(
                    self.cluster
                        .add_version("sums", self.declaration(), 0, Begin::Pending)
                );
            }
            _ => {
                let earliest = Begin::Reset(Position::Earliest);
                assert!(
                    self.cluster
                        .add_version("sums", self.declaration(), 0, earliest)
                );
                let all = self.fates.values_mut().flatten();
                all.filter(|it| **it == Fate::Missed)
                    .for_each(|it| *it = Fate::NoRecord);
                (self.open, self.is_steady) = (0, false);
            }
        }
    }
}

#[test]
fn every_offset_is_accounted_for_once_through_faults_pauses_changes_and_resets() {
    for seed in seeds() {
        println!("seed {seed}");
        let world = World::new(seed, 2, 1);
        let job = JOBS[seed as usize % JOBS.len()];
        let mut sources = vec![("events", 0), ("events", 1)];
        sources.extend(job.contains("other").then_some(("other", 0)));
        let mut history = History {
            cluster: Arc::clone(&world.cluster),
            random: Random(seed),
            job,
            time_ms: BASE_MS,
            fates: sources.into_iter().map(|it| (it, Vec::new())).collect(),
            open: 0,
            is_steady: false,
            has_changed: false,
        };
        let cluster = &world.cluster;
        cluster.delete("sums");
        cluster.create("other", 1, None);
        cluster.create(
            "sums",
            1 + seed as usize / 2 % 3,
            Some(&history.declaration()),
        );
        for topic in ["events", "other"] {
            cluster.set_compacted(topic, DAY_MS);
        }
        runtime().block_on(async {
            let brokers = MemoryBrokers::new(Arc::clone(cluster), 1 + (seed / 3 % 3) as i32, seed);
            let mut lives = Lives::start_all(&brokers, &world);
            let has_versions = seed / 9 % 2 == 1;
            history.run(&mut lives, has_versions).await;
            brokers.heal();
            let job = history.settle(&mut lives).await;
            history.check(&job);
            assert_eq!(
                (job.summary().lag, job.summary().missed_records),
                (0, history.open)
            );
            if !has_versions {
                history.check_late(&job);
            }
        });
    }
}

/// A count by `k` of the topic `in`, with these further fields.
fn counting_world(from: &str, more: &str, partitions: usize) -> times::World {
    let world = times::World::new();
    let job = format!(
        "topic: out\nfrom: {{ topic: in{from} }}\ngroup_by: [k]\naggregate: {{ n: count(*) }}\n{more}"
    );
    world.cluster.create("in", 1, None);
    world.cluster.create("out", partitions, Some(&job));
    world
}

fn send(cluster: &MemoryCluster, keys: impl IntoIterator<Item = u64>) {
    let mut batch = BatchBuilder::new();
    for key in keys {
        let (key, value) = (key.to_string(), json!({ "k": key }).to_string());
        batch.push(BASE_MS, Some(key.as_bytes()), Some(value.as_bytes()), &[]);
    }
    cluster
        .partition("in", 0)
        .append_committed(batch.build().unwrap());
}

#[test]
fn records_that_wait_for_merge_are_lag() {
    let mut world = counting_world("", "limits: { groups_per_partition: 10 }", 1);
    world.live(|cluster, statuses| async move {
        let job = || statuses.job("out").unwrap_or_default();
        send(&cluster, 0..20);
        wait_until(
            || job().account.is_some_and(|it| it.processed == 20),
            &statuses,
        )
        .await;
        assert_eq!(job().summary().lag, 0);
        send(&cluster, 20..50);
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!((job().sources[&0].lag, job().summary().lag), (0, 30));
    });
}

#[test]
fn a_gap_outlives_a_change_and_shows_while_the_job_is_paused() {
    let mut world = times::World::new();
    let windows = |size| {
        format!(
            "topic: out\nfrom: {{ topic: in }}\ntime: {{ idle_timeout: 1s }}\ngroup_by: [k]\n\
             window: {{ tumbling: {size} }}\naggregate: {{ n: count(*) }}\n"
        )
    };
    world.cluster.create("in", 1, None);
    world.cluster.create("out", 4, Some(&windows("1s")));
    world.live(|cluster, statuses| async move {
        let job = || statuses.job("out").unwrap_or_default();
        let account = || job().account.unwrap_or_default();
        send(&cluster, [1]);
        wait_until(|| account().processed == 1, &statuses).await;
        // This record gives three internal partitions no rows, so only the stop sends its offset
        // ranges.
        send(&cluster, [1]);
        wait_until(|| account().end_offset == 2, &statuses).await;
        cluster.set_paused("out", true);
        tokio::time::sleep(Duration::from_secs(1)).await;
        send(&cluster, 0..100);
        drop(cluster.partition("in", 0).delete_records(102));
        cluster.set_paused("out", false);
        wait_until(|| account().missed > 0, &statuses).await;
        assert!(cluster.add_version("out", windows("2s"), 0, Begin::Pending));
        wait_until(|| job().version == 2, &statuses).await;
        cluster.set_paused("out", true);
    });
    world.live(|_, statuses| async move {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let job = statuses.job("out").unwrap().summary();
        assert_eq!(job.missed_records, 100);
        assert_eq!(job.warnings[0].kind, WarningKind::MissedInput);
    });
}

#[test]
fn a_marked_window_does_not_delay_the_storing_of_a_gap() {
    let mut world = counting_world("", "emit: { every: 100ms }", 1);
    world.live(|cluster, statuses| async move {
        let account = || {
            statuses
                .job("out")
                .and_then(|it| it.account)
                .unwrap_or_default()
        };
        let topic_id = cluster.topic("out").unwrap().topic_id;
        let source = cluster.partition("in", 0);
        send(&cluster, [1]);
        wait_until(|| account().processed == 1, &statuses).await;
        let mut unreadable = BatchBuilder::new();
        unreadable.push(BASE_MS, None, Some(b"{"), &[]);
        source.append_committed(unreadable.build().unwrap());
        wait_until(
            || !cluster.job_gaps(topic_id).incomplete().is_empty(),
            &statuses,
        )
        .await;
        send(&cluster, 0..100);
        drop(source.delete_records(102));
        send(&cluster, [1]);
        wait_until(|| account().missed > 0, &statuses).await;
        // The clock of this runtime advances once all tasks are idle.
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert_eq!(cluster.job_gaps(topic_id).records(), 100);
    });
}

#[test]
fn a_changelog_misses_tombstones_only_if_the_job_was_away_for_their_retention() {
    for (away_s, missed) in [(40, 0), (70, 8)] {
        let mut world = counting_world(", changelog: upsert", "", 1);
        world.cluster.set_compacted("in", 60_000);
        world.live(|cluster, _| async move {
            send(&cluster, 0..10);
            // A quiet source does not make the job any less current.
            tokio::time::sleep(Duration::from_secs(200)).await;
        });
        world.began_ms = BASE_MS + (200 + away_s) * 1_000;
        world.cluster.crash(|| 0);
        send(&world.cluster, 0..8);
        world.cluster.partition("in", 0).compact_last_batch();
        world.live(|_, statuses| async move {
            let job = || statuses.job("out").unwrap_or_default();
            let is_through = |it: Account| (it.end_offset, it.waiting) == (18, 0);
            wait_until(|| job().account.is_some_and(is_through), &statuses).await;
            assert_eq!(job().missed_records, missed, "after {away_s} s");
        });
    }
}

#[test]
fn an_absence_just_short_of_the_retention_misses_no_tombstones() {
    for (is_paused, away_s, missed) in [
        (true, 3_597, 0),
        (true, 3_603, 8),
        (false, 3_530, 0),
        (false, 3_603, 8),
    ] {
        let mut world = counting_world(", changelog: upsert", "", 1);
        world.cluster.set_compacted("in", 3_600_000);
        world.live(|cluster, _| async move {
            send(&cluster, 0..10);
            tokio::time::sleep(Duration::from_secs(400)).await;
            if is_paused {
                cluster.set_paused("out", true);
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
        world.began_ms = BASE_MS + (400 + away_s) * 1_000;
        send(&world.cluster, 0..8);
        world.cluster.partition("in", 0).compact_last_batch();
        world.cluster.set_paused("out", false);
        world.live(|_, statuses| async move {
            let job = || statuses.job("out").unwrap_or_default();
            let is_through = |it: Account| (it.end_offset, it.waiting) == (18, 0);
            wait_until(|| job().account.is_some_and(is_through), &statuses).await;
            assert_eq!(job().missed_records, missed, "{is_paused}, {away_s} s");
        });
    }
}
