//! Random histories of a tiered or backed-up partition, against the list of the batches that were
//! appended.
//!
//! After each step, the leader must return every record within retention while the store works. No
//! replica may return anything wrong, or "out of range", whatever the store does. The follower runs
//! an archiver too, like a leader that has not heard of its deposal. A restore must give a
//! prefix of the log after each step, also while the cluster before the last restore runs on.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use streamgauge_cluster::controller::store_claim::Epoch;
use streamgauge_config::ConfigLoader;
use streamgauge_protocol::batch::{
    BatchBuilder, BatchHeader, BatchIter, TransactionMarker, TransactionResult,
};
use streamgauge_replica::shard::tiers::{RemoteError, Tiers, Wanted};
use streamgauge_storage::log::ReadError;
use tokio::time::Instant;

use super::memory_store::{FIRST_EPOCH, Fault, MemoryStore};
use super::replicas::{Group, KEY, Member, Proposals};
use crate::archiver::{Archiver, Settings, Shared};
use crate::names::{Folder, sequence_of};
use crate::object::Sizes;
use crate::reader::Reader;
use crate::retention::Retention;
use crate::throttle::Throttle;

const SIZES: Sizes = Sizes {
    block_bytes: 200,
    object_bytes: 350,
    fan_out: 2,
};
pub const DAY_MS: i64 = 86_400_000;
pub const UPLOAD_INTERVAL_MS: i64 = 300;
/// Enough for a few requests to a slow store.
const PATIENCE: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy)]
pub enum Step {
    /// Producer 0 has no transactions. The timestamp is so much before the clock.
    Append {
        producer: i64,
        age_ms: i64,
    },
    End {
        producer: i64,
        commits: bool,
    },
    Wait(i64),
    Archive {
        is_leader: bool,
    },
    ExpireLocally(usize),
    CatchUp,
    ChangeLeader,
    Restart(usize),
    DeleteRecords {
        percent: i64,
    },
    Store(Fault),
    Raft(Proposals),
    Restore,
    OldClustersDelete,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    use Fault::{
        DelaysDeletions, DelaysUploads, Down, FlipsBits, HidesObjects, LosesAnswers, Slow,
    };
    let faults = vec![
        Down,
        Slow,
        LosesAnswers,
        DelaysUploads,
        DelaysDeletions,
        HidesObjects,
        FlipsBits,
    ];
    let mishaps = vec![Proposals::CommitWithoutAnswer, Proposals::Drop];
    let step = prop_oneof![
        40 => (0..3i64, 0..300i64).prop_map(|(producer, age_ms)| Step::Append { producer, age_ms }),
        14 => (1..3i64, any::<bool>()).prop_map(|(producer, commits)| Step::End { producer, commits }),
        8 => (1..400i64).prop_map(Step::Wait),
        24 => prop::bool::weighted(0.8).prop_map(|is_leader| Step::Archive { is_leader }),
        12 => (0..2usize).prop_map(Step::ExpireLocally),
        3 => Just(Step::CatchUp),
        2 => Just(Step::ChangeLeader),
        2 => (0..2usize).prop_map(Step::Restart),
        1 => (0..=100i64).prop_map(|percent| Step::DeleteRecords { percent }),
        3 => prop::sample::select(faults).prop_map(Step::Store),
        6 => Just(Step::Store(Fault::None)),
        2 => prop::sample::select(mishaps).prop_map(Step::Raft),
        5 => Just(Step::Raft(Proposals::Commit)),
        1 => Just(Step::Restore),
        2 => Just(Step::OldClustersDelete),
    ];
    prop::collection::vec(step, 1..200)
}

pub struct Appended {
    pub header: BatchHeader,
    pub batch: Bytes,
    pub is_aborted: bool,
}

pub struct World {
    pub store: Arc<MemoryStore>,
    pub epoch: Epoch,
    pub group: Arc<Mutex<Group>>,
    pub archivers: Vec<Archiver<Member>>,
    /// Those of the clusters that a restore has replaced.
    pub old_archivers: Vec<Archiver<Member>>,
    pub now_ms: i64,
    pub appended: Vec<Appended>,
    /// The places in `appended` of each open transaction.
    pub open: BTreeMap<i64, Vec<usize>>,
    pub deleted_to: i64,
    /// How far a restore has been seen to reach.
    pub saved_to: Option<i64>,
}

