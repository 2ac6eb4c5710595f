//! The aborted transactions that end in a segment. Consumers with `read_committed` skip their
//! records.
//!
//! The file `<base offset, 20 digits>.txnindex` has Kafka's format (`AbortedTxn`), big-endian, with
//! 34 bytes for each transaction, in the order of their markers:
//!
//! ```text
//! version i16 = 0 | producer id i64 | first offset i64 | last offset i64 | last stable offset i64
//! ```
//!
//! The last offset is that of the abort marker. The last stable offset is the partition's value
//! just after this transaction ended.
//!
//! The file is written before any producer snapshot in which its transactions have ended.
//! Transactions that ended later are recovered when the producer state is replayed. Only
//! transactions with a committed marker are added, so none is removed unless a power loss drops the
//! log's tail ([`AbortedIndex::truncate`]).

use std::io;
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};

use crate::disk::Disk;
use crate::segment::{read_whole, replace_file};

const VERSION: i16 = 0;
const ENTRY_BYTES: usize = 34;

/// A transaction that was aborted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortedTransaction {
    pub producer_id: i64,
    pub first_offset: i64,
    /// Offset of the abort marker.
    pub last_offset: i64,
    pub last_stable_offset: i64,
}

/// The aborted transactions that end in one segment, in the order of their last offsets.
#[derive(Debug)]
pub struct AbortedIndex {
    state: RwLock<State>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` while the transactions are only in the file.
    entries: Option<Arc<Vec<AbortedTransaction>>>,
    unsaved: bool,
    /// The digest of the file, once that has been written or verified.
    digest: Option<Digest>,
}

/// A count of the transactions at the start of an index file, and the checksum of their bytes.
pub type Digest = (usize, u32);

impl AbortedIndex {
    /// The index of a segment that has no file.
    pub fn empty() -> Self {
        Self {
            state: RwLock::new(State {
                entries: Some(Arc::default()),
                ..State::default()
            }),
        }
    }

    /// The index of a segment that replaces several others. It is not yet saved to a file.
    pub fn merged(entries: Vec<AbortedTransaction>) -> Self {
        Self {
            state: RwLock::new(State {
                unsaved: !entries.is_empty(),
                entries: Some(Arc::new(entries)),
                digest: None,
            }),
        }
    }

    /// The index of a segment that has a file, which is read when it is needed.
    pub fn saved() -> Self {
        Self {
            state: RwLock::default(),
        }
    }

    /// The transactions, if they are in memory.
    pub fn loaded(&self) -> Option<Arc<Vec<AbortedTransaction>>> {
        self.read().entries.clone()
    }

    /// The transactions, from memory or from the file at `path`.
    ///
    /// Errors: the file cannot be read, or is damaged.
    pub fn entries(
        &self,
        disk: &dyn Disk,
        path: &Path,
    ) -> io::Result<Arc<Vec<AbortedTransaction>>> {
        if let Some(entries) = self.loaded() {
            return Ok(entries);
        }
        let read = Arc::new(decode(&read_whole(disk, path)?).ok_or_else(|| {
            let reason = format!("{} is not what was written", path.display());
            io::Error::new(io::ErrorKind::InvalidData, reason)
        })?);
        let mut state = self.write();
        Ok(Arc::clone(state.entries.get_or_insert(read)))
    }

    /// Appends a transaction, unless its last offset is at or before that of the last entry.
    pub fn push(
        &self,
        aborted: AbortedTransaction,
        disk: &dyn Disk,
        path: &Path,
    ) -> io::Result<()> {
        let known = self.entries(disk, path)?;
        if known
            .last()
            .is_some_and(|last| last.last_offset >= aborted.last_offset)
        {
            return Ok(());
        }
        drop(known);
        let mut state = self.write();
        let entries = state.entries.get_or_insert_default();
        Arc::make_mut(entries).push(aborted);
        state.unsaved = true;
        Ok(())
    }

    /// Writes the file if it does not hold all transactions, and returns whether it did. The file
    /// is durable once the directory is synced.
    pub fn save(&self, disk: &dyn Disk, path: &Path) -> io::Result<bool> {
        let entries = {
            let state = self.read();
            match &state.entries {
                Some(entries) if state.unsaved => Arc::clone(entries),
                _ => return Ok(false),
            }
        };
        let bytes = encode(&entries);
        replace_file(disk, path, &bytes)?;
        // Only the log's owner calls `push` and `save`, so no entry was added during the write.
        let mut state = self.write();
        (state.unsaved, state.digest) = (false, Some((entries.len(), crc32fast::hash(&bytes))));
        Ok(true)
    }

    pub fn digest(&self) -> Option<Digest> {
        self.read().digest
    }

    /// Verifies the index file. If it is malformed or its first entries do not match `expected`,
    /// clears the index and returns false.
    pub fn verify(
        &self,
        expected: Option<Digest>,
        disk: &dyn Disk,
        path: &Path,
    ) -> io::Result<bool> {
        let entries = match self.entries(disk, path) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => None,
            entries => Some(entries?),
        };
        let digest_of = |entries: &[_]| (entries.len(), crc32fast::hash(&encode(entries)));
        let entries = entries.filter(|entries| {
            expected.is_none_or(|it| entries.get(..it.0).map(digest_of) == Some(it))
        });
        let mut state = self.write();
        match &entries {
            Some(entries) => state.digest = (!entries.is_empty()).then(|| digest_of(entries)),
            None => (state.entries, state.unsaved) = (Some(Arc::default()), true),
        }
        Ok(entries.is_some())
    }

    /// Removes the transactions that end at `end_offset` or later, because the log has lost their
    /// markers. Returns whether there were any.
    pub fn truncate(&self, end_offset: i64, disk: &dyn Disk, path: &Path) -> io::Result<bool> {
        let known = self.entries(disk, path)?;
        let kept = known.partition_point(|aborted| aborted.last_offset < end_offset);
        if kept == known.len() {
            return Ok(false);
        }
        drop(known);
        let mut state = self.write();
        Arc::make_mut(state.entries.get_or_insert_default()).truncate(kept);
        state.unsaved = true;
        Ok(true)
    }

    /// Drops the in-memory copy of the transactions if they are saved in the file.
    pub fn unload(&self) {
        let mut state = self.write();
        if !state.unsaved
            && state
                .entries
                .as_ref()
                .is_some_and(|known| !known.is_empty())
        {
            state.entries = None;
        }
    }

    /// Whether the segment has no aborted transactions, as far as is known without reading the
    /// file.
    pub fn is_known_empty(&self) -> bool {
        let state = self.read();
        state.entries.as_ref().is_some_and(|known| known.is_empty())
    }

    fn read(&self) -> std::sync::RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> std::sync::RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds to `found` the aborted transactions that overlap the offsets `from..to`. Returns true if
/// later segments cannot hold any more of them (Kafka's `TransactionIndex.collectAbortedTxns`).
pub fn collect(
    entries: &[AbortedTransaction],
    from: i64,
    to: i64,
    found: &mut Vec<AbortedTransaction>,
) -> bool {
    let first = entries.partition_point(|aborted| aborted.last_offset < from);
    for aborted in entries.get(first..).unwrap_or_default() {
        if aborted.first_offset < to {
            found.push(*aborted);
        }
        if aborted.last_stable_offset >= to {
            return true;
        }
    }
    false
}

fn encode(entries: &[AbortedTransaction]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(entries.len() * ENTRY_BYTES);
    for aborted in entries {
        bytes.extend(VERSION.to_be_bytes());
        bytes.extend(aborted.producer_id.to_be_bytes());
        bytes.extend(aborted.first_offset.to_be_bytes());
        bytes.extend(aborted.last_offset.to_be_bytes());
        bytes.extend(aborted.last_stable_offset.to_be_bytes());
    }
    bytes
}

/// Parses an index file. Returns `None` if an entry is truncated, invalid or out of order.
fn decode(bytes: &[u8]) -> Option<Vec<AbortedTransaction>> {
    let (entries, rest) = bytes.as_chunks::<ENTRY_BYTES>();
    if !rest.is_empty() {
        return None;
    }
    let mut read: Vec<AbortedTransaction> = Vec::with_capacity(entries.len());
    for entry in entries {
        let (version, fields) = entry.split_first_chunk::<2>()?;
        let (fields, _) = fields.as_chunks::<8>();
        let mut numbers = fields.iter().map(|field| i64::from_be_bytes(*field));
        let aborted = AbortedTransaction {
            producer_id: numbers.next()?,
            first_offset: numbers.next()?,
            last_offset: numbers.next()?,
            last_stable_offset: numbers.next()?,
        };
        let follows = read
            .last()
            .is_none_or(|before| before.last_offset < aborted.last_offset);
        let is_sound = i16::from_be_bytes(*version) == VERSION
            && aborted.producer_id >= 0
            && aborted.first_offset >= 0
            && aborted.first_offset <= aborted.last_offset;
        if !follows || !is_sound {
            return None;
        }
        read.push(aborted);
    }
    Some(read)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;

    fn aborted(first_offset: i64, last_offset: i64, last_stable_offset: i64) -> AbortedTransaction {
        AbortedTransaction {
            producer_id: 7,
            first_offset,
            last_offset,
            last_stable_offset,
        }
    }

    #[test]
    fn a_file_reads_back_as_it_was_written_and_nothing_else_does() {
        let entries = [aborted(0, 5, 3), aborted(3, 9, 10)];
        let bytes = encode(&entries);
        assert_eq!(bytes.len(), 68);
        assert_eq!(decode(&bytes).as_deref(), Some(&entries[..]));
        assert_eq!(decode(&[]).as_deref(), Some(&[][..]));
        for length in 1..bytes.len() {
            assert_eq!(decode(&bytes[..length]).is_some(), length == 34);
        }
        assert_eq!(
            decode(&encode(&[aborted(3, 9, 10), aborted(0, 5, 3)])),
            None
        );
        assert_eq!(decode(&encode(&[aborted(6, 5, 3)])), None);
    }

    #[test]
    fn readers_get_what_overlaps_and_stop_where_all_is_decided() {
        let entries = [aborted(0, 5, 3), aborted(3, 9, 10), aborted(12, 14, 15)];
        let collected = |from, to| {
            let mut found = Vec::new();
            let is_all = collect(&entries, from, to, &mut found);
            let lasts: Vec<i64> = found.iter().map(|aborted| aborted.last_offset).collect();
            (lasts, is_all)
        };
        assert_eq!(collected(0, 3), (vec![5], true));
        assert_eq!(collected(0, 10), (vec![5, 9], true));
        assert_eq!(collected(6, 10), (vec![9], true));
        assert_eq!(collected(10, 12), (vec![], true));
        assert_eq!(collected(10, 20), (vec![14], false));
        assert_eq!(collected(15, 20), (vec![], false));
    }

    #[test]
    fn what_is_saved_can_be_let_go_and_what_is_not_stays() {
        let disk = SimDisk::new();
        let path = Path::new("/00000000000000000000.txnindex");
        let index = AbortedIndex::empty();
        assert!(!index.save(&disk, path).unwrap());
        index.push(aborted(0, 5, 3), &disk, path).unwrap();
        index.push(aborted(0, 5, 3), &disk, path).unwrap();
        index.unload();
        assert!(index.read().entries.is_some(), "it is nowhere else");
        assert!(index.save(&disk, path).unwrap());
        index.unload();
        assert!(index.read().entries.is_none());
        index.push(aborted(3, 9, 10), &disk, path).unwrap();
        let known = index.entries(&disk, path).unwrap();
        assert_eq!(*known, [aborted(0, 5, 3), aborted(3, 9, 10)]);

        assert!(index.save(&disk, path).unwrap());
        let index = AbortedIndex::saved();
        assert!(!index.truncate(10, &disk, path).unwrap());
        assert!(index.truncate(9, &disk, path).unwrap());
        assert!(index.save(&disk, path).unwrap());
        let known = AbortedIndex::saved().entries(&disk, path).unwrap();
        assert_eq!(*known, [aborted(0, 5, 3)]);
    }
}
