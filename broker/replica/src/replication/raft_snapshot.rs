//! The payload of Raft's snapshot message. A leader sends it when it no longer has the entries that
//! follow a replica's log. It has no records: only the position at which the replica restarts its
//! log, and the producer state.
//!
//! ```text
//! version u8 = 2 | offset after the snapshot's entry i64 | log start offset i64 |
//! last membership change included u64 | last assignment reached u64 | producers' offset i64 |
//! producer snapshot, to the end
//! ```
//!
//! Version 3 is for a log that is or was tiered. After the producers' offset, it has the length of
//! the remote log as an i64, and then the remote log.
//!
//! Numbers are big-endian. The index and term of the entry are in the snapshot's metadata. The
//! producers' offset may be later than the offset at which the log begins: the producer snapshot
//! includes the batches between the two already.

use streamgauge_storage::log::remote::RemoteLog;
use streamgauge_storage::log::{Log, LogStart};
use streamgauge_storage::producer_state::{ProducerState, SnapshotError};
use streamgauge_storage::{RaftIndex, StorageError, Term};

use super::membership::Membership;

const VERSION: u8 = 2;
const TIERED_VERSION: u8 = 3;
const FIXED_BYTES: usize = 1 + 5 * 8;

/// The position and state with which a replica restarts its log.
#[derive(Debug, Clone)]
pub struct RaftSnapshot {
    pub start: LogStart,
    pub log_start_offset: i64,
    /// The Raft index of the last change that the snapshot's membership includes.
    pub conf_index: u64,
    /// The epoch of the last assignment that the group has reached.
    pub settled: u64,
    pub producers: ProducerState,
    /// The leader's latest state of the remote store, which may be newer than `start`.
    pub remote: Option<RemoteLog>,
}

/// Why a snapshot's payload cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum RaftSnapshotError {
    #[error("the leader's place to begin is not readable")]
    Unreadable,
    #[error("the producers in it are not readable: {0}")]
    Producers(#[from] SnapshotError),
}

/// Encodes the payload for the current state of the log.
pub fn encode(log: &Log, membership: &Membership) -> Result<Vec<u8>, StorageError> {
    let start = log.start();
    let (producers_offset, producers) = match log.newest_producer_snapshot()? {
        Some(newest) => newest,
        None => (start.offset, ProducerState::new().to_snapshot()),
    };
    let mut bytes = Vec::with_capacity(FIXED_BYTES + producers.len());
    let remote = log.remote().map(|remote| remote.encode());
    bytes.push(remote.as_ref().map_or(VERSION, |_| TIERED_VERSION));
    bytes.extend(start.offset.to_be_bytes());
    bytes.extend(log.log_start_offset().to_be_bytes());
    bytes.extend(membership.index.to_be_bytes());
    bytes.extend(membership.settled.to_be_bytes());
    bytes.extend(producers_offset.to_be_bytes());
    if let Some(remote) = remote {
        bytes.extend((remote.len() as u64).to_be_bytes());
        bytes.extend(remote);
    }
    bytes.extend(producers);
    Ok(bytes)
}

impl RaftSnapshot {
    /// Decodes the payload. `index` and `term` come from the snapshot's metadata.
    pub fn decode(
        index: RaftIndex,
        term: Term,
        data: &[u8],
        now_ms: i64,
    ) -> Result<Self, RaftSnapshotError> {
        let Some((&version @ (VERSION | TIERED_VERSION), mut rest)) = data.split_first() else {
            return Err(RaftSnapshotError::Unreadable);
        };
        let mut number = || {
            let (number, after) = rest
                .split_first_chunk::<8>()
                .ok_or(RaftSnapshotError::Unreadable)?;
            rest = after;
            Ok::<_, RaftSnapshotError>(i64::from_be_bytes(*number))
        };
        let offset = number()?;
        let log_start_offset = number()?;
        let conf_index = number()? as u64;
        let settled = number()? as u64;
        let producers_offset = number()?;
        if offset < 0 || log_start_offset < offset || producers_offset < offset {
            return Err(RaftSnapshotError::Unreadable);
        }
        let mut remote = None;
        if version == TIERED_VERSION {
            let length = usize::try_from(number()?).unwrap_or(usize::MAX);
            let encoded = rest.split_off(..length).and_then(RemoteLog::decode);
            remote = Some(encoded.ok_or(RaftSnapshotError::Unreadable)?);
        }
        Ok(Self {
            remote,
            start: LogStart {
                index,
                term,
                offset,
            },
            log_start_offset,
            conf_index,
            settled,
            producers: ProducerState::from_snapshot(rest, producers_offset, now_ms)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_cut_short_is_refused() {
        let mut bytes = vec![VERSION];
        for number in [10i64, 12, 0, 4, 15] {
            bytes.extend(number.to_be_bytes());
        }
        bytes.extend(ProducerState::new().to_snapshot());
        let decode = |bytes: &[u8]| RaftSnapshot::decode(RaftIndex(7), Term(2), bytes, 0);
        let read = decode(&bytes).unwrap();
        assert_eq!((read.start.offset, read.log_start_offset), (10, 12));
        assert_eq!(read.settled, 4);
        assert_eq!(read.producers.committed_end_offset(), 15);
        for length in 0..bytes.len() - 4 {
            assert!(decode(&bytes[..length]).is_err(), "{length} bytes");
        }
    }
}
