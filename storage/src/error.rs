//! Storage errors.

use std::io;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

/// A storage error. I/O errors include the failed action and the file.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("{action} {}: {source}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The disk is full or its quota is exceeded. The write had no effect, unless the log has also
    /// entered the failed state.
    #[error("no space left to write {}", path.display())]
    DiskFull { path: PathBuf },
    #[error("{0}")]
    Corrupt(Corruption),
    /// The log cannot be compacted, for a reason other than corruption.
    #[error("{} cannot be compacted: {reason}", path.display())]
    NotCompacted { path: PathBuf, reason: String },
    #[error("the log failed earlier and takes no more writes")]
    Failed,
    #[error("{0}")]
    Raft(String),
    #[error("thread: {0}")]
    Thread(io::Error),
}

/// Corruption of bytes that had been synced. Unlike a torn tail, it is not truncated away.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{} is corrupt at position {position}: {reason}", file.display())]
pub struct Corruption {
    pub file: PathBuf,
    pub position: u64,
    pub reason: String,
}

impl Corruption {
    /// Wraps a read error as corruption if the bytes are lost: the device cannot read them, or the
    /// file is too short. Other errors may be transient, and are returned unchanged.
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

    /// Extracts the corruption from an error that [`Self::mark`] has wrapped.
    pub(crate) fn within(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

/// Whether a read failed because the data is lost. File systems return EBADMSG when one of their
/// own checksums does not match.
pub(crate) fn is_loss(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof
        || matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG))
}

impl StorageError {
    /// True if the disk was full or memory ran out, which may be temporary.
    pub fn lacks_room(&self) -> bool {
        match self {
            Self::Io { source, .. } => source.kind() == io::ErrorKind::OutOfMemory,
            error => matches!(error, Self::DiskFull { .. }),
        }
    }

    /// Wraps an I/O error with its action and path. A full disk and corruption get their own
    /// variants.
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
