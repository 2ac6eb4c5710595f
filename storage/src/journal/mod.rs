//! The journal: a shared write-ahead log that makes small appends to many logs durable with one
//! sync.
//!
//! Logs write their segments as usual. Instead of syncing each segment, the broker copies the new
//! bytes into one journal block, and syncs only that. After a crash, [`replay`] writes them into
//! the segments again, before any log is opened.
//!
//! Each shard has a journal handle, with which it queues a block and gets a sync ticket. Running a
//! ticket writes and syncs the queued blocks of all shards, so more shards do not mean more syncs.
//!
//! The journal has two files. One receives new blocks, while a *checkpoint* syncs the segments that
//! the other one covers. Then they swap roles. Both are overwritten in place, so that a sync need
//! not wait for the file system's own journal. A checkpoint costs one sync per segment, so a file
//! that covers many segments may grow larger first. The current file also keeps growing during a
//! checkpoint.
//!
//! A copy is replayed only while its log's directory holds an empty file with the copy's *key* in
//! its name. Before any change other than an append, a log syncs its segment and changes its key.
//! So a copy with a current key is always correct: old blocks are harmless, and their order does
//! not matter.

mod block;
mod replay;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::disk::{Disk, DiskFile};
use crate::error::StorageError;
use crate::log::SyncTicket;

pub use replay::{Unrestored, replay, replay_and_remove};

const FILE_NAMES: [&str; 2] = ["journal-0", "journal-1"];

/// The journal file size that triggers a checkpoint, unless the file covers many segments.
pub const FILE_BYTES: u64 = 16 << 20;

/// A file may grow by [`FILE_BYTES`] per this many segments, which is 256 KiB per segment sync.
const SEGMENTS_PER_FILE: u64 = 64;

/// A file's size limit, as a multiple of [`FILE_BYTES`]. It bounds the replay work after a crash.
const GROWTH_MAX: u64 = 16;

/// The file age that triggers a checkpoint, since a journal file keeps deleted segments open.
const AGE_MS_MAX: u64 = 10_000;

/// Bytes that were appended to a segment.
#[derive(Debug)]
pub(crate) struct Tail {
    pub key: u64,
    pub base_offset: i64,
    pub position: u64,
    pub bytes: Vec<u8>,
}

impl Tail {
    /// The size limit of a tail. Writing more twice would cost more than syncing the segment.
    const BYTES_MAX: usize = 32 * 1024;

