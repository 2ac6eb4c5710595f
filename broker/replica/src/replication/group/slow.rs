//! Predicts whether the next `process_ready` will block on the disk. A wrong prediction costs only
//! time, since the call has the same effect on any thread.

use raft::eraftpb::Entry as RaftEntry;
use streamgauge_protocol::batch::{BATCH_HEADER_BYTES, BatchHeader};
use streamgauge_storage::log::Roll;

use super::super::log_storage::{InternalKind, internal_kind};
use super::RaftGroup;

/// An upper bound on the framing overhead of an entry without records.
const FRAME_BYTES: usize = 2 * BATCH_HEADER_BYTES;

/// The reason why `process_ready` will block on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Slow {
    StartAnew,
    Truncation,
    LogStart,
    Roll(Roll),
}

impl RaftGroup {
    pub fn slow_ahead(&self, now_ms: i64) -> Option<Slow> {
        if self.raw.snap().is_some() {
            return Some(Slow::StartAnew);
        }
        let raft_log = &self.raw.raft.raft_log;
        let to_apply = self.committed.0 + 1..=raft_log.committed.min(raft_log.persisted);
        if self.log_starts.iter().any(|index| to_apply.contains(index)) {
            return Some(Slow::LogStart);
        }
        let unwritten = raft_log.unstable_entries();
        if unwritten
            .first()
            .is_some_and(|first| first.index <= self.log().last_index().0)
        {
            return Some(Slow::Truncation);
        }
        let frames = unwritten.iter().chain(&self.proposals).map(size_and_time);
        let (bytes, timestamp) = frames.reduce(|all, next| (all.0 + next.0, all.1.max(next.1)))?;
        self.log()
            .roll_ahead(bytes as u64, timestamp, now_ms)
            .map(Slow::Roll)
    }

    /// Whether an entry that may not be applied yet changes a remote log. Such an entry must be
    /// synced whatever the flush policy: the store must hold no offset that a log can still lose.
    pub(crate) fn changes_remote_log(&self) -> bool {
        !self.log_starts.is_empty() && self.log().remote().is_some()
    }

    pub(super) fn note_log_starts(&mut self, appended: &[RaftEntry]) {
        self.log_starts.retain(|index| *index > self.committed.0);
        for entry in appended {
            if let Some(InternalKind::LogStart | InternalKind::Remote) = internal_kind(entry) {
                self.log_starts.push(entry.index);
            }
        }
    }
}

fn size_and_time(entry: &RaftEntry) -> (usize, i64) {
    let prefix = entry.context.first_chunk();
    match prefix.map(|prefix| BatchHeader::parse_parts(prefix, &entry.data)) {
        Some(Ok(header)) => (header.size_in_bytes(), header.max_timestamp),
        _ => (FRAME_BYTES + entry.data.len(), -1),
    }
}
