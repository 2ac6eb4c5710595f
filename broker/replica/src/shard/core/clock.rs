//! The shard's clock: which partitions it ticks, and which ones hibernate meanwhile.
//!
//! A tick visits only the partitions that are awake, and progress is saved only for those touched
//! since the last save. So a shard's cost depends on the activity of its partitions, not on their
//! number.

use std::sync::atomic::Ordering;

use streamgauge_process::{clock, logging};

use super::{PartitionId, RECOVERY_POINT_INTERVAL_MS, Shard, group_key};
use crate::replication::hibernation::{Mark, Reliance};
use crate::replication::{broker_id, raft_id};

/// A tick saves the progress of at most this many partitions. With more busy partitions than this
/// allows, each is saved less often than once a second.
const NOTES_PER_TICK_MAX: usize = 64;

/// A set of partition ids, in insertion order.
#[derive(Debug, Default)]
pub(super) struct IdSet {
    ids: Vec<PartitionId>,
    members: foldhash::HashSet<PartitionId>,
}

impl IdSet {
    pub fn insert(&mut self, id: PartitionId) {
        if self.members.insert(id) {
            self.ids.push(id);
        }
    }

    pub fn pop(&mut self) -> Option<PartitionId> {
        let id = self.ids.pop()?;
        self.members.remove(&id);
        Some(id)
    }

    /// Removes and returns all ids.
    pub fn take(&mut self) -> Vec<PartitionId> {
        self.members.clear();
        std::mem::take(&mut self.ids)
    }

    pub fn contains(&self, id: PartitionId) -> bool {
        self.members.contains(&id)
    }

    pub fn len(&self) -> usize {
        self.ids.len()
    }
}

impl Shard {
    pub(super) fn tick(&mut self, now_ms: i64) {
        for silent in self.watch.tick() {
            self.wake_those(|reliance| (reliance.raft_id, reliance.mark.shard) == silent);
            self.watch.forget(silent);
        }
        let own = self.watch.own();
        let shard_heartbeats = self.watch.shard_heartbeats().into_iter();
        self.shard_heartbeats
            .extend(shard_heartbeats.map(|partner| (broker_id(partner), own)));
        self.witnesses.tick();
        self.catch_up
            .tick(&self.settings.backlogs, self.settings.number);
        self.blocking_tasks.rolls_in_tick = 0;
        self.tick_space(now_ms);
        self.tick_detached();
        for id in self.awake.take() {
            if self.is_detached(id) || self.tick_partition(id, now_ms) {
                self.awake.insert(id);
            }
        }
        if self.has_damage.swap(false, Ordering::AcqRel) {
            self.heed_readers(now_ms);
        }
        let next_ms = &mut self.next_recovery_points_ms;
        if self.to_note.is_empty() && take_due(next_ms, RECOVERY_POINT_INTERVAL_MS, now_ms) {
            self.to_note = self.touched.take().into();
        }
        self.note_progress(now_ms);
        let interval_ms = self.settings.producer_expiration_check_interval_ms;
        if take_due(&mut self.next_producer_expiration_ms, interval_ms, now_ms)
            && clock::may_expire()
        {
            let expiration_ms = self.settings.producer_expiration_ms;
            self.for_all(now_ms, move |shard, id| {
                if let Some(partition) = shard.partition(id) {
                    partition.forget_producers(now_ms, expiration_ms);
                }
            });
        }
        let interval_ms = self.settings.retention_check_interval_ms;
        if take_due(&mut self.next_maintenance_ms, interval_ms, now_ms) {
            self.blocking_tasks.to_maintain.extend(self.by_key.values());
        }
    }

    /// Runs `act` for each partition. For a detached one, it runs when the partition returns.
    pub(super) fn for_all(
        &mut self,
        now_ms: i64,
        act: impl Fn(&mut Self, PartitionId) + Copy + Send + 'static,
    ) {
        for id in self.ids() {
            self.when_here(id, now_ms, move |shard, _| act(shard, id));
        }
    }

    /// Takes each replica whose readers have found corruption out of its Raft group.
    fn heed_readers(&mut self, now_ms: i64) {
        self.for_all(now_ms, |shard, id| {
            if let Some(partition) = shard.partition(id) {
                partition.heed_readers();
            }
            shard.note_end(id);
        });
    }

    /// Ticks one partition. Returns whether it stays awake.
    pub(super) fn tick_partition(&mut self, id: PartitionId, now_ms: i64) -> bool {
        // Resume a suspended group only when its log has no pending sync, which could still fail.
        let may_resume = !self.syncs.has_any(id);
        let own = self.watch.own();
        let Some(partition) = self.partition(id) else {
            return false;
        };
        if let Some(on) = partition.relies_on() {
            let on = on.to_vec();
            if self.watch.rely(&on) {
                return false;
            }
            self.rouse(id, true);
        }
        let Some(partition) = self.partition(id) else {
            return false;
        };
        partition.tick(own, now_ms);
        let key = partition.view.key();
        if may_resume
            && let Some(state) = partition.resume(now_ms)
            // Save the state again, since that may have failed when the group was suspended.
            && let Err(error) = self.save_now(key, state)
            && let Some(partition) = self.partition(id)
        {
            partition.state_not_saved(&error, now_ms);
        }
        let Some(partition) = self.partition(id) else {
            return false;
        };
        let sync = partition.flush_overdue(now_ms);
        let has_ready = partition.has_ready();
        self.gather(id, None, sync);
        if has_ready {
            self.activate(id);
        }
        self.note_wanted(id);
        self.note_end(id);
        true
    }

