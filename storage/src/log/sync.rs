//! Makes appends durable, independently of the log's owner.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::SyncScope;
use crate::disk::{Disk, DiskFile};
use crate::error::StorageError;
use crate::journal::{Step, Tail};

/// A pending sync of files and directories. Running it blocks until the disk has finished.
pub struct SyncTicket {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) files: Vec<Arc<dyn DiskFile>>,
    pub(super) directories: Vec<PathBuf>,
    pub(super) name: PathBuf,
    pub(super) scope: SyncScope,
    /// A counter of a file's durable bytes, and the value that a successful run raises it to.
    pub(super) mark: Option<(Arc<AtomicU64>, u64)>,
    /// A copy of the log's unsynced appends, if they are small enough for the journal.
    pub(super) tail: Option<Tail>,
    /// The journal operation to run. Set only in a journal's tickets.
    pub(super) step: Option<Step>,
}

impl SyncTicket {
    /// A ticket for files that do not belong to a partition's log.
    pub fn for_files(
        disk: Arc<dyn Disk>,
        name: PathBuf,
        files: Vec<Arc<dyn DiskFile>>,
        directories: Vec<PathBuf>,
    ) -> Self {
        Self {
            disk,
            files,
            directories,
            name,
            scope: SyncScope::default(),
            mark: None,
            tail: None,
            step: None,
        }
    }

    /// Makes a successful run raise `durable` to `bytes`.
    pub(crate) fn marking(mut self, durable: Arc<AtomicU64>, bytes: u64) -> Self {
        self.mark = Some((durable, bytes));
        self
    }

    pub(crate) fn with_step(mut self, step: Step) -> Self {
        self.step = Some(step);
        self
    }

    /// Whether [`crate::journal::Journal::write`] accepts this ticket.
    pub fn fits_journal(&self) -> bool {
        self.for_journal().is_some()
    }

    /// The log's name, its new bytes and their segment file; `None` if the journal cannot be used.
    pub(crate) fn for_journal(&self) -> Option<(&str, &Tail, &Arc<dyn DiskFile>)> {
        match (&self.tail, &self.files[..], &self.directories[..]) {
            (Some(tail), [file], []) => Some((self.name.file_name()?.to_str()?, tail, file)),
            _ => None,
        }
    }

    /// Merges a later ticket of the same log into this one, so that each file is synced once.
    pub fn absorb(&mut self, later: Self) {
        for file in later.files {
            if !self.files.iter().any(|known| Arc::ptr_eq(known, &file)) {
                self.files.push(file);
            }
        }
        for directory in later.directories {
            if !self.directories.contains(&directory) {
                self.directories.push(directory);
            }
        }
        self.scope = self.scope.max(later.scope);
        self.tail = self.tail.take().and_then(|tail| tail.joined(&later.tail?));
    }

    /// The part of the log that is durable once the ticket has been run.
    pub fn scope(&self) -> SyncScope {
        self.scope
    }

    /// Syncs the files and directories. After an error the files' content is unknown, and a
    /// successful retry does not prove that it is durable.
    pub fn run(&self) -> Result<(), StorageError> {
        let failed = |error| StorageError::io("sync", &self.name, error);
        let sync_files = || self.files.iter().try_for_each(|file| file.sync_data());
        match &self.step {
            Some(step) => step.run(sync_files).map_err(failed)?,
            None => sync_files().map_err(failed)?,
        }
        for directory in &self.directories {
            self.disk.sync_dir(directory).map_err(failed)?;
        }
        if let Some((durable, bytes)) = &self.mark {
            durable.fetch_max(*bytes, Ordering::AcqRel);
        }
        Ok(())
    }
}
