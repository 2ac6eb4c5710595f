//! The part of a log in its shard's [journal](crate::journal): its key, and its latest bytes.

use std::io::{self, IoSlice};

use super::Log;
use crate::error::StorageError;
use crate::journal::{Tail, key_file};

#[derive(Debug, Clone, Copy)]
pub(super) struct JournalKey {
    number: u64,
    /// If the disk has refused the key's file, the log syncs its segment itself.
    has_file: bool,
}

impl Log {
    /// Lets later tickets for small appends fit a journal. The log counts up from `key`; no earlier
    /// log in this directory may have had one of these keys, and clients must not know them.
    pub fn use_journal(&mut self, key: u64) {
        self.take_key(key);
        self.dirty_directories.push(self.directory.clone());
    }

    fn take_key(&mut self, number: u64) {
        let has_file = self.disk.create(&key_file(&self.directory, number)).is_ok();
        self.journal_key = Some(JournalKey { number, has_file });
    }

    /// Syncs the active segment, and makes the journal's copies of this log void. That is durable
    /// once the directory is synced. After an error, the log must take no more writes.
    pub(super) fn leave_journal(&mut self) -> io::Result<()> {
        self.active.file()?.sync_data()?;
        self.tail = None;
        let key = self.journal_key.take().filter(|key| key.has_file);
        key.map_or(Ok(()), |key| {
            self.disk
                .remove_file(&key_file(&self.directory, key.number))
        })
    }

    /// Makes the active segment and its name durable, and goes on with a new key. This must come
    /// before a segment is sealed, cut or replaced.
    pub(super) fn secure_active(&mut self) -> Result<(), StorageError> {
        let key = self.journal_key;
        let secured = self.leave_journal().and_then(|()| {
            if let Some(key) = key {
                self.take_key(key.number.wrapping_add(1));
            }
            self.disk.sync_dir(&self.directory)
        });
        secured.map_err(|error| {
            self.failed = true;
            StorageError::io("sync", &self.active.path("log"), error)
        })
    }

    /// Keeps bytes that have just been written behind the active segment's published end.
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
