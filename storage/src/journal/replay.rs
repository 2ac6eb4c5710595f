//! Crash recovery: writes the appends that were copied to the journal back to their segments.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use streamgauge_protocol::batch::{BATCH_HEADER_BYTES, BATCH_PREFIX_BYTES, BatchHeader};

use super::block::{self, HEAD_BYTES, SECTOR_BYTES};
use super::{FILE_NAMES, key_file};
use crate::disk::{Disk, DiskFile};
use crate::error::{Corruption, StorageError, is_loss};
use crate::log::Log;
use crate::segment::file_name;

/// The journal copies that [`replay`] could not write to their segments. While there are any, the
/// journal must be kept.
#[derive(Debug, Default)]
pub struct Unrestored(BTreeMap<PathBuf, Copies>);

/// The journal copies of one log, by journal key and segment base offset.
type Copies = BTreeMap<(u64, i64), Vec<Stored>>;

/// The location of a copy. Its bytes are read on demand, as a journal may not fit in memory.
#[derive(Clone)]
struct Stored {
    /// The copy's byte position in the segment.
    position: u64,
    journal: Arc<dyn DiskFile>,
    at: u64,
    length: usize,
}

impl std::fmt::Debug for Stored {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} bytes at {}", self.length, self.position)
    }
}

impl Unrestored {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Retries writing one log's copies. A log must not be opened until this has succeeded.
    pub fn restore(&self, disk: &dyn Disk, log: &Path) -> Result<(), StorageError> {
        self.0
            .get(log)
            .map_or(Ok(()), |copies| restore_log(disk, log, copies))
    }
}

/// Writes all copies in the journal at `directory` to their logs, and syncs them. None of the logs
/// may be open.
pub fn replay(disk: &dyn Disk, directory: &Path) -> Result<Unrestored, StorageError> {
    let mut logs: BTreeMap<PathBuf, Copies> = BTreeMap::new();
    for name in FILE_NAMES {
        let path = directory.join(name);
        let found = find_copies(disk, &path, |log, segment, copy| {
            let copies = logs.entry(directory.with_file_name(log)).or_default();
            copies.entry(segment).or_default().push(copy);
        });
        found.map_err(|error| StorageError::io("read", &path, error))?;
    }
    logs.retain(|log, copies| {
        restore_log(disk, log, copies)
            .inspect_err(|error| tracing::error!(%error, "a log lacks records of the journal"))
            .is_err()
    });
    Ok(Unrestored(logs))
}

/// Replays a journal that an earlier release kept for one shard, and removes it unless a log still
/// needs it. Returns its unrestored copies together with `others`.
pub fn replay_and_remove(
    disk: &dyn Disk,
    directory: &Path,
    others: &Unrestored,
) -> Result<Unrestored, StorageError> {
    let mut all = replay(disk, directory)?;
    for name in FILE_NAMES.iter().filter(|_| all.is_empty()) {
        // Ignore errors: a file that is not removed is simply replayed again.
        drop(disk.remove_file(&directory.join(name)));
    }
    for (log, copies) in &others.0 {
        for (segment, copies) in copies {
            let of_log = all.0.entry(log.clone()).or_default();
            of_log
                .entry(*segment)
                .or_default()
                .extend_from_slice(copies);
        }
    }
    Ok(all)
}

/// Whether `name` is a valid log directory name. Record data in an old block may parse as a block.
/// It cannot contain a log's journal key, but could contain a name that the file system rejects.
fn is_name_of_log(name: &str) -> bool {
    let has_number = name
        .rsplit_once('-')
        .is_some_and(|(_, number)| number.parse::<u32>().is_ok());
    has_number && name.len() <= 255 && !name.contains(['/', '\0'])
}

