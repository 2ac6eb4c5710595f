//! A replica's leadership changes, and its suspension or failure when the disk refuses writes.

use streamgauge_process::logging;
use streamgauge_storage::hard_state::SavedState;
use streamgauge_storage::log::Log;

use super::turn::saved_state;
use super::{Life, Partition, RETRY_AFTER_MS};
use crate::replication::broker_id;
use crate::replication::group::{GroupError, RaftGroup};
use crate::shard::event::{AppendError, DeleteRecordsError, TimeBoundError};

impl Partition {
    /// Applies a change of the group's leadership. A replica that has lost it refuses its pending
    /// requests. A new leader starts assigning offsets at the end of the log.
    pub(super) fn settle_leadership(&mut self) {
        let Life::Running(group) = &self.life else {
            return;
        };
        let serving = group.may_serve();
        let leader = match group.leader() {
            Some(leader) => broker_id(leader),
            // Keep the last known leader: a group that was restarted after a full disk may just not
            // have heard from it yet.
            None if group.is_follower()
                && group.term().leader_epoch() == self.view.leader_epoch() =>
            {
                self.other_leader()
            }
            None => -1,
        };
        self.view.publish_follows(group.leader().is_some());
        // Publish a term as the leader epoch only once it has a leader. A term without one may not
        // be durable, and anything stamped with it could then look newer than a later leader's
        // epoch.
        let epoch = match group.leader() {
            Some(_) => group.term().leader_epoch(),
            None => self.view.leader_epoch(),
        };
        let next_offset = group.log().next_offset();
        let in_sync = match serving && !self.leads {
            true => group.in_sync().into_iter().map(broker_id).collect(),
            false => Vec::new(),
        };
        let is_new_term = self.view.leader_epoch() != epoch;
        if self.leads && (!serving || is_new_term) {
            self.leads = false;
            self.verifications.clear();
            self.refuse_pending(&AppendError::NotLeader);
        }
        if serving && !self.leads {
            self.view.publish_in_sync(in_sync);
            // No batch has been proposed in this term yet, so offsets continue at the log end.
            self.next_offset = next_offset;
            self.append_times.begin_term();
            self.leads = true;
        }
        if is_new_term || self.view.is_serving() != serving || self.view.leader() != leader {
            self.view.publish_leadership(leader, epoch, serving);
        }
    }

    /// Suspends the group after the disk refused a write. The log is unchanged, Raft's unwritten
    /// entries are dropped, and pending requests are refused. The group restarts from the log once
    /// the disk accepts writes.
    pub(super) fn suspend(&mut self, error: &GroupError, now_ms: i64) {
        if !matches!(self.life, Life::Running(_)) {
            // A failed sync may have stopped the group already.
            return;
        }
        if error.is_damage() {
            self.fail_damaged(error);
            return;
        }
        if self.log().is_some_and(Log::has_failed) {
            // Fail instead of suspending: unlike after a full disk, the contents of the log's files
            // are unknown.
            self.fail(&error.to_string());
            return;
        }
        logging::error!(
            topic = %self.topic,
            partition = self.view.key().index,
            %error,
            "partition takes no writes until the disk does"
        );
        self.fail_pending(&error.to_string());
        self.incarnation += 1;
        let mut alone = true;
        match std::mem::replace(&mut self.life, Life::Moving) {
            Life::Running(group) => {
                alone = !group.has_peers();
                let parts = Box::new(group.into_parts());
                self.next_offset = parts.log.next_offset();
                // Drop only the unwritten batches from the producer state. Earlier ones may still
                // be committed, so a retry of one must be recognised as a duplicate.
                self.producers.drop_in_flight_from(self.next_offset);
                self.life = Life::Suspended {
                    parts,
                    retry_at_ms: now_ms + RETRY_AFTER_MS,
                };
            }
            other => self.life = other,
        }
        self.leads = false;
        self.has_ended |= !alone;
        // Keep serving reads only as the sole replica. Otherwise another one can take over.
        let leader = match alone {
            true => broker_id(self.raft_id),
            false => self.other_leader(),
        };
        self.view.publish_follows(false);
        self.view
            .publish_leadership(leader, self.view.leader_epoch(), alone);
    }

