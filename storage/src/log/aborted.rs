//! Tracks a log's aborted transactions, in one [`AbortedIndex`] per segment.
//!
//! Kafka's `.txnindex` files have no checksum, and a segment without aborted transactions has none.
//! To detect corrupt or missing files, a checkpoint lists them:
//!
//! ```text
//! txnindex-checkpoint   base offset, transactions, their crc32: a line for each file | crc32
//! ```
//!
//! The checkpoint is never synced, and may be stale. An index file that does not match it is
//! rebuilt from the log.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind::WouldBlock;
use std::sync::Arc;

use super::checkpoints::{checked, overwrite, with_checksum};
use super::{Log, LogReader, ReadError};
use crate::aborted::{self, AbortedIndex, AbortedTransaction};
use crate::error::StorageError;
use crate::producer_state::{CompletedTransaction, TransactionResult};
use crate::segment::{Segment, Source, base_offset_of, read_whole};

pub(super) const SUFFIX: &str = "txnindex";
pub(super) const CHECKPOINT_FILE: &str = "txnindex-checkpoint";

impl Log {
    /// Adds a transaction whose end marker is committed to the aborted index, if it was aborted.
    /// Duplicates are ignored, so a replay may repeat transactions.
    pub fn note_completed(&self, completed: &CompletedTransaction) -> Result<(), StorageError> {
        if completed.result != TransactionResult::Abort {
            return Ok(());
        }
        let segments = self.shared.segments.load();
        let after =
            segments.partition_point(|segment| segment.base_offset() <= completed.last_offset);
        let Some(segment) = after.checked_sub(1).and_then(|at| segments.get(at)) else {
            // Retention has removed the segment.
            return Ok(());
        };
        let aborted = AbortedTransaction {
            producer_id: completed.producer_id,
            first_offset: completed.first_offset,
            last_offset: completed.last_offset,
            last_stable_offset: completed.last_stable_offset,
        };
        let path = segment.path(SUFFIX);
        segment
            .aborted()
            .push(aborted, &*self.disk, &path)
            .map_err(|error| StorageError::io("read", &path, error))
    }

    /// Saves the aborted transactions that are only in memory; they are durable when this returns.
    pub(super) fn save_aborted(&self) -> Result<(), StorageError> {
        let mut is_any = false;
        for segment in self.shared.segments.load().iter() {
            let path = segment.path(SUFFIX);
            let aborted = segment.aborted();
            is_any |= aborted
                .save(&*self.disk, &path)
                .map_err(|error| StorageError::io("write", &path, error))?;
            if segment.is_sealed() {
                // Unload the index: sealed segments are rarely read, and memory must not grow with
                // the log.
                aborted.unload();
            }
        }
        if is_any {
            let synced = self.disk.sync_dir(&self.directory);
            synced.map_err(|error| self.io_error("sync", error))?;
        }
        let segments = self.shared.segments.load();
        let lines = String::from_iter(segments.iter().filter_map(|segment| {
            let (count, crc) = segment.aborted().digest()?;
            Some(format!("{} {count} {crc}\n", segment.base_offset()))
        }));
        let path = self.directory.join(CHECKPOINT_FILE);
        // Ignore errors: at worst, corruption goes undetected or a valid index is rebuilt.
        drop(match lines.is_empty() {
            true => self.disk.remove_file(&path),
            false => overwrite(&*self.disk, &path, with_checksum(lines).into_bytes()),
        });
        Ok(())
    }

    /// Clears the aborted index of each segment whose index file is corrupt or missing. Returns
    /// true if there was one; a replay of the whole log then rebuilds those indexes.
    pub(super) fn forget_damaged_aborted(&self) -> Result<bool, StorageError> {
        let bytes = read_whole(&*self.disk, &self.directory.join(CHECKPOINT_FILE));
        let lines = bytes.as_deref().ok().and_then(checked).unwrap_or_default();
        let expected = BTreeMap::from_iter(lines.lines().filter_map(|line| {
            let (base_offset, digest) = line.split_once(' ')?;
            let (count, crc) = digest.split_once(' ')?;
            let digest = (count.parse().ok()?, crc.parse().ok()?);
            Some((base_offset.parse::<i64>().ok()?, digest))
        }));
        let mut is_any = false;
        for segment in self.shared.segments.load().iter() {
            let (path, aborted) = (segment.path(SUFFIX), segment.aborted());
            let expected = expected.get(&segment.base_offset()).copied();
            let is_sound = aborted.verify(expected, &*self.disk, &path);
            if !is_sound.map_err(|error| StorageError::io("read", &path, error))? {
                tracing::warn!(path = %path.display(), "rebuilding the index of aborted transactions");
                is_any = true;
            }
            if segment.is_sealed() {
                aborted.unload();
            }
        }
        Ok(is_any)
    }

    /// Drops aborted transactions that ended past the log's end; returns whether there were any.
    /// A topic with a looser flush policy may lose its tail in a power failure. Their removal must
    /// be saved before the log grows past them with other records.
    pub(super) fn forget_lost_aborted(&self) -> Result<bool, StorageError> {
        let (path, aborted) = (self.active.path(SUFFIX), self.active.aborted());
        let truncated = aborted.truncate(self.next_offset(), &*self.disk, &path);
        truncated.map_err(|error| StorageError::io("read", &path, error))
    }
}

impl LogReader {
    /// The aborted transactions that overlap the offsets `from..to`. `to` must not be past the last
    /// stable offset. May read files.
    pub fn aborted_transactions(
        &self,
        from: i64,
        to: i64,
    ) -> Result<Vec<AbortedTransaction>, ReadError> {
        let segments = self.shared.segments.load();
        let mut found = Vec::new();
        let first = segments.partition_point(|segment| segment.base_offset() <= from);
        for segment in segments.iter().skip(first.saturating_sub(1)) {
            if segment.aborted().is_known_empty() {
                continue;
            }
            self.touch(segment);
            let entries = match self.source {
                Source::Disk => segment.aborted_entries(),
                Source::Memory => segment.aborted().loaded().ok_or(WouldBlock.into()),
            };
            let entries = entries.map_err(|error| self.failed(error))?;
            if aborted::collect(&entries, from, to, &mut found) {
                break;
            }
        }
        // Deduplicate, or some clients would wait for a second marker. Two segments may list the
        // same transaction during a compaction's segment swap, or after a crash in one.
        found.sort_unstable_by_key(|aborted| aborted.last_offset);
        found.dedup_by_key(|aborted| aborted.last_offset);
        Ok(found)
    }
}

/// Finds the aborted transaction indexes among the file `names`. Returns the base offsets of the
/// segments that have one, and the names of indexes whose segment is gone.
pub(super) fn index_files(names: &[String], bases: &[i64]) -> (BTreeSet<i64>, Vec<String>) {
    let mut found = BTreeSet::new();
    let mut orphans = Vec::new();
    for name in names {
        match base_offset_of(name, SUFFIX) {
            Some(base) if bases.contains(&base) => drop(found.insert(base)),
            Some(_) => orphans.push(name.clone()),
            None => {}
        }
    }
    (found, orphans)
}

impl Segment {
    pub(crate) fn aborted_entries(&self) -> std::io::Result<Arc<Vec<AbortedTransaction>>> {
        self.aborted().entries(self.disk(), &self.path(SUFFIX))
    }

    pub(super) fn has_aborted_file(self, has: bool) -> Self {
        if has {
            self.share_aborted(Arc::new(AbortedIndex::saved()));
        }
        self
    }
}