impl World {
    pub fn new(retention_ms: i64, retention_bytes: i64) -> Self {
        let mut config = ConfigLoader::new().finish("test").unwrap().topic_defaults;
        (config.retention_ms, config.retention_bytes) = (retention_ms, retention_bytes);
        config.tiering.is_enabled = true;
        config.tiering.local_retention_ms = 200;
        config.tiering.local_retention_bytes = 300;
        config.tiering.delete_delay_ms = 100;
        let mut world = Self {
            store: Arc::new(MemoryStore::claimed()),
            epoch: FIRST_EPOCH,
            group: Arc::new(Mutex::new(Group::new(config))),
            archivers: Vec::new(),
            old_archivers: Vec::new(),
            now_ms: 1_000,
            appended: Vec::new(),
            open: BTreeMap::new(),
            deleted_to: 0,
            saved_to: None,
        };
        world.archivers = vec![world.archiver(0), world.archiver(1)];
        world
    }

    pub fn group(&self) -> MutexGuard<'_, Group> {
        self.group.lock().unwrap()
    }

    pub fn archiver(&self, id: usize) -> Archiver<Member> {
        self.archiver_with(id, Throttle::new(|| None), false)
    }

    pub fn archiver_with(
        &self,
        id: usize,
        throttle: Throttle,
        is_always_backed_up: bool,
    ) -> Archiver<Member> {
        let (group, log) = (Arc::clone(&self.group), self.group().logs[id].reader());
        let shared = Shared::new(self.store.access(), 1 << 20, SIZES, throttle);
        let settings = Settings {
            epoch: self.epoch,
            upload_interval_ms: UPLOAD_INTERVAL_MS,
            has_store: true,
            is_always_backed_up,
        };
        Archiver::new(
            shared,
            Member {
                key: KEY,
                group,
                id,
                log,
            },
            settings,
        )
    }

    fn append(&mut self, batch: Bytes) {
        let batch = self.group().append(batch, self.now_ms);
        self.appended.push(Appended {
            header: BatchHeader::parse(&batch).unwrap(),
            batch,
            is_aborted: false,
        });
    }

    pub async fn take(&mut self, step: Step) {
        let (leader, now_ms) = (self.group().leader, self.now_ms);
        let first_producer = 10 * self.epoch.number as i64;
        match step {
            Step::Append { producer, age_ms } => {
                let (mut batch, count) = (BatchBuilder::new(), self.appended.len());
                if producer > 0 {
                    batch = batch
                        .producer(first_producer + producer, 0, 0)
                        .transactional();
                    self.open.entry(producer).or_default().push(count);
                }
                let value = count.to_string();
                let batch = batch.record(now_ms - age_ms, None, Some(value.as_bytes()));
                self.append(batch.record(now_ms - age_ms, None, None).build().unwrap());
            }
            Step::End { producer, commits } => {
                let Some(places) = self.open.remove(&producer) else {
                    return;
                };
                for place in places {
                    self.appended[place].is_aborted = !commits;
                }
                let marker = TransactionMarker {
                    result: match commits {
                        true => TransactionResult::Commit,
                        false => TransactionResult::Abort,
                    },
                    coordinator_epoch: 0,
                };
                let batch = marker.to_batch(first_producer + producer, 0, now_ms);
                self.append(batch.unwrap());
            }
            Step::Wait(time_ms) => self.now_ms += time_ms,
            Step::Archive { is_leader } => {
                let id = leader ^ usize::from(!is_leader);
                self.archivers[id].step(now_ms).await;
            }
            Step::ExpireLocally(id) => self.group().expire(id, now_ms),
            Step::CatchUp => self.group().catch_up(1 - leader),
            Step::ChangeLeader => {
                self.group().catch_up(1 - leader);
                self.group().leader = 1 - leader;
            }
            Step::Restart(id) => {
                self.group().restart(id, now_ms);
                self.archivers[id] = self.archiver(id);
            }
            Step::DeleteRecords { percent } => {
                let offset = self.group().last_stable_offset() * percent / 100;
                self.deleted_to = self.deleted_to.max(offset);
                self.group().delete_records(offset);
            }
            Step::Store(fault) => self.store.set_fault(fault),
            Step::Raft(proposals) => self.group().proposals = proposals,
            Step::Restore => self.restore().await,
            Step::OldClustersDelete => drop(self.let_old_clusters_delete().await),
        }
    }

    pub async fn check(&self, salt: usize) {
        let leader = self.group().leader;
        self.check_start();
        let works = matches!(
            self.store.fault(),
            Fault::None | Fault::DelaysUploads | Fault::DelaysDeletions
        );
        for id in 0..2 {
            if let Err(error) = self.read_all(id, salt).await {
                assert!(RemoteError::of(&error).is_some(), "replica {id}: {error}");
                // A follower that lags may look for objects that have expired.
                assert!(id != leader || !works, "the leader: {error}");
            }
        }
    }

    /// Only DeleteRecords and the retention of both tiers may move the start.
    fn check_start(&self) {
        let group = self.group();
        let start = group.logs[group.leader].reader().earliest_offset();
        assert!(start >= self.deleted_to);
        // A restored log has an entry without records.
        let mut bytes_after = 100 * i64::from(self.epoch != FIRST_EPOCH);
        for Appended { header, batch, .. } in self.appended.iter().rev() {
            let (age_ms, config) = (self.now_ms - header.largest_timestamp(), &group.config);
            let may_go = header.base_offset < self.deleted_to
                || (0..age_ms).contains(&config.retention_ms)
                || (0..=bytes_after).contains(&config.retention_bytes);
            assert!(header.base_offset >= start || may_go, "{header:?} is lost");
            bytes_after += batch.len() as i64;
        }
    }

    /// Reads the committed records, and searches for a time, with an empty cache.
    async fn read_all(&self, id: usize, salt: usize) -> Result<(), ReadError> {
        let log = self.group().logs[id].reader();
        let (start, end) = (log.earliest_offset(), self.group().last_stable_offset());
        let reader = Reader::new(&self.store.access(), [16 << 20, 64 << 20][salt % 2]);
        let tiers = Tiers::new(KEY, &log, Some(&reader));
        let kept = self
            .appended
            .iter()
            .filter(|it| it.header.next_offset() > start);
        let kept = Vec::from_iter(kept.filter(|it| it.header.next_offset() <= end));
        let mut expected = kept.iter().filter(|it| !it.is_aborted);
        let mut offset = start;
        while offset < end {
            let wanted = Wanted {
                offset,
                bytes_max: [1, 170, 1_000][salt % 3],
                offset_limit: end,
                at_least_one: true,
                lists_aborted: true,
            };
            let found = tiers.read_checked(wanted, PATIENCE).await?;
            assert!(found.read.next_offset > offset);
            offset = found.read.next_offset;
            for batch in found.into_slices().into_iter().flat_map(BatchIter::new) {
                assert_eq!(Some(&batch.unwrap().1), expected.next().map(|it| &it.batch));
            }
        }
        assert!(expected.next().is_none(), "records are missing");
        let kept = Vec::from_iter(kept.iter().filter(|it| it.header.records_count > 0));
        let Some(probe) = kept.get(salt * 7 % kept.len().max(1)) else {
            return Ok(());
        };
        let time_ms = probe.header.max_timestamp;
        let first = kept.iter().find(|it| it.header.max_timestamp >= time_ms);
        let found = tiers.offset_for_timestamp(time_ms, end, Instant::now() + PATIENCE);
        let found = found.await?.map(|it| it.offset);
        assert_eq!(found, first.map(|it| it.header.base_offset.max(start)));
        if salt.is_multiple_of(8) && log.active_remote().is_some() {
            // Of equal timestamps, the first counts.
            let largest = kept.iter().rev().max_by_key(|it| it.header.max_timestamp);
            let found = tiers.max_timestamp(end, Instant::now() + PATIENCE).await?;
            let found = found.map(|it| it.offset);
            assert_eq!(found, largest.map(|it| it.header.base_offset.max(start)));
        }
        Ok(())
    }

    /// Ends all faults and transactions, and lets both replicas do all that they can.
    pub async fn settle(&mut self) {
        self.take(Step::Store(Fault::None)).await;
        self.take(Step::Raft(Proposals::Commit)).await;
        for producer in 1..3 {
            let commits = true;
            self.take(Step::End { producer, commits }).await;
        }
        let leader = self.group().leader;
        self.archivers[leader] = self.archiver(leader);
        for wait_ms in [1_000, 1_000, DAY_MS, 1_000, 1_000] {
            self.now_ms += wait_ms;
            loop {
                let step = self.archivers[leader].step(self.now_ms).await;
                assert_eq!(step.failure, None);
                if !step.has_advanced {
                    break;
                }
            }
            self.take(Step::CatchUp).await;
            self.take(Step::ExpireLocally(0)).await;
            self.take(Step::ExpireLocally(1)).await;
            self.check(0).await;
        }
    }

    /// After [`Self::settle`]: nothing of a tiered log is local, and the store has no more than
    /// retention allows.
    pub fn check_tidy(&self) {
        let group = self.group();
        let remote = group.logs[0].remote().unwrap();
        let is_tiered = group.config.tiering.is_enabled;
        let starts = Vec::from_iter(group.logs.iter().map(|it| it.log_start_offset()));
        if is_tiered {
            assert_eq!(starts, [group.end_offset(); 2]);
            assert!(group.config.retention_ms < 0 || remote.size_in_bytes() == 0);
        } else {
            assert_eq!(remote.start_offset, starts[group.leader]);
        }
        if is_tiered && let Ok(bytes_max) = u64::try_from(group.config.retention_bytes) {
            assert!(remote.size_in_bytes() <= bytes_max + SIZES.object_bytes as u64);
        }
        let (mut covered_to, last_sequence) = (0, remote.lineage.sequence);
        let objects = self.store.objects();
        for name in objects.iter().filter(|it| !it.ends_with(".page")) {
            if self.may_have_orphans(is_tiered) && sequence_of(name) > Some(last_sequence) {
                continue;
            }
            // A failed first attempt to begin tiering uploads nothing.
            assert!(name.contains(&format!("{:016x}", remote.generation)));
            let mut offsets = name.rsplit('/').next().unwrap().split('-');
            let [base, end] = [(); 2].map(|()| offsets.next().unwrap().parse::<i64>().unwrap());
            assert!(
                base >= covered_to && end > remote.start_offset,
                "{name} is an orphan"
            );
            covered_to = end;
        }
    }

    /// The last uploads of an old cluster, or of a backup's deposed leader, stay until the log has
    /// had as many states.
    fn may_have_orphans(&self, is_tiered: bool) -> bool {
        !is_tiered || self.epoch != FIRST_EPOCH
    }
}