    /// Appends `slices` to the tail. Returns `None` if it would exceed `BYTES_MAX`.
    pub fn extended(mut self, slices: &[IoSlice<'_>]) -> Option<Self> {
        let more: usize = slices.iter().map(|slice| slice.len()).sum();
        if self.bytes.len() + more > Self::BYTES_MAX {
            return None;
        }
        self.bytes.reserve(more);
        for slice in slices {
            self.bytes.extend_from_slice(slice);
        }
        Some(self)
    }

    /// Appends `later`. Returns `None` unless it directly follows this tail and the result fits.
    pub fn joined(self, later: &Self) -> Option<Self> {
        let end = (
            self.key,
            self.base_offset,
            self.position + self.bytes.len() as u64,
        );
        if end != (later.key, later.base_offset, later.position) {
            return None;
        }
        self.extended(&[IoSlice::new(&later.bytes)])
    }
}

/// The path of the marker file whose existence makes the copies with `key` valid for replay.
/// Opening a log removes `.tmp` files, even in releases that have no journal.
pub(crate) fn key_file(log_directory: &Path, key: u64) -> PathBuf {
    log_directory.join(format!("journal-{key:016x}.tmp"))
}

/// A shard's handle to the journal. It schedules writes and syncs, which its tickets then perform.
pub struct Journal {
    shared: Arc<Shared>,
}

pub(crate) struct Shared {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    file_bytes: u64,
    /// This lock is never held during a write or a sync.
    files: Mutex<Files>,
    /// The number of the last durable block, or `None` after a failed sync. Locked while writing.
    durable: Mutex<Option<u64>>,
}

struct Files {
    current: Arc<JournalFile>,
    other: Arc<JournalFile>,
    /// The end of the last block in the current file.
    end: u64,
    first_written_ms: i64,
    /// The segments whose appends the current file covers.
    segments: Segments,
    /// The blocks for the next write. The next fields hold their segments and the last one's
    /// number.
    queued: Vec<Vec<u8>>,
    queued_segments: Segments,
    last_queued: u64,
    is_checkpointing: bool,
    wants_checkpoint: bool,
    /// Set after a failed sync, which disables the journal; see [`Journal::retire`].
    is_retired: bool,
}

/// Segment files, keyed by their log's journal key and their base offset.
type Segments = BTreeMap<(u64, i64), Arc<dyn DiskFile>>;

pub(crate) struct JournalFile {
    file: Arc<dyn DiskFile>,
    /// Set if a block write failed, or the disk is short of space. No more blocks may be written
    /// until a checkpoint has emptied the file.
    is_spoiled: AtomicBool,
}

impl JournalFile {
    fn is_spoiled(&self) -> bool {
        self.is_spoiled.load(Ordering::Acquire)
    }
}

impl Journal {
    /// Creates an empty journal in `directory`, a sibling of the log directories. Call this only
    /// after [`replay`] has restored all logs.
    pub fn create(
        disk: Arc<dyn Disk>,
        directory: &Path,
        file_bytes: u64,
    ) -> Result<Self, StorageError> {
        let failed = |error| StorageError::io("create a journal in", directory, error);
        let [current, other] = FILE_NAMES.map(|name| {
            let file = disk.create(&directory.join(name))?;
            Ok(Arc::new(JournalFile {
                file,
                is_spoiled: AtomicBool::new(false),
            }))
        });
        let (current, other) = (current.map_err(failed)?, other.map_err(failed)?);
        for synced in directory.ancestors().take(2) {
            disk.sync_dir(synced).map_err(failed)?;
        }
        let files = Files {
            current,
            other,
            end: 0,
            first_written_ms: 0,
            segments: Segments::new(),
            queued: Vec::new(),
            queued_segments: Segments::new(),
            last_queued: 0,
            is_checkpointing: false,
            wants_checkpoint: false,
            is_retired: false,
        };
        let shared = Arc::new(Shared {
            disk,
            directory: directory.to_owned(),
            file_bytes,
            files: Mutex::new(files),
            durable: Mutex::new(Some(0)),
        });
        Ok(Self { shared })
    }

    /// A handle for another shard.
    #[must_use]
    pub fn share(&self) -> Journal {
        Journal {
            shared: Arc::clone(&self.shared),
        }
    }

    /// Disables the journal; call this after any failed sync. No journal file is freed afterwards,
    /// since it may hold the only good copy of some bytes. Other shards then sync their segments
    /// directly.
    pub fn retire(&self) {
        let mut files = lock(&self.shared.files);
        files.is_retired = true;
        // Close the segments: no checkpoint will sync them, and they would pin deleted files.
        files.segments.clear();
    }

    /// Whether the journal accepts more blocks. Queued blocks may still push a file past its limit.
    pub fn has_room(&self) -> bool {
        let files = lock(&self.shared.files);
        files.end < self.shared.file_bytes.saturating_mul(GROWTH_MAX)
            && !files.current.is_spoiled()
            && !files.is_retired
    }

    /// Queues one block for `tickets`, which must [fit](SyncTicket::fits_journal), and returns a
    /// ticket that makes it and all earlier blocks durable. All earlier tickets of their logs must
    /// have run.
    pub fn write(&mut self, tickets: Vec<SyncTicket>, now_ms: i64) -> SyncTicket {
        let mut block = block::Builder::new();
        let segments = Vec::from_iter(tickets.iter().map(|ticket| {
            let (name, tail, file) = ticket.for_journal().expect("the ticket fits");
            block.add(name, tail);
            ((tail.key, tail.base_offset), Arc::clone(file))
        }));
        let block = block.finish();
        let mut files = lock(&self.shared.files);
        if files.end == 0 {
            files.first_written_ms = now_ms;
        }
        files.queued.push(block);
        files.queued_segments.extend(segments);
        files.last_queued += 1;
        let step = Step::Write(Arc::clone(&self.shared), files.last_queued);
        self.ticket(Vec::new(), step)
    }

    /// Requests a checkpoint, which closes the segment files and so frees the space of deleted
    /// logs.
    pub fn release_segments(&mut self) {
        let mut files = lock(&self.shared.files);
        files.wants_checkpoint = files.end > 0 || !files.queued.is_empty();
    }

