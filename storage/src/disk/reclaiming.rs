//! The real disk, with a thread that frees the space of large files.
//!
//! A file system frees a removed file's blocks and cached pages when its last handle is closed,
//! which takes tenths of a second for a gigabyte. So a large file is opened before it is removed,
//! and the thread closes that handle later. The name goes at once. Nothing is left to tidy up after
//! a crash, and a new file of the same name is never in danger.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use super::real::RealDisk;
use super::{Disk, DiskFile};

/// Smaller files are freed by whoever removes them.
const LARGE_BYTES: u64 = 4 * 1024 * 1024;

/// So are files that find this many others waiting.
const WAITING_FILES_MAX: usize = 512;

/// Time for readers to drop their handles and mappings, so that none of them holds the last one.
const GRACE: Duration = Duration::from_secs(1);

pub struct ReclaimingDisk {
    removed: SyncSender<(File, Instant)>,
}

impl ReclaimingDisk {
    /// Starts the thread, which ends after the disk is dropped.
    pub fn start() -> io::Result<Self> {
        let (removed, waiting) = sync_channel(WAITING_FILES_MAX);
        std::thread::Builder::new()
            .name("reclaim".into())
            .spawn(move || reclaim(&waiting))?;
        Ok(Self { removed })
    }
}

fn reclaim(waiting: &Receiver<(File, Instant)>) {
    for (file, removed_at) in waiting {
        std::thread::sleep(GRACE.saturating_sub(removed_at.elapsed()));
        let begun = Instant::now();
        drop(file);
        // Writers have the file system to themselves for half of the time.
        std::thread::sleep(begun.elapsed());
    }
}

impl Disk for ReclaimingDisk {
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let is_large = fs::symlink_metadata(path).is_ok_and(|file| file.len() >= LARGE_BYTES);
        let handle = is_large.then(|| File::open(path));
        RealDisk.remove_file(path)?;
        if let Some(Ok(file)) = handle {
            drop(self.removed.try_send((file, Instant::now())));
        }
        Ok(())
    }

    fn remove_dir_all(&self, directory: &Path) -> io::Result<()> {
        for entry in fs::read_dir(directory)?.flatten() {
            if entry.metadata().is_ok_and(|file| file.len() >= LARGE_BYTES) {
                // A file that stays is tried again below.
                drop(self.remove_file(&entry.path()));
            }
        }
        RealDisk.remove_dir_all(directory)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.open(path)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.create(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        RealDisk.exists(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(directory)
    }

    fn create_dir_all(&self, directory: &Path) -> io::Result<()> {
        RealDisk.create_dir_all(directory)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        RealDisk.sync_dir(directory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_go_at_once_and_a_bounded_number_of_large_files_is_left_to_the_thread() {
        let (removed, waiting) = sync_channel(2);
        let disk = ReclaimingDisk { removed };
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        for (name, more) in [("small", 0), ("a", 1), ("b", 1), ("c", 1)] {
            let file = disk.create(&path(name)).unwrap();
            file.set_len(LARGE_BYTES - 1 + more).unwrap();
        }
        disk.remove_file(&path("small")).unwrap();
        assert_eq!(waiting.try_iter().count(), 0);
        disk.remove_dir_all(directory.path()).unwrap();
        assert!(!directory.path().exists());
        assert_eq!(waiting.try_iter().count(), 2);
    }
}
