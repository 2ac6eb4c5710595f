//! The Raft hard states of all groups of one shard, in one file.
//!
//! A vote or a new term must be durable before it is sent to peers. At startup, thousands of groups
//! that each synced their own file would take seconds. So all groups append records to one file,
//! and one sync covers them. When most of the file is superseded, a new one is written beside it
//! and renamed over it.
//!
//! ```text
//! raft-state
//!   record  crc32 u32 | length u32 | durable bytes u64 | topic id 16 bytes | partition i32 |
//!           flags u8 | term u64 | vote u64 | commit u64 | applied conf index u64 | auto leave u8 |
//!           voters, learners, outgoing voters, next learners: count u32 each, then their ids u64 |
//!           epoch of the last assignment reached, of the one to join after: u64 each,
//!           absent if both are 0
//! ```
//!
//! Numbers are big-endian, and the checksum covers the rest of the record. A group's last record
//! supersedes its earlier ones. Flag 1 marks a removed group, and flag 2 a record without a group.
//!
//! Every record stores the file's known durable length at the time it was written. After a sync,
//! and on opening, a record without a group is written only to store that length. If recovery finds
//! an invalid record, it searches for valid records after it. If one of them shows that the
//! position was durable, the file is corrupt, which is an error. Otherwise the rest was never
//! synced, so a crash may have left any part of it, and it is truncated. (Corruption of the last
//! synced bytes looks like such a torn tail if the record of that sync was lost too.) A missing or
//! truncated file is detected by its [`checkpoint`].

pub mod checkpoint;

use std::collections::HashMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::disk::{Disk, DiskFile, rewrite};
use crate::error::{Corruption, StorageError};
use crate::log::{LogStart, SyncTicket};
use crate::segment::read_whole;

/// The name of the hard state file in a shard's directory.
pub const FILE_NAME: &str = "raft-state";
const PREFIX_BYTES: usize = 8;
const COUNTS_BYTES: usize = 4 * 4;
const BODY_BYTES_MIN: usize = 8 + 16 + 4 + 1 + 4 * 8 + 1 + COUNTS_BYTES;
const FLAG_REMOVED: u8 = 1;
const FLAG_NO_GROUP: u8 = 2;

/// The file is rewritten once it reaches this size and at most a quarter of it is live records.
const REWRITE_BYTES_MIN: u64 = 1024 * 1024;

/// Identifies a Raft group by topic id and partition, so a recreated topic has different keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct GroupKey {
    pub topic_id: [u8; 16],
    pub partition: i32,
}

/// The part of a group's state that must survive a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SavedState {
    pub term: u64,
    pub vote: u64,
    /// The commit index. It is only a hint, and is clamped to the log when the group starts.
    pub commit: u64,
    /// The Raft index of the last membership change that `voters` reflects.
    pub conf_index: u64,
    /// The Raft ids of the voters. Empty until the state is first saved.
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    /// Voters of the old membership while it changes to a new one (joint consensus).
    pub voters_outgoing: Vec<u64>,
    pub learners_next: Vec<u64>,
    pub auto_leave: bool,
    /// The epoch of the last replica assignment whose membership the group has reached.
    pub settled: u64,
    /// The epoch of the assignment that excluded this broker's previous replica, or 0. Until the
    /// group is known to have reached it, memberships in the log refer to that previous replica.
    pub joins_after: u64,
}

impl SavedState {
    /// Whether the replica has applied an entry. If so, its log was durable, so a missing log
    /// cannot be the result of a crash.
    pub fn has_progress(&self) -> bool {
        !self.voters.is_empty() && self.commit > LogStart::of_new_partition().index.0
    }

    fn lists(&self) -> [&Vec<u64>; 4] {
        [
            &self.voters,
            &self.learners,
            &self.voters_outgoing,
            &self.learners_next,
        ]
    }
}

/// True if the shard's directory exists, or its checkpoint shows that it once did.
pub fn has_existed(disk: &dyn Disk, directory: &Path) -> io::Result<bool> {
    Ok(disk.exists(directory)? || disk.exists(&checkpoint::path(directory))?)
}

/// The hard states of one shard.
pub struct HardStates {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    file: Arc<dyn DiskFile>,
    end: u64,
    /// The total size of the records that have not been superseded.
    live_bytes: u64,
    states: HashMap<GroupKey, SavedState>,
    /// The number of durable bytes in the file. A `SyncTicket` raises it after its sync.
    durable: Arc<AtomicU64>,
    /// The largest durable length that has been recorded in the file itself.
    durable_noted: u64,
    /// The file is rewritten only when it is at least this large. Raised when a rewrite has failed.
    rewrite_bytes_min: u64,
    dirty: bool,
    /// The value of `durable` when the file was opened or renamed. Until `durable` exceeds it, the
    /// directory entry may not be durable. Each ticket then syncs the directory too, since an
    /// earlier ticket may still be running.
    named_at: u64,
    /// The checksum of the first record, which ties the checkpoint to this version of the file.
    first_crc: Option<u32>,
    /// True once any group here has other voters. Only then is the checkpoint needed.
    has_peers: bool,
}

