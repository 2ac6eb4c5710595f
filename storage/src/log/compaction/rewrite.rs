//! Writes the retained records of neighbouring segments to one new segment.

use std::io::{self, IoSlice};
use std::sync::{Arc, PoisonError};

use streamgauge_protocol::batch::{
    BATCH_HEADER_BYTES, BATCH_PREFIX_BYTES, BatchHeader, GAP_KIND, StampedBatch,
};

use super::super::Shared;
use super::super::append::{frame_of, push_place};
use super::rules::{Left, Rules};
use super::swap::{CleanedSegment, Stage};
use super::{ENDING, Files, STEP_BYTES, unread, unreadable};
use crate::aborted::{AbortedIndex, AbortedTransaction};
use crate::disk::DiskFile;
use crate::epochs::{EpochEntry, EpochTable};
use crate::error::{Corruption, StorageError};
use crate::frames::{Frame, Frames};
use crate::ids::{RaftIndex, Term};
use crate::raft_index::{FramePlace, SegmentSummary};
use crate::segment::{AppendedFrame, NO_TIMESTAMP, SUFFIXES, Segment, file_name};

/// A new segment that is being written.
pub(super) struct Rewrite {
    source: Vec<Arc<Segment>>,
    /// The index in `source` of the segment being read, and the read position in it.
    at: usize,
    position: u64,
    next_index: RaftIndex,
    next_offset: i64,
    segment: Segment,
    file: Arc<dyn DiskFile>,
    places: Vec<FramePlace>,
    /// Frames that are not in the file yet, and their bytes.
    frames: Vec<AppendedFrame>,
    unwritten: Vec<u8>,
    gap: Option<Gap>,
    aborted: Vec<AbortedTransaction>,
    index_interval_bytes: u32,
    bytes_since_index: u32,
    /// Whether the new segment differs from the source.
    has_changed: bool,
    files: Unfinished,
}

/// A run of consecutive removed entries with the same term.
struct Gap {
    leader_epoch: i32,
    entries: u32,
    base_offset: i64,
    next_offset: i64,
}

/// Removes the new files, unless they have been swapped in.
pub(super) struct Unfinished {
    pub files: Files,
    base_offset: i64,
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        let is_open = &self.files.is_open;
        let is_open = is_open.lock().unwrap_or_else(PoisonError::into_inner);
        if !*is_open {
            // Remove nothing: the directory is gone, or belongs to a new log. That log has removed
            // these files, and may have created others with the same names.
            return;
        }
        for suffix in SUFFIXES {
            let name = file_name(self.base_offset, &format!("{suffix}{ENDING}"));
            // Ignore errors: leftover files are removed when the log is opened.
            drop(
                self.files
                    .disk
                    .remove_file(&self.files.directory.join(name)),
            );
        }
    }
}

impl Rewrite {
    /// Creates the new segment's file; `None` if the log is gone.
    pub fn begin(
        files: &Files,
        source: Vec<Arc<Segment>>,
        index_interval_bytes: u32,
    ) -> Result<Option<Self>, StorageError> {
        let Some(first) = source.first() else {
            return Ok(None);
        };
        let base_offset = first.base_offset();
        let name = file_name(base_offset, &format!("log{ENDING}"));
        let created = files
            .create(&name)
            .map_err(|error| StorageError::io("create", &files.directory.join(&name), error))?;
        let Some(file) = created else {
            return Ok(None);
        };
        let summary = SegmentSummary {
            base_offset,
            first_index: first.first_index(),
            log_bytes: 0,
            next_offset: base_offset,
            max_timestamp: NO_TIMESTAMP,
            max_timestamp_offset: -1,
        };
        let segment = Segment::with_summary(Arc::clone(&files.disk), &files.directory, &summary, 0);
        segment.keep_file(Arc::clone(&file));
        Ok(Some(Self {
            at: 0,
            position: 0,
            next_index: first.first_index(),
            next_offset: base_offset,
            segment,
            file,
            places: Vec::new(),
            frames: Vec::new(),
            unwritten: Vec::new(),
            gap: None,
            aborted: Vec::new(),
            index_interval_bytes,
            bytes_since_index: 0,
            has_changed: source.len() > 1,
            files: Unfinished {
                files: files.clone(),
                base_offset,
            },
            source,
        }))
    }