    /// Truncates the journal files when the disk is short of space. If a file still covers
    /// segments, this requests a checkpoint, which truncates it later.
    pub fn release_space(&mut self) {
        // Truncation only saves space, so it may fail and needs no sync.
        let empty = |free: &JournalFile| {
            if !free.file.is_empty().unwrap_or(true) {
                drop(free.file.set_len(0));
            }
        };
        let files = lock(&self.shared.files);
        if !files.is_checkpointing {
            empty(&files.other);
        }
        match files.end {
            0 => empty(&files.current),
            _ => files.current.is_spoiled.store(true, Ordering::Release),
        }
    }

    /// If a checkpoint is due and possible, switches to the other file, and returns a ticket that
    /// syncs the old file's segments and frees it. Call [`Self::checkpointed`] after the ticket
    /// succeeds.
    ///
    /// A write to the old file may still be in progress. The ticket syncs that write's segments
    /// too.
    pub fn checkpoint(&mut self, now_ms: i64) -> Option<SyncTicket> {
        let files = &mut *lock(&self.shared.files);
        let growth = (files.segments.len() as u64 / SEGMENTS_PER_FILE).clamp(1, GROWTH_MAX);
        let due_bytes = self.shared.file_bytes.saturating_mul(growth);
        let is_old = now_ms.abs_diff(files.first_written_ms) >= AGE_MS_MAX;
        let is_due = files.current.is_spoiled()
            || files.end > 0 && (files.end >= due_bytes || is_old || files.wants_checkpoint);
        if !is_due || files.is_checkpointing || files.is_retired {
            return None;
        }
        std::mem::swap(&mut files.current, &mut files.other);
        (files.end, files.first_written_ms) = (0, now_ms);
        (files.is_checkpointing, files.wants_checkpoint) = (true, false);
        let segments = std::mem::take(&mut files.segments).into_values().collect();
        let step = Step::Free(Arc::clone(&files.other), due_bytes.saturating_mul(2));
        Some(self.ticket(segments, step))
    }

    pub fn checkpointed(&mut self) {
        lock(&self.shared.files).is_checkpointing = false;
    }

    fn ticket(&self, segments: Vec<Arc<dyn DiskFile>>, step: Step) -> SyncTicket {
        let (disk, name) = (Arc::clone(&self.shared.disk), self.shared.directory.clone());
        SyncTicket::for_files(disk, name, segments, Vec::new()).with_step(step)
    }
}

impl Shared {
    /// Makes the block with this number durable, together with all others that are queued.
    fn write_through(&self, number: u64) -> io::Result<()> {
        let mut durable = lock(&self.durable);
        match *durable {
            None => return Err(io::Error::other("an earlier sync of it has failed")),
            Some(durable) if durable >= number => return Ok(()),
            Some(_) => *durable = None,
        }
        let mut files = lock(&self.files);
        let (to, position, last) = (Arc::clone(&files.current), files.end, files.last_queued);
        let blocks = std::mem::take(&mut files.queued);
        let segments = std::mem::take(&mut files.queued_segments);
        files.end += blocks.iter().map(|it| it.len() as u64).sum::<u64>();
        (files.segments).extend(segments.iter().map(|(key, it)| (*key, Arc::clone(it))));
        drop(files);
        let slices = Vec::from_iter(blocks.iter().map(|it| IoSlice::new(it)));
        if !to.is_spoiled() && to.file.write_at(position, &slices).is_ok() {
            to.file.sync_data()?;
        } else {
            // The disk may be full. The segments have their bytes already.
            to.is_spoiled.store(true, Ordering::Release);
            segments.values().try_for_each(|it| it.sync_data())?;
        }
        *durable = Some(last);
        Ok(())
    }
}

/// The journal operation that a sync ticket performs.
pub(crate) enum Step {
    /// Writes and syncs the queued blocks, unless the block with this number is already durable.
    Write(Arc<Shared>, u64),
    /// Syncs a file's segments, then marks it free, or truncates it if it exceeds this size.
    Free(Arc<JournalFile>, u64),
}

impl Step {
    pub fn run(&self, sync_segments: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        match self {
            Self::Write(journal, number) => journal.write_through(*number),
            Self::Free(freed, bytes_max) => {
                sync_segments()?;
                let is_oversized = freed.file.len().is_ok_and(|it| it > *bytes_max);
                // Both only save space or work, so they may fail and need no sync.
                drop(
                    match freed.is_spoiled.swap(false, Ordering::AcqRel) || is_oversized {
                        true => freed.file.set_len(0),
                        false => freed.file.write_at(0, &[IoSlice::new(block::FREE)]),
                    },
                );
                Ok(())
            }
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