impl HardStates {
    /// Opens and recovers the hard state file in a shard's directory, or creates it.
    pub fn open(disk: Arc<dyn Disk>, directory: &Path) -> Result<Self, StorageError> {
        let path = directory.join(FILE_NAME);
        let failed = |error| StorageError::io("open", &path, error);
        let exists = disk.exists(&path).map_err(failed)?;
        let bytes = if exists {
            read_whole(&*disk, &path).map_err(failed)?
        } else {
            Vec::new()
        };
        let first_crc = decode(&bytes).and_then(|_| crc_of(&bytes));
        let expected = checkpoint::durable_bytes(&*disk, directory, first_crc);
        if (bytes.len() as u64) < expected {
            return Err(StorageError::Corrupt(Corruption {
                file: path,
                position: bytes.len() as u64,
                reason: format!("it is missing or cut: bytes up to {expected} were synced"),
            }));
        }
        disk.create_dir_all(directory).map_err(failed)?;
        let file = if exists {
            disk.open(&path)
        } else {
            disk.create(&path)
        }
        .map_err(failed)?;
        let mut opened = Self {
            disk: Arc::clone(&disk),
            directory: directory.to_owned(),
            file,
            end: 0,
            live_bytes: 0,
            states: HashMap::new(),
            durable: Arc::default(),
            durable_noted: 0,
            rewrite_bytes_min: REWRITE_BYTES_MIN,
            dirty: false,
            named_at: 0,
            first_crc,
            has_peers: false,
        };
        let mut rest = &bytes[..];
        while let Some(record) = decode(rest) {
            rest = &rest[record.size..];
            opened.end += record.size as u64;
            opened.durable_noted = opened.durable_noted.max(record.durable);
            if let Some(key) = record.key {
                opened.remember(key, record.state);
            }
        }
        if !rest.is_empty() {
            if let Some(durable) = durable_behind(rest, opened.end) {
                return Err(StorageError::Corrupt(Corruption {
                    file: path,
                    position: opened.end,
                    reason: format!("bytes up to position {durable} were synced"),
                }));
            }
            tracing::warn!(path = %path.display(), bytes = rest.len(), "cut a torn record off the raft state");
            opened.file.set_len(opened.end).map_err(failed)?;
        }
        if opened.end > opened.durable_noted {
            // Rewrite and sync the last records: after a process crash, they may be only in the
            // page cache.
            rewrite(&*opened.file, opened.durable_noted..opened.end).map_err(failed)?;
            opened.file.sync_data().map_err(failed)?;
            opened.durable = Arc::new(AtomicU64::new(opened.end));
            opened.named_at = opened.end;
            opened.note_durable();
        }
        Ok(opened)
    }

    pub fn get(&self, key: GroupKey) -> Option<&SavedState> {
        self.states.get(&key)
    }

    pub fn keys(&self) -> impl Iterator<Item = GroupKey> {
        self.states.keys().copied()
    }

    /// Appends a group's state. It is durable once the next sync ticket has run.
    pub fn put(&mut self, key: GroupKey, state: SavedState) -> Result<(), StorageError> {
        self.write(&encode(self.durable_bytes(), Some(key), Some(&state)))?;
        self.remember(key, Some(state));
        self.rewrite_if_stale();
        Ok(())
    }

    /// Removes a group's state by appending a removal record.
    pub fn remove(&mut self, key: GroupKey) -> Result<(), StorageError> {
        if !self.states.contains_key(&key) {
            return Ok(());
        }
        self.write(&encode(self.durable_bytes(), Some(key), None))?;
        self.remember(key, None);
        self.rewrite_if_stale();
        Ok(())
    }

    /// A ticket to sync the changes that no earlier ticket covers; `None` if there are none.
    pub fn sync_ticket(&mut self) -> Option<SyncTicket> {
        if !std::mem::take(&mut self.dirty) {
            self.note_durable();
            return None;
        }
        let directories = match self.durable_bytes() <= self.named_at {
            true => vec![self.directory.clone()],
            false => Vec::new(),
        };
        let ticket = SyncTicket::for_files(
            Arc::clone(&self.disk),
            self.directory.join(FILE_NAME),
            vec![Arc::clone(&self.file)],
            directories,
        );
        Some(ticket.marking(Arc::clone(&self.durable), self.end))
    }

