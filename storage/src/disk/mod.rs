//! File system traits. The log accesses its files only through them.
//!
//! There are two implementations: [`real::RealDisk`] and, for tests and the simulator,
//! [`sim::SimDisk`], which keeps everything in memory, loses what was not synced when it "crashes",
//! fills up and fails on demand. The traits hold what the log needs and nothing more.
//! A broker uses the real disk through [`reclaiming::ReclaimingDisk`].

mod mapping;
pub mod real;
pub mod reclaiming;
pub mod sim;

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

pub use mapping::Mapping;

/// The file system operations that the log uses.
pub trait Disk: Send + Sync {
    /// Opens a file that exists, for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Creates a file, or truncates an existing one.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// The names of a directory's entries, in any order.
    fn list(&self, directory: &Path) -> io::Result<Vec<String>>;

    fn create_dir_all(&self, directory: &Path) -> io::Result<()>;

    /// Renames `from`, replacing `to` if it exists.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    fn remove_file(&self, path: &Path) -> io::Result<()>;

    fn remove_dir_all(&self, directory: &Path) -> io::Result<()>;

    /// Makes the creations, renames and removals in a directory durable.
    fn sync_dir(&self, directory: &Path) -> io::Result<()>;

    /// Whether reads can block on a device. If so, run them on a thread that may block.
    fn reads_may_wait(&self) -> bool {
        true
    }
}

/// An open file.
pub trait DiskFile: Send + Sync {
    fn len(&self) -> io::Result<u64>;

    fn is_empty(&self) -> io::Result<bool> {
        self.len().map(|len| len == 0)
    }

    /// Fills `buffer` from `position`; fails with `UnexpectedEof` if the file ends before.
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()>;

    /// Hints that these bytes will be read soon, so that the system can prefetch them.
    fn will_read(&self, _position: u64, _bytes: u64) {}

    /// Writes all slices one after another from `position`. After an error, any part of them may
    /// have been written.
    fn write_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()>;

    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Makes the file's bytes and length durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Maps the file's first `len` bytes into memory, or returns `None` if that is not possible. If
    /// the file is shorter, bytes past its end must not be accessed until it has grown that far. A
    /// mapped file must not be truncated below any byte that may still be accessed.
    fn map(&self, len: u64) -> Option<Mapping>;
}

/// Rewrites a range of a file, so that the next sync covers it. Linux marks pages clean when their
/// writeback fails: they can still be read, even by the next process, but are never synced.
pub(crate) fn rewrite(file: &dyn DiskFile, range: std::ops::Range<u64>) -> io::Result<()> {
    const CHUNK_BYTES: usize = 1 << 20;
    for position in range.clone().step_by(CHUNK_BYTES) {
        let mut bytes = vec![0; (range.end - position).min(CHUNK_BYTES as u64) as usize];
        file.read_at(position, &mut bytes)?;
        file.write_at(position, &[IoSlice::new(&bytes)])?;
    }
    Ok(())
}
