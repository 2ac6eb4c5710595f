//! Up to where all replicas have compacted their logs.
//!
//! A deletion has to stay until no replica has the records that it deletes, and a transaction's
//! marker until no replica has records that wait for it. A replica that missed one of them would
//! keep those records for ever. It could also pass them on to a new replica, and another leader
//! could then send that replica a gap in the place of the deletion. So it is not enough that all
//! replicas hold the deletion: all of them must have compacted their logs past it.
//!
//! Followers tell their leader how far they have come, and the leader tells them how far all have.
//! What it says stays true: a replica that joins later gets its log from those that are here now.
//! Both numbers travel with heartbeats in `priority`, a field that Raft uses in vote requests only.
//! Brokers that know nothing of this send 0, and then nothing is removed.

use raft::eraftpb::{Message, MessageType};

use super::super::is_witness;
use super::RaftGroup;

impl RaftGroup {
    /// All replicas have compacted their logs up to this offset, as far as is known here.
    pub fn compacted_by_all(&self) -> i64 {
        self.compacted_by_all
            .max(self.lowest_compacted().unwrap_or(0))
    }

    /// On a leader: the offset up to which the slowest member has compacted its log.
    fn lowest_compacted(&self) -> Option<i64> {
        // Before that, members could be missing here that the group has already.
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

    /// Adds to heartbeats and their answers what [`Self::take_compacted`] takes off there.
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

    /// Takes the offset off a message, and learns from a leader how far all have come. Returns how
    /// far a follower has come that answers a heartbeat.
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
