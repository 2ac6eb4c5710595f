//! A shard: the partitions of one thread, as a state machine.
//!
//! `handle` processes one event. `flush`, called once the mailbox is drained, lets every touched
//! partition write, and returns the work that blocks on the disk: [`syncs`] and [`blocking_tasks`].
//! The time is an argument, and all file access goes through [`Disk`].

use std::collections::{HashMap, HashSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use raft::eraftpb::Message;
use streamgauge_storage::StorageError;
use streamgauge_storage::disk::Disk;
use streamgauge_storage::hard_state::{GroupKey, HardStates};
use streamgauge_storage::journal::{self, Journal, Unrestored};
use streamgauge_storage::log::compaction::Swap;
use tokio::sync::oneshot;

mod blocking_tasks;
mod catch_up;
mod clock;
mod files;
mod pace;
mod space;
mod syncs;
mod witnesses;

use super::backlogs::Backlogs;
use super::changes::Changes;
use super::event::{
    AppendError, DeleteRecordsError, Effect, Event, GroupMessage, PartitionId, TimeBoundError,
};
use super::partition::{Partition, Turn, tell_level};
use super::view::PartitionKey;
use crate::replication::hibernation::{Mark, Watch};
use crate::replication::throttle::ReplicationQuotas;
use crate::replication::{broker_id, raft_id, witness_id};
pub use blocking_tasks::{BlockingTask, Lane, Sequel};
use clock::IdSet;
use streamgauge_process::logging;

/// How often a partition saves its recovery point, in milliseconds.
const RECOVERY_POINT_INTERVAL_MS: i64 = 1_000;

/// The settings of a shard.
#[derive(Debug, Clone)]
pub struct ShardSettings {
    pub broker_id: i32,
    /// The shard's number on its broker.
    pub number: u32,
    /// The directory for the hard states of the shard's groups and, on the first shard, the
    /// journal. The partitions' directories are its siblings.
    pub directory: PathBuf,
    /// Milliseconds between two checks for segments to delete by retention.
    pub retention_check_interval_ms: i64,
    pub producer_expiration_ms: i64,
    /// Milliseconds between two checks for expired producers.
    pub producer_expiration_check_interval_ms: i64,
    /// The seed for the election timeouts of the shard's groups, and the shard's first epoch. It
    /// must differ after each start.
    pub seed: u64,
    /// The maximum size of the entries in one message to another replica.
    pub message_bytes_max: u64,
    /// The replication throttles, shared by all shards of the broker.
    pub quotas: Arc<ReplicationQuotas>,
    /// The record of leadership and replica changes, shared by all shards of the broker.
    pub changes: Arc<Changes>,
    pub backlogs: Arc<Backlogs>,
    /// See [`journal::FILE_BYTES`].
    pub journal_file_bytes: u64,
}

enum Phase {
    Open,
    /// The shard is waiting for its running syncs and blocking tasks to finish.
    Closing(oneshot::Sender<()>),
    Closed,
}

pub struct Shard {
    settings: ShardSettings,
    disk: Arc<dyn Disk>,
    /// The partitions, except those detached for a blocking task. Iterate with [`Self::ids`], whose
    /// fixed order keeps simulations reproducible.
    partitions: foldhash::HashMap<PartitionId, Box<Partition>>,
    /// The next partition id. Ids of deleted partitions are not reused.
    next_id: u32,
    by_key: HashMap<PartitionKey, PartitionId>,
    /// Messages for other brokers, in order.
    outbox: Vec<(i32, GroupMessage)>,
    /// Partitions that may have Raft work for the next flush.
    active: IdSet,
    /// Partitions that are ticked. Some may have begun to hibernate since the last tick.
    awake: IdSet,
    /// Partitions with activity since their progress was last saved.
    touched: IdSet,
    /// Partitions whose recovery point and commit index the next ticks will save.
    to_note: VecDeque<PartitionId>,
    watch: Watch,
    witnesses: witnesses::Witnesses,
    /// Shard heartbeats for other brokers.
    shard_heartbeats: Vec<(i32, Mark)>,
    hard_states: HardStates,
    /// The shared write-ahead log. `None` after a disk error at startup; each log is then synced
    /// separately.
    journal: Option<Journal>,
    unrestored: Arc<Unrestored>,
    syncs: syncs::Syncs,
    blocking_tasks: blocking_tasks::BlockingTasks,
    catch_up: catch_up::CatchUp,
    guard: space::SpaceGuard,
    /// The syncs and blocking tasks that the next flush returns.
    effects: Vec<Effect>,
    /// The number of effects that `flush` has returned and that have not finished.
    running: usize,
    phase: Phase,
    /// Removed replicas whose files could not be deleted. The next start checks them again.
    left_behind: HashSet<PartitionKey>,
    /// Set once a sync has failed, after which no write can be assumed durable.
    has_failed: bool,
    /// Set by a reader that has found corruption in one of the logs.
    has_damage: Arc<AtomicBool>,
    next_maintenance_ms: i64,
    next_producer_expiration_ms: i64,
    next_recovery_points_ms: i64,
}

/// Opens the shards of a broker, which share one journal.
pub fn open_shards(
    settings: impl IntoIterator<Item = ShardSettings>,
    disk: &Arc<dyn Disk>,
    now_ms: i64,
) -> Result<Vec<Shard>, StorageError> {
    let mut shards = Vec::new();
    for settings in settings {
        shards.push(Shard::open_beside(
            shards.first(),
            settings,
            Arc::clone(disk),
            now_ms,
        )?);
    }
    Ok(shards)
}

/// Replays the previous journal, and creates a new one if the replay has restored all logs.
fn open_journal(
    settings: &ShardSettings,
    disk: &Arc<dyn Disk>,
) -> Result<(Option<Journal>, Unrestored), StorageError> {
    let directory = &settings.directory;
    let unrestored = journal::replay(&**disk, directory)?;
    let journal = match unrestored.is_empty() {
        false => Err("some logs still need the last one".to_owned()),
        true => Journal::create(Arc::clone(disk), directory, settings.journal_file_bytes)
            .map_err(|error| error.to_string()),
    };
    if let Err(error) = &journal {
        logging::warn!(
            error,
            "no journal until the next start; each log is synced on its own"
        );
    }
    Ok((journal.ok(), unrestored))
}

impl Shard {
    /// Reads the hard states of the shard's groups, and restores their logs from the journal.
    /// Partitions are opened by events.
    pub fn open(
        settings: ShardSettings,
        disk: Arc<dyn Disk>,
        now_ms: i64,
    ) -> Result<Self, StorageError> {
        Shard::open_beside(None, settings, disk, now_ms)
    }

    /// Like [`Self::open`]. If the broker has a `first` shard, this one shares its journal.
    fn open_beside(
        first: Option<&Shard>,
        settings: ShardSettings,
        disk: Arc<dyn Disk>,
        now_ms: i64,
    ) -> Result<Self, StorageError> {
        let hard_states = HardStates::open(Arc::clone(&disk), &settings.directory)?;
        let (journal, unrestored) = match first {
            None => open_journal(&settings, &disk)?,
            Some(first) => (
                first.journal.as_ref().map(Journal::share),
                journal::replay_and_remove(&*disk, &settings.directory, &first.unrestored)?,
            ),
        };
        Ok(Self {
            journal,
            unrestored: Arc::new(unrestored),
            next_maintenance_ms: now_ms + settings.retention_check_interval_ms,
            next_producer_expiration_ms: now_ms + settings.producer_expiration_check_interval_ms,
            next_recovery_points_ms: now_ms + RECOVERY_POINT_INTERVAL_MS,
            watch: Watch::new(settings.number, settings.seed),
            settings,
            disk,
            partitions: foldhash::HashMap::default(),
            next_id: 0,
            by_key: HashMap::new(),
            outbox: Vec::new(),
            active: IdSet::default(),
            awake: IdSet::default(),
            touched: IdSet::default(),
            to_note: VecDeque::new(),
            witnesses: witnesses::Witnesses::default(),
            shard_heartbeats: Vec::new(),
            hard_states,
            syncs: syncs::Syncs::default(),
            blocking_tasks: blocking_tasks::BlockingTasks::default(),
            catch_up: catch_up::CatchUp::default(),
            guard: space::SpaceGuard::default(),
            effects: Vec::new(),
            running: 0,
            phase: Phase::Open,
            left_behind: HashSet::new(),
            has_failed: false,
            has_damage: Arc::default(),
        })
    }

    /// Handles one event. Call [`Self::flush`] once the mailbox is empty.
    pub fn handle(&mut self, event: Event, now_ms: i64) {
        match (&event, &self.phase) {
            (Event::Synced { .. } | Event::Done(_), _) => self.running -= 1,
            (_, Phase::Open) => {}
            _ => return,
        }
        self.admit(event, now_ms);
    }

    fn take(&mut self, event: Event, now_ms: i64) {
        match event {
            Event::Open(open) => self.open_partition(*open, Vec::new(), 0, now_ms),
            Event::OpenBeside { open, namesakes } => {
                self.open_partition(*open, namesakes, 0, now_ms)
            }
            Event::OpenSuccessor {
                open,
                namesakes,
                joins_after,
            } => self.open_partition(*open, namesakes, joins_after, now_ms),
            Event::Append(id, append) => {
                self.catch_up.load.note_append(append.batch.len());
                self.wake(id);
                match self.partition(id) {
                    Some(partition) => {
                        partition.append(append, now_ms);
                        self.activate(id);
                    }
                    None => drop(append.reply.send(Err(AppendError::UnknownPartition))),
                }
            }
            Event::BeginVerification {
                partition,
                wanted,
                reply,
            } => {
                let guard = self
                    .partition(partition)
                    .and_then(|partition| partition.begin_verification(&wanted, now_ms));
                // The requester may have stopped waiting.
                let _ = reply.send(guard);
            }
            Event::Validate {
                partition,
                batch,
                origin,
                guard,
                reply,
            } => {
                let validated = match self.partition(partition) {
                    Some(partition) => partition.validate(&batch, origin, guard),
                    None => Err(AppendError::UnknownPartition),
                };
                let _ = reply.send(validated);
            }
            Event::SaveCommit { partition, reply } => {
                let _ = reply.send(self.save_commit(partition));
            }
            Event::BeginCompaction {
                partition,
                settings,
                reply,
            } => {
                let begun = match self.partition(partition) {
                    Some(partition) => partition.begin_compaction(&settings, now_ms),
                    None => Ok(None),
                };
                drop(reply.send(begun));
            }
            Event::SwapIn {
                partition,
                mut cleaned,
                reply,
            } => {
                let swapped = match self.partition(partition) {
                    Some(partition) => partition.swap_in(&mut cleaned),
                    None => Ok(Swap::Gone),
                };
                drop(reply.send((cleaned, swapped)));
                self.note_end(partition);
            }
            Event::Compacted { partition, up_to } => {
                if let Some(partition) = self.partition(partition) {
                    partition.note_compaction(up_to);
                }
            }
            Event::Damaged { partition, damage } => {
                if let Some(partition) = self.partition(partition) {
                    partition.take_damage(damage);
                }
                self.note_end(partition);
            }
            Event::DeleteRecords {
                partition,
                before_offset,
                reply,
            } => {
                let id = partition;
                self.wake(id);
                match self.partition(id) {
                    Some(partition) => {
                        partition.delete_records(before_offset, reply);
                        self.activate(id);
                    }
                    None => drop(reply.send(Err(DeleteRecordsError::NotLeader))),
                }
            }
            Event::ProposeRemote {
                partition: id,
                remote,
                reply,
            } => {
                self.wake(id);
                if let Some(partition) = self.partition(id) {
                    partition.propose_remote(&remote, reply);
                    self.activate(id);
                }
            }
            Event::BoundTime {
                partition,
                wanted_ms,
                reply,
            } => {
                let id = partition;
                self.wake(id);
                match self.partition(id) {
                    Some(partition) => {
                        partition.bound_time(wanted_ms, now_ms, reply);
                        self.activate(id);
                    }
                    None => drop(reply.send(Err(TimeBoundError::NotLeader))),
                }
            }
            Event::EpochEnd {
                partition,
                leader_epoch,
                reply,
            } => {
                let end = self
                    .partition(partition)
                    .and_then(|partition| partition.epoch_end(leader_epoch));
                let _ = reply.send(end);
            }
            Event::Producers { partition, reply } => {
                let producers = self
                    .partition(partition)
                    .map(|partition| partition.producers().entries().cloned().collect());
                drop(reply.send(producers));
            }
            Event::Replicas { partition, reply } => {
                let partition = self.partition(partition);
                let replicas = partition.and_then(|partition| partition.replicas());
                drop(reply.send(replicas));
            }
            Event::Configure { partition, config } => {
                if let Some(partition) = self.partition(partition) {
                    partition.configure(config);
                }
            }
            Event::Assign { partition, target } => {
                self.wake(partition);
                if let Some(partition) = self.partition(partition) {
                    partition.aim_at(target);
                }
            }
            Event::Delete {
                partition,
                lives_on,
                reply,
            } => self.delete_partition(partition, lives_on, reply),
            Event::RemoveLeftovers {
                key,
                directory,
                epoch,
            } => self.remove_leftovers(key, &directory, epoch),
            Event::RemoveStrays {
                directory,
                topics,
                reply,
            } => {
                self.remove_strays(&directory, &topics);
                let _ = reply.send(());
            }
            Event::Witnesses(event) => self.handle_witnesses(event),
            Event::Raft { messages } => self.step(messages, now_ms),
            Event::Unreachable { broker, groups } => {
                for group in groups {
                    let Some(id) = self.by_key.get(&group).copied() else {
                        continue;
                    };
                    self.when_here(id, now_ms, move |shard, _| {
                        shard.wake(id);
                        if let Some(partition) = shard.partition(id) {
                            partition.unreachable(raft_id(broker));
                        }
                    });
                }
            }
            Event::ShardHeartbeat { broker, mark } => self.shard_heartbeat(broker, mark),
            Event::Disconnected { broker } => self.disconnected(broker, now_ms),
            Event::Transfer { partition, to } => {
                let id = partition;
                self.wake(id);
                if let Some(partition) = self.partition(id) {
                    partition.transfer(to.map(raft_id));
                    self.activate(id);
                }
            }
            Event::Synced { of, result } => self.synced(of, result, now_ms),
            Event::Done(sequel) => sequel(self, now_ms),
            Event::Tick => self.tick(now_ms),
            Event::Close { reply } => self.phase = Phase::Closing(reply),
        }
    }

    /// Drives the active partitions, and returns the syncs and blocking tasks to start.
    #[must_use]
    pub fn flush(&mut self, now_ms: i64) -> Vec<Effect> {
        loop {
            while let Some(id) = self.active.pop() {
                self.drive_partition(id, now_ms);
                self.note_wanted(id);
                self.note_end(id);
            }
            // A turn with nothing to sync completes here, which may activate its partition again.
            self.begin_syncs(now_ms);
            if self.active.len() == 0 {
                break;
            }
        }
        self.release_testimonies();
        if matches!(self.phase, Phase::Open) {
            self.begin_reads(now_ms);
            self.begin_maintenance(now_ms);
        }
        self.running += self.effects.len();
        if self.running == 0 && matches!(self.phase, Phase::Closing(_)) {
            self.close();
        }
        std::mem::take(&mut self.effects)
    }

    fn drive_partition(&mut self, id: PartitionId, now_ms: i64) {
        let now_ms = streamgauge_process::clock::write_ms(now_ms);
        while let Some(partition) = self.partition(id) {
            if !partition.has_ready() {
                return;
            }
            let key = partition.view.key();
            if let Some(state) = partition.state_to_come(now_ms)
                && let Err(error) = self.save_now(key, state)
            {
                if let Some(partition) = self.partition(id) {
                    partition.state_not_saved(&error, now_ms);
                }
                return;
            }
            self.lend_for_slow_turn(id, now_ms);
            let Some(partition) = self.partition(id) else {
                return;
            };
            let turn = partition.take_turn(now_ms);
            self.end_turn(id, turn, now_ms);
        }
    }

    /// Finishes a partition's turn: saves its state, queues its messages and schedules its sync.
    fn end_turn(&mut self, id: PartitionId, mut turn: Turn, now_ms: i64) {
        let Some(partition) = self.partition(id) else {
            return;
        };
        partition.end_turn_on_disk(&mut turn.messages);
        let key = partition.view.key();
        let has_deleted_segments = partition.take_deleted_segments(now_ms);
        if has_deleted_segments {
            // Run retention soon: a job's log can be rewritten many times between two periodic
            // checks.
            self.blocking_tasks.to_maintain.insert(id);
        }
        if let Some(state) = turn.state
            && let Err(error) = self.save_soon(id, key, state, turn.has_new_members)
        {
            // A vote that could not be saved must not be sent. So suspend the group, along with the
            // messages that wait for the sync.
            if let Some(partition) = self.partition(id) {
                partition.state_not_saved(&error, now_ms);
            }
            self.gather(id, None, turn.sync);
            return;
        }
        self.post(key, turn.messages);
        self.gather(id, turn.ready, turn.sync);
    }

    fn post(&mut self, group: PartitionKey, messages: Vec<Message>) {
        let level = self.guard.level();
        let addressed = messages.into_iter().map(|mut message| {
            tell_level(&mut message, level);
            (broker_id(message.to), GroupMessage { group, message })
        });
        self.outbox.extend(addressed);
    }

    /// Takes the messages to send, in order, each with its destination broker.
    pub fn take_outbox(&mut self) -> Vec<(i32, GroupMessage)> {
        std::mem::take(&mut self.outbox)
    }

    fn step(&mut self, messages: Vec<GroupMessage>, now_ms: i64) {
        for GroupMessage { group, message } in messages {
            if message.to == witness_id(self.settings.broker_id) {
                self.step_witness(group, &message);
                continue;
            }
            // Drop a message for a partition that is not on this shard. The sender retries.
            let Some(id) = self.by_key.get(&group).copied() else {
                continue;
            };
            if message.to != raft_id(self.settings.broker_id) {
                continue;
            }
            if let Some(mark) = Mark::of(&message) {
                // Count the mark as a shard heartbeat. The other shard sends none to this broker
                // until one of their common groups has hibernated.
                self.shard_heartbeat(broker_id(message.from), mark);
            }
            self.when_here(id, now_ms, move |shard, _| {
                shard.step_partition(id, message)
            });
        }
    }

    fn step_partition(&mut self, id: PartitionId, message: Message) {
        let Some(partition) = self.partition(id) else {
            return;
        };
        if !partition.confirms_hibernation(&message) {
            match partition.view.leader() == broker_id(message.from) {
                true => self.wake_by_leader(id),
                false => self.wake(id),
            }
        }
        let own = self.watch.own();
        if let Some(partition) = self.partition(id) {
            partition.step(message, own);
            self.activate(id);
        }
        self.note_end(id);
    }

    /// The Raft ids of the voters according to the local replica; empty if it is not running.
    pub fn voters(&self, id: PartitionId) -> Vec<u64> {
        let partition = self.partitions.get(&id);
        let state = partition.and_then(|partition| partition.saved_state());
        state.map_or_else(Vec::new, |state| {
            [state.voters, state.voters_outgoing].concat()
        })
    }

    /// Closes all logs, marking them as cleanly shut down, and replies to the close request.
    fn close(&mut self) {
        for id in self.ids() {
            if let Some(partition) = self.partition(id)
                && let Err(error) = partition.close()
            {
                logging::warn!(topic = %partition.topic, %error, "log could not be closed cleanly");
            }
        }
        if let Phase::Closing(reply) = std::mem::replace(&mut self.phase, Phase::Closed) {
            let _ = reply.send(());
        }
    }

    pub fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed)
    }

    fn partition(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.partitions.get_mut(&id).map(Box::as_mut)
    }

    /// The sorted ids of all partitions, including detached ones.
    fn ids(&self) -> Vec<PartitionId> {
        let mut ids: Vec<_> = self
            .partitions
            .keys()
            .copied()
            .chain(self.blocking_tasks.detached_ids())
            .collect();
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    fn activate(&mut self, id: PartitionId) {
        self.active.insert(id);
        self.touched.insert(id);
    }
}

pub fn group_key(key: PartitionKey) -> GroupKey {
    GroupKey {
        topic_id: key.topic_id.into_bytes(),
        partition: key.index,
    }
}