pub fn run(history: impl Future<Output = ()>) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    runtime.block_on(history);
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 300, ..test_scale::cases(32) })]

    #[test]
    fn every_record_within_retention_can_be_read_whatever_the_store_does(
        steps in steps(),
        retention_ms in prop_oneof![Just(-1), 500..3_000i64],
        retention_bytes in prop_oneof![Just(-1), 1_000..5_000i64],
        is_backup in prop::bool::weighted(0.3),
    ) {
        run(async {
            let mut world = World::new(retention_ms, retention_bytes);
            if is_backup {
                world.back_up_instead();
            }
            for (number, step) in steps.into_iter().enumerate() {
                world.take(step).await;
                world.check(number).await;
                world.check_restorable().await;
            }
            world.settle().await;
            if world.may_have_orphans(!is_backup) {
                // Retention has added states since the last sweep.
                world.settle().await;
            }
            world.check_tidy();
            world.check_all_restorable().await;
        });
    }
}

/// A partition whose 30 batches are only in the store.
pub async fn archived() -> World {
    let mut world = World::new(-1, -1);
    for age_ms in 0..30 {
        world
            .take(Step::Append {
                producer: 0,
                age_ms,
            })
            .await;
    }
    world.settle().await;
    world.check_tidy();
    world
}

pub fn reconfigure(world: &World, change: impl FnOnce(&mut streamgauge_config::TopicConfig)) {
    let mut group = world.group();
    change(Arc::make_mut(&mut group.config));
    group.configure();
}

