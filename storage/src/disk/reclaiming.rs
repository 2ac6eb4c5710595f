//! The real disk, with a thread that frees the space of large files.
//!
//! A file system frees a removed file's blocks and cached pages when its last handle is closed,
//! which takes tenths of a second for a gigabyte. So a large file is opened before it is removed,
//! and the thread closes that handle later. The file is unlinked immediately, so a crash leaves
//! nothing to clean up, and a new file of the same name is unaffected.
//!
//! Freeing a whole file at once also delays the syncs of other files. So the thread truncates it in
//! steps, provided that it is no longer open elsewhere. To detect that, every handle takes a shared
//! file lock, which lasts as long as the handle's mappings do.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use super::real::{RealDisk, RealFile};
use super::{Disk, DiskFile};

/// The minimum size of a file that is freed in the background. Smaller ones are freed on removal.
const LARGE_BYTES: u64 = 4 * 1024 * 1024;

/// The capacity of the reclaim thread's queue. When it is full, files are freed on removal.
const WAITING_FILES_MAX: usize = 512;

/// The delay before reclaiming a file, so that readers can drop their handles and mappings.
/// Otherwise a reader could close the last handle, and bear the cost of freeing the file.
const GRACE: Duration = Duration::from_secs(1);

/// The bytes freed by one truncation step, which stalls the disk about as long as a sync.
const STEP_BYTES: u64 = 512 * 1024;

/// A file is freed without throttling once it has waited this long, or if less than `1 /
/// FREE_ONE_IN` of the disk is free.
const WAIT_MAX: Duration = Duration::from_secs(600);
const FREE_ONE_IN: u64 = 10;

pub struct ReclaimingDisk {
    removed: SyncSender<(File, Instant)>,
}

impl ReclaimingDisk {
    /// Starts the reclaim thread, which exits after this disk is dropped.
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
        let is_urgent = || {
            let space = rustix::fs::fstatvfs(&file);
            removed_at.elapsed() >= WAIT_MAX
                || space.is_ok_and(|space| space.f_bavail < space.f_blocks / FREE_ONE_IN)
        };
        // Ignore errors: closing the file frees any remaining blocks.
        drop(shorten(&file, is_urgent));
        if !is_urgent() {
            gently(|| drop(file));
        }
    }
}

fn shorten(file: &File, is_urgent: impl Fn() -> bool) -> io::Result<()> {
    file.try_lock()?;
    let metadata = file.metadata()?;
    // Do not truncate a file that still has a hard link, such as one made by a backup.
    if metadata.nlink() == 0 {
        let steps = metadata.blocks() * 512 / STEP_BYTES;
        for step in (0..steps).rev().take_while(|_| !is_urgent()) {
            gently(|| file.set_len(metadata.len() / steps * step))?;
        }
    }
    Ok(())
}

/// Runs `work`, then sleeps three times as long, so that writers get 75% of the disk's time.
fn gently<T>(work: impl FnOnce() -> T) -> T {
    let begun = Instant::now();
    let outcome = work();
    std::thread::sleep(3 * begun.elapsed());
    outcome
}

fn open_locked(path: &Path, anew: bool) -> io::Result<Arc<dyn DiskFile>> {
    let opened = RealFile::open(path, anew)?;
    // Ignore errors: without file locks, the reclaim thread cannot lock and truncate either.
    drop(opened.file.try_lock_shared());
    match opened.file.metadata()?.nlink() {
        // The file was removed after it was opened, so truncation may have begun before the lock.
        0 if !path.try_exists()? => Err(io::ErrorKind::NotFound.into()),
        _ => Ok(Arc::new(opened)),
    }
}

impl Disk for ReclaimingDisk {
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let is_large = fs::symlink_metadata(path).is_ok_and(|file| file.len() >= LARGE_BYTES);
        let handle = is_large.then(|| File::options().write(true).open(path));
        RealDisk.remove_file(path)?;
        if let Some(Ok(file)) = handle {
            drop(self.removed.try_send((file, Instant::now())));
        }
        Ok(())
    }

    fn remove_dir_all(&self, directory: &Path) -> io::Result<()> {
        for entry in fs::read_dir(directory)?.flatten() {
            if entry.metadata().is_ok_and(|file| file.len() >= LARGE_BYTES) {
                // Ignore errors: `remove_dir_all` below retries any file that remains.
                drop(self.remove_file(&entry.path()));
            }
        }
        RealDisk.remove_dir_all(directory)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        open_locked(path, false)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        open_locked(path, true)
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

    #[cfg(target_os = "linux")]
    #[test]
    fn a_file_is_shortened_only_without_mappings_and_other_names() {
        let (removed, waiting) = sync_channel(1);
        let disk = ReclaimingDisk { removed };
        let directory = tempfile::tempdir().unwrap();
        for user in ["mapping", "link", "nobody"] {
            let path = directory.path().join(user);
            fs::write(&path, vec![7; LARGE_BYTES as usize]).unwrap();
            let _mapping = (user == "mapping").then(|| disk.open(&path).unwrap().map(LARGE_BYTES));
            if user == "link" {
                fs::hard_link(&path, path.with_extension("backup")).unwrap();
            }
            disk.remove_file(&path).unwrap();
            let (file, _) = waiting.try_recv().unwrap();
            drop(shorten(&file, || false));
            assert_eq!(
                file.metadata().unwrap().len() == 0,
                user == "nobody",
                "{user}"
            );
        }
    }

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
