//! Drives the Raft group: entries are written, and what is committed is published.

use raft::eraftpb::Message;
use streamgauge_config::Flush;
use streamgauge_process::logging;
use streamgauge_storage::hard_state::SavedState;
use streamgauge_storage::log::{Log, LogStart, SyncScope, SyncTicket};
use streamgauge_storage::producer_state::{CompletedTransaction, ProducerBatch};
use streamgauge_storage::{RaftIndex, StorageError};

use super::{Life, Partition, ReadyToken, Turn};
use crate::replication::group::{GroupError, Progress, RaftGroup, Replicated};
use crate::replication::membership::Membership;
use crate::shard::event::AppendError;

/// A log with a relaxed flush policy is synced in the background once this many bytes are unsynced.
/// A roll has to sync the remainder, and blocks the partition meanwhile.
const UNSYNCED_BYTES_MAX: u64 = 64 * 1024 * 1024;

impl Partition {
    /// Whether [`Self::take_turn`] has anything to do.
    pub fn has_ready(&self) -> bool {
        matches!(&self.life, Life::Running(group) if group.has_ready())
    }

    /// Processes Raft's next `Ready`: writes entries, publishes commits and sends replies.
    pub fn take_turn(&mut self, now_ms: i64) -> Turn {
        let mut turn = Turn::default();
        let Life::Running(group) = &mut self.life else {
            return turn;
        };
        let applied_before = group.committed();
        let progress = match group.process_ready(now_ms) {
            Ok(progress) => progress,
            Err(error) => {
                self.suspend(&error, now_ms);
                return turn;
            }
        };
        if progress.log_start_offset.is_some() || progress.remote.is_some() {
            if let Err(error) = apply_starts(group.log_mut(), &progress) {
                // The batches written in this turn stay in the log, so the producer state must
                // include them.
                self.take_replicated(&progress);
                self.suspend(&error.into(), now_ms);
                if let Life::Suspended { parts, .. } = &mut self.life {
                    // Lower the commit index, so that Raft returns the unapplied entries again.
                    parts.hard_state.commit = parts.hard_state.commit.min(applied_before.0);
                }
                return turn;
            }
            self.view.publish_change();
        }
        turn.has_new_members = progress.membership_changed;
        // Save the group's first commit at once, and only with a synced log; see `has_progress`.
        let is_new = applied_before <= LogStart::of_new_partition().index;
        let save = progress.hard_state.is_some()
            || progress.membership_changed
            || (is_new && group.committed() > applied_before);
        turn.state = save.then(|| saved_state(group));
        if let Some(number) = progress.ready_number {
            let relaxed = match self.config.flush {
                Flush::BeforeAcknowledge => false,
                // Always sync with a witness, or it would acknowledge entries that a power loss can
                // erase.
                Flush::Relaxed { .. } if group.has_witness() => false,
                Flush::Relaxed { .. } if group.changes_remote_log() => false,
                Flush::Relaxed { messages, ms } => {
                    self.unsynced_messages < messages.unsigned_abs()
                        && now_ms.abs_diff(self.last_flush_ms) < ms.unsigned_abs()
                }
            };
            // The flush policy never relaxes terms, votes and membership.
            if relaxed && !save && !is_new && group.only_waits_for(number) {
                turn.messages = group.persisted(number);
            } else {
                self.unsynced_messages = 0;
                self.last_flush_ms = now_ms;
                turn.ready = Some(ReadyToken {
                    incarnation: self.incarnation,
                    number,
                });
                turn.sync = group.log_mut().sync_ticket();
            }
        }
        self.take_replicated(&progress);
        if progress.proposals_refused {
            self.forget_proposals();
        }
        turn.messages.extend(progress.messages);
        self.held.clear();
        for (appended, reply) in self.unwritten.drain(..) {
            drop(reply.send(Ok(appended)));
        }
        if let Some(committed) = progress.committed {
            self.publish_commit(committed, now_ms);
            self.answer_deletes(committed);
            self.append_times.answer(committed);
        }
        if progress.membership_changed {
            self.publish_settled();
        }
        self.settle_leadership();
        turn
    }

    /// The state that must be durable before the next turn, if that turn will install a snapshot.
    pub fn state_to_come(&self, now_ms: i64) -> Option<SavedState> {
        let Life::Running(group) = &self.life else {
            return None;
        };
        let membership = group.membership_to_come(now_ms)?;
        Some(saved_with(group, &membership))
    }

    /// Discards the proposals that Raft has dropped, and refuses all pending appends, which clients
    /// then retry. Some of those may be in the log and be committed later; the producer state then
    /// detects the duplicates.
    fn forget_proposals(&mut self) {
        let Some(end) = self.log().map(Log::next_offset) else {
            return;
        };
        self.next_offset = end;
        self.producers.drop_in_flight_from(end);
        self.refuse_pending(&AppendError::NotLeader);
    }

