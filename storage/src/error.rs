//! Errors of the storage.

use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

/// A failure of the storage, with the action that failed and the file.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("{action} {}: {source}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The disk or the quota is full. The write has no effect, unless the log has failed, too.
    #[error("no space left to write {}", path.display())]
    DiskFull { path: PathBuf },
    #[error("{0}")]
    Corrupt(Corruption),
    /// Compaction cannot work on the log, though nothing in it is damaged.
    #[error("{} cannot be compacted: {reason}", path.display())]
    NotCompacted { path: PathBuf, reason: String },
    #[error("the log failed earlier and takes no more writes")]
    Failed,
    #[error("{0}")]
    Raft(String),
    #[error("thread: {0}")]
    Thread(io::Error),
}

/// Damage to bytes that had been synced. This is not a torn tail, so nothing is cut off.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{} is corrupt at position {position}: {reason}", file.display())]
pub struct Corruption {
    pub file: PathBuf,
    pub position: u64,
    pub reason: String,
}

impl Corruption {
    /// Marks the failure of a read as damage if the bytes are lost: the device cannot read them, or
    /// the file has become too short. Other failures may pass, and stay as they are.
    pub(crate) fn mark(error: io::Error, file: &Path, position: u64) -> io::Error {
        if !is_loss(&error) {
            return error;
        }
        io::Error::other(Self {
            file: file.to_owned(),
            position,
            reason: format!("the disk cannot read it: {error}"),
        })
    }

    /// The damage with which [`Self::mark`] has marked an error.
    pub(crate) fn within(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

/// Whether a read has failed because its bytes are lost. File systems say EBADMSG for a checksum
/// of their own that is wrong.
pub(crate) fn is_loss(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof
        || matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG))
}

impl StorageError {
    /// True if the disk or the memory had no room, which can change.
    pub fn lacks_room(&self) -> bool {
        match self {
            Self::Io { source, .. } => source.kind() == io::ErrorKind::OutOfMemory,
            error => matches!(error, Self::DiskFull { .. }),
        }
    }

    /// Names what was done to which file. A full disk and damage get their own variants.
    pub(crate) fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        if let Some(damage) = Corruption::within(&source) {
            return Self::Corrupt(damage.clone());
        }
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::DiskFull {
                path: path.to_owned(),
            },
            _ => Self::Io {
                action,
                path: path.to_owned(),
                source,
            },
        }
    }
}

impl From<io::Error> for StorageError {
    fn from(error: io::Error) -> Self {
        Self::Thread(error)
    }
}
