//! Makes writes durable. Each partition waits only for its own sync.
//!
//! A log has at most one sync in progress. Appends that arrive meanwhile share the next one, so
//! batching grows with load and an idle partition responds at once. The saved states of all groups
//! are in one file, which is synced in the same way. A partition waits for that file only if its
//! own term, vote or membership has changed.
//!
//! Small appends go through the broker's [journal](streamgauge_storage::journal), which has one
//! sync for all partitions. Large ones sync their own segment.

use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;

use streamgauge_storage::StorageError;
use streamgauge_storage::hard_state::SavedState;
use streamgauge_storage::journal::Journal;
use streamgauge_storage::log::{SyncScope, SyncTicket};

use super::{IdSet, Shard, group_key};
use crate::shard::event::{Effect, PartitionId, SyncOf};
use crate::shard::partition::ReadyToken;
use crate::shard::view::PartitionKey;

/// The most journal blocks that a shard has in flight. It queues blocks even during a journal sync,
/// or its appends would miss the next one. At the limit, further appends wait and share one block.
const JOURNAL_BLOCKS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Syncs {
    /// The next sync of each partition that needs one.
    gathered: BTreeMap<PartitionId, (Option<SyncTicket>, Owed)>,
    /// Partitions whose next sync may be able to start.
    due: IdSet,
    under_way: BTreeMap<PartitionId, Owed>,
    /// Partitions in `under_way` whose appends the journal is writing, by block. Blocks become
    /// durable in this order.
    in_journal: VecDeque<Vec<PartitionId>>,
    /// Partitions in `gathered` that wait for the journal's next block.
    awaiting_journal: IdSet,
    /// Partitions in `under_way` whose logs are synced, but whose saved states are not yet.
    awaiting_states: Vec<PartitionId>,
    /// The sequence number of the last write of a saved state. `states_durable` is the last durable
    /// one, and `states_syncing` the last that the running sync covers.
    states_written: u64,
    pub states_durable: u64,
    states_syncing: Option<u64>,
}

/// What to report to a partition when its sync completes.
#[derive(Default)]
struct Owed {
    /// The last `Ready` that the sync covers, which implies all earlier ones.
    ready: Option<ReadyToken>,
    scope: Option<SyncScope>,
    /// The number of the state write that must be durable before the sync counts as complete.
    state_number: u64,
    is_deleted: bool,
}

impl Syncs {
    /// Whether the partition has a queued or running sync.
    pub fn has_any(&self, id: PartitionId) -> bool {
        self.under_way.contains_key(&id) || self.gathered.contains_key(&id)
    }

    /// Returns the sequence number for a state write, which is durable once `states_durable`
    /// reaches it.
    pub fn count_state(&mut self) -> u64 {
        self.states_written += 1;
        self.states_written
    }

    /// Drops the queued sync of a partition that is being deleted, and marks its running one.
    pub fn abandon(&mut self, id: PartitionId) {
        self.gathered.remove(&id);
        if let Some(owed) = self.under_way.get_mut(&id) {
            owed.is_deleted = true;
        }
    }
}

impl Shard {
    pub(super) fn gather(
        &mut self,
        id: PartitionId,
        ready: Option<ReadyToken>,
        sync: Option<SyncTicket>,
    ) {
        if ready.is_none() && sync.is_none() {
            return;
        }
        let Some(state_number) = self.partition(id).map(|partition| partition.state_number) else {
            return;
        };
        let (ticket, owed) = self.syncs.gathered.entry(id).or_default();
        match (ticket.as_mut(), sync) {
            (Some(earlier), Some(later)) => earlier.absorb(later),
            (Some(_), None) => {}
            (None, sync) => *ticket = sync,
        }
        owed.ready = ready.or(owed.ready);
        owed.scope = ticket.as_ref().map(SyncTicket::scope);
        owed.state_number = state_number;
        self.syncs.due.insert(id);
    }

    pub(super) fn begin_syncs(&mut self, now_ms: i64) {
        if self.has_failed {
            return;
        }
        if self.syncs.states_syncing.is_none() {
            self.syncs.states_syncing = Some(self.syncs.states_written);
            let of = SyncOf::States;
            match self.hard_states.sync_ticket() {
                Some(ticket) => self.effects.push(Effect::Sync { of, ticket }),
                // Nothing was written, or `save_now` has synced it.
                None => self.synced(of, Ok(()), now_ms),
            }
        }
        if let Some(ticket) = self
            .journal
            .as_mut()
            .and_then(|journal| journal.checkpoint(now_ms))
        {
            self.effects.push(Effect::Sync {
                of: SyncOf::Checkpoint,
                ticket,
            });
        }
        self.begin_syncs_of_logs(now_ms);
    }

