//! A replica that is removed and added again forgets everything that it had acknowledged. What its
//! former self hears and says must not count for the new one.
//!
//! Brokers hear of assignments one after the other, and some later than others. When a partition
//! leaves a broker and comes back, its leader may know of both assignments before the broker has
//! heard of the first. The old replica is still there then. It holds everything that the new one is
//! to have, acknowledges it, and is removed afterwards. The group then counts on entries that
//! nobody holds.
//!
//! So leaders say which assignment their group has reached last. A replica does not listen unless
//! it has heard that it is part of that assignment, or of the group on its way to a later one.
//! Followers say up to which assignment they are known to last, and a leader ignores the answers of
//! a follower that is not known to last to the assignment that the group has reached.
//!
//! Both numbers travel in `deprecated_priority`, a field that Raft uses in vote requests only, and
//! that `priority` has replaced there.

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

    /// Adds the epoch to outgoing messages that [`Self::is_of_another_replica`] checks there.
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

    /// Whether the message may be meant for a successor of this replica, or may come from a replica
    /// that has been removed. Also takes off the epoch that [`Self::stamp_messages`] has added.
    pub(super) fn is_of_another_replica(&self, message: &mut Message) -> bool {
        if is_witness(message.from) {
            // No assignment makes a witness forget anything.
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

/// The last assignment that this replica is known to survive, as far as it has heard. An assignment
/// that leaves it out removes it only once the group has reached that assignment; until then the
/// group needs it.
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