    fn durable_bytes(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    /// Records the durable length in the file and its checkpoint. This needs no sync and may fail,
    /// in which case some corruption would look like a torn tail.
    fn note_durable(&mut self) {
        let durable = self.durable_bytes();
        if durable <= self.durable_noted {
            return;
        }
        // Write the checkpoint only once the file's directory entry is durable. Until then, a crash
        // may legitimately lose the whole file.
        if let Some(first_crc) = self.first_crc
            && self.has_peers
            && durable > self.named_at
        {
            checkpoint::write(&*self.disk, &self.directory, first_crc, durable);
        }
        let record = encode(durable, None, None);
        if self
            .file
            .write_at(self.end, &[IoSlice::new(&record)])
            .is_ok()
        {
            self.end += record.len() as u64;
            self.durable_noted = durable;
        }
    }

    fn write(&mut self, record: &[u8]) -> Result<(), StorageError> {
        self.file
            .write_at(self.end, &[IoSlice::new(record)])
            .map_err(|error| StorageError::io("write", &self.directory.join(FILE_NAME), error))?;
        self.first_crc = self.first_crc.or(crc_of(record));
        self.end += record.len() as u64;
        self.dirty = true;
        Ok(())
    }

    fn remember(&mut self, key: GroupKey, state: Option<SavedState>) {
        let size = |state: &SavedState| record_bytes(state) as u64;
        let before = match state {
            Some(state) => {
                self.live_bytes += size(&state);
                // A negative partition number denotes a witness, which always has peers.
                self.has_peers |= key.partition < 0 || state.voters.len() > 1;
                self.states.insert(key, state)
            }
            None => self.states.remove(&key),
        };
        self.live_bytes -= before.as_ref().map_or(0, size);
    }

    /// Rewrites the file if most of it is superseded. If that fails, the old file stays in use.
    fn rewrite_if_stale(&mut self) {
        if self.end < self.rewrite_bytes_min || self.live_bytes * 4 > self.end {
            return;
        }
        match self.rewrite() {
            Ok(()) => self.rewrite_bytes_min = REWRITE_BYTES_MIN,
            Err(error) => {
                let path = self.directory.join(FILE_NAME);
                tracing::warn!(path = %path.display(), %error, "cannot write the raft state anew");
                self.rewrite_bytes_min = self.end * 2;
            }
        }
    }

    fn rewrite(&mut self) -> io::Result<()> {
        let path = self.directory.join(FILE_NAME);
        let temporary = path.with_extension("tmp");
        // Make the first record differ from the old file's, so the old checkpoint does not apply.
        let successor = SavedState {
            term: self.first_crc.map_or(0, u64::from),
            ..SavedState::default()
        };
        let mut bytes = encode(0, None, Some(&successor));
        for (key, state) in &self.states {
            bytes.extend(encode(0, Some(*key), Some(state)));
        }
        let live_bytes = bytes.len() as u64;
        // Record these bytes as durable in advance, since the file is synced before the rename.
        bytes.extend(encode(live_bytes, None, None));
        let file = self.disk.create(&temporary)?;
        file.write_at(0, &[IoSlice::new(&bytes)])?;
        file.sync_data()?;
        self.disk.rename(&temporary, &path)?;
        self.file = file;
        self.first_crc = crc_of(&bytes);
        self.end = bytes.len() as u64;
        self.live_bytes = live_bytes;
        // Use a new counter, because running tickets of the old file may still raise the old one.
        self.durable = Arc::new(AtomicU64::new(live_bytes));
        self.durable_noted = live_bytes;
        self.dirty = true;
        self.named_at = live_bytes;
        Ok(())
    }
}

/// Searches the bytes after an invalid record at `position` for a valid record whose durable length
/// exceeds `position`, and returns that length. Record bodies hold only broker-generated numbers,
/// so no part of one can be mistaken for a record.
fn durable_behind(damaged: &[u8], position: u64) -> Option<u64> {
    (1..damaged.len())
        .filter_map(|at| decode(&damaged[at..]))
        .map(|record| record.durable)
        .find(|durable| *durable > position)
}

fn crc_of(record: &[u8]) -> Option<u32> {
    record.first_chunk().copied().map(u32::from_be_bytes)
}

fn has_epochs(state: &SavedState) -> bool {
    (state.settled, state.joins_after) != (0, 0)
}

fn record_bytes(state: &SavedState) -> usize {
    let members: usize = state.lists().iter().map(|list| list.len()).sum();
    let numbers = members + if has_epochs(state) { 2 } else { 0 };
    PREFIX_BYTES + BODY_BYTES_MIN + numbers * 8
}

/// Encodes a record. Without `key`, it belongs to no group; without `state`, it removes the group.
fn encode(durable: u64, key: Option<GroupKey>, state: Option<&SavedState>) -> Vec<u8> {
    let flags = match (key, state) {
        (None, _) => FLAG_NO_GROUP,
        (Some(_), None) => FLAG_REMOVED,
        (Some(_), Some(_)) => 0,
    };
    let nothing = SavedState::default();
    let state = state.unwrap_or(&nothing);
    let key = key.unwrap_or(GroupKey {
        topic_id: [0; 16],
        partition: 0,
    });
    let mut body = Vec::with_capacity(record_bytes(state));
    body.extend_from_slice(&durable.to_be_bytes());
    body.extend_from_slice(&key.topic_id);
    body.extend_from_slice(&key.partition.to_be_bytes());
    body.push(flags);
    for number in [state.term, state.vote, state.commit, state.conf_index] {
        body.extend_from_slice(&number.to_be_bytes());
    }
    body.push(u8::from(state.auto_leave));
    for list in state.lists() {
        body.extend_from_slice(&(list.len() as u32).to_be_bytes());
    }
    for id in state.lists().into_iter().flatten() {
        body.extend_from_slice(&id.to_be_bytes());
    }
    if has_epochs(state) {
        body.extend_from_slice(&state.settled.to_be_bytes());
        body.extend_from_slice(&state.joins_after.to_be_bytes());
    }
    let length = (body.len() as u32).to_be_bytes();
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&length);
    hasher.update(&body);
    let mut record = hasher.finalize().to_be_bytes().to_vec();
    record.extend_from_slice(&length);
    record.extend_from_slice(&body);
    record
}

