//! The requests and bytes that quiet partitions and a failing store cause.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use streamgauge_config::ConfigLoader;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_replica::shard::view::PartitionKey;
use tokio::time::{Instant, sleep};

use super::memory_store::{FIRST_EPOCH, Fault, MemoryStore};
use super::replicas::{Group, KEY, Member};
use crate::archiver::{Archiver, Settings, Shared};
use crate::epochs::{self, Fence};
use crate::object::Sizes;
use crate::points::copy::Snapshot;
use crate::points::point::SavedLog;
use crate::store::paced::Paced;
use crate::throttle::Throttle;

const INTERVAL_MS: i64 = 300_000;
const DAY: usize = 288;
const RECORD_BYTES: usize = 3_000;
const READ_RATE: u64 = 1_000;

/// Backed-up partitions with the default settings.
struct Broker {
    store: Arc<MemoryStore>,
    shared: Arc<Shared>,
    archivers: Vec<Archiver<Member>>,
    now_ms: i64,
}

impl Broker {
    fn new(partitions: usize) -> Broker {
        let store = Arc::new(MemoryStore::claimed());
        store.set_fault(Fault::Distant);
        let (mut access, reads) = (store.access(), Throttle::new(|| Some(READ_RATE)));
        access.store = Arc::new(Paced::start(
            access.store,
            epochs::FOLDER,
            reads,
            Duration::from_secs(30),
            &access.runtime,
        ));
        let shared = Shared::new(access, 1 << 20, Sizes::default(), Throttle::new(|| None));
        let config = ConfigLoader::new().finish("test").unwrap().topic_defaults;
        let settings = Settings {
            epoch: FIRST_EPOCH,
            upload_interval_ms: INTERVAL_MS,
            has_store: true,
            is_always_backed_up: true,
        };
        let archivers = Vec::from_iter((0..).take(partitions).map(|index| {
            let (mut group, key) = (Group::new(config.clone()), PartitionKey { index, ..KEY });
            group
                .logs
                .iter_mut()
                .for_each(|it| it.configure(Default::default()));
            let (log, group) = (group.logs[0].reader(), Arc::new(Mutex::new(group)));
            Archiver::new(
                Arc::clone(&shared),
                Member {
                    key,
                    group,
                    id: 0,
                    log,
                },
                settings,
            )
        }));
        Broker {
            store,
            shared,
            archivers,
            now_ms: INTERVAL_MS,
        }
    }

    fn append(&self) {
        let batch = BatchBuilder::new().record(self.now_ms, None, Some(&[7; RECORD_BYTES]));
        let batch = batch.build().unwrap();
        for archiver in &self.archivers {
            archiver
                .replica
                .group
                .lock()
                .unwrap()
                .append(batch.clone(), self.now_ms);
        }
    }

    /// In each upload interval, each partition gets a record.
    async fn run(&mut self, intervals: usize) -> (usize, usize) {
        for _ in 0..intervals {
            self.append();
            for now_ms in [self.now_ms, self.now_ms + INTERVAL_MS / 2] {
                join_all(
                    self.archivers
                        .iter_mut()
                        .map(async |it| while it.step(now_ms).await.has_advanced {}),
                )
                .await;
                sleep(Duration::from_secs(150)).await;
            }
            self.now_ms += INTERVAL_MS;
        }
        self.store.take_traffic()
    }

    fn is_saved_to(&self, offset: usize) -> bool {
        self.archivers
            .iter()
            .all(|it| self.shared.reaches.has(it.replica.key, offset as i64))
    }

    async fn copy(&self, previous: Option<SavedLog>, tombstones_since_ms: i64) -> SavedLog {
        let log = self.archivers[0].replica.log.snapshot();
        let (end_offset, fence) = (
            log.log_end_offset(),
            Fence {
                store: &*self.store,
                epoch: FIRST_EPOCH,
            },
        );
        let snapshot = Snapshot {
            log,
            taken_ms: self.now_ms,
            tombstones_since_ms,
            is_throttled: true,
        };
        let copy = snapshot
            .upload(&self.shared, fence, 1, end_offset, previous)
            .await
            .unwrap();
        SavedLog {
            end_offset,
            copy: Some(copy),
            ..SavedLog::default()
        }
    }
}

#[tokio::test(start_paused = true)]
async fn quiet_partitions_share_their_listings_deletions_and_backoff() {
    let count = test_scale::count(200, 1_000) as usize;
    let mut broker = Broker::new(count);
    broker.run(1).await;
    let (requests, _) = broker.run(1).await;
    println!("{count} partitions: {requests} requests");
    assert!(
        broker.is_saved_to(2) && requests < count * 5 / 2,
        "{requests}"
    );

    broker.store.set_fault(Fault::Down);
    assert!(broker.run(1).await.0 < 10);
    let store = Arc::clone(&broker.shared.access.store);
    join_all((0..count).map(|_| store.put("x", "x".into()))).await;
    assert!(broker.store.take_traffic().0 < 10);
    broker.store.set_fault(Fault::Distant);
    broker.run(1).await;
    assert!(broker.is_saved_to(4));
}

#[tokio::test(start_paused = true)]
async fn a_day_of_a_trickle_is_written_few_times() {
    let mut broker = Broker::new(1);
    let (_, bytes) = broker.run(DAY).await;
    println!("a backup writes {bytes} bytes");
    assert!(
        broker.is_saved_to(DAY) && bytes < 10 * DAY * RECORD_BYTES,
        "{bytes}"
    );

    let (broker, mut previous) = (Broker::new(1), None);
    for _ in 0..DAY {
        broker.append();
        previous = Some(broker.copy(previous, 0).await);
        assert!(previous.iter().flat_map(SavedLog::objects).count() < 10);
    }
    let (_, bytes) = broker.store.take_traffic();
    println!("save points write {bytes} bytes");
    assert!(bytes < 10 * DAY * RECORD_BYTES, "{bytes}");
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_not_extended_by_another_log_or_after_tombstones_may_have_gone() {
    let (broker, mut other) = (Broker::new(1), Broker::new(1));
    (0..4).for_each(|_| broker.append());
    let first = broker.copy(None, 0).await;
    broker.append();
    other.now_ms += 1;
    (0..5).for_each(|_| other.append());
    for (broker, since_ms, objects) in [(&broker, 0, 2), (&broker, i64::MAX, 1), (&other, 0, 1)] {
        assert_eq!(
            broker
                .copy(Some(first.clone()), since_ms)
                .await
                .objects()
                .count(),
            objects
        );
    }
}

#[tokio::test(start_paused = true)]
async fn remote_reads_keep_their_quota() {
    let (broker, began) = (Broker::new(0), Instant::now());
    broker.store.insert("a", vec![0; 2_000].into());
    for _ in 0..6 {
        broker
            .shared
            .access
            .store
            .get_run("a", &[0..1_000, 1_000..2_000])
            .await
            .unwrap();
    }
    assert_eq!(began.elapsed().as_secs(), 5 * 2_000 / READ_RATE);
}