    fn begin_syncs_of_logs(&mut self, now_ms: i64) {
        let journal = self.journal.as_ref();
        let has_room = journal.is_some_and(Journal::has_room) && !self.guard.is_tight();
        let is_busy = self.syncs.in_journal.len() >= JOURNAL_BLOCKS_MAX;
        let (mut small, mut ids) = (Vec::new(), Vec::new());
        while let Some(id) = self.syncs.due.pop() {
            if self.syncs.under_way.contains_key(&id) {
                continue;
            }
            let Some((ticket, owed)) = self.syncs.gathered.remove(&id) else {
                continue;
            };
            let is_small = ticket.as_ref().is_some_and(SyncTicket::fits_journal);
            if is_small && is_busy {
                self.syncs.gathered.insert(id, (ticket, owed));
                self.syncs.awaiting_journal.insert(id);
                continue;
            }
            self.syncs.under_way.insert(id, owed);
            let of = SyncOf::Log(id);
            match ticket {
                Some(ticket) if is_small && has_room => {
                    ids.push(id);
                    small.push(ticket);
                }
                Some(ticket) => self.effects.push(Effect::Sync { of, ticket }),
                None => self.settle(id, now_ms),
            }
        }
        if let Some(journal) = self.journal.as_mut().filter(|_| !small.is_empty()) {
            let (of, ticket) = (SyncOf::Journal, journal.write(small, now_ms));
            self.syncs.in_journal.push_back(ids);
            self.effects.push(Effect::Sync { of, ticket });
        }
    }

    pub(super) fn synced(&mut self, of: SyncOf, result: Result<(), StorageError>, now_ms: i64) {
        if let Err(error) = result
            && !self.has_failed
            && !self.comes_of_deletion(of, &error)
        {
            self.fail_all(&error.to_string());
        }
        match of {
            _ if self.has_failed => {}
            SyncOf::Log(id) => self.settle(id, now_ms),
            SyncOf::Journal => {
                for id in self.syncs.in_journal.pop_front().unwrap_or_default() {
                    self.settle(id, now_ms);
                }
                while let Some(id) = self.syncs.awaiting_journal.pop() {
                    self.syncs.due.insert(id);
                }
            }
            SyncOf::Checkpoint => self.journal.iter_mut().for_each(Journal::checkpointed),
            SyncOf::States => {
                if let Some(number) = self.syncs.states_syncing.take() {
                    self.syncs.states_durable = number;
                }
                for id in std::mem::take(&mut self.syncs.awaiting_states) {
                    self.settle(id, now_ms);
                }
            }
        }
    }

    /// Whether a sync failed only because its partition's directory was deleted meanwhile.
    fn comes_of_deletion(&self, of: SyncOf, error: &StorageError) -> bool {
        let (SyncOf::Log(id), StorageError::Io { source, .. }) = (of, error) else {
            return false;
        };
        let owed = self.syncs.under_way.get(&id);
        source.kind() == ErrorKind::NotFound && owed.is_some_and(|owed| owed.is_deleted)
    }

    /// Reports a completed log sync to its partition, or defers that until its state is durable
    /// too.
    fn settle(&mut self, id: PartitionId, now_ms: i64) {
        let syncs = &mut self.syncs;
        let Some(owed) = syncs.under_way.remove(&id) else {
            return;
        };
        if owed.state_number > syncs.states_durable {
            syncs.under_way.insert(id, owed);
            syncs.awaiting_states.push(id);
            return;
        }
        syncs.due.insert(id);
        self.when_here(id, now_ms, move |shard, _| {
            let Some(partition) = shard.partition(id) else {
                return;
            };
            if let Some(scope) = owed.scope {
                partition.durable(scope);
            }
            if let Some(token) = owed.ready {
                let key = partition.view.key();
                let messages = partition.synced(token);
                shard.post(key, messages);
            }
            shard.activate(id);
        });
    }

    /// Writes a group's state without syncing it. The group's later syncs complete only once it is
    /// durable.
    pub(super) fn save_soon(
        &mut self,
        id: PartitionId,
        key: PartitionKey,
        state: SavedState,
        has_new_members: bool,
    ) -> Result<(), StorageError> {
        self.hard_states.put(group_key(key), state)?;
        let number = self.syncs.count_state();
        if let Some(partition) = self.partition(id) {
            partition.state_number = number;
            if has_new_members {
                partition.members_number = number;
            }
        }
        Ok(())
    }

    /// Writes and syncs a group's state, blocking the shard's thread.
    pub(super) fn save_now(
        &mut self,
        key: PartitionKey,
        state: SavedState,
    ) -> Result<(), StorageError> {
        self.hard_states.put(group_key(key), state)?;
        let synced = match self.hard_states.sync_ticket() {
            Some(ticket) => ticket.run(),
            None => Ok(()),
        };
        if let Err(error) = &synced {
            self.fail_all(&error.to_string());
        }
        synced
    }

    pub(super) fn save_commit(&mut self, id: PartitionId) -> Result<(), StorageError> {
        if self.has_failed {
            return Err(StorageError::Failed);
        }
        let partition = self.partition(id).ok_or(StorageError::Failed)?;
        let (ticket, state) = partition.commit_to_save().ok_or(StorageError::Failed)?;
        let key = partition.view.key();
        if let Some(ticket) = ticket {
            if let Err(error) = ticket.run() {
                self.fail_all(&error.to_string());
                return Err(error);
            }
            if let Some(partition) = self.partition(id) {
                partition.durable(ticket.scope());
            }
        }
        self.save_now(key, state)
    }

    /// Fails all partitions of the shard after a failed sync. It is unknown which pages reached the
    /// disk, and the kernel may have marked them clean, so a successful retry would prove nothing.
    fn fail_all(&mut self, reason: &str) {
        self.has_failed = true;
        self.journal.iter().for_each(Journal::retire);
        for id in self.ids() {
            if let Some(partition) = self.partition(id) {
                partition.fail(reason);
            }
        }
        self.watch.disavow();
    }
}
