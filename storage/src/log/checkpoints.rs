//! The checkpoint files of a log: its start, and the point up to which it is durable.
//!
//! ```text
//! log-start-checkpoint         0 | index, term and offset before the first entry,
//!                              log start offset, offset of the producers it came with or -1,
//!                              1 while the log is replaced, the kept time if there is one |
//!                              the remote log in hexadecimal, if there is one | crc32
//! recovery-point-checkpoint    0 | base offset of a segment, position in its file |
//!                              term, first index, start offset: a line for each term in it |
//!                              crc32
//! ```
//!
//! Both files are lines of text. The checksum, in hexadecimal, covers the lines before it. The
//! terms are stored because a batch's checksum does not cover its leader epoch. The recovery point
//! file may be padded with spaces.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::remote::RemoteLog;
use super::{Log, LogStart, SyncedPoint};
use crate::disk::Disk;
use crate::epochs::{EpochEntry, EpochTable};
use crate::error::{Corruption, StorageError};
use crate::ids::{RaftIndex, Term};
use crate::segment::{read_whole, replace_file};

const START_FILE: &str = "log-start-checkpoint";
pub(super) const RECOVERY_POINT_FILE: &str = "recovery-point-checkpoint";

/// The number of bytes that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

impl Log {
    /// How far the last segment of a log is known to have been synced. The log need not be open.
    pub fn recovery_point(disk: &dyn Disk, directory: &Path) -> SyncedPoint {
        read_recovery_point(disk, directory).synced
    }

    /// The last append time of the removed entries; see [`Self::keep_time`].
    pub fn kept_time(&self) -> Option<i64> {
        self.kept_time_ms
    }

    /// Records the last append time of entries that are about to be removed. It is saved in the
    /// next log start checkpoint, so it is durable before any of them is removed.
    pub fn keep_time(&mut self, time_ms: Option<i64>) {
        self.kept_time_ms = time_ms;
    }

    pub(super) fn write_start(
        &self,
        start: LogStart,
        log_start_offset: i64,
    ) -> Result<(), StorageError> {
        let checkpoint = self.start_checkpoint(start, log_start_offset);
        checkpoint.write(&*self.disk, &self.directory)
    }

    pub(super) fn start_checkpoint(
        &self,
        start: LogStart,
        log_start_offset: i64,
    ) -> StartCheckpoint {
        StartCheckpoint {
            start,
            log_start_offset,
            producers_offset: self.producers_offset,
            kept_time_ms: self.kept_time_ms,
            remote: self.remote(),
            replacing: false,
        }
    }

    /// Writes the recovery point file. An older, lower point after a crash only makes recovery more
    /// lenient, so `sync` is needed only when the point is lowered. The caller then syncs the
    /// directory too.
    pub(super) fn replace_recovery_point(&mut self, sync: bool) -> Result<(), StorageError> {
        let SyncedPoint {
            base_offset,
            position,
        } = self.synced;
        let mut body = format!("0\n{base_offset} {position}\n");
        for epoch in self.epochs.since(self.active.first_index()) {
            let (term, index) = (epoch.term.0, epoch.first_index.0);
            body += &format!("{term} {index} {}\n", epoch.start_offset);
        }
        let text = with_checksum(body);
        let path = self.directory.join(RECOVERY_POINT_FILE);
        let failed = |error| StorageError::io("write", &path, error);
        if sync {
            replace_file(&*self.disk, &path, text.as_bytes()).map_err(failed)?;
            self.recovery_point = self.synced;
            return Ok(());
        }
        // Update this first: even a failed write may store the point, which truncation must lower.
        self.recovery_point = self.synced;
        overwrite(&*self.disk, &path, text.into_bytes()).map_err(failed)
    }
}

/// Overwrites a text file in place, which changes neither the directory nor, usually, the file's
/// length. A power failure can tear a text of several sectors, which then fails its checksum.
pub(crate) fn overwrite(disk: &dyn Disk, path: &Path, mut text: Vec<u8>) -> io::Result<()> {
    let file = match disk.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(path)?,
        file => file?,
    };
    let old_bytes = usize::try_from(file.len()?).map_err(io::Error::other)?;
    text.resize(
        text.len().max(old_bytes).next_multiple_of(SECTOR_BYTES),
        b' ',
    );
    let written = file.write_at(0, &[io::IoSlice::new(&text)]);
    if written.is_err() {
        // Remove the file. Garbled cached text would hide the text on disk, which a power failure
        // would bring back.
        disk.remove_file(path)?;
    }
    written
}

pub(crate) fn with_checksum(body: String) -> String {
    format!("{body}{:08x}\n", crc32fast::hash(body.as_bytes()))
}

/// The lines before the checksum; `None` if the checksum does not match.
pub(crate) fn checked(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    let (body, crc) = text.split_at_checked(text.trim_end().rfind('\n')? + 1)?;
    (u32::from_str_radix(crc.trim(), 16) == Ok(crc32fast::hash(body.as_bytes()))).then_some(body)
}