    /// Restarts a suspended group once its retry time has come. Returns the state that must be
    /// durable before the group is driven. The log is synced first, since Raft relies on that; if
    /// the sync fails, the partition fails permanently.
    pub fn resume(&mut self, now_ms: i64) -> Option<SavedState> {
        let Life::Suspended { parts, retry_at_ms } = &mut self.life else {
            return None;
        };
        if (1..=RETRY_AFTER_MS).contains(&(*retry_at_ms - now_ms)) {
            return None;
        }
        if let Some(ticket) = parts.log.sync_ticket()
            && let Err(error) = ticket.run()
        {
            self.fail(&error.to_string());
            return None;
        }
        let Life::Suspended { parts, .. } = std::mem::replace(&mut self.life, Life::Moving) else {
            return None;
        };
        match RaftGroup::start(self.raft_id, *parts, self.seed) {
            Ok(mut group) => {
                if self.may_be_removed {
                    group.may_be_removed();
                }
                group.aim_at(self.target.clone());
                group.limit_messages(self.message_bytes_max);
                // Writing the term's first entry will show whether the disk accepts writes again.
                let committed = group.committed();
                self.next_offset = group.log().next_offset();
                let state = saved_state(&group);
                self.life = Life::Running(Box::new(group));
                self.throttle();
                self.publish_commit(committed, now_ms);
                Some(state)
            }
            Err(error) => {
                self.fail(&error.to_string());
                None
            }
        }
    }

    /// Whether the replica was suspended, failed or found corrupt since the last call. The group's
    /// hibernating members must then stop relying on it.
    pub fn take_ended(&mut self) -> bool {
        std::mem::take(&mut self.has_ended)
    }

    /// Stops all writes permanently, for example after a failed sync, which leaves the files'
    /// contents unknown.
    pub fn fail(&mut self, reason: &str) {
        logging::error!(
            topic = %self.topic,
            partition = self.view.key().index,
            reason,
            "partition takes no more writes"
        );
        let alone = match &self.life {
            Life::Running(group) => !group.has_peers(),
            Life::Suspended { .. } | Life::Failed | Life::Moving => self.view.is_serving(),
        };
        self.life = Life::Failed;
        self.view.publish_failed(reason);
        self.leads = false;
        self.has_ended |= !alone;
        self.incarnation += 1;
        self.fail_pending(reason);
        self.producers.drop_in_flight();
        if !alone {
            self.view.publish_follows(false);
            self.view
                .publish_leadership(self.other_leader(), self.view.leader_epoch(), false);
        }
    }

    /// The last known leader, or -1 if there is none or it is this broker. A leader on another
    /// broker is unaffected by this replica's failure, so clients must still be directed to it.
    fn other_leader(&self) -> i32 {
        let leader = self.view.leader();
        match leader == broker_id(self.raft_id) {
            true => -1,
            false => leader,
        }
    }

    fn fail_pending(&mut self, reason: &str) {
        self.refuse_pending(&AppendError::Storage(reason.to_owned()));
    }

    pub(super) fn refuse_pending(&mut self, error: &AppendError) {
        self.held.clear();
        for (_, reply) in self.unwritten.drain(..) {
            drop(reply.send(Err(error.clone())));
        }
        for pending in self.pending.drain(..) {
            drop(pending.reply.send(Err(error.clone())));
        }
        self.append_times.refuse_pending(&match error {
            AppendError::NotLeader => TimeBoundError::NotLeader,
            other => TimeBoundError::Storage(other.to_string()),
        });
        for (_, reply) in self.pending_deletes.drain(..) {
            let error = match error {
                AppendError::NotLeader => DeleteRecordsError::NotLeader,
                other => DeleteRecordsError::Storage(other.to_string()),
            };
            drop(reply.send(Err(error)));
        }
    }

    /// Stops serving. The caller removes the files.
    pub fn delete(&mut self, lives_on: bool) {
        match lives_on {
            true => self.refuse_pending(&AppendError::NotLeader),
            false => self.fail_pending("the topic was deleted"),
        }
        self.view.publish_deleted();
    }
}
