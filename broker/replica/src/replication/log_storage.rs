//! Raft's storage interface, implemented over a partition's log.
//!
//! Crate `raft` expects all queries except those for entries to be served from memory and never to
//! fail, so the log keeps its indexes and epochs in memory. For committed entries to apply, Raft
//! gets stubs: index, term and kind, but no record bytes. The batch is already in its file, where
//! consumers read it. Entries for followers are read in full.
//!
//! For each entry that compaction has removed, a follower gets a placeholder with the offset up to
//! which records are gone. It writes consecutive placeholders of one term as one gap, starting at
//! its own next offset. A follower that already had some of the removed entries thus ends at the
//! same offset.
//!
//! A follower may also get the first entries of a gap from one leader, and the rest from another
//! that has not compacted them. The gap already covers their offsets, so they become gaps too. This
//! is safe, since later entries supersede whatever the first leader removed.

use std::cell::RefCell;

use bytes::Bytes;
use raft::eraftpb::{Entry as RaftEntry, EntryType, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError as RaftStorageError};
use streamgauge_process::logging;
use streamgauge_protocol::batch::{BATCH_PREFIX_BYTES, GAP_KIND, StampedBatch};
use streamgauge_storage::log::compaction::InternalFate;
use streamgauge_storage::log::{Entry, EntryStub, Log};
use streamgauge_storage::{RaftIndex, StorageError, Term};

use super::backlog::{Backlog, Supply};
use super::membership::Membership;

/// The kinds of internal frames in the log. The byte is stored on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InternalKind {
    /// A no-op. A leader starts its term with an empty one. A payload is a lower bound for all
    /// later append times; see [`logged_time`].
    NoOp = 0,
    /// A membership change, in Raft's own encoding.
    ConfChange = 1,
    /// The log start offset moves up to the offset in the payload (`DeleteRecords`).
    LogStart = 2,
    /// The group has reached the assignment whose epoch is the payload.
    Settled = 3,
    /// A placeholder for an entry that compaction has removed. The payload is the offset below
    /// which missing records were removed too. The log stores such entries as gaps.
    Removed = GAP_KIND as isize,
    /// The payload describes the partition's data in the remote store.
    Remote = 5,
}

impl InternalKind {
    pub fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::NoOp),
            1 => Some(Self::ConfChange),
            2 => Some(Self::LogStart),
            3 => Some(Self::Settled),
            GAP_KIND => Some(Self::Removed),
            5 => Some(Self::Remote),
            _ => None,
        }
    }
}

/// A partition's log as Raft's storage.
pub struct LogStorage {
    pub log: Log,
    pub hard_state: HardState,
    pub membership: Membership,
    /// The error of a failed read for a follower. Raft only learns that the entries are temporarily
    /// unavailable, and the group picks up the error here.
    pub unread: RefCell<Option<StorageError>>,
    /// The error of a failed read of committed entries. Raft would panic on it, so it gets empty
    /// entries instead. The group checks this field before it applies or sends anything.
    pub unapplied: RefCell<Option<StorageError>>,
    pub backlog: RefCell<Backlog>,
}

impl LogStorage {
    pub fn new(log: Log, hard_state: HardState, membership: Membership) -> Self {
        Self {
            backlog: RefCell::new(Backlog::new(&log)),
            log,
            hard_state,
            membership,
            unread: RefCell::new(None),
            unapplied: RefCell::new(None),
        }
    }
}

/// Decides whether compaction may remove an internal entry. Membership and log start changes are
/// kept, because a replica that catches up learns them from the log.
pub fn fate_of_internal(kind: u8, payload: &[u8]) -> InternalFate {
    match InternalKind::from_byte(kind) {
        Some(InternalKind::NoOp) if payload.is_empty() => InternalFate::Goes,
        Some(InternalKind::NoOp) => InternalFate::SaysTime,
        Some(InternalKind::Removed) => InternalFate::Goes,
        // A backup adds one of these with each upload.
        Some(InternalKind::Remote) => InternalFate::SaysState,
        Some(InternalKind::ConfChange | InternalKind::LogStart | InternalKind::Settled) | None => {
            InternalFate::Stays
        }
    }
}

/// A Raft entry that should hold a record batch has none, or has one with the wrong offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("raft entry {0} does not hold the batch that follows")]
pub struct NotABatch(pub u64);

