//! Fences stale replicas by assignment epoch. A replica that is removed and added again loses all
//! that it acknowledged, so messages to and from the old replica must not count for the new one.
//!
//! Brokers learn of assignments in order, but at different times. When a partition moves off a
//! broker and back, its leader may know both assignments before that broker knows the first. The
//! old replica then still exists. It acknowledges entries in place of the new one, and is deleted
//! afterwards. The group would then rely on entries that are gone.
//!
//! So a leader sends the epoch of the last assignment that its group has reached. A replica ignores
//! the leader unless it knows that it survives that assignment, as part of it or of the move to a
//! later one. A follower sends the last epoch that it is known to survive, and the leader ignores
//! its responses if that is below the epoch that the group has reached.
//!
//! Both epochs are sent in `deprecated_priority`, a field that Raft uses only in vote requests,
//! where `priority` has replaced it.

use raft::eraftpb::{Message, MessageType};

use super::super::is_witness;
use super::super::membership::Target;
use super::RaftGroup;

impl RaftGroup {
    /// From now on an assignment that leaves this replica out may remove it, and a later one may
    /// bring it back. Not called for the metadata log, from which assignments are learnt.
    pub fn may_be_removed(&mut self) {
        self.lasts_through = Some(lasts_through(self.raw.raft.id, &self.target));
    }

    /// To be called when there is a new target.
    pub(super) fn assigned(&mut self) {
        if self.lasts_through.is_some() {
            self.may_be_removed();
        }
    }

    /// Adds to outgoing messages the epoch that the receiver checks in
    /// [`Self::is_of_another_replica`].
    pub(super) fn stamp_messages(&self, messages: &mut [Message]) {
        let Some(lasts_through) = self.lasts_through else {
            return;
        };
        for message in messages {
            match message.get_msg_type() {
                MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot => {
                    message.deprecated_priority = self.membership().settled;
                }
                MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
                    message.deprecated_priority = lasts_through;
                }
                _ => {}
            }
        }
    }

    /// Whether the message may be meant for a successor of this replica, or may come from a removed
    /// replica. Also clears the epoch that [`Self::stamp_messages`] added.
    pub(super) fn is_of_another_replica(&self, message: &mut Message) -> bool {
        if is_witness(message.from) {
            // A witness keeps its state across assignments, so it needs no fencing.
            return false;
        }
        let Some(lasts_through) = self.lasts_through else {
            return false;
        };
        match message.get_msg_type() {
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot => {
                std::mem::take(&mut message.deprecated_priority) > lasts_through
            }
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
                std::mem::take(&mut message.deprecated_priority) < self.membership().settled
            }
            _ => false,
        }
    }
}

/// The epoch of the last assignment that this replica is known to survive. An assignment that omits
/// the replica removes it only once the group has reached that assignment; until then the group
/// needs it.
fn lasts_through(own_id: u64, target: &Target) -> u64 {
    let stays =
        target.epoch == 0 || target.voters.contains(&own_id) || target.learners.contains(&own_id);
    match stays {
        true => target.epoch,
        false => target.epoch - 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_lasts_until_an_assignment_without_it_is_reached() {
        let target = |epoch, voters: &[u64]| Target {
            epoch,
            voters: voters.to_vec(),
            learners: Vec::new(),
        };
        assert_eq!(lasts_through(1, &Target::default()), 0);
        assert_eq!(lasts_through(1, &target(3, &[2, 1])), 3);
        assert_eq!(lasts_through(1, &target(3, &[2])), 2);
    }
}