    /// Rewrites about `STEP_BYTES` of the source. Returns the bytes read and written, or 0 when
    /// done.
    pub fn go_on(
        &mut self,
        rules: &Rules,
        epochs: &EpochTable,
        shared: &Shared,
    ) -> Result<usize, StorageError> {
        let mut bytes = 0;
        while let Some(segment) = self.source.get(self.at).cloned() {
            shared.touch(&segment);
            let failed = |error| StorageError::io("read", &segment.path("log"), error);
            let aborted = segment.aborted_entries().map_err(failed)?;
            let mut frames = Frames::new(&segment, self.position, usize::MAX);
            while let Some(frame) = frames.next().map_err(|error| unread(&segment, error))? {
                self.check(&segment, &frame, epochs)?;
                self.take(&segment, &frame, rules, &aborted)?;
                self.position = frame.position + frame.size() as u64;
                bytes += frame.size();
                if bytes >= STEP_BYTES {
                    return Ok(bytes + self.write()?);
                }
            }
            self.at += 1;
            self.position = 0;
        }
        Ok(match bytes {
            0 => 0,
            bytes => bytes + self.write()?,
        })
    }

    /// Verifies a source frame, so that a new checksum cannot hide corruption. The offset and epoch
    /// are checked separately, because the batch checksum does not cover them.
    fn check(
        &self,
        segment: &Segment,
        frame: &Frame,
        epochs: &EpochTable,
    ) -> Result<(), StorageError> {
        let (header, bytes) = (&frame.header, frame.bytes());
        let term = Term::from_leader_epoch(header.partition_leader_epoch);
        let body = bytes.get(BATCH_PREFIX_BYTES..).unwrap_or_default();
        let is_sound = header.base_offset == self.next_offset
            && epochs.term_of(self.next_index) == Some(term)
            && header.verify_crc(body).is_ok();
        match is_sound {
            true => Ok(()),
            false => Err(StorageError::Corrupt(Corruption {
                file: segment.path("log"),
                position: frame.position,
                reason: "a batch in a sealed segment is damaged".into(),
            })),
        }
    }

    fn take(
        &mut self,
        segment: &Segment,
        frame: &Frame,
        rules: &Rules,
        aborted: &[AbortedTransaction],
    ) -> Result<(), StorageError> {
        let (header, bytes) = (&frame.header, frame.bytes());
        let left = rules
            .classify((segment.base_offset(), frame.position), header, &bytes)
            .map_err(|error| unreadable(segment, frame, &error))?;
        if left != Left::Nothing && header.is_control() && !header.is_internal() {
            // Keep an aborted transaction in the index while its marker remains: consumers may have
            // read its records from the old files.
            let at = aborted.binary_search_by_key(&header.base_offset, |ended| ended.last_offset);
            self.aborted.extend(at.ok().and_then(|at| aborted.get(at)));
        }
        if left != Left::Nothing && !header.is_internal() {
            self.segment.note_writes(segment.write_times());
        }
        match left {
            Left::All => self.push(&bytes)?,
            Left::Part(part) => {
                self.has_changed = true;
                self.push(&part)?;
            }
            Left::Nothing => {
                self.has_changed |= !is_gap(header, &bytes);
                self.remove(header)?;
            }
        }
        self.next_index.0 += u64::from(header.entry_count());
        self.next_offset = header.next_offset();
        Ok(())
    }

    fn remove(&mut self, header: &BatchHeader) -> Result<(), StorageError> {
        let entries = header.entry_count();
        if let Some(gap) = &mut self.gap
            && gap.leader_epoch == header.partition_leader_epoch
            && i64::from(gap.entries) + i64::from(entries) <= i64::from(i32::MAX)
            && header.next_offset() - gap.base_offset <= i64::from(i32::MAX)
        {
            self.has_changed = true;
            gap.entries += entries;
            gap.next_offset = header.next_offset();
            return Ok(());
        }
        self.end_gap()?;
        self.gap = Some(Gap {
            leader_epoch: header.partition_leader_epoch,
            entries,
            base_offset: header.base_offset,
            next_offset: header.next_offset(),
        });
        Ok(())
    }

    fn end_gap(&mut self) -> Result<(), StorageError> {
        let Some(gap) = self.gap.take() else {
            return Ok(());
        };
        let Gap {
            leader_epoch,
            entries,
            base_offset,
            next_offset,
        } = gap;
        let frame = StampedBatch::gap(entries, base_offset, next_offset, leader_epoch);
        let frame = frame.ok_or_else(|| self.failure("a gap covers too many offsets"))?;
        self.push_frame(&frame.to_bytes())
    }