    /// Adds the batches that a follower has written to the producer state, so that it can detect
    /// duplicates if it becomes the leader.
    fn take_replicated(&mut self, progress: &Progress) {
        if let Some(start) = &progress.started_anew {
            logging::info!(
                topic = %self.topic,
                partition = self.view.key().index,
                offset = start.start.offset,
                "the replica was too far behind and begins where the leader's log does"
            );
            self.producers = start.producers.clone();
            self.snapshot_offset = self.producers.committed_end_offset();
            self.view.publish_change();
        }
        let Some(first) = progress.replicated.first() else {
            return;
        };
        let mut past = Vec::new();
        self.producers.drop_in_flight_from(first.header.base_offset);
        for Replicated { header, marker } in &progress.replicated {
            self.unsynced_messages += u64::from(header.records_count.unsigned_abs());
            let Some(batch) = ProducerBatch::from_header(header, *marker) else {
                continue;
            };
            // The producer state from a leader that said where to begin may include later batches
            // than the log has. Those are committed, even if this replica does not know it yet.
            if header.base_offset < self.producers.committed_end_offset() {
                past.extend(self.producers.note_past(&batch));
                continue;
            }
            self.producers.append_in_flight(batch);
        }
        self.note_completed(&past);
    }

    /// The group's state to persist; `None` if the group is not running.
    pub fn saved_state(&self) -> Option<SavedState> {
        match &self.life {
            Life::Running(group) => Some(saved_state(group)),
            _ => None,
        }
    }

    /// Suspends the group because its state could not be written, so that no message that depends
    /// on that state is sent.
    pub fn state_not_saved(&mut self, error: &StorageError, now_ms: i64) {
        self.suspend(&GroupError::State(error.to_string()), now_ms);
    }

    /// Returns a sync if a relaxed flush policy has left too much data unsynced, or for too long.
    pub fn flush_overdue(&mut self, now_ms: i64) -> Option<SyncTicket> {
        let Flush::Relaxed { ms, .. } = self.config.flush else {
            return None;
        };
        let is_due = now_ms.abs_diff(self.last_flush_ms) >= ms.unsigned_abs()
            || self.log()?.unsynced_bytes() >= UNSYNCED_BYTES_MAX;
        if self.unsynced_messages == 0 || !is_due {
            return None;
        }
        self.unsynced_messages = 0;
        self.last_flush_ms = now_ms;
        self.log_mut()?.sync_ticket()
    }

    /// Records the completed transactions in the log. On an error, fails the partition and returns
    /// `false`.
    fn note_completed(&mut self, completed: &[CompletedTransaction]) -> bool {
        let Some(log) = self.log() else {
            return false;
        };
        let noted = completed
            .iter()
            .try_for_each(|completed| log.note_completed(completed));
        if let Err(error) = noted {
            self.fail(&error.to_string());
            return false;
        }
        true
    }

    pub(super) fn publish_commit(&mut self, committed: RaftIndex, now_ms: i64) {
        let Life::Running(group) = &self.life else {
            return;
        };
        let high_watermark = match group.log().offset_after(committed) {
            Ok(offset) => offset,
            Err(error) => {
                self.fail(&error.to_string());
                return;
            }
        };
        // A group that has started anew may know less of what is committed than it did before.
        let high_watermark = high_watermark.max(self.view.high_watermark());
        let completed = self.producers.commit_through(high_watermark, now_ms);
        // This must be noted before readers can see that the transactions are decided.
        if !self.note_completed(&completed) {
            return;
        }
        let last_stable_offset = self
            .producers
            .last_stable_offset(self.view.reader().log_start_offset(), high_watermark)
            .unwrap_or_default()
            .max(self.view.last_stable_offset());
        self.view
            .publish_positions(high_watermark, last_stable_offset);
        self.answer_held();
    }

    /// Reports that the `Ready` is synced, and returns the messages that waited for that.
    pub fn synced(&mut self, token: ReadyToken) -> Vec<Message> {
        match &mut self.life {
            Life::Running(group) if token.incarnation == self.incarnation => {
                let messages = group.persisted(token.number);
                self.answer_held();
                messages
            }
            _ => Vec::new(),
        }
    }

    /// The sync to run and the state to save afterwards, so that the current commit index survives
    /// a restart. `None` if the group is not running.
    pub fn commit_to_save(&mut self) -> Option<(Option<SyncTicket>, SavedState)> {
        let Life::Running(group) = &mut self.life else {
            return None;
        };
        let state = saved_state(group);
        Some((group.log_mut().sync_ticket(), state))
    }

    /// Tells the log that everything covered by that sync is durable.
    pub fn durable(&mut self, scope: SyncScope) {
        if let Some(log) = self.log_mut() {
            log.synced(scope);
        }
    }
}

/// Applies the committed changes of the remote log and of the log start offset.
fn apply_starts(log: &mut Log, progress: &Progress) -> Result<(), StorageError> {
    if let Some(remote) = progress.remote.as_deref() {
        log.set_remote(remote.clone())?;
    }
    let offset = progress.log_start_offset;
    offset.map_or(Ok(()), |offset| log.set_log_start_offset(offset))
}

pub(super) fn saved_state(group: &RaftGroup) -> SavedState {
    saved_with(group, group.membership())
}

fn saved_with(group: &RaftGroup, membership: &Membership) -> SavedState {
    let (hard_state, conf_state) = (group.hard_state(), &membership.conf);
    SavedState {
        term: hard_state.term,
        vote: hard_state.vote,
        // Save the last applied entry, from which a restart continues.
        commit: group.committed().0,
        conf_index: membership.index,
        settled: membership.settled,
        joins_after: membership.joins_after,
        voters: conf_state.voters.clone(),
        learners: conf_state.learners.clone(),
        voters_outgoing: conf_state.voters_outgoing.clone(),
        learners_next: conf_state.learners_next.clone(),
        auto_leave: conf_state.auto_leave,
    }
}
