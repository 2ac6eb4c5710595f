//! The part of a log that is in a remote store: its older tier, or its backup.
//!
//! A [`RemoteLog`] is the payload of a Raft entry, and the newest one is saved in the log start
//! checkpoint. Retention removes a segment of a tiered log only once that state covers it.
//!
//! ```text
//! remote log   version u8 = 0 | phase u8 | revision u64 | generation u64 | start offset i64 |
//!              end offset i64 | start position u64 | end position u64 | lineage |
//!              complete at i64 | sync time i64 | restored index u64 |
//!              1 if the last extent is the tail u8 | extents, to the end
//! lineage      sequence u64 | author u64 | the author's first sequence u64
//! extent       level u8 | id u64 | sequence u64 | base offset i64 | end offset i64 |
//!              position u64 | bytes u64 | index bytes u32 | largest timestamp i64 |
//!              upload time i64
//! ```
//!
//! Numbers are big-endian.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf, BufMut, Bytes};
use streamgauge_protocol::batch::BatchIter;

use super::checkpoints::StartCheckpoint;
use super::read::record_where;
use super::{Log, LogReader, Shared, TimestampOffset};
use crate::disk::Disk;
use crate::error::StorageError;

const VERSION: u8 = 0;

/// The state of a partition's data in the remote store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoteLog {
    pub phase: Phase,
    /// The Raft index of the entry that carries this state. In the entry's own payload, it is the
    /// revision of the previous state.
    pub revision: u64,
    /// A random id that is part of every object's name. A partition that restarts at offset 0 gets
    /// a new one, so that it does not touch the earlier objects.
    pub generation: u64,
    /// The log start offset of both tiers together. DeleteRecords may move it past the end.
    pub start_offset: i64,
    /// The extents hold all records from `start_offset` up to this one. Never decreases while
    /// tiered.
    pub end_offset: i64,
    /// The byte position of the first object that retention has not removed.
    pub start_position: u64,
    /// The bytes of all batches that this generation has uploaded.
    pub end_position: u64,
    pub lineage: Lineage,
    /// A log that is uploaded again replaces its earlier copy only once the upload reaches this
    /// offset.
    pub complete_at: i64,
    /// When an upload last reached the last stable offset.
    pub synced_ms: i64,
    /// The last Raft index that a restore wrote to all initial replicas; 0 if there was none.
    pub restored_index: u64,
    /// A small object that begins at `end_offset`. Only a restore reads it, and the next upload
    /// replaces it.
    pub tail: Option<Extent>,
    /// The uploaded ranges, in offset order.
    pub extents: Vec<Extent>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    /// The objects are the older tier of the log.
    Active = 0,
    /// The objects are no longer part of the log, and have yet to be deleted.
    Deleting = 1,
    #[default]
    Off = 2,
    /// The objects are a copy of the local log, which only a restore reads.
    Backup = 3,
}

/// The position of a `RemoteLog` state in its partition's history. It distinguishes the state's
/// predecessors from states on a diverged history, left by a recovery or a copy of the data
/// directories.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lineage {
    /// A counter that increases with each new state.
    pub sequence: u64,
    /// A random id of the leadership period in which the state was proposed.
    pub author: u64,
    /// `author` has proposed all states from this sequence number on.
    pub since: u64,
}

impl Lineage {
    /// The lineage of the next state, if `author` proposes it.
    pub fn next(self, author: u64) -> Self {
        let sequence = self.sequence.saturating_add(1);
        let since = match author == self.author {
            true => self.since,
            false => sequence,
        };
        Self {
            sequence,
            author,
            since,
        }
    }

    /// Whether the state with `sequence` and `author` is provably neither this one nor a
    /// predecessor.
    pub fn excludes(self, sequence: u64, author: u64) -> bool {
        sequence > self.sequence || (sequence >= self.since && author != self.author)
    }
}

/// An offset range in the remote store. At level 0 it is an object with batches; at higher levels,
/// a page that lists extents of the level below.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Extent {
    pub level: u8,
    /// A random id, so that object names are never reused.
    pub id: u64,
    /// The lineage sequence of the first state to reference this extent. A later state references
    /// it only if that one does.
    pub sequence: u64,
    pub base_offset: i64,
    pub end_offset: i64,
    /// The bytes of the batches that were uploaded before this range.
    pub position: u64,
    /// The bytes of the batches in this range.
    pub bytes: u64,
    /// The size of the index that follows an object's batches, or the size of a page.
    pub index_bytes: u32,
    pub max_timestamp: i64,
    /// When the last of the batches was uploaded.
    pub uploaded_ms: i64,
}

impl RemoteLog {
    /// The bytes of the batches in the store.
    pub fn size_in_bytes(&self) -> u64 {
        self.end_position.saturating_sub(self.start_position)
    }

    /// Whether the state references objects, as a tier or as a backup.
    pub fn is_live(&self) -> bool {
        matches!(self.phase, Phase::Active | Phase::Backup)
    }