#[test]
fn switching_off_deletes_the_objects_even_if_the_consent_is_removed_at_once() {
    run(async {
        let mut world = archived().await;
        assert!(!world.group().config.tiering.deletes_on_disable);
        reconfigure(&world, |config| config.tiering.is_enabled = false);
        world.deleted_to = 60;
        world.settle().await;
        assert_eq!(world.store.objects(), [""; 0]);
        reconfigure(&world, |config| config.tiering.is_enabled = true);
        let (producer, age_ms) = (0, 0);
        world.take(Step::Append { producer, age_ms }).await;
        world.settle().await;
        world.check_tidy();
        assert_eq!(world.store.objects().len(), 1);
    });
}

#[test]
fn without_copies_retention_takes_the_objects_first_and_then_the_segments() {
    run(async {
        let mut world = archived().await;
        let names = world.store.objects();
        reconfigure(&world, |config| config.tiering.is_copy_disabled = true);
        let (producer, age_ms) = (0, 0);
        world.take(Step::Append { producer, age_ms }).await;
        world.settle().await;
        assert_eq!(world.store.objects(), names);
        reconfigure(&world, |config| config.retention_ms = DAY_MS / 2);
        world.settle().await;
        assert_eq!(world.store.objects(), [""; 0]);
        assert_eq!(world.group().logs[1].reader().earliest_offset(), 62);
    });
}