    fn push(&mut self, frame: &[u8]) -> Result<(), StorageError> {
        self.end_gap()?;
        self.push_frame(frame)
    }

    fn push_frame(&mut self, frame: &[u8]) -> Result<(), StorageError> {
        let position = self.segment.end() + self.unwritten.len() as u64;
        let header = BatchHeader::parse(frame).map_err(|error| self.failure(&error.to_string()))?;
        if position + frame.len() as u64 > u64::from(u32::MAX) {
            return Err(self.failure("the segment would be too large"));
        }
        let appended = frame_of(position, &header);
        let prefix = frame.get(..BATCH_PREFIX_BYTES).unwrap_or_default();
        let base_offset = self.segment.base_offset();
        push_place(
            &mut self.places,
            &appended,
            base_offset,
            crc32fast::hash(prefix),
        );
        self.frames.push(appended);
        self.unwritten.extend_from_slice(frame);
        Ok(())
    }

    fn failure(&self, reason: &str) -> StorageError {
        StorageError::NotCompacted {
            path: self.segment.path("log"),
            reason: reason.to_owned(),
        }
    }

    /// Writes the buffered frames to the file, and returns the number of bytes written.
    fn write(&mut self) -> Result<usize, StorageError> {
        let bytes = std::mem::take(&mut self.unwritten);
        self.file
            .write_at(self.segment.end(), &[IoSlice::new(&bytes)])
            .map_err(|error| StorageError::io("write", &self.segment.path("log"), error))?;
        self.segment.publish(
            &std::mem::take(&mut self.frames),
            self.index_interval_bytes,
            &mut self.bytes_since_index,
        );
        Ok(bytes.len())
    }

    /// The sizes in bytes of the old segments together, and of the new one.
    pub fn sizes(&self) -> (u64, u64) {
        let before = self.source.iter().map(|segment| segment.end()).sum();
        (before, self.segment.end() + self.unwritten.len() as u64)
    }

    /// Makes the new segment durable; `None` if it is no different from the old one.
    pub fn finish(mut self, epochs: &EpochTable) -> Result<Option<CleanedSegment>, StorageError> {
        self.end_gap()?;
        self.write()?;
        if !self.has_changed {
            return Ok(None);
        }
        let path = self.segment.path(&format!("log{ENDING}"));
        let failed = |error| StorageError::io("write", &path, error);
        self.file.sync_data().map_err(failed)?;
        let mut wrote = epochs.since(self.segment.first_index()).to_vec();
        wrote.retain(|epoch| epoch.first_index < self.next_index);
        let aborted = AbortedIndex::merged(std::mem::take(&mut self.aborted));
        let has_aborted = self.write_small_files(&wrote, &aborted).map_err(failed)?;
        self.segment.share_aborted(Arc::new(aborted));
        self.pin().map_err(failed)?;
        self.segment.seal();
        Ok(Some(CleanedSegment {
            segment: Arc::new(self.segment),
            replaced: self.source,
            has_aborted,
            stage: Stage::Written,
            unsynced: None,
            files: self.files,
        }))
    }

    /// Writes the new segment's index files. Returns whether it has aborted transactions.
    fn write_small_files(&self, epochs: &[EpochEntry], aborted: &AbortedIndex) -> io::Result<bool> {
        let files = &self.files.files;
        // Hold the lock, so that the directory is not removed while files are created in it.
        let is_open = files.is_open.lock().unwrap_or_else(PoisonError::into_inner);
        if !*is_open {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.segment
            .write_index_files_as(ENDING, epochs, &self.places)?;
        let path = self.segment.path(&format!("txnindex{ENDING}"));
        aborted.save(&*files.disk, &path)
    }

    /// Pins the old segments and the new one, so that they stay readable while the swap removes the
    /// old files and renames the new ones.
    fn pin(&self) -> io::Result<()> {
        let pinned = self
            .source
            .iter()
            .try_for_each(|old| old.pin(""))
            .and_then(|()| self.segment.pin(ENDING));
        if pinned.is_err() {
            self.source.iter().for_each(|old| old.unpin());
        }
        pinned
    }
}

fn is_gap(header: &BatchHeader, frame: &[u8]) -> bool {
    header.is_internal() && frame.get(BATCH_HEADER_BYTES) == Some(&GAP_KIND)
}
