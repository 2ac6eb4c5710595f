//! The shard hands slow work to other threads as effects, and serves other partitions meanwhile.
//!
//! The disk of these tests fails every sync on the shard's own thread.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use streamgauge_config::ConfigLoader;
use streamgauge_protocol::batch::BatchBuilder;
use streamgauge_storage::StorageError;
use streamgauge_storage::disk::Disk;
use streamgauge_storage::disk::sim::{Faults, SimDisk};
use streamgauge_storage::producer_state::AppendOrigin;
use tokio::sync::oneshot;
use uuid::Uuid;

use super::backlogs::Backlogs;
use super::core::{Lane, Shard};
use super::event::{Acks, Append, Effect, Event, OpenPartition, PartitionId, SyncOf};
use super::replica_tests::{Answer, shard_settings};
use super::view::{PartitionKey, PartitionView};
use crate::replication::membership::Target;
use crate::replication::raft_id;

const SEGMENT_BYTES: usize = 1024 * 1024;
/// An append of this size does not go through the journal.
const LARGE: usize = 40_000;
const SEGMENT_MS: i64 = 100_000;
const RETENTION_MS: i64 = 1_000_000;
/// This partition is opened like the metadata log.
const METADATA: u32 = 8;

struct Rig {
    disk: SimDisk,
    shard: Shard,
    backlogs: Arc<Backlogs>,
    is_down: bool,
    views: Vec<Arc<PartitionView>>,
    effects: Vec<Effect>,
    now_ms: i64,
}

impl Rig {
    fn alone(partitions: u32) -> Self {
        Self::start(SimDisk::new(), 0, &[0], partitions)
    }

    fn start(disk: SimDisk, broker: i32, initial_voters: &[i32], partitions: u32) -> Self {
        let mut config = ConfigLoader::new().finish("test").unwrap().topic_defaults;
        config.segment_bytes = SEGMENT_BYTES as i32;
        (config.segment_ms, config.retention_ms) = (SEGMENT_MS, RETENTION_MS);
        let settings = shard_settings(Path::new("/"), broker);
        let mut rig = Self {
            backlogs: Arc::clone(&settings.backlogs),
            is_down: false,
            shard: Shard::open(settings, Arc::new(disk.clone()), 0).unwrap(),
            disk,
            views: Vec::new(),
            effects: Vec::new(),
            now_ms: 0,
        };
        for index in 0..partitions {
            let (reply, mut opened) = oneshot::channel();
            rig.give(Event::Open(Box::new(OpenPartition {
                key: PartitionKey {
                    topic_id: Uuid::from_u128(9),
                    index: index as i32,
                },
                topic: Arc::from("t"),
                directory: directory(index),
                config: Arc::new(config.clone()),
                initial_voters: initial_voters.to_vec(),
                target: Target::default(),
                founding_witness: None,
                may_be_removed: index != METADATA,
                reply,
            })));
            rig.run(|_| true);
            rig.views.push(opened.try_recv().unwrap().unwrap().view);
        }
        rig
    }

    fn give(&mut self, event: Event) {
        self.disk.set_faults(Faults {
            fail_syncs: true,
            ..Faults::default()
        });
        self.shard.handle(event, self.now_ms);
        self.effects.extend(self.shard.flush(self.now_ms));
        self.disk.set_faults(Faults::default());
    }

    /// Runs the chosen effects, including those that they cause. Returns their number.
    fn run(&mut self, is_chosen: impl Fn(&Effect) -> bool) -> usize {
        let mut count = 0;
        while let Some(at) = self.effects.iter().position(&is_chosen) {
            let ended = self.effects.remove(at).run();
            self.give(ended);
            count += 1;
        }
        count
    }

    fn append(&mut self, partition: u32, bytes: usize) -> Answer {
        let batch = BatchBuilder::new().record(self.now_ms, None, Some(&vec![7; bytes]));
        let (reply, answer) = oneshot::channel();
        let append = Append {
            batch: batch.build().unwrap(),
            acks: Acks::All,
            origin: AppendOrigin::Client,
            guard: None,
            leader_epoch: None,
            wait_ms_max: i64::MAX,
            held: None,
            reply,
        };
        self.give(Event::Append(PartitionId(partition), append));
        answer
    }

    fn append_to_all(&mut self, bytes: usize) -> Vec<Answer> {
        (0..self.views.len() as u32)
            .map(|index| self.append(index, bytes))
            .collect()
    }

    fn segments(&self, partition: u32) -> usize {
        let names = self.disk.list(&directory(partition)).unwrap();
        names.iter().filter(|name| name.ends_with(".log")).count()
    }
}

fn directory(partition: u32) -> PathBuf {
    format!("/t-{partition}").into()
}

