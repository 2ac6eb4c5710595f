//! The last append time, for a replica that is told where to begin. The replica gets none of the
//! removed entries, and must keep their promises if it comes to lead.
//!
//! The time travels in `priority`, a field that Raft uses in vote requests only. Earlier versions
//! send 0 and ignore the field, so it needs no level of the formats.

use raft::eraftpb::{Message, MessageType};

use super::RaftGroup;

impl RaftGroup {
    pub(super) fn tell_kept_time(&self, messages: &mut [Message]) {
        for message in messages {
            if message.get_msg_type() == MessageType::MsgSnapshot {
                message.priority = self.log().kept_time().unwrap_or(0);
            }
        }
    }

    /// The time comes from a committed entry, so it holds even if Raft ignores the message.
    pub(super) fn take_kept_time(&mut self, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgSnapshot && message.priority != 0 {
            let told = Some(std::mem::take(&mut message.priority));
            let log = self.log_mut();
            log.keep_time(told.max(log.kept_time()));
        }
    }
}