/// Turns entries that Raft hands out for appending into frames of a log that ends at `next_offset`.
pub fn to_log_entries(entries: &[RaftEntry], next_offset: i64) -> Result<Vec<Entry>, NotABatch> {
    let mut frames = Vec::with_capacity(entries.len());
    let mut next_offset = next_offset;
    let mut gap: Option<Gap> = None;
    for entry in entries {
        if let Some(removed_to) = removed_to(entry, next_offset) {
            let to = removed_to.max(next_offset);
            match &mut gap {
                Some(gap) if gap.takes(entry, to) => {
                    gap.entries += 1;
                    gap.to = to;
                }
                _ => {
                    frames.extend(gap.take().map(Gap::into_entry).transpose()?);
                    gap = Some(Gap {
                        first: entry.index,
                        term: entry.term,
                        entries: 1,
                        from: next_offset,
                        to,
                    });
                }
            }
            next_offset = to;
            continue;
        }
        frames.extend(gap.take().map(Gap::into_entry).transpose()?);
        let frame = to_log_entry(entry, next_offset)?;
        let header = frame.batch.header();
        if header.base_offset != next_offset {
            return Err(NotABatch(entry.index));
        }
        next_offset = header.next_offset();
        frames.push(frame);
    }
    frames.extend(gap.take().map(Gap::into_entry).transpose()?);
    Ok(frames)
}

/// The end offset of the gap that replaces this entry, if it is a `Removed` placeholder or a batch
/// that lies wholly below `next_offset`, the end of the log. Otherwise `None`.
fn removed_to(entry: &RaftEntry, next_offset: i64) -> Option<i64> {
    if internal_kind(entry) == Some(InternalKind::Removed) {
        return entry.data.first_chunk().copied().map(i64::from_be_bytes);
    }
    if first_offset(entry)? >= next_offset {
        return None;
    }
    let frame = to_log_entry(entry, next_offset).ok()?;
    // A gap ends where an entry does.
    let is_gone = frame.batch.header().next_offset() <= next_offset;
    is_gone.then_some(next_offset)
}

/// The offset of the first record, if the entry is a batch.
pub fn first_offset(entry: &RaftEntry) -> Option<i64> {
    let prefix = entry.context.first_chunk::<BATCH_PREFIX_BYTES>()?;
    prefix.first_chunk().copied().map(i64::from_be_bytes)
}

/// A run of consecutive entries that compaction has removed.
struct Gap {
    first: u64,
    term: u64,
    entries: u32,
    from: i64,
    to: i64,
}

impl Gap {
    fn takes(&self, entry: &RaftEntry, to: i64) -> bool {
        self.term == entry.term && to.saturating_sub(self.from) <= i64::from(i32::MAX)
    }

    fn into_entry(self) -> Result<Entry, NotABatch> {
        let term = Term(self.term);
        let batch = StampedBatch::gap(self.entries, self.from, self.to, term.leader_epoch());
        Ok(Entry {
            index: RaftIndex(self.first),
            term,
            batch: batch.ok_or(NotABatch(self.first))?,
        })
    }
}

fn to_log_entry(entry: &RaftEntry, next_offset: i64) -> Result<Entry, NotABatch> {
    let term = Term(entry.term);
    let batch = match entry.entry_type {
        EntryType::EntryNormal if entry.data.is_empty() => StampedBatch::internal(
            InternalKind::NoOp as u8,
            &[],
            next_offset,
            term.leader_epoch(),
        ),
        EntryType::EntryNormal if internal_kind(entry).is_some() => StampedBatch::internal(
            entry.context.first().copied().unwrap_or_default(),
            &entry.data,
            next_offset,
            term.leader_epoch(),
        ),
        EntryType::EntryNormal => {
            // The leader put the prefix there when it proposed the batch; see `RaftGroup::propose`.
            let prefix = entry.context.first_chunk::<BATCH_PREFIX_BYTES>().copied();
            prefix
                .and_then(|prefix| StampedBatch::from_parts(prefix, entry.data.clone()).ok())
                .ok_or(NotABatch(entry.index))?
        }
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => StampedBatch::internal(
            InternalKind::ConfChange as u8,
            &entry.data,
            next_offset,
            term.leader_epoch(),
        ),
    };
    Ok(Entry {
        index: RaftIndex(entry.index),
        term,
        batch,
    })
}

/// The kind of a normal entry that has a payload but no records. The context of such an entry is
/// the byte of its kind; the context of a batch is the batch's prefix.
pub fn internal_kind(entry: &RaftEntry) -> Option<InternalKind> {
    match entry.context[..] {
        [kind] => InternalKind::from_byte(kind),
        _ => None,
    }
}

/// The time logged by [`RaftGroup::propose_append_time`], if `batch` is such an entry. The entry is
/// a no-op with a payload rather than a new kind, because earlier versions take a replica offline
/// when they meet an unknown kind.
///
/// [`RaftGroup::propose_append_time`]: super::group::RaftGroup::propose_append_time
pub fn logged_time(batch: &StampedBatch) -> Option<i64> {
    let (kind, payload) = batch.internal_payload()?;
    let time = payload.first_chunk().copied();
    time.filter(|_| kind == InternalKind::NoOp as u8)
        .map(i64::from_be_bytes)
}