fn is_sync(effect: &Effect) -> bool {
    matches!(effect, Effect::Sync { .. })
}

fn sync_of(partition: u32) -> impl Fn(&Effect) -> bool {
    move |effect| matches!(effect, Effect::Sync { of: SyncOf::Log(id), .. } if id.0 == partition)
}

fn offset(answer: &mut Answer) -> Option<i64> {
    Some(answer.try_recv().ok()?.unwrap().base_offset)
}

#[test]
fn a_partition_is_answered_after_its_own_sync_and_appends_share_the_next() {
    let mut rig = Rig::alone(2);
    let mut answers = [0, 1, 1, 1].map(|partition| rig.append(partition, LARGE));
    assert_eq!(rig.run(sync_of(1)), 2);
    assert_eq!(
        answers.each_mut().map(offset),
        [None, Some(0), Some(1), Some(2)]
    );
}

#[test]
fn small_appends_of_all_partitions_share_a_sync_and_survive_a_loss_of_power() {
    let mut rig = Rig::alone(20);
    let mut answers = rig.append_to_all(1);
    assert_eq!(answers.iter_mut().filter_map(offset).count(), 0);
    let before = rig.disk.operations();
    rig.run(|_| true);
    // A write and a sync for the blocks that the shard may queue, and again for the other appends.
    assert_eq!(rig.disk.operations() - before, 4);
    assert_eq!(answers.iter_mut().filter_map(offset).count(), 20);
    rig.disk.crash(&mut || 0);
    let again = Rig::start(rig.disk, 0, &[0], 20);
    assert!(again.views.iter().all(|view| view.high_watermark() == 1));
}

#[test]
fn a_commit_in_the_turn_of_the_next_append_costs_no_sync() {
    let mut rig = Rig::alone(1);
    drop(rig.append(0, 1));
    let synced = rig.effects.remove(0).run();
    rig.shard.handle(synced, rig.now_ms);
    drop(rig.append(0, 1));
    assert_eq!(rig.run(|_| true), 1);
}

#[test]
fn a_roll_holds_up_only_its_own_partition_whose_appends_keep_their_order() {
    let mut rig = Rig::alone(2);
    drop(rig.append(0, SEGMENT_BYTES - 1_000));
    let mut waiting = [2_000, 1, 1].map(|bytes| rig.append(0, bytes));
    let mut other = rig.append(1, 1);
    rig.run(is_sync);
    assert_eq!((offset(&mut other), rig.segments(0)), (Some(0), 1));
    rig.run(|_| true);
    assert_eq!(waiting.each_mut().map(offset), [1, 2, 3].map(Some));
    assert_eq!(rig.segments(0), 2);
}

#[test]
fn partitions_that_grow_old_together_roll_in_turn_and_take_appends_meanwhile() {
    let mut rig = Rig::alone(20);
    rig.append_to_all(1);
    rig.run(|_| true);
    rig.now_ms += SEGMENT_MS + 1;
    let mut answers = rig.append_to_all(1);
    rig.run(is_sync);
    assert_eq!(answers.iter_mut().filter_map(offset).count(), 17);
    for rolled in [4, 8, 12, 16, 20] {
        rig.run(|_| true);
        let found = (0..20).filter(|partition| rig.segments(*partition) == 2);
        assert_eq!(Vec::from_iter(found), Vec::from_iter(0..rolled));
        rig.give(Event::Tick);
    }
}

#[test]
fn retention_takes_one_partition_at_a_time() {
    let mut rig = Rig::alone(5);
    rig.append_to_all(1);
    rig.run(|_| true);
    rig.now_ms += 2 * RETENTION_MS;
    rig.give(Event::Tick);
    rig.run(is_sync);
    assert_eq!(rig.effects.len(), 1);
    assert_eq!(rig.run(|_| true), 5);
    assert!(rig.views.iter().all(|view| view.log_start_offset() == 1));
}

#[test]
fn retention_does_not_wait_for_the_commit_index_of_a_busy_partition() {
    let mut rig = Rig::alone(1);
    drop([SEGMENT_BYTES - 1_000, 2_000].map(|bytes| rig.append(0, bytes)));
    rig.run(|_| true);
    rig.now_ms += 1_000;
    rig.give(Event::Tick);
    assert!(rig.effects.iter().any(is_sync), "the state is not durable");
    rig.now_ms += 2 * RETENTION_MS;
    rig.give(Event::Tick);
    assert_eq!(rig.run(|effect| !is_sync(effect)), 1);
}