/// A decoded record of the hard state file.
struct Record {
    durable: u64,
    key: Option<GroupKey>,
    state: Option<SavedState>,
    size: usize,
}

/// Decodes the first record of `bytes`. Returns `None` if it is incomplete or corrupt.
fn decode(bytes: &[u8]) -> Option<Record> {
    let mut rest = bytes;
    let crc = u32::from_be_bytes(take(&mut rest)?);
    let covered = rest;
    let length = u32::from_be_bytes(take(&mut rest)?) as usize;
    // Check the length before the costly checksum: recovery calls this at every byte position.
    if length < BODY_BYTES_MIN || !(length - BODY_BYTES_MIN).is_multiple_of(8) {
        return None;
    }
    let mut body = rest.get(..length)?;
    let numbers = (length - BODY_BYTES_MIN) / 8;
    let mut counts = body.get(BODY_BYTES_MIN - COUNTS_BYTES..BODY_BYTES_MIN)?;
    let mut count = || Some(u32::from_be_bytes(take(&mut counts)?) as usize);
    let counts = [count()?, count()?, count()?, count()?];
    let sum = counts
        .iter()
        .fold(0usize, |sum, count| sum.saturating_add(*count));
    if !(sum == numbers || sum.checked_add(2) == Some(numbers))
        || crc32fast::hash(covered.get(..4 + length)?) != crc
    {
        return None;
    }
    let durable = u64::from_be_bytes(take(&mut body)?);
    let key = GroupKey {
        topic_id: take(&mut body)?,
        partition: i32::from_be_bytes(take(&mut body)?),
    };
    let [flags] = take(&mut body)?;
    let mut number = || Some(u64::from_be_bytes(take(&mut body)?));
    let (term, vote, commit, conf_index) = (number()?, number()?, number()?, number()?);
    let [auto_leave] = take(&mut body)?;
    let (ids, _) = body.get(COUNTS_BYTES..)?.as_chunks();
    let mut ids = ids.iter().copied().map(u64::from_be_bytes);
    let [voters, learners, voters_outgoing, learners_next] =
        counts.map(|count| ids.by_ref().take(count).collect());
    let settled = ids.next().unwrap_or(0);
    let joins_after = ids.next().unwrap_or(0);
    let state = SavedState {
        settled,
        joins_after,
        term,
        vote,
        commit,
        conf_index,
        voters,
        learners,
        voters_outgoing,
        learners_next,
        auto_leave: auto_leave != 0,
    };
    Some(Record {
        durable,
        key: (flags & FLAG_NO_GROUP == 0).then_some(key),
        state: (flags & FLAG_REMOVED == 0).then_some(state),
        size: PREFIX_BYTES + length,
    })
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (field, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*field)
}

#[cfg(test)]
mod tests;
