//! Runs a shard's blocking disk I/O on other threads.
//!
//! For a roll, a truncation or retention, the shard lends the whole partition to a blocking task.
//! The log thus has one writer at any time, and its files change in the same order as on the
//! shard's thread. Events for a lent (*detached*) partition are queued, and handled in order when
//! it returns. Readers and other partitions are not blocked.
//!
//! A lent partition sends no heartbeats, so it should not have to wait for a free thread. Work that
//! is not urgent therefore lends only one partition at a time.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;

use streamgauge_storage::log::Roll;
use tokio::sync::oneshot;

use super::Shard;
use crate::replication::group::{ELECTION_TICKS, Slow};
use crate::replication::hibernation::Reliance;
use crate::shard::event::{Effect, Event, PartitionId};
use crate::shard::partition::Partition;

/// Age-based segment rolls are deferred to maintenance while this many partitions are lent, or have
/// rolled in this tick. Partitions that were created together reach `segment.ms` together.
const LENT_FOR_AGE_MAX: usize = 2;

/// The most partitions that roll by age in one tick. More would delay the writes of others.
const ROLLED_PER_TICK_MAX: usize = 4;

/// The most partitions that one flush checks for due maintenance.
const LOOKS_PER_FLUSH_MAX: usize = 256;

/// The most missed ticks that a partition replays when it returns.
const MISSED_TICKS_MAX: usize = 4 * ELECTION_TICKS;

/// The continuation of a blocking task, which runs on the shard. The second argument is the time.
pub type Sequel = Box<dyn FnOnce(&mut Shard, i64) + Send>;

pub struct BlockingTask {
    pub lane: Lane,
    work: Box<dyn FnOnce() -> Sequel + Send>,
}

/// The thread pool of a blocking task. Tasks of one lane must not wait for those of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Works on a lent partition, which is paused until the task ends.
    Lent,
    /// Opens or removes a replica.
    Files,
    /// Reads entries for a follower.
    Reads,
}

impl BlockingTask {
    pub fn run(self) -> Sequel {
        (self.work)()
    }
}

#[derive(Default)]
pub(super) struct BlockingTasks {
    /// Partitions that are lent, or being opened or removed.
    detached: BTreeMap<PartitionId, Detached>,
    by_directory: HashMap<PathBuf, PartitionId>,
    lent: usize,
    pub to_maintain: BTreeSet<PartitionId>,
    /// Maintenance visits partitions round-robin by id, starting with this one.
    next_to_maintain: u32,
    is_maintaining: bool,
    /// The number of rolls by age since the last tick.
    pub rolls_in_tick: usize,
}

impl BlockingTasks {
    pub fn detached_ids(&self) -> impl Iterator<Item = PartitionId> {
        self.detached.keys().copied()
    }
}

#[derive(Default)]
struct Detached {
    directory: PathBuf,
    /// The shards whose heartbeats the partition relies on, if it is quiescent.
    relies_on: Vec<Reliance>,
    missed_ticks: usize,
    /// The queued events. As in the mailbox, the request memory limit and Raft's in-flight window
    /// bound their number.
    waiting: Vec<Sequel>,
}