    /// Changes the shard's epoch if the replica has stopped without notifying its group. That wakes
    /// the group's hibernating members.
    pub(super) fn note_end(&mut self, id: PartitionId) {
        if self
            .partition(id)
            .is_some_and(|partition| partition.take_ended())
        {
            self.watch.disavow();
            self.awake.insert(id);
        }
    }

    /// Wakes the partition from hibernation, if necessary, so that it is ticked again.
    pub(super) fn wake(&mut self, id: PartitionId) {
        self.rouse(id, true);
        self.awake.insert(id);
    }

    /// Like [`Self::wake`], for a message from the leader, which therefore need not be notified.
    pub(super) fn wake_by_leader(&mut self, id: PartitionId) {
        self.rouse(id, false);
        self.awake.insert(id);
    }

    fn rouse(&mut self, id: PartitionId, tell_leader: bool) {
        let Some(partition) = self.partitions.get_mut(&id) else {
            return;
        };
        if partition.relies_on().is_some() {
            let watch = &self.watch;
            partition.wake(|reliance| watch.silent_ticks(reliance), tell_leader);
            self.activate(id);
        }
    }

    /// Wakes the partitions that hibernate and rely on a shard for which `relies` is true.
    pub(super) fn wake_those(&mut self, relies: impl Fn(&Reliance) -> bool) {
        self.wake_detached(&relies);
        for id in self.ids() {
            let relied = self
                .partition(id)
                .and_then(|partition| partition.relies_on());
            if relied.is_some_and(|on| on.iter().any(&relies)) {
                self.wake(id);
            }
        }
    }

    /// Handles a heartbeat from another broker's shard. If its epoch has changed, wakes the
    /// partitions that rely on the old one.
    pub(super) fn shard_heartbeat(&mut self, broker: i32, mark: Mark) {
        let from = raft_id(broker);
        if self.watch.shard_heartbeat(from, mark) {
            self.wake_those(|on| {
                on.raft_id == from && on.mark.shard == mark.shard && on.mark.epoch != mark.epoch
            });
        }
    }

    /// Wakes and notifies the partitions and witnesses affected by a lost connection to `broker`.
    pub(super) fn disconnected(&mut self, broker: i32, now_ms: i64) {
        let lost = raft_id(broker);
        self.wake_those(|on| on.raft_id == lost);
        self.watch.lost(lost);
        self.witnesses.lost(lost);
        self.for_all(now_ms, move |shard, id| {
            let leader = shard.partition(id).map(|partition| partition.view.leader());
            if leader == Some(broker) {
                // Wake the follower, since it must tick to start an election.
                shard.wake(id);
            }
            if let Some(partition) = shard.partition(id) {
                partition.lost(lost);
                shard.activate(id);
            }
        });
    }

    /// Takes the shard heartbeats to send, each with its destination broker.
    pub fn take_shard_heartbeats(&mut self) -> Vec<(i32, Mark)> {
        std::mem::take(&mut self.shard_heartbeats)
    }

    /// The number of partitions that are awake, and so are ticked.
    pub fn awake_count(&self) -> usize {
        self.awake.len()
    }

    /// Saves the recovery points and commit indexes of the next partitions in `to_note`. With them,
    /// a restart can distinguish corruption from a torn tail, and need not learn the commit index
    /// from a leader.
    fn note_progress(&mut self, now_ms: i64) {
        for _ in 0..NOTES_PER_TICK_MAX {
            let Some(id) = self.to_note.pop_front() else {
                return;
            };
            self.when_here(id, now_ms, move |shard, _| shard.note_progress_of(id));
        }
    }

    fn note_progress_of(&mut self, id: PartitionId) {
        let Some(partition) = self.partition(id) else {
            return;
        };
        partition.write_recovery_point();
        let group = group_key(partition.view.key());
        if let Some(state) = partition.saved_state()
            && self.hard_states.get(group) != Some(&state)
            && let Err(error) = self.hard_states.put(group, state)
        {
            logging::warn!(%error, "commit indexes could not be noted");
            for id in self.to_note.drain(..).chain([id]) {
                self.touched.insert(id);
            }
        }
    }
}

/// Whether a periodic task is due. If so, schedules its next run. A deadline more than one interval
/// away also counts as due, since the clock must have been set back.
fn take_due(next_ms: &mut i64, interval_ms: i64, now_ms: i64) -> bool {
    let is_due = !(1..=interval_ms).contains(&next_ms.saturating_sub(now_ms));
    if is_due {
        *next_ms = now_ms.saturating_add(interval_ms);
    }
    is_due
}
