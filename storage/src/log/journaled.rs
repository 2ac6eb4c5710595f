//! A log's state for its broker's [journal](crate::journal): its key and its latest appends.

use std::io::{self, IoSlice};

use super::Log;
use crate::error::StorageError;
use crate::journal::{Tail, key_file};

#[derive(Debug, Clone, Copy)]
pub(super) struct JournalKey {
    number: u64,
    /// False if the key file could not be created. The log then syncs its segment directly.
    has_file: bool,
}

impl Log {
    /// Enables the journal for later small appends. The log's journal keys count up from `key`.
    /// They must not repeat those of an earlier log in this directory, and must be secret from
    /// clients.
    pub fn use_journal(&mut self, key: u64) {
        self.take_key(key);
        self.dirty_directories.push(self.directory.clone());
    }

    fn take_key(&mut self, number: u64) {
        let has_file = self.disk.create(&key_file(&self.directory, number)).is_ok();
        self.journal_key = Some(JournalKey { number, has_file });
    }

    /// Syncs the active segment and the directory, and invalidates the journal's copies of this
    /// log. Call this before a segment is sealed, truncated or replaced.
    pub(super) fn secure_active(&mut self) -> Result<(), StorageError> {
        self.after_sync(|log| {
            log.change_key()?;
            log.disk.sync_dir(&log.directory)
        })
    }

    /// Syncs the active segment and removes the journal key, so that a closed log needs no journal.
    pub(super) fn leave_journal(&mut self) -> Result<(), StorageError> {
        self.after_sync(Self::drop_key)
    }

    fn after_sync(
        &mut self,
        then: impl FnOnce(&mut Self) -> io::Result<()>,
    ) -> Result<(), StorageError> {
        self.tail = None;
        let synced = self.active.file().and_then(|file| file.sync_data());
        synced.and_then(|()| then(self)).map_err(|error| {
            self.failed = true;
            StorageError::io("sync", &self.active.path("log"), error)
        })
    }

    fn change_key(&mut self) -> io::Result<()> {
        let Some(key) = &mut self.journal_key else {
            return Ok(());
        };
        let next = key.number.wrapping_add(1);
        let [from, to] = [key.number, next].map(|number| key_file(&self.directory, number));
        // A rename costs less than a new file, but a full disk may refuse it.
        if key.has_file && self.disk.rename(&from, &to).is_ok() {
            key.number = next;
        } else {
            self.drop_key()?;
            self.take_key(next);
        }
        Ok(())
    }

    fn drop_key(&mut self) -> io::Result<()> {
        match self.journal_key.take() {
            Some(key) if key.has_file => self
                .disk
                .remove_file(&key_file(&self.directory, key.number)),
            _ => Ok(()),
        }
    }

    /// Buffers a copy of bytes just written past the active segment's published end, for the
    /// journal.
    pub(super) fn note_tail(&mut self, slices: &[IoSlice<'_>]) {
        if self.dirty_files.is_empty() {
            let key = self.journal_key.filter(|key| key.has_file);
            self.tail = key.map(|key| Tail {
                key: key.number,
                base_offset: self.active.base_offset(),
                position: self.active.end(),
                bytes: Vec::new(),
            });
        }
        self.tail = self.tail.take().and_then(|tail| tail.extended(slices));
    }
}