#[test]
fn records_are_deleted_and_logs_recovered_in_blocking_tasks() {
    let mut rig = Rig::alone(1);
    drop([rig.append(0, 1), rig.append(0, 1)]);
    rig.run(|_| true);
    let (reply, mut deleted) = oneshot::channel();
    rig.give(Event::DeleteRecords {
        partition: PartitionId(0),
        before_offset: 1,
        reply,
    });
    rig.run(|_| true);
    assert_eq!(deleted.try_recv(), Ok(Ok(1)));
    let again = Rig::start(rig.disk, 0, &[0], 1);
    assert_eq!(again.views[0].high_watermark(), 2);
}

#[test]
fn deleted_segments_are_removed_without_a_retention_check_also_after_a_restart() {
    for is_killed in [false, true] {
        let mut rig = Rig::alone(1);
        for _ in 0..4 {
            drop(rig.append(0, SEGMENT_BYTES - 1_000));
            rig.run(|_| true);
        }
        assert_eq!(rig.segments(0), 4);
        rig.give(Event::DeleteRecords {
            partition: PartitionId(0),
            before_offset: 2,
            reply: oneshot::channel().0,
        });
        if is_killed {
            while rig.views[0].log_start_offset() < 2 {
                let ended = rig.effects.remove(0).run();
                rig.give(ended);
            }
            assert_eq!(rig.segments(0), 4);
            rig = Rig::start(rig.disk, 0, &[0], 1);
        }
        rig.run(|_| true);
        assert_eq!(rig.segments(0), 2);
    }
}

#[test]
fn a_sync_that_misses_a_deleted_directory_does_not_fail_the_shard() {
    let mut rig = Rig::alone(2);
    drop(rig.append(0, LARGE));
    let (partition, (reply, _deleted)) = (PartitionId(0), oneshot::channel());
    rig.give(Event::Delete {
        partition,
        lives_on: None,
        reply,
    });
    assert_eq!(rig.segments(0), 1, "the shard removes no file");
    rig.run(|effect| !is_sync(effect));
    assert_eq!(rig.segments(0), 0);
    let source = std::io::ErrorKind::NotFound.into();
    let result = Err(StorageError::Io {
        action: "sync",
        path: directory(0),
        source,
    });
    rig.give(Event::Synced {
        of: SyncOf::Log(partition),
        result,
    });
    assert!(!rig.views[1].has_failed());
}

#[test]
fn a_failed_sync_also_ends_a_partition_that_is_detached() {
    let mut rig = Rig::alone(1);
    drop([SEGMENT_BYTES - 1_000, 2_000].map(|bytes| rig.append(0, bytes)));
    let (of, result) = (SyncOf::Log(PartitionId(0)), Err(StorageError::Failed));
    rig.give(Event::Synced { of, result });
    assert_eq!(rig.run(|effect| !is_sync(effect)), 1);
    assert!(rig.views[0].has_failed());
}

#[test]
fn a_shard_closes_when_its_effects_have_ended() {
    let mut rig = Rig::alone(1);
    let mut answers = [SEGMENT_BYTES - 1_000, 2_000].map(|bytes| rig.append(0, bytes));
    let (reply, mut closed) = oneshot::channel();
    rig.give(Event::Close { reply });
    assert!(closed.try_recv().is_err());
    rig.run(|_| true);
    assert_eq!(closed.try_recv(), Ok(()));
    assert_eq!(answers.each_mut().map(offset), [0, 1].map(Some));
}

/// Runs one tick on these brokers, with one exchange of messages. Returns the number of reads for
/// followers, and the bytes of entries that broker 2 has received.
fn exchange(rigs: &mut [Rig]) -> (usize, usize) {
    (0..rigs.len()).fold((0, 0), |(reads, bytes), from| {
        rigs[from].give(Event::Tick);
        let more = deliver(rigs, from);
        (reads + more.0, bytes + more.1)
    })
}

/// Runs one broker's effects and delivers its messages. Returns the same as [`exchange`].
fn deliver(rigs: &mut [Rig], from: usize) -> (usize, usize) {
    let (reads, mut bytes) = (rigs[from].run(is_read), 0);
    rigs[from].run(|_| true);
    for (to, sent) in rigs[from].shard.take_outbox() {
        let Some(rig) = rigs.get_mut(to as usize).filter(|rig| !rig.is_down) else {
            continue;
        };
        let entries = sent.message.entries.iter().filter(|_| to == 2);
        bytes += entries.map(|entry| entry.data.len()).sum::<usize>();
        rig.give(Event::Raft {
            messages: vec![sent],
        });
    }
    (reads, bytes)
}

fn is_read(effect: &Effect) -> bool {
    matches!(effect, Effect::BlockingTask(blocking_task) if blocking_task.lane == Lane::Reads)
}