fn stub_to_raft(stub: EntryStub) -> RaftEntry {
    let mut entry = RaftEntry {
        index: stub.index.0,
        term: stub.term.0,
        ..RaftEntry::default()
    };
    if let Some((kind, payload)) = stub.internal {
        fill_internal(&mut entry, kind, payload);
    }
    entry
}

/// Converts log entries to Raft entries for a follower. The entries of one gap share their data.
pub(super) fn log_entries_to_raft(logged: Vec<Entry>) -> Vec<RaftEntry> {
    let mut entries: Vec<RaftEntry> = Vec::with_capacity(logged.len());
    let mut gap: Option<StampedBatch> = None;
    for entry in logged {
        let of_gap = gap.as_ref().filter(|gap| **gap == entry.batch);
        if let Some(last) = entries.last()
            && of_gap.is_some()
        {
            let next = RaftEntry {
                index: entry.index.0,
                ..last.clone()
            };
            entries.push(next);
            continue;
        }
        gap = (entry.batch.header().entry_count() > 1).then(|| entry.batch.clone());
        entries.push(log_entry_to_raft(entry));
    }
    entries
}

fn log_entry_to_raft(logged: Entry) -> RaftEntry {
    let mut entry = RaftEntry {
        index: logged.index.0,
        term: logged.term.0,
        ..RaftEntry::default()
    };
    match logged.batch.internal_payload() {
        Some((GAP_KIND, _)) => {
            let removed_to = logged.batch.header().next_offset();
            let payload = Bytes::copy_from_slice(&removed_to.to_be_bytes());
            fill_internal(&mut entry, GAP_KIND, payload);
        }
        Some((kind, payload)) => fill_internal(&mut entry, kind, payload),
        None => {
            entry.context = Bytes::copy_from_slice(logged.batch.prefix());
            entry.data = logged.batch.body().clone();
        }
    }
    entry
}

fn fill_internal(entry: &mut RaftEntry, kind: u8, payload: Bytes) {
    match InternalKind::from_byte(kind) {
        Some(InternalKind::ConfChange) => {
            entry.entry_type = EntryType::EntryConfChangeV2;
            entry.data = payload;
        }
        Some(InternalKind::LogStart) => {
            entry.context = Bytes::from_static(&[InternalKind::LogStart as u8]);
            entry.data = payload;
        }
        Some(InternalKind::Settled) => {
            entry.context = Bytes::from_static(&[InternalKind::Settled as u8]);
            entry.data = payload;
        }
        Some(InternalKind::Removed) => {
            entry.context = Bytes::from_static(&[InternalKind::Removed as u8]);
            entry.data = payload;
        }
        Some(InternalKind::Remote) => {
            entry.context = Bytes::from_static(&[InternalKind::Remote as u8]);
            entry.data = payload;
        }
        Some(InternalKind::NoOp) if !payload.is_empty() => {
            entry.context = Bytes::from_static(&[InternalKind::NoOp as u8]);
            entry.data = payload;
        }
        Some(InternalKind::NoOp) | None => {}
    }
}

