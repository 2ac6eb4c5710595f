//! Queues a leader's proposals and passes them to Raft in batches.

use raft::eraftpb::{Entry as RaftEntry, Message, MessageType};
use streamgauge_protocol::batch::StampedBatch;
use streamgauge_storage::RaftIndex;
use streamgauge_storage::log::remote::RemoteLog;

use super::super::log_storage::InternalKind;
use super::{GroupError, RaftGroup};

impl RaftGroup {
    /// The index that the next proposed entry takes.
    pub fn next_index(&self) -> RaftIndex {
        RaftIndex(self.raw.raft.raft_log.last_index() + self.proposals.len() as u64 + 1)
    }

    /// Proposes one batch that has been stamped with its offset and this leader's epoch.
    ///
    /// The stamped prefix goes in the entry's context, and the rest, a slice of the client's frame,
    /// in its data, so the records are not copied. Fails on a follower, which would forward the
    /// proposal to a leader that may have given the stamped offset to another batch.
    pub fn propose(&mut self, batch: StampedBatch) -> Result<RaftIndex, GroupError> {
        if !self.is_leader() {
            return Err(GroupError::NotLeader);
        }
        self.propose_entry(RaftEntry {
            context: bytes::Bytes::copy_from_slice(batch.prefix()),
            data: batch.body().clone(),
            ..RaftEntry::default()
        })
    }

    /// Proposes to advance the log start offset on all replicas.
    pub fn propose_log_start(&mut self, offset: i64) -> Result<RaftIndex, GroupError> {
        if !self.is_leader() {
            return Err(GroupError::NotLeader);
        }
        self.propose_entry(RaftEntry {
            context: bytes::Bytes::from_static(&[InternalKind::LogStart as u8]),
            data: bytes::Bytes::copy_from_slice(&offset.to_be_bytes()),
            ..RaftEntry::default()
        })
    }

    /// Proposes a new state of the remote store.
    pub(crate) fn propose_remote(&mut self, remote: &RemoteLog) -> Result<RaftIndex, GroupError> {
        if !self.is_leader() {
            return Err(GroupError::NotLeader);
        }
        self.propose_entry(RaftEntry {
            context: bytes::Bytes::from_static(&[InternalKind::Remote as u8]),
            data: remote.encode().into(),
            ..RaftEntry::default()
        })
    }

    /// Proposes to log that no later record has an append time before `time_ms`.
    pub fn propose_append_time(&mut self, time_ms: i64) -> Result<RaftIndex, GroupError> {
        if !self.is_leader() {
            return Err(GroupError::NotLeader);
        }
        self.propose_entry(RaftEntry {
            context: bytes::Bytes::from_static(&[InternalKind::NoOp as u8]),
            data: bytes::Bytes::copy_from_slice(&time_ms.to_be_bytes()),
            ..RaftEntry::default()
        })
    }

    /// Queues an entry for the next `process_ready`, and returns its index. All queued entries go
    /// to Raft, and to each follower, as one message.
    pub(super) fn propose_entry(&mut self, entry: RaftEntry) -> Result<RaftIndex, GroupError> {
        if self.is_handing_over() {
            return Err(GroupError::NotLeader);
        }
        if self.proposals.is_empty() {
            self.proposals_term = self.term();
        } else if self.proposals_term != self.term() {
            return Err(GroupError::NotLeader);
        }
        let index = self.next_index();
        self.proposals.push(entry);
        Ok(index)
    }

    /// Hands the queued proposals to Raft. Returns whether Raft took them: it does not if the
    /// leadership was lost since, or is being handed over.
    pub(super) fn hand_over_proposals(&mut self) -> Result<bool, GroupError> {
        if self.proposals.is_empty() {
            return Ok(true);
        }
        let entries = std::mem::take(&mut self.proposals);
        if !self.is_leader() || self.proposals_term != self.term() {
            self.step_under_way = None;
            return Ok(false);
        }
        let mut message = Message {
            from: self.raw.raft.id,
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(entries.into());
        match self.raw.raft.step(message) {
            Ok(()) => Ok(true),
            Err(raft::Error::ProposalDropped) => {
                self.step_under_way = None;
                Ok(false)
            }
            Err(error) => Err(GroupError::Propose(error)),
        }
    }
}