#[test]
fn a_broker_that_returns_gets_its_backlog_from_blocking_tasks_and_a_little_at_a_time() {
    let mut rigs = [0, 1, 2].map(|broker| Rig::start(SimDisk::new(), broker, &[0, 1, 2], 8));
    for tick in 0..40 {
        exchange(&mut rigs[..2]);
        if tick == 8 || tick == 9 {
            rigs[0].append_to_all(SEGMENT_BYTES * 9 / 10);
        }
    }
    let (reads, bytes): (Vec<_>, Vec<_>) = (0..20).map(|_| exchange(&mut rigs)).unzip();
    assert!(rigs[2].views.iter().all(|view| view.high_watermark() == 2));
    assert!(reads.iter().sum::<usize>() >= 16, "{reads:?}");
    assert!(
        bytes.iter().all(|bytes| *bytes <= 4 * SEGMENT_BYTES),
        "{bytes:?}"
    );
}

/// Three idle brokers, of which the third has missed many small batches of each partition.
fn with_backlog(partitions: u32) -> [Rig; 3] {
    let mut rigs =
        [0, 1, 2].map(|broker| Rig::start(SimDisk::new(), broker, &[0, 1, 2], partitions));
    for tick in 0..100 {
        exchange(&mut rigs[..2]);
        if (8..58).contains(&tick) {
            (0..4).for_each(|_| drop(rigs[0].append_to_all(100)));
        }
    }
    rigs
}

#[test]
fn a_backlog_gives_way_to_producers_on_other_shards_unless_writes_need_it() {
    for (has_producers, is_needed, gives_way) in [
        (false, false, false),
        (true, false, true),
        (true, true, false),
    ] {
        let mut rigs = with_backlog(2);
        rigs[0].backlogs.note_producers(1, has_producers);
        if is_needed {
            rigs[1].is_down = true;
            rigs[0].give(Event::Disconnected { broker: 1 });
        }
        let bytes: Vec<_> = (0..8).map(|_| exchange(&mut rigs).1).collect();
        assert!(bytes[7] > 0, "{bytes:?}");
        assert_eq!(bytes[7] < 500, gives_way, "{is_needed}: {bytes:?}");
    }
}

#[test]
fn a_backlog_that_min_insync_replicas_needs_does_not_give_way() {
    let mut rigs = with_backlog(1);
    rigs[0].backlogs.note_producers(1, true);
    let mut config = ConfigLoader::new().finish("test").unwrap().topic_defaults;
    config.min_insync_replicas = 3;
    rigs[0].give(Event::Configure {
        partition: PartitionId(0),
        config: Arc::new(config),
    });
    let bytes: Vec<_> = (0..8).map(|_| exchange(&mut rigs).1).collect();
    assert!(bytes.iter().any(|bytes| *bytes > 500), "{bytes:?}");
}

#[test]
fn the_metadata_does_not_wait_for_its_turn() {
    let mut rigs = with_backlog(METADATA + 1);
    rigs[0].backlogs.note_producers(1, true);
    (0..40).for_each(|_| _ = exchange(&mut rigs));
    let end = |view: &Arc<PartitionView>| view.reader().log_end_offset();
    let ends: Vec<_> = rigs[2].views.iter().map(end).collect();
    assert!(ends[METADATA as usize] > 3 * ends[0], "{ends:?}");
}

#[test]
fn a_shard_says_when_its_backlog_goes_on_after_a_pause() {
    let mut rigs = with_backlog(1);
    rigs[0].backlogs.note_producers(1, true);
    rigs[0].backlogs.share(raft_id(2), 1, true);
    let leader_waits = (0..60).any(|round_trip| {
        if round_trip % 6 == 0 {
            exchange(&mut rigs);
        }
        rigs[0].now_ms += 5;
        deliver(&mut rigs, 0);
        deliver(&mut rigs, 2);
        rigs[0].shard.next_flush_ms().is_some()
    });
    assert!(leader_waits);
    let leader = &mut rigs[0];
    let due_ms = leader.now_ms + 5;
    assert_eq!(leader.shard.next_flush_ms(), Some(due_ms));
    assert!(!leader.shard.flush(due_ms - 1).iter().any(is_read));
    assert!(leader.shard.flush(due_ms).iter().any(is_read));
    assert_eq!(leader.shard.next_flush_ms(), None);
}

#[test]
fn a_vote_waits_for_the_sync_of_the_saved_states() {
    let mut rigs = [0, 1].map(|broker| Rig::start(SimDisk::new(), broker, &[0, 1], 1));
    // This exchange carries the pre-vote.
    exchange(&mut rigs);
    let [candidate, voter] = &mut rigs;
    candidate.run(|_| true);
    let messages = candidate
        .shard
        .take_outbox()
        .into_iter()
        .map(|(_, sent)| sent)
        .collect();
    voter.give(Event::Raft { messages });
    voter.run(sync_of(0));
    assert_eq!(voter.shard.take_outbox(), []);
    voter.run(|_| true);
    assert_eq!(voter.shard.take_outbox().len(), 1);
}
