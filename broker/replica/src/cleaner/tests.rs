//! Which log the cleaner takes next, and what becomes of logs that cannot be compacted.

use std::path::{Path, PathBuf};

use crossbeam_channel::unbounded;
use streamgauge_config::ConfigLoader;
use streamgauge_protocol::batch::{BatchBuilder, StampedBatch};
use streamgauge_storage::Term;
use streamgauge_storage::disk::sim::SimDisk;
use streamgauge_storage::log::{Entry, Log, LogConfig, LogStart};
use uuid::Uuid;

use super::*;
use crate::shard::event::{Event, PartitionId};
use crate::shard::handle::{PartitionHandle, ShardHandle};
use crate::topics::{Slot, TopicHandle};

const TIME_MS: i64 = 1_000_000;

/// The view of a new log with some sealed segments.
fn view(index: i32) -> Arc<PartitionView> {
    let config = LogConfig {
        segment_bytes: 500,
        ..LogConfig::default()
    };
    let (disk, start) = (Arc::new(SimDisk::new()), LogStart::of_new_partition());
    let mut log = Log::create(disk, Path::new("/log"), config, start, "id", 0).unwrap();
    for offset in 0..30 {
        let batch = BatchBuilder::new().record(TIME_MS, Some(b"key"), Some(b"value"));
        let entry = Entry {
            index: log.last_index().next(),
            term: Term(1),
            batch: StampedBatch::stamp(batch.build().unwrap(), offset, 0).unwrap(),
        };
        log.append(&[entry], TIME_MS).unwrap();
    }
    let topic_id = Uuid::from_u128(1);
    let key = PartitionKey { topic_id, index };
    Arc::new(PartitionView::new(key, log.reader(), 30))
}

fn topic(config: TopicConfig, partitions: Vec<Slot>) -> (Arc<TopicRegistry>, Arc<TopicHandle>) {
    let (name, topic_id) = (Arc::from("table"), Uuid::from_u128(1));
    let topic = TopicHandle::new(name, topic_id, Arc::new(config), partitions);
    let (topics, topic) = (TopicRegistry::new(Arc::default()), Arc::new(topic));
    topics.insert(Arc::clone(&topic));
    (Arc::new(topics), topic)
}

/// A shard whose partitions cannot be compacted. Returns the ids of those that it was asked for.
fn refusing_shard(error: fn() -> StorageError) -> (ShardHandle, Arc<Mutex<Vec<u32>>>) {
    let (mailbox, events) = unbounded();
    let asked = Arc::<Mutex<Vec<u32>>>::default();
    let noted = Arc::clone(&asked);
    std::thread::spawn(move || {
        for event in events {
            if let Event::BeginCompaction {
                partition, reply, ..
            } = event
            {
                noted.lock().unwrap().push(partition.0);
                drop(reply.send(Err(error())));
            }
        }
    });
    (ShardHandle::new(mailbox), asked)
}

fn cleaner(shard: &ShardHandle) -> (Cleaner, Arc<TopicRegistry>, Arc<TopicHandle>) {
    let config = ConfigLoader::new().finish("test").unwrap();
    let mut topic_config = config.topic_defaults.clone();
    topic_config.cleanup_policy.compact = true;
    let slot = |index| {
        Slot::Here(PartitionHandle::new(
            shard.clone(),
            PartitionId(index),
            view(index as i32),
        ))
    };
    let (topics, topic) = topic(topic_config, vec![slot(0), slot(1)]);
    let cleaner = Cleaner::new(Arc::clone(&topics), Arc::new(config));
    (cleaner, topics, topic)
}

#[tokio::test]
async fn a_log_that_cannot_be_compacted_now_lets_others_go_first() {
    let (shard, asked) = refusing_shard(|| StorageError::DiskFull {
        path: PathBuf::new(),
    });
    let (cleaner, ..) = cleaner(&shard);
    for had_candidate in [true, true, false, true] {
        assert_eq!(cleaner.compact_dirtiest().await, had_candidate);
    }
    assert_eq!(*asked.lock().unwrap(), [0, 1, 0]);
}

