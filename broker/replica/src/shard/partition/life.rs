//! How a replica comes to lead, and what becomes of it when the disk refuses writes.

use streamgauge_process::logging;
use streamgauge_storage::hard_state::SavedState;
use streamgauge_storage::log::Log;

use super::turn::saved_state;
use super::{Life, Partition, RETRY_AFTER_MS};
use crate::replication::broker_id;
use crate::replication::group::{GroupError, RaftGroup};
use crate::shard::event::{AppendError, DeleteRecordsError, TimeBoundError};

impl Partition {
    /// Follows the group's leadership. If this replica no longer leads, it refuses the pending
    /// requests. If it has come to lead, it gives out offsets from the end of the log on.
    pub(super) fn settle_leadership(&mut self) {
        let Life::Running(group) = &self.life else {
            return;
        };
        let serving = group.may_serve();
        let leader = match group.leader() {
            Some(leader) => broker_id(leader),
            // A group that started anew after its disk was full may not have heard from its leader
            // yet. That is no sign that there is none.
            None if group.is_follower()
                && group.term().leader_epoch() == self.view.leader_epoch() =>
            {
                self.other_leader()
            }
            None => -1,
        };
        self.view.publish_follows(group.leader().is_some());
        // A term that nobody has won is not published as a leader epoch. If such a term could not
        // be saved, it may be forgotten again, and whatever was marked with it would be newer than
        // every later leader.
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
            // No batch has been proposed in this term yet, so offsets go on where the log ends.
            self.next_offset = next_offset;
            self.append_times.begin_term();
            self.leads = true;
        }
        if is_new_term || self.view.is_serving() != serving || self.view.leader() != leader {
            self.view.publish_leadership(leader, epoch, serving);
        }
    }

    /// Suspends the group after the disk refused a write. The log is as it was before; what Raft
    /// held in memory beyond it is dropped, and pending requests are refused. The group starts anew
    /// on the log once the disk takes writes.
    pub(super) fn suspend(&mut self, error: &GroupError, now_ms: i64) {
        if !matches!(self.life, Life::Running(_)) {
            // A failed sync may have ended the whole group already.
            return;
        }
        if error.is_damage() {
            self.fail_damaged(error);
            return;
        }
        if self.log().is_some_and(Log::has_failed) {
            // This is more than a full disk: nobody knows what the log's files hold.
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
                // Earlier batches are still in the log and may yet be committed. If one of them is
                // sent again, it must be recognised as a duplicate.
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
        // If other replicas may take over, they are the ones to answer reads.
        let leader = match alone {
            true => broker_id(self.raft_id),
            false => self.other_leader(),
        };
        self.view.publish_follows(false);
        self.view
            .publish_leadership(leader, self.view.leader_epoch(), alone);
    }

    /// Starts a suspended group anew if it is time. Returns the state that must be durable before
    /// the group is driven. The log must be synced before Raft relies on it; if this sync fails,
    /// the partition takes no more writes.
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
                // Whether the disk takes writes again shows when the term's first entry is written.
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

    /// Whether the replica was suspended, has failed or was found damaged since this was last
    /// asked. Members that hibernate with this replica must not rely on it any longer.
    pub fn take_ended(&mut self) -> bool {
        std::mem::take(&mut self.has_ended)
    }

    /// Ends all writes for good, for instance after a failed sync: what the files hold is unknown
    /// from here on.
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

    /// The broker that leads as far as known, or -1 if none is known or it is this one. Another
    /// leader goes on whatever becomes of this replica, and clients that ask this broker have to
    /// hear of it.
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
