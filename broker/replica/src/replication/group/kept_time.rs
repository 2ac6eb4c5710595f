//! Sends the last append time with a Raft snapshot. The receiver gets none of the removed entries,
//! but as leader it must not assign append times earlier than they guaranteed.
//!
//! The time is sent in `priority`, a field that Raft uses only in vote requests. Earlier versions
//! send 0 and ignore the field, so no feature level is needed.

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

    /// Moves the append time from a snapshot message into the log. The time comes from a committed
    /// entry, so it is valid even if Raft ignores the message.
    pub(super) fn take_kept_time(&mut self, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgSnapshot && message.priority != 0 {
            let told = Some(std::mem::take(&mut message.priority));
            let log = self.log_mut();
            log.keep_time(told.max(log.kept_time()));
        }
    }
}