#[tokio::test]
async fn a_replica_that_replaces_a_hopeless_one_is_compacted_again() {
    let (shard, asked) = refusing_shard(|| StorageError::Failed);
    let (cleaner, topics, topic) = cleaner(&shard);
    for had_candidate in [true, true, false, false] {
        assert_eq!(cleaner.compact_dirtiest().await, had_candidate);
    }
    assert_eq!(cleaner.meters.given_up.get(), 2);
    let replica = PartitionHandle::new(shard.clone(), PartitionId(7), view(1));
    topics.set_slot(&topic, 1, Slot::Here(replica));
    for had_candidate in [true, false] {
        assert_eq!(cleaner.compact_dirtiest().await, had_candidate);
    }
    assert_eq!(*asked.lock().unwrap(), [0, 1, 7]);
    topics.remove(topic.topic_id);
    drop(topic);
    assert!(!cleaner.compact_dirtiest().await);
    assert_eq!(cleaner.meters.given_up.get(), 0);
}

/// The seconds of this period in which the cleaner looks for work.
async fn looks_within(cleaner: &Cleaner, period: Duration) -> Vec<u64> {
    let (started, looked_at_ms) = (Instant::now(), &cleaner.meters.looked_at_ms);
    let mut looks = Vec::new();
    while started.elapsed() < period {
        looked_at_ms.set(0);
        tokio::time::sleep(Duration::from_millis(100)).await;
        looks.extend((looked_at_ms.get() != 0).then(|| started.elapsed().as_secs()));
    }
    looks
}

#[tokio::test(start_paused = true)]
async fn the_first_look_after_a_start_waits_like_the_later_ones() {
    let config = ConfigLoader::new().finish("test").unwrap();
    let backoff = Duration::from_millis(config.log_cleaner_backoff_ms.unsigned_abs());
    let (topics, _) = topic(config.topic_defaults.clone(), Vec::new());
    let cleaner = Arc::new(Cleaner::new(topics, Arc::new(config)));
    let started = Instant::now();
    let (stop, stopping) = watch::channel(false);
    let ((), looks) = tokio::join!(Arc::clone(&cleaner).run(stopping), async {
        let looks = looks_within(&cleaner, backoff * 5 / 2).await;
        stop.send_replace(true);
        looks
    });
    assert_eq!(looks, [1, 2].map(|count| count * backoff.as_secs()));
    assert_eq!(started.elapsed(), backoff * 5 / 2, "a stop ends the wait");
}

#[tokio::test(start_paused = true)]
async fn a_new_backoff_applies_to_the_wait_that_has_begun() {
    let config = ConfigLoader::new().finish("test").unwrap();
    let (topics, _) = topic(config.topic_defaults.clone(), Vec::new());
    let cleaner = Arc::new(Cleaner::new(topics, Arc::new(config)));
    let (stop, stopping) = watch::channel(false);
    let looking = looks_within(&cleaner, Duration::from_secs(25));
    let (looks, ..) = tokio::join!(looking, Arc::clone(&cleaner).run(stopping), async {
        for (seconds, dynamic_ms) in [(1, Some(2_000)), (4, None)] {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            cleaner.set_backoff_ms(dynamic_ms);
        }
        tokio::time::sleep(Duration::from_secs(20)).await;
        stop.send_replace(true);
    });
    // Without the dynamic value, the wait from second 4 on takes the default of 15 s.
    assert_eq!(looks, [2, 4, 19]);
}

#[test]
fn a_log_is_compacted_once_its_records_have_waited_for_long() {
    let mut config = ConfigLoader::new().finish("test").unwrap().topic_defaults;
    config.cleanup_policy.compact = true;
    config.min_cleanable_dirty_ratio = 1.0;
    config.max_compaction_lag_ms = 1_000;
    let (mailbox, _events) = unbounded();
    let partition = PartitionHandle::new(ShardHandle::new(mailbox), PartitionId(0), view(0));
    let (topics, _) = topic(config, vec![Slot::Here(partition)]);
    let is_due = |now_ms| choice::dirtiest(&topics, |_| true, now_ms).0.is_some();
    assert!(!is_due(TIME_MS + 1_000));
    assert!(is_due(TIME_MS + 1_001));
}