    /// The offset up to which the store has the records, including those of the tail.
    pub fn reach(&self) -> i64 {
        self.tail.map_or(self.end_offset, |tail| tail.end_offset)
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION, self.phase as u8];
        bytes.put_u64(self.revision);
        bytes.put_u64(self.generation);
        bytes.put_i64(self.start_offset);
        bytes.put_i64(self.end_offset);
        bytes.put_u64(self.start_position);
        bytes.put_u64(self.end_position);
        bytes.put_u64(self.lineage.sequence);
        bytes.put_u64(self.lineage.author);
        bytes.put_u64(self.lineage.since);
        bytes.put_i64(self.complete_at);
        bytes.put_i64(self.synced_ms);
        bytes.put_u64(self.restored_index);
        bytes.put_u8(u8::from(self.tail.is_some()));
        Extent::encode_all(&self.extents, &mut bytes);
        Extent::encode_all(self.tail.as_slice(), &mut bytes);
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes.strip_prefix(&[VERSION])?;
        let phases = [Phase::Active, Phase::Deleting, Phase::Off, Phase::Backup];
        let mut remote = Self {
            phase: *phases.get(usize::from(rest.try_get_u8().ok()?))?,
            revision: rest.try_get_u64().ok()?,
            generation: rest.try_get_u64().ok()?,
            start_offset: rest.try_get_i64().ok()?,
            end_offset: rest.try_get_i64().ok()?,
            start_position: rest.try_get_u64().ok()?,
            end_position: rest.try_get_u64().ok()?,
            lineage: Lineage {
                sequence: rest.try_get_u64().ok()?,
                author: rest.try_get_u64().ok()?,
                since: rest.try_get_u64().ok()?,
            },
            complete_at: rest.try_get_i64().ok()?,
            synced_ms: rest.try_get_i64().ok()?,
            restored_index: rest.try_get_u64().ok()?,
            tail: None,
            extents: Vec::new(),
        };
        let has_tail = rest.try_get_u8().ok()? == 1;
        remote.extents = Extent::decode_all(rest)?;
        remote.tail = remote.extents.pop_if(|_| has_tail);
        Some(remote)
    }
}

impl Extent {
    pub fn end_position(&self) -> u64 {
        self.position.saturating_add(self.bytes)
    }

    pub fn encode_all(extents: &[Self], bytes: &mut Vec<u8>) {
        for extent in extents {
            bytes.put_u8(extent.level);
            bytes.put_u64(extent.id);
            bytes.put_u64(extent.sequence);
            bytes.put_i64(extent.base_offset);
            bytes.put_i64(extent.end_offset);
            bytes.put_u64(extent.position);
            bytes.put_u64(extent.bytes);
            bytes.put_u32(extent.index_bytes);
            bytes.put_i64(extent.max_timestamp);
            bytes.put_i64(extent.uploaded_ms);
        }
    }

    pub fn decode_all(mut bytes: &[u8]) -> Option<Vec<Self>> {
        let mut extents = Vec::new();
        while !bytes.is_empty() {
            extents.push(Self {
                level: bytes.try_get_u8().ok()?,
                id: bytes.try_get_u64().ok()?,
                sequence: bytes.try_get_u64().ok()?,
                base_offset: bytes.try_get_i64().ok()?,
                end_offset: bytes.try_get_i64().ok()?,
                position: bytes.try_get_u64().ok()?,
                bytes: bytes.try_get_u64().ok()?,
                index_bytes: bytes.try_get_u32().ok()?,
                max_timestamp: bytes.try_get_i64().ok()?,
                uploaded_ms: bytes.try_get_i64().ok()?,
            });
        }
        Some(extents)
    }
}

