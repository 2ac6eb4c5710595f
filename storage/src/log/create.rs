//! Creates, replaces and removes logs.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::append::reserve_bytes;
use super::checkpoints::StartCheckpoint;
use super::roll::Postponement;
use super::{Log, LogConfig, LogStart, Shared, SyncedPoint, compaction};
use crate::disk::Disk;
use crate::epochs::EpochTable;
use crate::error::{Corruption, StorageError};
use crate::ids::{RaftIndex, Term};
use crate::paged::Paged;
use crate::producer_state::ProducerState;
use crate::segment::{SUFFIXES, Segment, base_offset_of, file_name, read_whole};

/// Kafka's file with the format's version and the topic's id, a line each.
pub(super) const METADATA_FILE: &str = "partition.metadata";

impl Log {
    /// Creates a log. `topic_id` is in Kafka's text form, for `partition.metadata`. The log is
    /// durable only after its first [`super::SyncTicket`] has run, so that many logs can share
    /// syncs.
    pub fn create(
        disk: Arc<dyn Disk>,
        directory: &Path,
        config: LogConfig,
        start: LogStart,
        topic_id: &str,
        now_ms: i64,
    ) -> Result<Self, StorageError> {
        let failed = |error| StorageError::io("create", directory, error);
        disk.create_dir_all(directory).map_err(failed)?;
        let metadata = format!("version: 0\ntopic_id: {topic_id}\n");
        let metadata_file = disk
            .create(&directory.join(METADATA_FILE))
            .map_err(failed)?;
        metadata_file
            .write_at(0, &[io::IoSlice::new(metadata.as_bytes())])
            .map_err(failed)?;
        if start != LogStart::of_new_partition() {
            StartCheckpoint::of(start).write(&*disk, directory)?;
        }
        let active = Segment::create(
            Arc::clone(&disk),
            directory,
            start.offset,
            start.index.next(),
            reserve_bytes(config.segment_bytes),
        )
        .map_err(failed)?;
        let mut directories = vec![directory.to_owned()];
        directories.extend(directory.parent().map(Path::to_owned));
        let active = Arc::new(active);
        let file = active.file().map_err(failed)?;
        Ok(Self {
            disk,
            directory: directory.to_owned(),
            config,
            shared: Arc::new(Shared::new(vec![Arc::clone(&active)], start.offset)),
            compactions: compaction::Gate::default(),
            active,
            places: Paged::default(),
            first_timestamp: None,
            active_since_ms: now_ms,
            bytes_since_index: 0,
            start,
            producers_offset: -1,
            kept_time_ms: None,
            write_times_saved_to: 0,
            epochs: EpochTable::default(),
            dirty_files: vec![metadata_file, file],
            dirty_directories: directories,
            failed: false,
            synced: SyncedPoint::default(),
            recovery_point: SyncedPoint::default(),
            journal_key: None,
            tail: None,
            truncations: 0,
            postponement: Postponement::default(),
            is_excerpt: false,
        })
    }

    /// Replaces the whole log by an empty one that begins at `start`, for a replica so far behind
    /// that the leader no longer has its next entry. `producers` is the leader's producer state
    /// after all batches below its `committed_end_offset`.
    ///
    /// Durable when this returns; after a crash the log is the old one or the new one.
    pub fn start_anew(
        &mut self,
        start: LogStart,
        log_start_offset: i64,
        producers: &ProducerState,
        now_ms: i64,
    ) -> Result<(), StorageError> {
        if self.failed {
            return Err(StorageError::Failed);
        }
        // If the log was created only now, not even the topic's id may be durable.
        if let Some(ticket) = self.sync_ticket() {
            ticket.run().inspect_err(|_| self.failed = true)?;
            self.synced(ticket.scope());
        }
        self.secure_active()?;
        let mut checkpoint = StartCheckpoint {
            kept_time_ms: self.kept_time_ms,
            remote: self.remote(),
            start,
            log_start_offset,
            producers_offset: producers.committed_end_offset(),
            replacing: true,
        };
        // The snapshot describes what the group has committed, so it is true of the old log, too,
        // if a crash comes now.
        self.write_producer_snapshot(producers, checkpoint.producers_offset)?;
        checkpoint.write(&*self.disk, &self.directory)?;
        // From here on there is no way back to the old log.
        self.failed = true;
        self.compactions = compaction::Gate::default();
        let (disk, directory) = (Arc::clone(&self.disk), self.directory.clone());
        let failed = |error| StorageError::io("replace the log in", &directory, error);
        remove_log(&*disk, &directory, checkpoint.producers_offset).map_err(failed)?;
        let active = Segment::create(
            Arc::clone(&disk),
            &directory,
            start.offset,
            start.index.next(),
            reserve_bytes(self.config.segment_bytes),
        )
        .map_err(failed)?;
        checkpoint.replacing = false;
        checkpoint.write(&*disk, &directory)?;
        let active = Arc::new(active);
        self.active = Arc::clone(&active);
        self.places.clear();
        self.first_timestamp = None;
        self.active_since_ms = now_ms;
        self.bytes_since_index = 0;
        self.start = start;
        self.producers_offset = checkpoint.producers_offset;
        self.epochs = EpochTable::default();
        self.dirty_files = Vec::new();
        self.dirty_directories = Vec::new();
        self.synced = SyncedPoint::default();
        self.recovery_point = SyncedPoint::default();
        self.truncations += 1;
        self.write_times_saved_to = super::write_times::UNSAVED;
        self.shared
            .log_start_offset
            .store(log_start_offset, Ordering::Release);
        self.publish_segments(vec![active]);
        self.note_compacted(start.offset);
        self.failed = false;
        Ok(())
    }