/// The contents of `log-start-checkpoint`: where a log begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StartCheckpoint {
    pub start: LogStart,
    pub log_start_offset: i64,
    /// Offset of the producer snapshot that a leader sent with this log start, or -1. It may
    /// temporarily be past the log's end.
    pub producers_offset: i64,
    /// Whether the log is being replaced by an empty one that begins at `start`. If so, any
    /// segments on disk belong to the old log.
    pub replacing: bool,
    /// See [`Log::keep_time`]. Earlier versions ignore this field.
    pub kept_time_ms: Option<i64>,
    pub remote: Option<Arc<RemoteLog>>,
}

impl StartCheckpoint {
    pub fn of(start: LogStart) -> Self {
        Self {
            start,
            log_start_offset: start.offset,
            producers_offset: -1,
            kept_time_ms: None,
            remote: None,
            replacing: false,
        }
    }

    /// Writes the checkpoint; it is durable when this returns.
    pub fn write(&self, disk: &dyn Disk, directory: &Path) -> Result<(), StorageError> {
        let path = directory.join(START_FILE);
        let time = self
            .kept_time_ms
            .map_or_else(String::new, |time| format!(" {time}"));
        let remote = self.remote.as_deref().map_or_else(String::new, remote_line);
        let text = with_checksum(format!(
            "0\n{} {} {} {} {} {}{time}\n{remote}",
            self.start.index.0,
            self.start.term.0,
            self.start.offset,
            self.log_start_offset,
            self.producers_offset,
            u8::from(self.replacing)
        ));
        replace_file(disk, &path, text.as_bytes())
            .and_then(|()| disk.sync_dir(directory))
            .map_err(|error| StorageError::io("write", &path, error))
    }

    pub fn read(disk: &dyn Disk, directory: &Path) -> Result<Self, StorageError> {
        let path = directory.join(START_FILE);
        let bytes = match read_whole(disk, &path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Self::of(LogStart::of_new_partition()));
            }
            Err(error) => return Err(StorageError::io("read", &path, error)),
        };
        Self::parse(&bytes).ok_or_else(|| {
            StorageError::Corrupt(Corruption {
                file: path,
                position: 0,
                reason: "the log start checkpoint is not what was written".into(),
            })
        })
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let body = checked(bytes)?;
        let mut fields = body.lines().nth(1)?.split(' ');
        let start = LogStart {
            index: RaftIndex(fields.next()?.parse().ok()?),
            term: Term(fields.next()?.parse().ok()?),
            offset: fields.next()?.parse().ok()?,
        };
        Some(Self {
            start,
            log_start_offset: fields.next()?.parse().ok()?,
            producers_offset: fields.next().map_or(Some(-1), |field| field.parse().ok())?,
            replacing: fields.next() == Some("1"),
            kept_time_ms: fields.next().map(str::parse).transpose().ok()?,
            remote: match body.lines().nth(2) {
                Some(line) => Some(Arc::new(parse_remote_line(line)?)),
                None => None,
            },
        })
    }
}

fn remote_line(remote: &RemoteLog) -> String {
    let digits = remote.encode().into_iter().map(|it| format!("{it:02x}"));
    digits.chain(["\n".to_owned()]).collect()
}

fn parse_remote_line(line: &str) -> Option<RemoteLog> {
    let byte_at = |at| u8::from_str_radix(line.get(at..at + 2)?, 16).ok();
    let bytes: Option<Vec<u8>> = (0..line.len()).step_by(2).map(byte_at).collect();
    RemoteLog::decode(&bytes?)
}

/// How far the last segment was synced, as [`Log::write_recovery_point`] saved it.
#[derive(Default)]
pub(super) struct RecoveryPoint {
    /// The point up to which the segment was synced.
    pub synced: SyncedPoint,
    /// The Raft terms of the segment's entries. Valid only for the synced part.
    pub epochs: EpochTable,
}

pub(super) fn read_recovery_point(disk: &dyn Disk, directory: &Path) -> RecoveryPoint {
    read_whole(disk, &directory.join(RECOVERY_POINT_FILE))
        .ok()
        .and_then(|bytes| parse_recovery_point(&bytes))
        .unwrap_or_default()
}

fn parse_recovery_point(bytes: &[u8]) -> Option<RecoveryPoint> {
    let mut lines = checked(bytes)?.lines().skip(1);
    let (base_offset, position) = lines.next()?.split_once(' ')?;
    let mut epochs = EpochTable::default();
    for line in lines {
        let mut fields = line.split(' ');
        epochs.extend(&[EpochEntry {
            term: Term(fields.next()?.parse().ok()?),
            first_index: RaftIndex(fields.next()?.parse().ok()?),
            start_offset: fields.next()?.parse().ok()?,
        }])?;
    }
    Some(RecoveryPoint {
        synced: SyncedPoint {
            base_offset: base_offset.parse().ok()?,
            position: position.parse().ok()?,
        },
        epochs,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;

    #[test]
    fn a_text_is_read_back_whatever_it_was_written_over() {
        let (disk, path) = (SimDisk::new(), Path::new("/point"));
        for lines in [1, 400, 2] {
            let body = "0\n".repeat(lines);
            overwrite(&disk, path, with_checksum(body.clone()).into_bytes()).unwrap();
            assert_eq!(checked(&read_whole(&disk, path).unwrap()), Some(&*body));
        }
    }
}