#[test]
fn unlimited_retention_reads_no_page() {
    run(async {
        let world = archived().await;
        let config = Arc::clone(&world.group().config);
        let remote = world.group().logs[0].remote().unwrap();
        assert!(remote.extents[0].level > 0);
        world.store.set_fault(Fault::Down);
        let retention = Retention {
            config: &config,
            remote: &remote,
            local_bytes: 0,
            local_max_timestamp: None,
            now_ms: world.now_ms,
        };
        let reader = Reader::new(&world.store.access(), 1 << 20);
        let retained = retention.apply(Folder::of(KEY, &remote), &reader).await;
        assert_eq!(retained, Ok(None));
    });
}

#[test]
fn a_local_record_ages_the_objects_under_the_newest_clock() {
    run(async {
        let mut world = archived().await;
        let names = world.store.objects();
        reconfigure(&world, |config| {
            config.tiering.is_copy_disabled = true;
            config.ages_by_newest_record = true;
            config.retention_ms = DAY_MS / 2;
        });
        world.settle().await;
        assert_eq!(world.store.objects(), names);
        let (producer, age_ms) = (0, 0);
        world.take(Step::Append { producer, age_ms }).await;
        world.settle().await;
        assert_eq!(world.store.objects(), [""; 0]);
    });
}

#[test]
fn the_largest_timestamp_is_found_wherever_records_were_deleted() {
    run(async {
        // The timestamps fall, so the largest of each object and page is the first to go.
        let mut world = archived().await;
        for percent in (5..100).step_by(5) {
            world.take(Step::DeleteRecords { percent }).await;
            world.check(0).await;
        }
    });
}

#[test]
fn an_empty_cleanup_policy_keeps_all_records_but_not_on_the_disks() {
    run(async {
        let mut world = archived().await;
        reconfigure(&world, |config| {
            config.cleanup_policy.delete = false;
            config.retention_ms = 500;
        });
        let (producer, age_ms) = (0, 0);
        world.take(Step::Append { producer, age_ms }).await;
        world.settle().await;
        for log in &world.group().logs {
            let starts = (log.reader().earliest_offset(), log.log_start_offset());
            assert_eq!(starts, (0, 62));
        }
    });
}

#[test]
fn a_new_leader_that_lacks_records_after_the_remote_end_leaves_no_gap() {
    run(async {
        let mut world = World::new(-1, -1);
        let (producer, age_ms, is_leader) = (0, 0, true);
        for _ in 0..30 {
            world.take(Step::Append { producer, age_ms }).await;
        }
        // As retention does on a follower that has not heard of tiering.
        world.group().logs[1].set_log_start_offset(40).unwrap();
        for _ in 0..2 {
            world.take(Step::Archive { is_leader }).await;
        }
        let remote = world.group().logs[0].remote().unwrap();
        assert!((1..40).contains(&remote.end_offset));
        world.take(Step::ChangeLeader).await;
        world.take(Step::Archive { is_leader }).await;
        assert_eq!(world.group().logs[1].reader().earliest_offset(), 40);
        world.deleted_to = 40;
        world.settle().await;
        world.check_tidy();
    });
}

#[test]
fn a_sweep_reports_an_object_that_somebody_has_deleted() {
    run(async {
        let mut world = archived().await;
        let name = world.store.objects().remove(0);
        assert!(name.ends_with(".log"));
        let store = world.store.access().store;
        store.delete(vec![name.clone()]).await.unwrap();
        world.archivers[0].step(world.now_ms + DAY_MS).await;
        let step = world.archivers[0].step(world.now_ms + 2 * DAY_MS).await;
        assert!(step.failure.unwrap().contains(&name));
    });
}