    /// Removes a log and its directory durably: a later log of the same topic in the same place
    /// must not find old files after a crash.
    pub fn remove(disk: &dyn Disk, directory: &Path) -> Result<(), StorageError> {
        let failed = |error| StorageError::io("remove", directory, error);
        let names = match disk.list(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            names => names.map_err(failed)?,
        };
        for name in names {
            disk.remove_file(&directory.join(name)).map_err(failed)?;
        }
        disk.sync_dir(directory).map_err(failed)?;
        disk.remove_dir_all(directory).map_err(failed)
    }

    /// Returns a corruption error unless the directory holds a log of `topic_id`. Use it for a log
    /// that is known to have been durable.
    pub fn expect(disk: &dyn Disk, directory: &Path, topic_id: &str) -> Result<(), StorageError> {
        if Self::topic_id(disk, directory)?.as_deref() == Some(topic_id) {
            return Ok(());
        }
        let (file, fault) = match disk.exists(directory)? {
            true => (directory.join(METADATA_FILE), "does not name"),
            false => (directory.to_owned(), "is missing, and held records of"),
        };
        Err(StorageError::Corrupt(Corruption {
            file,
            position: 0,
            reason: format!("it {fault} the topic id {topic_id}"),
        }))
    }

    /// The topic id that a partition's directory was made for, in Kafka's text form; `None` if its
    /// creation was not finished.
    pub fn topic_id(disk: &dyn Disk, directory: &Path) -> Result<Option<String>, StorageError> {
        let path = directory.join(METADATA_FILE);
        match read_whole(disk, &path) {
            Ok(bytes) => Ok(topic_id_in(&bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StorageError::io("read", &path, error)),
        }
    }
}

fn topic_id_in(metadata: &[u8]) -> Option<String> {
    // Require the final newline, since a crash may have truncated the file.
    let text = str::from_utf8(metadata).ok()?.strip_suffix('\n')?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("topic_id: "))?;
    Some(line.trim().to_owned())
}

/// Durably removes a log's segments, its checkpoints except the log start, and all producer
/// snapshots except the one at `producers_offset`.
pub(super) fn remove_log(
    disk: &dyn Disk,
    directory: &Path,
    producers_offset: i64,
) -> io::Result<()> {
    let kept = file_name(producers_offset.max(0), "snapshot");
    for name in disk.list(directory)? {
        if name == kept {
            continue;
        }
        let is_of_log = name.ends_with(compaction::ENDING)
            || SUFFIXES
                .iter()
                .chain(&["snapshot"])
                .any(|suffix| base_offset_of(&name, suffix).is_some());
        let others = [
            super::checkpoints::RECOVERY_POINT_FILE,
            compaction::CHECKPOINT_FILE,
            super::aborted::CHECKPOINT_FILE,
            super::write_times::WRITE_TIMES_FILE,
        ];
        if is_of_log || others.contains(&name.as_str()) {
            disk.remove_file(&directory.join(&name))?;
        }
    }
    disk.sync_dir(directory)
}

impl LogStart {
    /// The start of a new partition's log. The index is not zero, so that an empty replica that
    /// joins later is behind every log's start, and the leader has to send it that start.
    pub const fn of_new_partition() -> Self {
        Self {
            index: RaftIndex(5),
            term: Term(0),
            offset: 0,
        }
    }
}
