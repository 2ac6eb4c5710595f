//! Keeps Raft from reading old entries on the shard's thread.
//!
//! Raft asks its storage for the entries that a follower lacks. It gets them at once only if they
//! are few and fresh, and so in the page cache. Otherwise it is told to wait, and the entries are
//! noted as wanted. The shard has them read elsewhere, puts them here, and lets Raft ask again.

use raft::eraftpb::Entry as RaftEntry;
use streamgauge_storage::RaftIndex;
use streamgauge_storage::log::Log;

use super::group::MESSAGE_BYTES_MAX;

pub struct Backlog {
    /// The log's last entry at the last two calls of [`Self::age`]. Later entries are fresh.
    ends: [u64; 2],
    /// The most that is read at once.
    pub bytes_max: u64,
    /// The first entries of the reads that Raft waits for.
    pub wanted: Vec<u64>,
    /// Finished reads by their first entries; empty if the read failed.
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

    /// To be called about once a second.
    pub fn age(&mut self, log: &Log) {
        self.ends = [self.ends[1], log.last_index().0];
    }

    /// Decides about entries from `low` on, below `high`.
    pub fn supply(&mut self, log: &Log, low: u64, high: u64) -> Supply {
        if let Some(at) = self.read.iter().position(|(first, _)| *first == low) {
            let (_, mut entries) = self.read.swap_remove(at);
            entries.retain(|entry| entry.index < high);
            // Logs that agree in the term of an entry agree in all entries up to it.
            let is_in_log = entries.last().is_some_and(|last| {
                log.term(RaftIndex(last.index))
                    .is_ok_and(|term| term.0 == last.term)
            });
            return match is_in_log {
                true => Supply::Read(entries),
                // Only the log's owner can tell damage from a change, and mend an index.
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
