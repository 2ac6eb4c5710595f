//! The `Disk` implementation that uses the operating system's files.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use memmap2::MmapOptions;

use super::{Disk, DiskFile, Mapping};

/// The operating system's file system.
#[derive(Debug, Default, Clone, Copy)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RealFile::open(path, false)?))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RealFile::open(path, true)?))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        fs::read_dir(directory)?
            .map(|entry| {
                entry?.file_name().into_string().map_err(|name| {
                    io::Error::new(
                        io::ErrorKind::InvalidData,
                        format!("{} is not a name in UTF-8", name.display()),
                    )
                })
            })
            .collect()
    }

    fn create_dir_all(&self, directory: &Path) -> io::Result<()> {
        fs::create_dir_all(directory)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, directory: &Path) -> io::Result<()> {
        fs::remove_dir_all(directory)
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        File::open(directory)?.sync_all()
    }
}

pub(super) struct RealFile {
    pub file: File,
    /// Set when a sync fails, and locked during each sync. The kernel reports a lost write to only
    /// one sync, but both the log and a journal checkpoint must get the error.
    sync_has_failed: Mutex<bool>,
}

impl RealFile {
    pub fn open(path: &Path, anew: bool) -> io::Result<Self> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(anew)
            .truncate(anew)
            .open(path)?;
        Ok(Self {
            file,
            sync_has_failed: Mutex::new(false),
        })
    }
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        self.file.metadata().map(|metadata| metadata.len())
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, position)
    }

    #[cfg(target_os = "linux")]
    fn will_read(&self, position: u64, bytes: u64) {
        let (bytes, advice) = (bytes.try_into().ok(), rustix::fs::Advice::WillNeed);
        // Ignore errors: without the hint, the read is only slower.
        let _ = rustix::fs::fadvise(&self.file, position, bytes, advice);
    }

    fn write_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        let mut position = position;
        let mut slices = slices.to_vec();
        let mut left = &mut slices[..];
        // Skip empty slices: a write of nothing returns 0, which would look like a failed write.
        IoSlice::advance_slices(&mut left, 0);
        while !left.is_empty() {
            let written = match rustix::io::pwritev(&self.file, left, position) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => written,
                Err(rustix::io::Errno::INTR) => continue,
                Err(errno) => return Err(errno.into()),
            };
            position += written as u64;
            IoSlice::advance_slices(&mut left, written);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut has_failed = self
            .sync_has_failed
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if *has_failed {
            return Err(io::Error::other("an earlier sync of the file has failed"));
        }
        self.file.sync_data().inspect_err(|_| *has_failed = true)
    }

    fn map(&self, len: u64) -> Option<Mapping> {
        let len = usize::try_from(len).ok()?;
        // SAFETY: only this process uses the file, since the data directory is locked. While the
        // file is mapped, it never shrinks below the published end, and readers access no byte past
        // that. Below that end, only a truncation overwrites bytes: it zeros uncommitted entries,
        // which readers do not access.
        let mapping = unsafe { MmapOptions::new().len(len).map(&self.file) };
        // If address space or file system support is lacking, callers fall back to plain reads.
        mapping.ok().map(Mapping::new)
    }
}