/// Calls `take` for each copy in the intact blocks of a journal file, with the copy's log name,
/// journal key and segment base offset.
fn find_copies(
    disk: &dyn Disk,
    path: &Path,
    mut take: impl FnMut(&str, (u64, i64), Stored),
) -> io::Result<()> {
    let journal = match disk.open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    let (length, mut at) = (journal.len()?, 0);
    // Skip unreadable sectors. If a log needed that block, a later copy or the log's recovery point
    // reveals the loss.
    let read = |position: u64, bytes: u64| {
        let mut buffer = vec![0; usize::try_from(bytes).map_err(io::Error::other)?];
        match journal.read_at(position, &mut buffer) {
            Err(error) if is_loss(&error) => {
                tracing::warn!(path = %path.display(), position, %error, "a sector is lost");
                Ok(Vec::new())
            }
            read => read.map(|()| buffer),
        }
    };
    while at + HEAD_BYTES as u64 <= length {
        let head = read(at, HEAD_BYTES as u64)?;
        if at == 0 && head.starts_with(block::FREE) {
            break;
        }
        let size = block::size_by_head(&head).filter(|size| *size <= length - at);
        let block = size.map_or(Ok(Vec::new()), |size| read(at, size))?;
        let Some(copies) = block::copies(&block) else {
            at += SECTOR_BYTES as u64;
            continue;
        };
        for found in copies.filter(|it| is_name_of_log(it.log)) {
            let copy = Stored {
                position: found.position,
                journal: Arc::clone(&journal),
                at: at + found.bytes.start as u64,
                length: found.bytes.len(),
            };
            take(found.log, (found.key, found.base_offset), copy);
        }
        at += block.len().next_multiple_of(SECTOR_BYTES) as u64;
    }
    Ok(())
}

fn restore_log(disk: &dyn Disk, log: &Path, copies: &Copies) -> Result<(), StorageError> {
    for (&(key, base_offset), tails) in copies {
        let segment = log.join(file_name(base_offset, "log"));
        let restore = || {
            if !disk.exists(&key_file(log, key))? {
                return Ok(());
            }
            let point = Log::recovery_point(disk, log);
            let synced = if point.base_offset == base_offset {
                point.position
            } else {
                0
            };
            restore_segment(&*disk.open(&segment)?, &segment, tails, synced)
        };
        match restore() {
            // The log was being removed, so there is nothing to restore.
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
            restored => restored.map_err(|error| StorageError::io("restore", &segment, error))?,
        }
    }
    Ok(())
}

/// Writes the copies in `tails` to a segment and syncs it. Bytes that the segment seems to have are
/// written too: after a failed sync, they may be only in the page cache.
fn restore_segment(
    file: &dyn DiskFile,
    path: &Path,
    tails: &[Stored],
    synced: u64,
) -> io::Result<()> {
    for tail in tails {
        let mut bytes = vec![0; tail.length];
        tail.journal.read_at(tail.at, &mut bytes)?;
        file.write_at(tail.position, &[IoSlice::new(&bytes)])
            .map_err(|error| Corruption::mark(error, path, tail.position))?;
    }
    file.sync_data()?;
    // All that lies before a copy had been durable. Opening the log knows that only up to its
    // recovery point, and would take a later hole for a torn tail.
    let end = tails.iter().map(|tail| tail.position).max().unwrap_or(0);
    let mut position = synced;
    while position < end {
        let size = sound_frame(file, position, end)
            .map_err(|error| Corruption::mark(error, path, position))?;
        position += size.ok_or_else(|| {
            let reason = format!("bytes up to position {end} were synced");
            io::Error::other(Corruption {
                file: path.to_owned(),
                position,
                reason,
            })
        })?;
    }
    Ok(())
}

/// The size of the frame at `position`; `None` if it is corrupt or extends past `end`.
fn sound_frame(file: &dyn DiskFile, position: u64, end: u64) -> io::Result<Option<u64>> {
    let mut frame = vec![0; BATCH_HEADER_BYTES];
    file.read_at(position, &mut frame)?;
    let header = BatchHeader::parse(&frame).ok();
    let Some(header) = header.filter(|header| header.size_in_bytes() as u64 <= end - position)
    else {
        return Ok(None);
    };
    frame.resize(header.size_in_bytes(), 0);
    file.read_at(position, &mut frame)?;
    let body = frame.get(BATCH_PREFIX_BYTES..).unwrap_or_default();
    Ok(header
        .verify_crc(body)
        .is_ok()
        .then_some(frame.len() as u64))
}