/// The first record of these batches that is at or after both `offset` and `timestamp`. May wait
/// for working memory.
pub fn find_record(
    batches: Bytes,
    offset: i64,
    timestamp: i64,
) -> io::Result<Option<TimestampOffset>> {
    for batch in BatchIter::new(batches) {
        let (header, batch) = batch.map_err(io::Error::other)?;
        if header.max_timestamp >= timestamp
            && header.last_offset() >= offset
            && let Some(found) = record_where(&batch, offset, timestamp)?
        {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

impl Shared {
    /// Publishes a remote state to readers. Call this before any move of the local log start that
    /// relies on that state.
    pub(super) fn publish_remote(&self, remote: Option<Arc<RemoteLog>>) {
        let active = remote.as_ref().filter(|it| it.phase == Phase::Active);
        let start_offset = active.map_or(i64::MAX, |it| it.start_offset);
        self.remote.store(remote);
        self.remote_start_offset
            .store(start_offset, Ordering::Release);
    }
}

impl Log {
    /// The newest remote state that this replica has applied, in any phase.
    pub fn remote(&self) -> Option<Arc<RemoteLog>> {
        self.shared.remote.load_full()
    }

    /// Reads the remote state from a log's start checkpoint. The log need not be open.
    pub fn saved_remote(
        disk: &dyn Disk,
        directory: &Path,
    ) -> Result<Option<Arc<RemoteLog>>, StorageError> {
        Ok(StartCheckpoint::read(disk, directory)?.remote)
    }

    /// If on, retention keeps all records until there is an active [`RemoteLog`].
    pub fn await_uploads(&mut self, is_on: bool) {
        self.shared.awaits_uploads.store(is_on, Ordering::Relaxed);
    }

    /// Applies a committed remote state, unless the current one is at least as new. Durable on
    /// return.
    pub fn set_remote(&mut self, mut remote: RemoteLog) -> Result<(), StorageError> {
        if let Some(old) = self.remote() {
            if old.revision >= remote.revision {
                return Ok(());
            }
            // Never lower the start: the leader may have built the state before a DeleteRecords
            // applied.
            remote.start_offset = remote.start_offset.max(old.start_offset);
        }
        let offset = remote.start_offset;
        self.move_starts(offset, Some(Arc::new(remote)))
    }

    /// Adopts the remote state of a Raft snapshot, in memory only. [`Self::start_anew`] saves it.
    pub fn keep_remote(&mut self, remote: RemoteLog) {
        let old = self.remote();
        if old.is_none_or(|old| old.revision <= remote.revision) {
            self.shared.publish_remote(Some(Arc::new(remote)));
        }
    }
}

impl Log {
    /// Saves `remote`, and raises the local start to `offset`.
    pub(super) fn move_starts(
        &mut self,
        offset: i64,
        remote: Option<Arc<RemoteLog>>,
    ) -> Result<(), StorageError> {
        let offset = offset.max(self.log_start_offset());
        let mut checkpoint = self.start_checkpoint(self.start, offset);
        checkpoint.remote.clone_from(&remote);
        checkpoint.write(&*self.disk, &self.directory)?;
        self.shared.publish_remote(remote);
        self.shared
            .log_start_offset
            .store(offset, Ordering::Release);
        Ok(())
    }

    /// The offset from which compaction must keep tombstones and transaction markers, since the
    /// backup may hold the records that they delete or complete.
    pub(super) fn backup_end_offset(&self) -> i64 {
        let backup = self.remote().filter(|it| it.phase == Phase::Backup);
        backup.map_or(i64::MAX, |it| it.end_offset)
    }

    /// The first offset not uploaded yet. Retention must keep the segments from there on.
    pub(super) fn first_unsaved_offset(&self) -> i64 {
        let saved_to = match self.shared.remote.load().as_deref() {
            Some(remote) if remote.phase == Phase::Active => remote.end_offset,
            _ if self.shared.awaits_uploads.load(Ordering::Relaxed) => 0,
            _ => i64::MAX,
        };
        saved_to.max(self.log_start_offset())
    }
}

impl LogReader {
    /// See [`Log::remote`].
    pub fn remote(&self) -> Option<Arc<RemoteLog>> {
        self.shared.remote.load_full()
    }

    /// The remote state, if it is the log's older tier (`Phase::Active`).
    pub fn active_remote(&self) -> Option<Arc<RemoteLog>> {
        self.remote().filter(|it| it.phase == Phase::Active)
    }

    /// The first offset in either tier. [`Self::log_start_offset`] covers only local segments.
    pub fn earliest_offset(&self) -> i64 {
        let local = self.log_start_offset();
        local.min(self.shared.remote_start_offset.load(Ordering::Acquire))
    }

    /// The end offset of the sealed segments, or the log's end offset if the active segment's
    /// newest record is older than `time_ms`.
    pub fn settled_offset(&self, time_ms: i64) -> i64 {
        let segments = self.shared.segments.load();
        let active = segments.last();
        active.map_or(0, |it| match self.shared.newest_time(it) {
            newest_ms if (0..time_ms).contains(&newest_ms) => it.next_offset(),
            _ => it.base_offset(),
        })
    }

    /// The bytes of the segments that begin at or after `offset`.
    pub fn bytes_from(&self, offset: i64) -> u64 {
        let segments = self.shared.segments.load();
        let later = segments.iter().filter(|it| it.base_offset() >= offset);
        later.map(|segment| segment.end()).sum()
    }

    /// The bytes of the sealed segments that end after `offset`.
    pub fn sealed_bytes_after(&self, offset: i64) -> u64 {
        let segments = self.shared.segments.load();
        let sealed = segments.iter().rev().skip(1);
        let later = sealed.filter(|it| it.next_offset() > offset);
        later.map(|segment| segment.end()).sum()
    }

    /// The size of both tiers together, excluding the local copy of a partly uploaded segment.
    pub fn size_of_both_tiers(&self) -> u64 {
        match self.active_remote() {
            Some(remote) => remote.size_in_bytes() + self.bytes_from(remote.end_offset),
            None => self.size_in_bytes(),
        }
    }
}
