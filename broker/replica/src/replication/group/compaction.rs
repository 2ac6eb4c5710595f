//! Tracks the offset up to which all replicas have compacted their logs.
//!
//! A tombstone must be kept until no replica has the records that it deletes, and a transaction
//! marker until no replica has records of its transaction. A replica that missed one would keep
//! those records for ever. It could also replicate them to a new replica, to which another leader
//! could then send a gap in place of the tombstone. So it is not enough that all replicas hold the
//! tombstone: all must have compacted their logs past it.
//!
//! Each follower reports its compacted offset to the leader, which sends back the minimum. That
//! minimum stays valid, since a replica that joins later gets its log from the current ones. Both
//! offsets are sent with heartbeats in `priority`, a field that Raft uses only in vote requests.
//! Brokers without this feature send 0, and then nothing is removed.

use raft::eraftpb::{Message, MessageType};

use super::super::is_witness;
use super::RaftGroup;

impl RaftGroup {
    /// The offset up to which all replicas are known to have compacted their logs.
    pub fn compacted_by_all(&self) -> i64 {
        self.compacted_by_all
            .max(self.lowest_compacted().unwrap_or(0))
    }

    /// On a leader: the offset up to which the slowest member has compacted its log.
    fn lowest_compacted(&self) -> Option<i64> {
        // Until the leader has committed an entry of its term, its member list may be incomplete.
        if !self.may_serve() {
            return None;
        }
        let raft = &self.raw.raft;
        let replicas = raft.prs().iter().filter(|(id, _)| !is_witness(**id));
        let members = replicas.map(|(id, _)| match *id == raft.id {
            true => self.log().compacted_to(),
            false => self.followers.compacted_to(*id),
        });
        members.min()
    }

    /// Adds the compacted offset to heartbeats and their responses, for [`Self::take_compacted`].
    pub(super) fn tell_compacted(&mut self, messages: &mut [Message]) {
        for message in messages {
            match message.get_msg_type() {
                MessageType::MsgHeartbeat => {
                    self.compacted_by_all = self.compacted_by_all();
                    message.priority = self.compacted_by_all;
                }
                MessageType::MsgHeartbeatResponse => message.priority = self.log().compacted_to(),
                _ => {}
            }
        }
    }

    /// Removes the compacted offset from a message. For a heartbeat, updates `compacted_by_all`.
    /// For a heartbeat response, returns the follower's offset.
    pub(super) fn take_compacted(&mut self, message: &mut Message) -> Option<i64> {
        match message.get_msg_type() {
            MessageType::MsgHeartbeat => {
                let by_all = std::mem::take(&mut message.priority);
                self.compacted_by_all = self.compacted_by_all.max(by_all);
                None
            }
            MessageType::MsgHeartbeatResponse => Some(std::mem::take(&mut message.priority)),
            _ => None,
        }
    }
}
