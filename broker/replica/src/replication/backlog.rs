//! Keeps Raft from reading old entries on the shard's thread.
//!
//! Raft requests the entries that a follower lacks from its storage. They are read directly only if
//! they are few and recent, and so in the page cache. Otherwise the storage reports them as
//! temporarily unavailable and records the request. The shard has another thread read them, stores
//! them here, and makes Raft retry.

use raft::eraftpb::Entry as RaftEntry;
use streamgauge_storage::RaftIndex;
use streamgauge_storage::log::Log;

use super::group::MESSAGE_BYTES_MAX;

pub struct Backlog {
    /// The last log index at each of the last two calls of [`Self::age`]. Later entries count as
    /// recent.
    ends: [u64; 2],
    /// The maximum number of bytes to read directly on the shard's thread.
    pub bytes_max: u64,
    /// The start indexes of the reads that Raft is waiting for.
    pub wanted: Vec<u64>,
    /// Completed reads, as start index and entries. The entries are empty if the read failed.
    pub read: Vec<(u64, Vec<RaftEntry>)>,
}

/// How Raft gets the entries that it asks for.
pub enum Supply {
    Read(Vec<RaftEntry>),
    FromLog,
    Later,
}

impl Backlog {
    pub fn new(log: &Log) -> Self {
        Self {
            ends: [log.last_index().0; 2],
            bytes_max: MESSAGE_BYTES_MAX,
            wanted: Vec::new(),
            read: Vec::new(),
        }
    }

    /// Records the log's current end, so that older entries stop counting as recent. Call it about
    /// once a second.
    pub fn age(&mut self, log: &Log) {
        self.ends = [self.ends[1], log.last_index().0];
    }

    /// Decides how to supply the entries in `low..high`, and requests a read if necessary.
    pub fn supply(&mut self, log: &Log, low: u64, high: u64) -> Supply {
        if let Some(at) = self.read.iter().position(|(first, _)| *first == low) {
            let (_, mut entries) = self.read.swap_remove(at);
            entries.retain(|entry| entry.index < high);
            // The read is still valid if its last entry has the same term in the log (log
            // matching).
            let is_in_log = entries.last().is_some_and(|last| {
                log.term(RaftIndex(last.index))
                    .is_ok_and(|term| term.0 == last.term)
            });
            return match is_in_log {
                true => Supply::Read(entries),
                // Read again on the shard's thread. Only the log's owner can distinguish corruption
                // from a changed log, and repair an index.
                false => Supply::FromLog,
            };
        }
        let is_few = |bytes| bytes <= self.bytes_max;
        if low > self.ends[0] && log.tail_bytes(RaftIndex(low)).is_some_and(is_few) {
            return Supply::FromLog;
        }
        if !self.wanted.contains(&low) {
            self.wanted.push(low);
        }
        Supply::Later
    }
}
