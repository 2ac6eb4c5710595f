//! A `Disk` wrapper that counts the bytes written, and retries with space from the reserve when a
//! full disk refuses a write.

use std::ffi::OsStr;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use streamgauge_storage::disk::{Disk, DiskFile, Mapping};

use super::{Purpose, Space, signed};

pub(super) struct GuardedDisk(pub Arc<Space>);

struct GuardedFile {
    space: Arc<Space>,
    file: Arc<dyn DiskFile>,
    kind: FileKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FileKind {
    /// A log segment. Only small appends may use the reserve.
    Segment,
    /// A copy that compaction writes. It never uses the reserve.
    Cleaned,
    /// A journal file. Logs work without the journal, so it never uses the reserve.
    Journal,
    /// Checkpoints, indexes and Raft's states.
    Other,
}

impl FileKind {
    fn of(path: &Path) -> Self {
        let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
        match path.extension().and_then(OsStr::to_str) {
            Some("log") => Self::Segment,
            Some("cleaned") => Self::Cleaned,
            None if name.starts_with("journal-") => Self::Journal,
            _ => Self::Other,
        }
    }
}

impl GuardedDisk {
    fn guard(&self, path: &Path, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(GuardedFile {
            space: Arc::clone(&self.0),
            file,
            kind: FileKind::of(path),
        })
    }
}

impl Disk for GuardedDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.guard(path, self.0.disk.open(path)?))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.0.with_reserve(Some(0), || self.0.disk.create(path))?;
        Ok(self.guard(path, file))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.disk.exists(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.0.disk.list(directory)
    }

    fn create_dir_all(&self, directory: &Path) -> io::Result<()> {
        self.0.disk.create_dir_all(directory)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0
            .with_reserve(Some(0), || self.0.disk.rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        // A copy-on-write file system needs free space even to remove a file.
        self.0
            .with_reserve(Some(0), || self.0.disk.remove_file(path))
    }

    fn remove_dir_all(&self, directory: &Path) -> io::Result<()> {
        self.0
            .with_reserve(Some(0), || self.0.disk.remove_dir_all(directory))
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        self.0.disk.sync_dir(directory)
    }

    fn reads_may_wait(&self) -> bool {
        self.0.disk.reads_may_wait()
    }
}

impl DiskFile for GuardedFile {
    fn write_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        let space = &self.space;
        let bytes = signed(slices.iter().map(|slice| slice.len() as u64).sum());
        if self.kind == FileKind::Cleaned && !space.admits(Purpose::Compaction, bytes) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let may_use_reserve = match self.kind {
            FileKind::Segment => space.budget().is_small(bytes),
            FileKind::Cleaned | FileKind::Journal => false,
            FileKind::Other => true,
        };
        let write = || self.file.write_at(position, slices);
        space.with_reserve(may_use_reserve.then_some(bytes), write)?;
        space.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_at(position, buffer)
    }

    fn will_read(&self, position: u64, bytes: u64) {
        self.file.will_read(position, bytes);
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn map(&self, len: u64) -> Option<Mapping> {
        self.file.map(len)
    }
}
