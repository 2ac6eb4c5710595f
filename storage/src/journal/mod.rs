//! The journal of a shard makes small appends to many logs durable with one sync.
//!
//! Logs write their segments as always. Instead of a sync of each segment, the new bytes are copied
//! into one block of the journal, and only that is synced. After a crash, [`replay`] writes them
//! into the segments again, before any log is opened.
//!
//! There are two files. One takes blocks, while a *checkpoint* syncs the segments that the other
//! one stands in for. Then they change places. They are written over in place, so that a sync need
//! not wait for the file system's own journal.
//!
//! A copy counts only while the directory of its log holds an empty file with the copy's *key* in
//! its name. A log syncs its segment and changes its key before it does anything but append. So a
//! copy that counts is always right: old blocks do no harm, and their order does not matter.

mod block;
mod replay;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::disk::{Disk, DiskFile};
use crate::error::StorageError;
use crate::log::SyncTicket;

pub use replay::{Unrestored, replay};

const FILE_NAMES: [&str; 2] = ["journal-0", "journal-1"];

/// A file takes no more blocks once it has this size. It bounds the work after a crash.
pub const FILE_BYTES: u64 = 16 << 20;

/// A file is also given up at this age, since it keeps deleted segments open.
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
    /// To write more than this twice would cost more than a sync of the segment does.
    const BYTES_MAX: usize = 32 * 1024;

    /// Adds the bytes that follow. `None` if they are too many.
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

    /// `None` unless the later bytes follow directly.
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

/// The file that makes the copies with this key count. Opening a log removes files with this
/// ending, also in versions that know no journal.
pub(crate) fn key_file(log_directory: &Path, key: u64) -> PathBuf {
    log_directory.join(format!("journal-{key:016x}.tmp"))
}

/// Decides what is written where. The tickets that it hands out do the work.
pub struct Journal {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    file_bytes: u64,
    current: Arc<JournalFile>,
    other: Arc<JournalFile>,
    /// The end of the last block in the current file.
    end: u64,
    first_written_ms: i64,
    /// The segments that the current file stands in for, by key and base offset.
    segments: BTreeMap<(u64, i64), Arc<dyn DiskFile>>,
    is_writing: bool,
    is_checkpointing: bool,
    wants_checkpoint: bool,
}

pub(crate) struct JournalFile {
    file: Arc<dyn DiskFile>,
    /// The disk has refused a block, or is short of space. No block may follow until a checkpoint
    /// has emptied the file.
    is_spoiled: AtomicBool,
}

impl Journal {
    /// Begins an empty journal in a directory that lies beside those of the logs. Call this only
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
        Ok(Self {
            disk,
            directory: directory.to_owned(),
            file_bytes,
            current,
            other,
            end: 0,
            first_written_ms: 0,
            segments: BTreeMap::new(),
            is_writing: false,
            is_checkpointing: false,
            wants_checkpoint: false,
        })
    }

    /// Whether a ticket of [`Self::write`] is under way. The next one must wait for it.
    pub fn is_writing(&self) -> bool {
        self.is_writing
    }

    pub fn has_room(&self) -> bool {
        self.end < self.file_bytes && !self.current.is_spoiled.load(Ordering::Acquire)
    }

    /// Joins tickets that [fit](SyncTicket::fits_journal) into one. All earlier tickets of their
    /// logs must have been run. Call [`Self::written`] after running the new one.
    pub fn write(&mut self, tickets: Vec<SyncTicket>, now_ms: i64) -> SyncTicket {
        assert!(!self.is_writing && self.has_room());
        let (mut block, mut files) = (block::Builder::new(), Vec::with_capacity(tickets.len()));
        for ticket in tickets {
            let (name, tail, file) = ticket.for_journal().expect("the ticket fits");
            block.add(name, tail);
            self.segments
                .entry((tail.key, tail.base_offset))
                .or_insert_with(|| Arc::clone(file));
            files.push(Arc::clone(file));
        }
        let (position, block) = (self.end, block.finish());
        if position == 0 {
            self.first_written_ms = now_ms;
        }
        self.end += block.len() as u64;
        self.is_writing = true;
        self.ticket(
            files,
            Step::Write {
                to: Arc::clone(&self.current),
                position,
                block,
            },
        )
    }

    pub fn written(&mut self) {
        self.is_writing = false;
    }

    /// Makes the next checkpoint due, so that the space of deleted logs is freed.
    pub fn release_segments(&mut self) {
        self.wants_checkpoint = self.end > 0;
    }

    /// Empties the files, for a disk that is short of space. One that still stands in for segments
    /// is emptied by the next checkpoint, which this makes due.
    pub fn release_space(&mut self) {
        // Like the end of a checkpoint, this may fail and needs no sync.
        let empty = |free: &JournalFile| {
            if !free.file.is_empty().unwrap_or(true) {
                drop(free.file.set_len(0));
            }
        };
        if !self.is_checkpointing {
            empty(&self.other);
        }
        match self.end {
            0 => empty(&self.current),
            _ => self.current.is_spoiled.store(true, Ordering::Release),
        }
    }

    /// Goes on in the other file, if that is due and possible. Returns the ticket that frees the
    /// last one. Call [`Self::checkpointed`] once it has been run successfully.
    pub fn checkpoint(&mut self, now_ms: i64) -> Option<SyncTicket> {
        if self.is_writing || self.is_checkpointing || self.end == 0 {
            return None;
        }
        let is_old = now_ms.abs_diff(self.first_written_ms) >= AGE_MS_MAX;
        if self.has_room() && !is_old && !self.wants_checkpoint {
            return None;
        }
        std::mem::swap(&mut self.current, &mut self.other);
        (self.end, self.is_checkpointing, self.wants_checkpoint) = (0, true, false);
        let segments = std::mem::take(&mut self.segments).into_values().collect();
        Some(self.ticket(segments, Step::Free(Arc::clone(&self.other))))
    }

    pub fn checkpointed(&mut self) {
        self.is_checkpointing = false;
    }

    fn ticket(&self, segments: Vec<Arc<dyn DiskFile>>, step: Step) -> SyncTicket {
        let (disk, name) = (Arc::clone(&self.disk), self.directory.clone());
        SyncTicket::for_files(disk, name, segments, Vec::new()).with_step(step)
    }
}

/// The work of a journal's ticket.
pub(crate) enum Step {
    Write {
        to: Arc<JournalFile>,
        position: u64,
        block: Vec<u8>,
    },
    Free(Arc<JournalFile>),
}

impl Step {
    pub fn run(&self, sync_segments: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        match self {
            Self::Write {
                to,
                position,
                block,
            } => match to.file.write_at(*position, &[IoSlice::new(block)]) {
                Ok(()) => to.file.sync_data(),
                // The disk may be full. The segments have their bytes already.
                Err(_) => {
                    to.is_spoiled.store(true, Ordering::Release);
                    sync_segments()
                }
            },
            Self::Free(freed) => {
                sync_segments()?;
                // Both only save space or work, so they may fail and need no sync.
                drop(match freed.is_spoiled.swap(false, Ordering::AcqRel) {
                    true => freed.file.set_len(0),
                    false => freed.file.write_at(0, &[IoSlice::new(block::FREE)]),
                });
                Ok(())
            }
        }
    }
}