impl Shard {
    /// Runs `work` on another thread, and then the continuation that it returns on the shard.
    pub(super) fn blocking_task<S>(&mut self, lane: Lane, work: impl FnOnce() -> S + Send + 'static)
    where
        S: FnOnce(&mut Self, i64) + Send + 'static,
    {
        let work = Box::new(move || Box::new(work()) as Sequel);
        self.effects
            .push(Effect::BlockingTask(BlockingTask { lane, work }));
    }

    /// Handles an event, or queues it while a blocking task holds its partition or directory.
    pub(super) fn admit(&mut self, event: Event, now_ms: i64) {
        let by_directory = &self.blocking_tasks.by_directory;
        let id = match &event {
            Event::Open(open)
            | Event::OpenBeside { open, .. }
            | Event::OpenSuccessor { open, .. } => by_directory.get(&open.directory).copied(),
            Event::RemoveLeftovers { directory, .. } => by_directory.get(directory).copied(),
            other => other.partition(),
        };
        match id.and_then(|id| self.blocking_tasks.detached.get_mut(&id)) {
            Some(detached) => detached
                .waiting
                .push(Box::new(|shard, now_ms| shard.admit(event, now_ms))),
            None => self.take(event, now_ms),
        }
    }

    /// Runs an action now, or when the lent partition returns.
    pub(super) fn when_here(
        &mut self,
        id: PartitionId,
        now_ms: i64,
        act: impl FnOnce(&mut Self, i64) + Send + 'static,
    ) {
        match self.blocking_tasks.detached.get_mut(&id) {
            Some(detached) => detached.waiting.push(Box::new(act)),
            None => act(self, now_ms),
        }
    }

    pub(super) fn is_detached(&self, id: PartitionId) -> bool {
        self.blocking_tasks.detached.contains_key(&id)
    }

    /// Lends the partition to a blocking task for its next turn, if that would block on the disk.
    pub(super) fn lend_for_slow_turn(&mut self, id: PartitionId, now_ms: i64) {
        let is_busy = self
            .blocking_tasks
            .lent
            .max(self.blocking_tasks.rolls_in_tick)
            >= LENT_FOR_AGE_MAX;
        let Some(group) = self.partition(id).and_then(Partition::group) else {
            return;
        };
        match group.slow_ahead(now_ms) {
            None => {}
            Some(Slow::Roll(Roll::Old)) if is_busy => {
                group.log_mut().postpone_roll();
                self.blocking_tasks.to_maintain.insert(id);
            }
            Some(slow) => {
                self.blocking_tasks.rolls_in_tick +=
                    usize::from(matches!(slow, Slow::Roll(Roll::Old)));
                self.lend(id, move |partition| {
                    let turn = partition.take_turn(now_ms);
                    move |shard: &mut Self, now_ms| shard.end_turn(id, turn, now_ms)
                });
            }
        }
    }

    /// Lends the next partition that needs maintenance, unless one is lent for that already.
    pub(super) fn begin_maintenance(&mut self, now_ms: i64) {
        for _ in 0..self
            .blocking_tasks
            .to_maintain
            .len()
            .min(LOOKS_PER_FLUSH_MAX)
        {
            let blocking_tasks = &mut self.blocking_tasks;
            let mut later = blocking_tasks
                .to_maintain
                .range(PartitionId(blocking_tasks.next_to_maintain)..);
            let next = later.next().or(blocking_tasks.to_maintain.first());
            let Some(id) = next.copied().filter(|_| !blocking_tasks.is_maintaining) else {
                return;
            };
            blocking_tasks.next_to_maintain = id.0.wrapping_add(1);
            // Skip a partition whose membership is not durable in the saved state yet: maintenance
            // may remove the segments that hold its membership changes.
            let durable = self.syncs.states_durable;
            let is_unsaved = self
                .partition(id)
                .is_some_and(|partition| partition.members_number > durable);
            if is_unsaved || self.is_detached(id) {
                continue;
            }
            let group = self.partition(id).and_then(Partition::group);
            if group.is_some_and(|group| group.log().has_postponed_roll()) {
                if self.blocking_tasks.rolls_in_tick >= ROLLED_PER_TICK_MAX {
                    // The next round of maintenance starts with this partition again.
                    self.blocking_tasks.next_to_maintain = id.0;
                    return;
                }
                self.blocking_tasks.rolls_in_tick += 1;
            }
            self.blocking_tasks.to_maintain.remove(&id);
            if self
                .partition(id)
                .is_some_and(|partition| partition.needs_maintenance(now_ms))
            {
                self.blocking_tasks.is_maintaining = true;
                self.lend(id, move |partition| {
                    let start_before = partition.view.log_start_offset();
                    partition.maintain(now_ms);
                    let start = partition.view.log_start_offset();
                    let is_shared = start > start_before && partition.dictates_log_start();
                    move |shard: &mut Self, now_ms| {
                        shard.blocking_tasks.is_maintaining = false;
                        if is_shared {
                            let delete = Event::DeleteRecords {
                                partition: id,
                                before_offset: start,
                                reply: oneshot::channel().0,
                            };
                            shard.admit(delete, now_ms);
                        }
                    }
                });
            }
        }
    }

    fn lend<S>(&mut self, id: PartitionId, work: impl FnOnce(&mut Partition) -> S + Send + 'static)
    where
        S: FnOnce(&mut Self, i64) + Send + 'static,
    {
        let Some(mut partition) = self.take_out(id) else {
            return;
        };
        self.blocking_tasks.lent += 1;
        self.blocking_task(Lane::Lent, move || {
            let sequel = work(&mut partition);
            move |shard: &mut Self, now_ms| {
                shard.blocking_tasks.lent -= 1;
                if shard.has_failed {
                    partition.fail("a sync of its shard has failed");
                }
                shard.put_in(id, partition);
                if !shard.has_failed {
                    sequel(shard, now_ms);
                }
                shard.mark_attached(id, now_ms);
            }
        });
    }

    /// Removes a partition for a blocking task, which must end with [`Self::mark_attached`].
    pub(super) fn take_out(&mut self, id: PartitionId) -> Option<Box<Partition>> {
        let partition = self.partitions.remove(&id)?;
        self.mark_detached(id, partition.directory.clone());
        self.blocking_tasks.detached.get_mut(&id)?.relies_on =
            partition.relies_on().unwrap_or_default().to_vec();
        Some(partition)
    }

    pub(super) fn put_in(&mut self, id: PartitionId, partition: Box<Partition>) {
        self.partitions.insert(id, partition);
        self.activate(id);
    }

    pub(super) fn mark_detached(&mut self, id: PartitionId, directory: PathBuf) {
        self.blocking_tasks
            .by_directory
            .insert(directory.clone(), id);
        self.blocking_tasks.detached.insert(
            id,
            Detached {
                directory,
                ..Detached::default()
            },
        );
    }

    /// Handles the events that were queued while the partition was lent.
    pub(super) fn mark_attached(&mut self, id: PartitionId, now_ms: i64) {
        let Some(detached) = self.blocking_tasks.detached.remove(&id) else {
            return;
        };
        self.blocking_tasks.by_directory.remove(&detached.directory);
        for act in detached.waiting {
            act(self, now_ms);
        }
    }

    /// Queues a tick for each lent partition.
    pub(super) fn tick_detached(&mut self) {
        for (&id, detached) in &mut self.blocking_tasks.detached {
            detached.missed_ticks += 1;
            if detached.missed_ticks == ELECTION_TICKS && !detached.relies_on.is_empty() {
                // The disk may be hanging. Change the shard's epoch, so that the group's
                // hibernating members wake and detect that.
                self.watch.disavow();
            }
            if detached.missed_ticks <= MISSED_TICKS_MAX && self.awake.contains(id) {
                detached.waiting.push(Box::new(move |shard, now_ms| {
                    shard.tick_partition(id, now_ms);
                }));
            }
        }
    }

    /// Like [`Self::wake_those`], for lent partitions.
    pub(super) fn wake_detached(&mut self, relies: impl Fn(&Reliance) -> bool) {
        for (&id, detached) in &mut self.blocking_tasks.detached {
            if detached.relies_on.iter().any(&relies) {
                detached
                    .waiting
                    .push(Box::new(move |shard, _| shard.wake(id)));
                self.awake.insert(id);
            }
        }
    }
}