impl Storage for LogStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(
            self.hard_state.clone(),
            self.membership.conf.clone(),
        ))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<RaftEntry>> {
        if low < self.log.first_index().0 {
            return Err(raft::Error::Store(RaftStorageError::Compacted));
        }
        if high > self.log.last_index().0 + 1 {
            return Err(raft::Error::Store(RaftStorageError::Unavailable));
        }
        let (low, high) = (RaftIndex(low), RaftIndex(high));
        if !context.can_async() {
            let stubs = self.log.entry_stubs(low, high);
            return match stubs {
                Ok(stubs) => Ok(stubs.into_iter().map(stub_to_raft).collect()),
                Err(error) => {
                    self.unapplied.replace(Some(error));
                    let empty = |index| RaftEntry {
                        index,
                        ..RaftEntry::default()
                    };
                    Ok((low.0..high.0).map(empty).collect())
                }
            };
        }
        match self.backlog.borrow_mut().supply(&self.log, low.0, high.0) {
            Supply::Read(entries) => return Ok(entries),
            Supply::Later => return Err(RaftStorageError::LogTemporarilyUnavailable.into()),
            Supply::FromLog => {}
        }
        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        match self.log.entries(low, high, bytes_max) {
            Ok(entries) => Ok(log_entries_to_raft(entries)),
            Err(error) => {
                // Report the entries as temporarily unavailable. On any other error, Raft would
                // send the follower a snapshot, which does not repair this log.
                self.unread.replace(Some(error));
                Err(raft::Error::Store(
                    RaftStorageError::LogTemporarilyUnavailable,
                ))
            }
        }
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match self.log.term(RaftIndex(index)) {
            Ok(term) => Ok(term.0),
            Err(streamgauge_storage::log::TermError::Compacted) => {
                Err(raft::Error::Store(RaftStorageError::Compacted))
            }
            Err(streamgauge_storage::log::TermError::Unavailable) => {
                Err(raft::Error::Store(RaftStorageError::Unavailable))
            }
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.log.first_index().0)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.log.last_index().0)
    }

    fn snapshot(&self, _request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let start = self.log.start();
        let data = match super::raft_snapshot::encode(&self.log, &self.membership) {
            Ok(data) => data,
            Err(error) => {
                logging::warn!(%error, "a replica that is far behind cannot be told where to begin");
                if matches!(error, StorageError::Corrupt(_)) {
                    self.unread.replace(Some(error));
                }
                return Err(raft::Error::Store(
                    RaftStorageError::SnapshotTemporarilyUnavailable,
                ));
            }
        };
        let mut snapshot = Snapshot {
            data: data.into(),
            ..Snapshot::default()
        };
        let metadata = snapshot.mut_metadata();
        metadata.index = start.index.0;
        metadata.term = start.term.0;
        metadata.set_conf_state(self.membership.conf.clone());
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests {
    use streamgauge_protocol::batch::BatchBuilder;

    use super::*;

    fn removed(index: u64, term: u64, to: i64) -> RaftEntry {
        RaftEntry {
            index,
            term,
            context: Bytes::from_static(&[GAP_KIND]),
            data: Bytes::copy_from_slice(&to.to_be_bytes()),
            ..RaftEntry::default()
        }
    }

    #[test]
    fn removed_entries_become_one_gap_for_each_term() {
        let entries = [
            removed(10, 1, 50),
            removed(11, 1, 50),
            removed(12, 2, 60),
            RaftEntry {
                index: 13,
                term: 2,
                ..RaftEntry::default()
            },
            removed(14, 2, 60),
        ];
        let frames = to_log_entries(&entries, 44).unwrap();
        let found = frames.iter().map(|frame| {
            let header = frame.batch.header();
            let offsets = (header.base_offset, header.next_offset());
            (frame.index.0, header.entry_count(), offsets)
        });
        assert_eq!(
            found.collect::<Vec<_>>(),
            [
                (10, 2, (44, 50)),
                (12, 1, (50, 60)),
                (13, 1, (60, 60)),
                (14, 1, (60, 60))
            ]
        );
    }

    #[test]
    fn a_follower_that_has_some_of_the_entries_ends_at_the_same_offset() {
        let frames = to_log_entries(&[removed(10, 1, 50)], 50).unwrap();
        assert_eq!(frames[0].batch.header().next_offset(), 50);
        assert!(to_log_entries(&[removed(10, 1, i64::MAX)], 50).is_err());
    }

    /// An entry with a batch of two records.
    fn batch(index: u64, base_offset: i64) -> RaftEntry {
        let builder = BatchBuilder::new().record(1, None, Some(b"1"));
        let batch = builder.record(1, None, Some(b"2")).build().unwrap();
        log_entry_to_raft(Entry {
            index: RaftIndex(index),
            term: Term(1),
            batch: StampedBatch::stamp(batch, base_offset, 0).unwrap(),
        })
    }

    #[test]
    fn a_leader_that_has_not_compacted_goes_on_in_the_middle_of_a_gap() {
        let entries = [
            removed(10, 1, 50),
            batch(11, 46),
            batch(12, 48),
            batch(13, 50),
        ];
        let ends = |frames: Vec<Entry>| {
            let headers = frames.iter().map(|frame| frame.batch.header());
            let ends = headers.map(|header| (header.entry_count(), header.next_offset()));
            ends.collect::<Vec<_>>()
        };
        assert_eq!(
            to_log_entries(&entries, 44).map(ends),
            Ok(vec![(3, 50), (1, 52)])
        );
        // The gap has come with an earlier message.
        assert_eq!(
            to_log_entries(&entries[1..], 50).map(ends),
            Ok(vec![(2, 50), (1, 52)])
        );
        assert_eq!(to_log_entries(&[batch(11, 49)], 50), Err(NotABatch(11)));
        assert_eq!(to_log_entries(&[batch(11, 51)], 50), Err(NotABatch(11)));
    }

    #[test]
    fn the_entries_of_a_gap_share_their_data() {
        let gap = StampedBatch::gap(3, 44, 50, 0).unwrap();
        let logged = |index| Entry {
            index: RaftIndex(index),
            term: Term(1),
            batch: gap.clone(),
        };
        let entries = log_entries_to_raft(vec![logged(10), logged(11), logged(12)]);
        assert_eq!(entries, [10, 11, 12].map(|index| removed(index, 1, 50)));
        assert_eq!(entries[0].data.as_ptr(), entries[2].data.as_ptr());
    }
}
